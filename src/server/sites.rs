//! Calls the HTTP ports of other sites.

use std::collections::VecDeque;
use std::error::Error;
use std::iter::successors;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt, stream};
use http::StatusCode;
use parking_lot::Mutex;
use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder, Url};
use serde_json::Value;
use tokio::time::timeout;

use super::security::max_frame_bytes;
use starling_api::codes::Code;
use starling_api::problem::Problem;
use starling_api::replication::HexClusterId;
use starling_config::Settings;
use starling_node::operation::{
    BoxFuture, ReplicationRequest, ReplicationResponse, SiteAddress, SiteFailure, SiteIdentity,
    SiteTransport, longest_silence,
};
use starling_protocol::cluster::sites::MOST_SITES;
use starling_tls::trust;
use starling_types::{Bucket, FeatureLevel};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Shorter than the usual idle timeouts of nodes and proxies, so that no request meets a closing connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// The maximum number of cached HTTP clients. There is one per certificate authority, and each site may have an old and
/// a new authority.
const MAX_CLIENTS: usize = 2 * MOST_SITES;

/// The size limit for error responses, and for the response to `GET /v1/cluster`.
const MAX_STATUS_BYTES: usize = 16 << 20;

/// The maximum length of a failure message. It is limited because the message is sent to all nodes once a second.
const MAX_FAILURE_CHARS: usize = 500;

const NO_NODE: &str = "check that the URL names the HTTP port of a Starling node";

/// Advice for failed connections, keyed by a substring of the error.
const ADVICE: [(&str, &str); 5] = [
    ("UnknownIssuer", OTHER_CA),
    ("BadSignature", OTHER_CA),
    ("not valid for name", "use a name or address that the node's certificate has"),
    ("certificate", "check the node's certificate, and the clocks of both sites"),
    ("InvalidContentType", "this port speaks no TLS, so begin the URL with http://"),
];
const OTHER_CA: &str = "name the site's certificate authority with `starling site add --site-ca`";

/// Clients with their open connections, by the certificate authorities that they trust. The oldest comes first.
type ClientsByCa = VecDeque<(Option<String>, Client)>;

pub(super) struct HttpSites {
    clients: Mutex<ClientsByCa>,
    most_response_bytes: usize,
}

impl HttpSites {
    pub(super) fn new(settings: &Settings) -> Self {
        // Twice the frame limit: a response can hold a record of the maximum size plus some small ones, and base64 adds
        // a third.
        Self { clients: Mutex::default(), most_response_bytes: 2 * max_frame_bytes(settings) }
    }

    async fn client(&self, address: &SiteAddress) -> Result<Client, SiteFailure> {
        if let Some((_, client)) = self.clients.lock().iter().find(|(ca, _)| *ca == address.ca) {
            return Ok(client.clone());
        }
        let ca = address.ca.clone();
        let built = tokio::task::spawn_blocking(move || new_client(ca.as_deref())).await;
        let client = built
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| SiteFailure::Failed(format!("{error:#}")))?;
        let mut clients = self.clients.lock();
        clients.retain(|(ca, _)| *ca != address.ca);
        if clients.len() == MAX_CLIENTS {
            clients.pop_front();
        }
        clients.push_back((address.ca.clone(), client.clone()));
        Ok(client)
    }
}

impl SiteTransport for HttpSites {
    fn check(&self, SiteAddress { urls, ca, token }: &SiteAddress) -> Result<(), String> {
        for (url, number) in urls.iter().zip(1..) {
            // Leave the URL out of the error: it may contain a password.
            check_url(url)
                .map_err(|flaw| format!("URL {number} {flaw}; write it as https://HOST:PORT"))?;
        }
        if let Some(pem) = ca {
            if pem.contains("PRIVATE KEY-----") {
                return Err("ca holds a private key; send only certificates".into());
            }
            trust::authorities("ca", pem).map_err(|error| error.to_string())?;
        }
        let is_word =
            |token: &str| !token.is_empty() && token.bytes().all(|b| b.is_ascii_graphic());
        match token.as_deref().is_none_or(is_word) {
            true => Ok(()),
            false => Err("a token is one word of printable ASCII; send the secret that `starling token create` has printed".into()),
        }
    }

