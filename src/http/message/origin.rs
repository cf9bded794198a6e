//! Cross-origin checks and CORS: which web pages may use the API and read its responses.
//!
//! Any web page can make a browser send requests to a node. The page can't read the responses, but a write would still
//! be applied. Browsers name the source of a request in headers that no page can set: `Sec-Fetch-Site`, or `Origin` if
//! that is missing, as on plain HTTP. A request with neither does not come from a page.

use std::collections::BTreeSet;

use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, DATE, HOST, ORIGIN, VARY,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};

use super::answer::{self, Answer, Payload};
use super::error::{Code, Failure};
use super::hosts::Hosts;
use super::unread;
use starling_types::WebOrigin;

static SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// All methods that any path takes.
const METHODS: &str = "GET, HEAD, POST, PUT, PATCH, DELETE";
/// How many seconds a browser may cache a preflight response; this is Chromium's maximum. Long caching is safe even if
/// an origin is removed from `cors.origins`, because each actual request is checked too.
const PREFLIGHT_SECONDS: u16 = 7_200;

/// The origins whose pages may use the API.
#[derive(Clone, Debug, Default)]
pub struct Origins {
    /// The hosts by which clients reach this node.
    pub(crate) hosts: Hosts,
    /// The allowed origins, apart from the node's own.
    allowed: BTreeSet<WebOrigin>,
}

impl Origins {
    pub fn new<'a>(
        own_hosts: impl IntoIterator<Item = &'a str>,
        allowed: impl IntoIterator<Item = WebOrigin>,
    ) -> Self {
        Self { hosts: Hosts::new(own_hosts), allowed: allowed.into_iter().collect() }
    }

    /// Rejects a mutating request from a foreign origin.
    ///
    /// # Errors
    /// `foreign-origin`.
    pub(crate) fn check(&self, head: &Parts) -> Result<(), Failure> {
        let is_reading = head.method == Method::GET || head.method == Method::HEAD;
        let headers = &head.headers;
        if is_reading || self.allowed(headers).is_some() {
            return Ok(());
        }
        let is_own = match (headers.get(&SEC_FETCH_SITE), headers.get(ORIGIN)) {
            (Some(site), _) => site == "same-origin" || site == "none",
            (None, Some(_)) => self.is_own(headers),
            (None, None) => true,
        };
        if is_own { Ok(()) } else { Err(foreign(headers)) }
    }

    /// Whether the page came from this node. `Host` alone is not proof: an attacker can load a page from their own domain,
    /// and then point that domain at this node (DNS rebinding).
    fn is_own(&self, headers: &HeaderMap) -> bool {
        let host = headers.get(HOST).and_then(|host| host.to_str().ok());
        let both = origin_of(headers).zip(host);
        both.is_some_and(|(origin, host)| self.hosts.trusts(origin.host()) && origin.is_at(host))
    }

    /// The request's `Origin`, if it is in `allowed`.
    fn allowed<'a>(&self, headers: &'a HeaderMap) -> Option<&'a HeaderValue> {
        let is_allowed = !self.allowed.is_empty()
            && origin_of(headers).is_some_and(|origin| self.allowed.contains(&origin));
        headers.get(ORIGIN).filter(|_| is_allowed)
    }

    /// The response to a CORS preflight. `None` if the request is not one, or if its origin is not allowed.
    pub(crate) fn preflight(&self, head: &Parts) -> Option<Answer> {
        let is_preflight = head.method == Method::OPTIONS
            && head.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD);
        if !is_preflight || self.allowed(&head.headers).is_none() {
            return None;
        }
        let mut answer = Answer::new(Payload::default());
        *answer.status_mut() = StatusCode::NO_CONTENT;
        let headers = answer.headers_mut();
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static(METHODS));
        headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from(PREFLIGHT_SECONDS));
        Some(answer)
    }

    /// Adds the CORS headers if the request's origin is allowed. Call this last, because it lists the response's other
    /// headers.
    pub fn mark(&self, request: &HeaderMap, answer: &mut HeaderMap) {
        if self.allowed.is_empty() {
            return;
        }
        vary_by_origin(answer);
        let Some(origin) = self.allowed(request) else { return };
        open_to(origin.clone(), answer);
        if let Some(asked) = request.get(ACCESS_CONTROL_REQUEST_HEADERS) {
            answer.insert(ACCESS_CONTROL_ALLOW_HEADERS, asked.clone());
        }
    }

    /// Adds the CORS headers to the response for a request that was rejected before parsing. Looks for the `Origin`
    /// header in `came`, the raw bytes received.
    ///
    /// If the headers are cut off before any `Origin`, every origin may read the response. That is safe, because the
    /// response only gives the reason for the rejection. A web client needs that reason to know that nothing was
    /// written.
    pub fn mark_unread(&self, came: &[u8], answer: &mut HeaderMap) {
        match unread::header(came, &ORIGIN) {
            Ok(origin) => {
                let request = origin.map(|origin| (ORIGIN, origin));
                self.mark(&request.into_iter().collect(), answer);
            }
            Err(unread::Unfinished) if self.allowed.is_empty() => {}
            Err(unread::Unfinished) => {
                vary_by_origin(answer);
                open_to(HeaderValue::from_static("*"), answer);
            }
        }
    }
}

