//! The HTTP client of commands: a wrapper around the library in `clients/rust`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, anyhow};

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use starling_client::{Answer, Error, Request, Silence};

use crate::access::Access;
use crate::errors::{Refused, Unanswered, WrongUsage};
use crate::progress::Progress;
use crate::scheme::{has_met_plain_port, has_tls, plain_port_advice};
use crate::words::shown;
use starling_api::cluster::{ClusterView, NodeView};
use starling_api::problem::Problem;
use starling_types::{Bucket, Key};

/// The total timeout of a request: three attempts of 65 s. A node gives up after 60 s at most, so the user sees the
/// node's error instead of a less useful local timeout.
pub const LONGEST: Duration = Duration::from_secs(3 * 65);
/// The total timeout of quick requests, if there are other nodes to try.
const SHORT: Duration = Duration::from_secs(3 * 15);

/// The query parameter for key requests, set to the nodes' default timeout. Without this parameter, the client library
/// would send a longer one, derived from the request's total timeout.
pub const USUAL_DEADLINE: &str = "timeout=5s";

/// The start of the response that a TLS port sends to a plain HTTP request.
const SPEAKS_TLS: &[u8] = b"This port speaks TLS";

/// The addresses of some nodes, and the means to reach them.
#[derive(Clone, Debug)]
pub struct Endpoints {
    /// Separated by commas.
    pub node: String,
    pub access: Access,
    pub progress: Progress,
}

impl Endpoints {
    /// A client of these nodes.
    pub fn client(&self) -> anyhow::Result<Client> {
        self.client_at(&self.node)
    }

    /// A client for a single node of the same cluster, at its advertised address (`HOST:PORT`).
    pub fn client_of(&self, http: &str) -> anyhow::Result<Client> {
        self.client_at(&self.url_of(http))
    }

    /// The URL for a node's advertised address.
    pub fn url_of(&self, http: &str) -> String {
        self.access.scheme_rule().for_members(&self.node).url(http)
    }

    /// A client for exactly one node of `cluster`.
    pub fn client_for(&self, cluster: &ClusterView, node: &NodeView) -> anyhow::Result<Client> {
        // The address that was typed may be the only one that works from here, as with a forwarded port.
        if cluster.nodes.len() == 1 && !self.are_several() {
            return self.client();
        }
        let unknown =
            || format!("the address of {} is not known yet; try again in a moment", node.id);
        self.client_of(node.http.as_ref().with_context(unknown)?)
    }

    /// A client for other addresses, such as one of [`Self::urls`].
    pub fn client_at(&self, url: &str) -> anyhow::Result<Client> {
        Client::new(url, &self.access, Arc::clone(&self.progress))
    }

    /// The URLs of the nodes, each once.
    pub fn urls(&self) -> Vec<String> {
        let mut seen = std::collections::HashSet::new();
        let mut urls = urls_of(&self.node, &self.access);
        urls.retain(|url| seen.insert(url.clone()));
        urls
    }

    pub fn are_several(&self) -> bool {
        self.node.contains(',')
    }
}

fn urls_of(nodes: &str, access: &Access) -> Vec<String> {
    let named = nodes.split(',').map(str::trim).filter(|node| !node.is_empty());
    named.map(|node| access.url(node)).collect()
}

/// A bucket and a key. A key from the command line can have any bytes except NUL.
pub struct KeyName {
    bucket: Bucket,
    key: Key,
}

impl KeyName {
    pub fn parse(bucket: &str, key: &OsStr) -> Result<Self, WrongUsage> {
        let bucket = Bucket::new(bucket).map_err(|error| WrongUsage(error.to_string()))?;
        let key = Key::new(key.as_bytes().to_vec()).map_err(|e| WrongUsage(e.to_string()))?;
        Ok(Self { bucket, key })
    }

    pub fn new(bucket: Bucket, key: Key) -> Self {
        Self { bucket, key }
    }