    fn identify<'a>(
        &'a self,
        address: &'a SiteAddress,
        url: &'a str,
    ) -> BoxFuture<'a, Result<SiteIdentity, SiteFailure>> {
        Box::pin(async move {
            let url = format!("{}/v1/cluster", url.trim_end_matches('/'));
            let body =
                send(self.client(address).await?.get(url), address, MAX_STATUS_BYTES, IDLE_TIMEOUT)
                    .await?;
            identity_in(&body).ok_or_else(unreadable)
        })
    }

    fn ask<'a>(
        &'a self,
        address: &'a SiteAddress,
        url: &'a str,
        bucket: &'a Bucket,
        request: &'a ReplicationRequest,
    ) -> BoxFuture<'a, Result<ReplicationResponse, SiteFailure>> {
        Box::pin(async move {
            let url = format!("{}/v1/replication/{bucket}", url.trim_end_matches('/'));
            let silence = longest_silence(&request.ask);
            let request = self.client(address).await?.post(url).json(request);
            let body = send(request, address, self.most_response_bytes, silence).await?;
            serde_json::from_slice(&body).map_err(|_| unreadable())
        })
    }
}

/// Blocks while it reads the system's certificate authorities.
fn new_client(ca: Option<&str>) -> anyhow::Result<Client> {
    let tls = ca.map_or_else(|| trust::client(None, None), |pem| trust::authorities("ca", pem))?;
    let builder = Client::builder()
        .tls_backend_preconfigured(tls)
        .user_agent(concat!("starling-site/", env!("CARGO_PKG_VERSION")))
        .no_proxy()
        .redirect(Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .pool_idle_timeout(IDLE_TIMEOUT);
    Ok(builder.build()?)
}

/// Validates a site's URL. It may have a path, because a proxy may serve the site under a prefix.
fn check_url(text: &str) -> Result<(), &'static str> {
    if !text.starts_with("http://") && !text.starts_with("https://") {
        return Err("begins with neither http:// nor https://");
    }
    // The URL parser would silently drop some whitespace and control characters.
    let has_blank = text.contains(|c: char| c.is_whitespace() || c.is_control());
    let url = Url::parse(text).ok().filter(|_| !has_blank).ok_or("is malformed")?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err("has a user or a password");
    }
    if url.query().is_some() || url.fragment().is_some() {
        return Err("has a query or a fragment");
    }
    Ok(())
}

/// Sends a request with the site's token, and returns the body of a successful response.
async fn send(
    mut request: RequestBuilder,
    address: &SiteAddress,
    most_bytes: usize,
    silence: Duration,
) -> Result<Vec<u8>, SiteFailure> {
    if let Some(token) = &address.token {
        request = request.bearer_auth(token);
    }
    let response = within(silence, request.send()).await?;
    let status = response.status();
    let chunks = stream::try_unfold(response, |mut response| async {
        Ok(response.chunk().await?.map(|chunk| (chunk, response)))
    });
    let most_bytes = if status.is_success() { most_bytes } else { MAX_STATUS_BYTES };
    let body = read_body(chunks, most_bytes, silence).await?;
    if status.is_success() { Ok(body) } else { Err(refusal(status, &body, address)) }
}