/// The `Origin` of a request. `None` if it is missing or `null` (what browsers send for sandboxed pages).
fn origin_of(headers: &HeaderMap) -> Option<WebOrigin> {
    WebOrigin::new(headers.get(ORIGIN)?.to_str().ok()?).ok()
}

fn foreign(headers: &HeaderMap) -> Failure {
    let (from, named) = match origin_of(headers) {
        Some(origin) => (format!("a page of {origin}"), format!("{:?}", origin.as_str())),
        None => ("a page of another origin".to_owned(), "its origin".to_owned()),
    };
    let detail = format!(
        "{from} sent this request, but only the node's own pages may write; to allow it, add {named} to \
         cors.origins in the settings of all nodes"
    );
    Failure::new(Code::ForeignOrigin, detail)
}

/// Exposes a response to an origin, with all headers except the CORS headers themselves.
fn open_to(origin: HeaderValue, answer: &mut HeaderMap) {
    let names = answer.keys().map(HeaderName::as_str);
    let names = names.filter(|name| !name.starts_with("access-control-"));
    // Expose `Date` too, although it is added to the response only later.
    let names: Vec<&str> = names.chain([DATE.as_str()]).collect();
    let names = answer::text(&names.join(", "));
    answer.insert(ACCESS_CONTROL_EXPOSE_HEADERS, names);
    answer.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
}