    /// Quotes the key for a message.
    pub fn quoted(&self) -> String {
        quoted_key(&self.key)
    }

    /// The percent-encoded path of `call` for this key.
    pub fn path(&self, call: &str) -> String {
        let key = starling_client::Key::from(self.key.as_bytes());
        key.path(call, self.bucket.as_str()).expect("both are valid")
    }
}

/// Quotes the key for a message.
pub fn quoted_key(key: &Key) -> String {
    format!("\"{}\"", shown(key.as_bytes()))
}

/// A client for the given nodes. It fails over to the next node if one does not respond.
#[derive(Clone, Debug)]
pub struct Client {
    /// For each node, a client that asks it first.
    orders: Arc<[starling_client::Client]>,
    first: Arc<AtomicUsize>,
    are_several: bool,
    pub progress: Progress,
}

impl Client {
    pub fn new(nodes: &str, access: &Access, progress: Progress) -> anyhow::Result<Self> {
        let urls = urls_of(nodes, access);
        let token = access.token()?;
        // Loading the system's root certificates takes longer than most requests.
        let tls = has_tls(&urls).then(|| access.tls()).transpose()?;
        let beginning_at = |first: usize| {
            let order = [&urls[first..], &urls[..first]].concat().join(",");
            let client = starling_client::Client::builder(order).in_order();
            let client = token.iter().fold(client, |client, token| client.token(token));
            tls.iter().fold(client, |client, tls| client.tls(tls.clone())).build()
        };
        // Only an invalid URL can make this fail.
        let orders =
            (0..urls.len().max(1)).map(beginning_at).collect::<Result<_, _>>().map_err(|_| {
                WrongUsage(format!("--node {nodes}: must be http://HOST:PORT or https://HOST:PORT"))
            })?;
        Ok(Self { orders, first: Arc::default(), are_several: urls.len() > 1, progress })
    }

    /// The index of the node that is asked first.
    pub fn first(&self) -> usize {
        self.first.load(Ordering::Relaxed)
    }

    /// Asks the node after `first` from now on. An isolated node responds to a batch with 200, but fails its operations.
    pub fn turn_from(&self, first: usize) {
        self.first.store((first + 1) % self.orders.len(), Ordering::Relaxed);
    }

    /// Builds a request for an already encoded path. Each node is tried once, until one responds. A POST whose response
    /// is lost is not retried, unless it is marked `repeatable`.
    pub fn request(&self, method: &str, path: &str) -> Request {
        let is_short = method == "GET" || path.starts_with("/v1/kv");
        let time = if is_short && self.are_several { SHORT } else { LONGEST };
        self.orders[self.first()].request(method, path).once().timeout(time)
    }

    /// The library's handle for a bucket. Its calls retry on all nodes until they time out.
    pub fn bucket(&self, bucket: &Bucket) -> starling_client::Bucket<starling_client::Bytes> {
        self.orders[self.first()].bytes(bucket.as_str())
    }

    /// How long a node may be silent before its last response counts as stale. With several nodes, this leaves time to
    /// fail over.
    pub fn silence(&self) -> Duration {
        if self.are_several { SHORT } else { Duration::from_secs(10) }
    }

    /// Fetches JSON. An error response is returned as an error.
    pub async fn get_json(&self, path: &str) -> anyhow::Result<Value> {
        json(&send(self.request("GET", path)).await?)
    }

    /// Fetches and deserializes JSON. An error response is returned as an error.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        read(&self.get_json(path).await?)
    }

    /// Like `get`, but retries for a minute if the node is unresponsive or unavailable: it may be restarting.
    pub async fn get_patiently<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        read(&json(&self.send_patiently(|| self.request("GET", path)).await?)?)
    }

    /// Posts JSON, and returns the response's JSON. An error response is returned as an error.
    pub async fn post_json(&self, path: &str, body: &impl Serialize) -> anyhow::Result<Value> {
        json(&send(self.request("POST", path).json(body)).await?)
    }
}