async fn read_body(
    chunks: impl Stream<Item = reqwest::Result<Bytes>>,
    most_bytes: usize,
    silence: Duration,
) -> Result<Vec<u8>, SiteFailure> {
    let mut chunks = pin!(chunks);
    let mut body = Vec::new();
    while let Some(chunk) = within(silence, chunks.try_next()).await? {
        if body.len() + chunk.len() > most_bytes {
            return Err(SiteFailure::TooLarge(format!(
                "the response is above {} MiB; give all sites the same max_value_bytes and max_siblings",
                most_bytes >> 20
            )));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

async fn within<T>(
    limit: Duration,
    step: impl Future<Output = reqwest::Result<T>>,
) -> Result<T, SiteFailure> {
    timeout(limit, step)
        .await
        .map_err(|_| SiteFailure::silent(limit))?
        .map_err(|error| no_response(&error))
}

/// Parses the response to `GET /v1/cluster`. Reads only two fields, because the site may run any release. The first
/// release reports no feature level, which is treated as level 0.
fn identity_in(body: &[u8]) -> Option<SiteIdentity> {
    let view: Value = serde_json::from_slice(body).ok()?;
    let cluster = HexClusterId::try_from(view["cluster_id"].as_str()?.to_owned()).ok()?.0;
    let level = u8::try_from(view["feature_level"].as_u64().unwrap_or(0)).ok()?;
    Some(SiteIdentity { cluster, level: FeatureLevel::new(level) })
}

fn unreadable() -> SiteFailure {
    SiteFailure::Failed(format!("the response can't be read; {NO_NODE}"))
}

fn no_response(error: &reqwest::Error) -> SiteFailure {
    let causes = successors(Some(error as &dyn Error), |&error| error.source());
    let cause = match error.is_timeout() {
        true => "the connection timed out".to_owned(),
        false => shortened(&causes.last().unwrap_or(error).to_string()),
    };
    let advice = ADVICE.iter().find(|(sign, _)| cause.contains(sign));
    let advice = advice.map_or("check the node, the URL and the network", |(_, advice)| advice);
    SiteFailure::Failed(format!("{cause}; {advice}"))
}

fn refusal(status: StatusCode, body: &[u8], address: &SiteAddress) -> SiteFailure {
    let Ok(Problem { code, detail, .. }) = serde_json::from_slice(body) else {
        return SiteFailure::Failed(match status {
            _ if body.starts_with(b"This port speaks TLS") => {
                "this port speaks TLS; begin the URL with https://".into()
            }
            _ if status.is_redirection() => {
                format!("status {status}; redirects are not followed, so use the final URL")
            }
            _ => format!("status {status}; {NO_NODE}"),
        });
    };
    // Redact the token: a gateway may echo it, and every user can read this text.
    let quoted = |text: &str| match &address.token {
        Some(token) => shortened(&text.replace(token, "[token]")),
        None => shortened(text),
    };
    if code == Code::SiteConflict.name() {
        return SiteFailure::Conflict(quoted(&detail));
    }
    if code == Code::SiteRolledBack.name() {
        return SiteFailure::RolledBack;
    }
    if !matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
        return SiteFailure::Failed(quoted(&format!("{detail} ({code})")));
    }
    // Cut the detail at the semicolon: the advice after it is meant for clients, not for sites.
    let cause = match address.token {
        Some(_) => {
            format!("refuses the token ({})", quoted(detail.split(';').next().unwrap_or_default()))
        }
        None => "requires a token".to_owned(),
    };
    SiteFailure::Failed(format!(
        "the site {cause}; create one there with the right replicate, and pass it to `starling site add --site-token-file`"
    ))
}

fn shortened(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(MAX_FAILURE_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;
    use tokio::time::sleep;

    use super::*;

    /// Reads a body of ten bytes, with this pause before each.
    async fn read_slowly(pause: Duration) -> Result<Vec<u8>, SiteFailure> {
        let chunks = stream::iter(0..10).then(async |_| {
            sleep(pause).await;
            Ok(Bytes::from_static(b"x"))
        });
        read_body(chunks, 100, Duration::from_secs(20)).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_response_is_read_to_its_end_and_a_silent_one_fails() {
        assert_eq!(read_slowly(Duration::from_secs(19)).await.unwrap().len(), 10);
        assert!(read_slowly(Duration::from_secs(21)).await.is_err());
    }
}