fn vary_by_origin(answer: &mut HeaderMap) {
    let others = answer.get(VARY).and_then(|others| others.to_str().ok());
    let all = others.map_or_else(|| "Origin".to_owned(), |others| format!("{others}, Origin"));
    answer.insert(VARY, answer::text(&all));
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHOP: &str = "https://shop.example";

    fn origins() -> Origins {
        Origins::new(["Node-1.example"], [WebOrigin::new(SHOP).expect("valid")])
    }

    /// The head of a request with these headers.
    fn head(method: &Method, headers: &[(&str, &str)]) -> Parts {
        let mut request = http::Request::builder().method(method).uri("/v1/kv/b/k");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).expect("a request").into_parts().0
    }

    /// Whether a PUT with these headers may change something.
    fn may_change(headers: &[(&str, &str)]) -> bool {
        let done = origins().check(&head(&Method::PUT, headers));
        if let Err(failure) = &done {
            assert_eq!(failure.code(), Code::ForeignOrigin);
            assert!(failure.detail().contains("cors.origins"), "{}", failure.detail());
        }
        done.is_ok()
    }

    #[test]
    fn sec_fetch_site_decides() {
        let own = "http://localhost:7070";
        for (site, is_let_in) in [
            ("same-origin", true),
            ("none", true),
            ("same-site", false),
            ("cross-site", false),
            ("", false),
            ("same-origin, none", false),
        ] {
            let headers = [("Host", "localhost:7070"), ("Sec-Fetch-Site", site), ("Origin", own)];
            assert_eq!(may_change(&headers), is_let_in, "{site:?}");
            assert_eq!(may_change(&headers[..2]), is_let_in, "{site:?} without an origin");
        }
        assert!(may_change(&[("Host", "a"), ("Sec-Fetch-Site", "cross-site"), ("Origin", SHOP)]));
    }

    #[test]
    fn without_sec_fetch_site_the_origin_must_match_a_known_host() {
        for (origin, host, is_let_in) in [
            ("http://127.0.0.1:7070", "127.0.0.1:7070", true),
            ("http://[::1]:7070", "[::1]:7070", true),
            ("http://localhost:7070", "localhost:7070", true),
            ("http://node-1.example:7070", "node-1.example:7070", true),
            ("http://node-1.example", "node-1.example", true),
            ("http://127.0.0.1:3000", "127.0.0.1:7070", false),
            ("http://localhost:3000", "localhost:7070", false),
            ("http://127.0.0.1:7070", "localhost:7070", false),
            // DNS rebinding: a foreign name that resolves to this node.
            ("http://evil.example:7070", "evil.example:7070", false),
            ("null", "localhost:7070", false),
            ("", "", false),
            (SHOP, "localhost:7070", true),
            ("http://shop.example", "localhost:7070", false),
            ("https://shop.example:444", "localhost:7070", false),
        ] {
            let headers = [("Host", host), ("Origin", origin)];
            assert_eq!(may_change(&headers), is_let_in, "{origin} at {host}");
        }
        assert!(!may_change(&[("Origin", "http://localhost:7070")]), "no host");
        assert!(may_change(&[("Host", "anything.example")]), "no page");
    }

    #[test]
    fn a_node_without_a_host_name_rejects_a_foreign_origin() {
        let nameless = Origins::default();
        let headers = [("Host", "evil.example"), ("Origin", "http://evil.example")];
        assert!(nameless.check(&head(&Method::POST, &headers)).is_err());
    }

    /// The response headers for an unparsed request with these bytes.
    fn marked(came: &str) -> HeaderMap {
        let mut answer = HeaderMap::new();
        answer.insert("starling-error", HeaderValue::from_static("internal"));
        origins().mark_unread(came.as_bytes(), &mut answer);
        answer
    }

    #[test]
    fn the_origin_of_an_unread_request_is_looked_for() {
        let begin = "GET /v1 HTTP/1.1\r\nHost: a\r\n";
        for (came, allowed) in [
            (format!("{begin}origin:  {SHOP} \r\n"), Some(SHOP)),
            (format!("{begin}Origin: {SHOP}\r\nWrong\r\n\r\n"), Some(SHOP)),
            (format!("{begin}Origin: http://other.example\r\n\r\n"), None),
            (format!("{begin}\r\nOrigin: {SHOP}\r\n"), None),
            (format!("{begin}Origin: {SHOP}"), Some("*")),
            (begin.to_owned(), Some("*")),
            (String::new(), Some("*")),
        ] {
            let answer = marked(&came);
            let got = answer.get(ACCESS_CONTROL_ALLOW_ORIGIN);
            assert_eq!(got.and_then(|value| value.to_str().ok()), allowed, "{came:?}");
            let exposed = answer.get(ACCESS_CONTROL_EXPOSE_HEADERS);
            let names = allowed.map(|_| HeaderValue::from_static("starling-error, vary, date"));
            assert_eq!(exposed, names.as_ref(), "{came:?}");
            assert_eq!(answer[VARY], "Origin");
        }
    }

    #[test]
    fn responses_are_unchanged_without_cors_origins() {
        let mut answer = HeaderMap::new();
        let request = head(&Method::GET, &[("Origin", SHOP)]);
        Origins::default().mark(&request.headers, &mut answer);
        Origins::default().mark_unread(b"", &mut answer);
        assert!(answer.is_empty(), "{answer:?}");
        let asks = [("Origin", SHOP), ("Access-Control-Request-Method", "PUT")];
        assert!(Origins::default().preflight(&head(&Method::OPTIONS, &asks)).is_none());
    }
}
