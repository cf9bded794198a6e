//! Single requests to single nodes.
//!
//! The client library is not used here, because it retries requests and avoids failing nodes. The judge must see each
//! attempt.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::header::HeaderMap;
use reqwest::{Method, RequestBuilder};
use serde_json::Value;

use crate::history::{Item, Outcome};
use crate::padding::unpad;

/// How much longer than its `timeout` a node may take before the client gives up.
const GRACE: Duration = Duration::from_millis(1_500);

/// The URLs of a cluster's nodes, and the credentials for them.
pub struct Nodes {
    urls: Vec<String>,
    token: Option<String>,
    http: reqwest::Client,
}

/// A request that can be sent to any node.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    method: Method,
    /// The path and the query.
    target: String,
    headers: Vec<(&'static str, String)>,
    body: String,
}

/// The response to one attempt, or the lack of it.
#[derive(Debug, Default)]
pub(crate) struct Response {
    /// The URL of the node that was asked.
    node: String,
    /// 0 if no response came.
    pub status: u16,
    headers: HeaderMap,
    body: Vec<u8>,
    /// Why no response came.
    silence: Option<reqwest::Error>,
}

impl Nodes {
    /// Takes at least one URL, such as `http://127.0.0.1:7070`.
    ///
    /// # Errors
    /// If the HTTP client can't be set up.
    pub fn new(
        urls: Vec<String>,
        token: Option<String>,
        tls: rustls::ClientConfig,
    ) -> anyhow::Result<Self> {
        anyhow::ensure!(!urls.is_empty(), "no node is named");
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .user_agent("starling-verify")
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .retry(reqwest::retry::never())
            .connect_timeout(Duration::from_secs(1))
            .pool_idle_timeout(Duration::from_secs(30))
            .build()?;
        Ok(Self { urls, token, http })
    }

    /// Returns the nodes of another site, with the same TLS settings. `token` defaults to this site's token.
    ///
    /// # Errors
    /// If there is no URL, or a wrong one.
    pub fn of_other_site(&self, urls: Vec<String>, token: Option<String>) -> anyhow::Result<Self> {
        let is_valid = |url: &String| {
            reqwest::Url::parse(url).is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
        };
        anyhow::ensure!(
            !urls.is_empty() && urls.iter().all(is_valid),
            "must be http://HOST:PORT or https://HOST:PORT"
        );
        Ok(Self { urls, token: token.or_else(|| self.token.clone()), http: self.http.clone() })
    }

    pub(crate) fn urls(&self) -> &[String] {
        &self.urls
    }

    /// The URL of a node. Numbers wrap around.
    pub(crate) fn url(&self, node: usize) -> &str {
        &self.urls[node % self.urls.len()]
    }

    /// Sends a request once. The node has `timeout` for it.
    pub(crate) async fn send(&self, node: usize, request: &Request, timeout: Duration) -> Response {
        let exchange = async {
            let response = self.build(node, request, timeout).send().await?;
            let status = response.status().as_u16();
            let headers = response.headers().clone();
            let body = response.bytes().await?.into();
            Ok(Response { status, headers, body, ..Response::default() })
        };
        let silent = |error| Response { silence: Some(error), ..Response::default() };
        Response { node: self.url(node).into(), ..exchange.await.unwrap_or_else(silent) }
    }

    fn build(&self, node: usize, request: &Request, timeout: Duration) -> RequestBuilder {
        let mut url = format!("{}{}", self.url(node).trim_end_matches('/'), request.target);
        if !["/v1/buckets", "/v1/cluster", "/v1/sites"]
            .iter()
            .any(|path| request.target.starts_with(path))
        {
            let separator = if request.target.contains('?') { '&' } else { '?' };
            url += &format!("{separator}timeout={}ms", timeout.as_millis());
        }
        let mut built = self.http.request(request.method.clone(), url).timeout(timeout + GRACE);
        for (name, value) in &request.headers {
            built = built.header(*name, value);
        }
        if let Some(token) = &self.token {
            built = built.bearer_auth(token);
        }
        if request.body.is_empty() { built } else { built.body(request.body.clone()) }
    }
}