/// The default advice after a request that got no response.
pub const MAYBE_DONE: &str = "the request may have been applied";

/// Sends a request. Returns a response of any status, and fails only if there is none.
pub async fn send(request: Request) -> anyhow::Result<Answer> {
    Ok(send_write(request, MAYBE_DONE).await?.0)
}

/// Like [`send`], but also returns a flag: true if the write may have been applied even though the response is an
/// error.
///
/// If no node responds and the write may have been applied, the error message ends with the text `in_doubt`.
pub async fn send_write(request: Request, in_doubt: &str) -> anyhow::Result<(Answer, bool)> {
    match request.await {
        Ok(answer) => Ok((answer, false)),
        Err(Error::Invalid(why)) => Err(anyhow!("the request can't be sent: {why}")),
        Err(error) => match error.answer() {
            Some(answer) => Ok((answer.clone(), error.maybe_applied())),
            None => Err(Unanswered(describe(&error, in_doubt)).into()),
        },
    }
}

/// Why no node has answered, and what to do.
fn describe(error: &Error, in_doubt: &str) -> String {
    let is_strange = |silence: &Silence| {
        silence.reason.as_deref().is_some_and(|reason| reason.contains("certificate"))
    };
    let silent: Vec<(&str, &Silence)> = error.silent().collect();
    if silent.is_empty() {
        return error.to_string();
    }
    let reasons = silent.iter().map(|(node, silence)| {
        let what = match silence.was_reached {
            _ if is_strange(silence) => "can't trust",
            true => "no answer from",
            false => "can't reach",
        };
        format!("{what} {node}: {}", silence.reason.as_deref().unwrap_or("the time is up"))
    });
    let reasons = reasons.collect::<Vec<_>>().join("; ");
    let advice = if error.maybe_applied() {
        in_doubt
    } else if reasons.contains("not valid for name") {
        "use an address that the certificate names, or renew it with: starling cert node NAME --address HOST --force"
    } else if has_met_plain_port(&reasons) {
        &plain_port_advice("--node")
    } else if reasons.contains("not valid yet") {
        "check this machine's clock, and that of the machine that made the certificate"
    } else if reasons.contains("certificate expired") {
        "renew the node's certificate: starling cert node NAME --address HOST --force"
    } else if silent.iter().any(|(_, silence)| is_strange(silence)) {
        "name the authority that has signed its certificate with --ca"
    } else if silent.iter().any(|(_, silence)| silence.was_reached) {
        "is the node healthy? Name another one with --node"
    } else {
        "is the node running? Name another one with --node"
    };
    format!("{reasons}; {advice}")
}

/// Parses the JSON of a response. An error response is returned as an error.
pub fn json(answer: &Answer) -> anyhow::Result<Value> {
    if !answer.status.is_success() {
        return Err(problem(answer));
    }
    serde_json::from_slice(&answer.body).context("the node's response is not JSON")
}

/// Deserializes the JSON of a response.
pub fn read<T: DeserializeOwned>(answer: &Value) -> anyhow::Result<T> {
    T::deserialize(answer).context("the response can't be read")
}

/// Converts an error response to a one-line error.
pub fn problem(answer: &Answer) -> anyhow::Error {
    match serde_json::from_slice::<Problem<'_>>(&answer.body) {
        Ok(Problem { code, detail, request_id, .. }) => {
            let status = answer.status.as_u16();
            Refused {
                status,
                code: code.into(),
                detail: detail.into(),
                request_id: request_id.into(),
            }
            .into()
        }
        Err(_) if answer.body.starts_with(SPEAKS_TLS) => {
            anyhow!(
                "this node speaks TLS: name it as https://HOST:PORT, and its authority with --ca"
            )
        }
        Err(_) => {
            anyhow!(
                "the node responded with {}, but this is not a Starling response",
                answer.status
            )
        }
    }
}

#[cfg(test)]
mod tests;
