//! Pages in browsers: which of them may use the API, and what lets them read its answers (CORS).
//!
//! Any page that somebody opens can have the browser send requests to any address, a node's too. It can't
//! read the answers, but a change would be done all the same. Browsers say where such a request comes
//! from, in headers that no page can set: `Sec-Fetch-Site`, and where that is missing, as on plain HTTP,
//! `Origin`. What has neither comes from no page.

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
use super::unread;
use starling_types::WebOrigin;

static SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// All methods that any path takes.
const METHODS: &str = "GET, HEAD, POST, PUT, PATCH, DELETE";
/// How many seconds a browser may go by the answer to a preflight. Chromium keeps none for longer. An origin that is removed
/// meanwhile gains nothing from the cached answer: the request itself is still refused.
const PREFLIGHT_SECONDS: u16 = 7_200;

/// The origins whose pages may use the API.
#[derive(Clone, Debug, Default)]
pub struct Origins {
    /// The host by which clients reach this node.
    own_host: String,
    /// Others than the node's own.
    allowed: BTreeSet<WebOrigin>,
}

impl Origins {
    /// `own_host` is the host by which clients reach this node, `allowed` the origins of other pages that
    /// are let in.
    pub fn new(own_host: &str, allowed: impl IntoIterator<Item = WebOrigin>) -> Self {
        Self { own_host: own_host.to_ascii_lowercase(), allowed: allowed.into_iter().collect() }
    }

    /// Refuses a page of another origin that wants to change something.
    ///
    /// # Errors
    /// `foreign-origin`.
    pub(super) fn check(&self, head: &Parts) -> Result<(), Failure> {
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
        origin_of(headers).zip(host).is_some_and(|(origin, host)| {
            let is_known = origin.is_of_address()
                || origin.host() == "localhost"
                || origin.host() == self.own_host;
            is_known && origin.is_at(host)
        })
    }

    /// The request's `Origin`, if that is one of the others that are let in.
    fn allowed<'a>(&self, headers: &'a HeaderMap) -> Option<&'a HeaderValue> {
        let is_allowed = !self.allowed.is_empty()
            && origin_of(headers).is_some_and(|origin| self.allowed.contains(&origin));
        headers.get(ORIGIN).filter(|_| is_allowed)
    }

    /// The answer to a browser that asks whether a page may send a request. `None` if the request is not a preflight, or if
    /// its origin is not allowed.
    pub(super) fn preflight(&self, head: &Parts) -> Option<Answer> {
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

    /// Lets the page that has sent a request read the answer, if its origin is allowed. Comes after all other
    /// headers of the answer, which it names.
    #[doc(hidden)]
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

    /// Does the same for a request that was not read as one. `came` is what has arrived of it.
    ///
    /// If its origin can't be known from that, any page may read the answer: it says only why the node does not
    /// read the request, and a client that is told so knows that nothing was written.
    #[doc(hidden)]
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
        "{from} has sent this, and only the node's own pages may change something; to let it, add {named} to \
         cors.origins in the settings of all nodes"
    );
    Failure::new(Code::ForeignOrigin, detail)
}

/// Lets the pages of an origin read an answer, with all of its headers but those that are for the browser.
fn open_to(origin: HeaderValue, answer: &mut HeaderMap) {
    let names = answer.keys().map(HeaderName::as_str);
    let names = names.filter(|name| !name.starts_with("access-control-"));
    // The date is added later.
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
        Origins::new("Node-1.example", [WebOrigin::new(SHOP).expect("valid")])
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
    fn what_browsers_say_of_the_site_decides() {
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
    fn without_it_the_origin_has_to_be_the_host_by_a_name_that_is_ours() {
        for (origin, host, is_let_in) in [
            ("http://127.0.0.1:7070", "127.0.0.1:7070", true),
            ("http://[::1]:7070", "[::1]:7070", true),
            ("http://localhost:7070", "localhost:7070", true),
            ("http://node-1.example:7070", "node-1.example:7070", true),
            ("http://node-1.example", "node-1.example", true),
            ("http://127.0.0.1:3000", "127.0.0.1:7070", false),
            ("http://localhost:3000", "localhost:7070", false),
            ("http://127.0.0.1:7070", "localhost:7070", false),
            // A name that was made to lead here.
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
    fn a_page_without_a_name_of_its_own_is_never_let_in() {
        let nameless = Origins::default();
        let headers = [("Host", "evil.example"), ("Origin", "http://evil.example")];
        assert!(nameless.check(&head(&Method::POST, &headers)).is_err());
    }

    /// The headers of an answer that a request with these bytes gets, unread.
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
    fn answers_stay_as_they_are_where_no_other_origin_is_allowed() {
        let mut answer = HeaderMap::new();
        let request = head(&Method::GET, &[("Origin", SHOP)]);
        Origins::default().mark(&request.headers, &mut answer);
        Origins::default().mark_unread(b"", &mut answer);
        assert!(answer.is_empty(), "{answer:?}");
        let asks = [("Origin", SHOP), ("Access-Control-Request-Method", "PUT")];
        assert!(Origins::default().preflight(&head(&Method::OPTIONS, &asks)).is_none());
    }
}