impl Request {
    pub(crate) fn new(method: Method, target: String) -> Self {
        Self { method, target, headers: Vec::new(), body: String::new() }
    }

    pub(crate) fn get(target: String) -> Self {
        Self::new(Method::GET, target)
    }

    pub(crate) fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    pub(crate) fn text(self, body: &str) -> Self {
        Self { body: body.into(), ..self }.header("content-type", "text/plain")
    }

    pub(crate) fn json(self, body: &Value) -> Self {
        Self { body: body.to_string(), ..self }.header("content-type", "application/json")
    }
}

impl Response {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The body; `null` if it is not JSON.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// Starling's error code. `None` for a success, or for an error that comes from a proxy.
    pub(crate) fn code(&self) -> Option<&str> {
        self.header("starling-error")
    }

    /// The outcome of a write that got this response.
    pub(crate) fn outcome(&self) -> Outcome {
        match self.status {
            200..300 => Outcome::Ok,
            412 => Outcome::Refused,
            409 if self.code() == Some("not-unique") => Outcome::Refused,
            0 if self.silence.as_ref().is_some_and(reqwest::Error::is_connect) => Outcome::Failed,
            _ if self.code().is_some() && self.json()["maybe_applied"] == false => Outcome::Failed,
            _ => Outcome::Unknown,
        }
    }

    /// A short name of the failure. A missing key and a refused write do not count as failures.
    pub(crate) fn error(&self) -> Option<String> {
        match (self.status, self.code(), &self.silence) {
            (_, _, Some(error)) if error.is_connect() => Some("no connection".into()),
            (_, _, Some(_)) => Some("no response".into()),
            (200..=300 | 412, ..) | (404, Some("not-found"), _) | (409, Some("not-unique"), _) => {
                None
            }
            (status, code, _) => Some(format!("{status} {}", code.unwrap_or("from a proxy"))),
        }
    }

    /// The failure in a sentence.
    pub(crate) fn detail(&self) -> String {
        let error = self.error().unwrap_or_else(|| self.status.to_string());
        match self.json()["detail"].as_str() {
            Some(detail) => format!("{} says \"{detail}\" ({error})", self.node),
            None => format!("{}: {error}", self.node),
        }
    }

    /// Whether the same request would fail again, on any node.
    pub(crate) fn is_final(&self) -> bool {
        matches!(self.status, 400..=407 | 409..=428) && self.code() != Some("transition-running")
    }

    pub(crate) fn revision(&self) -> u64 {
        self.header("starling-revision").and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    /// The values that a GET of a key has returned; `None` if it has failed.
    pub(crate) fn values(&self) -> Option<Vec<String>> {
        match (self.status, self.code()) {
            (200, _) => Some(vec![unpad(&self.body)]),
            (300, _) => Some(decode(self.json()["siblings"].as_array()?)),
            (404, Some("not-found")) => Some(Vec::new()),
            _ => None,
        }
    }
}

/// Parses an entry of a list, a batch or a page of changes. Strips the prefix from the key.
pub(crate) fn item_of(entry: &Value, prefix: &str) -> Item {
    let key = entry["key"].as_str().unwrap_or_default();
    let versions = entry["versions"].as_array().map_or(std::slice::from_ref(entry), Vec::as_slice);
    Item {
        key: key.trim_prefix(prefix).into(),
        values: decode(versions),
        revision: entry["revision"].as_u64().unwrap_or(0),
        ..Item::default()
    }
}

/// The values of versions, sorted. Deletions have none.
fn decode(versions: &[Value]) -> Vec<String> {
    let decoded = versions.iter().filter_map(|version| {
        let text = version["value"].as_str()?;
        let bytes = STANDARD.decode(text).unwrap_or_else(|_| text.into());
        Some(unpad(&bytes))
    });
    let mut values: Vec<String> = decoded.collect();
    values.sort();
    values
}

/// The elements of an array; none for other JSON.
pub(crate) fn elements(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}
