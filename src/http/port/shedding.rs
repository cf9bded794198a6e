//! Refuses requests cheaply (load shedding).
//!
//! Rejections must be cheap, or an overloaded node would spend most of its time on them. So during overload, `wire`
//! passes the bytes that arrive on an idle connection to this module first. If they are exactly one complete key
//! request, it is rejected before hyper sees it. The response is the same as on the normal path: the same code builds
//! it once a second, and each copy gets its own request id. All other requests take the normal path.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::Request;
use httparse::Status;
use memchr::memmem;
use tokio::io::AsyncWrite;
use tokio::time::Instant;

use super::connection::encode;
use super::pipeline::is_host;
use crate::message::headers::{IDEMPOTENCY_KEY, REQUEST_ID};
use crate::request::app::{App, Call};
use crate::request::refusals::{CannedAnswer, METHODS, SOME_ID};
use crate::routes::router;
use starling_types::RequestId;

/// A request with more headers takes the normal path.
const MAX_HEADERS: usize = 32;

impl App {
    /// Sends a 429 directly if the node is overloaded and `came`, the bytes just read from an idle connection, is
    /// exactly one key request. Returns whether the request was rejected.
    ///
    /// # Errors
    /// `ConnectionAborted` if only part of the refusal was sent: no other response can follow it.
    pub(crate) fn shed(
        &self,
        came: &[u8],
        mut stream: Pin<&mut impl AsyncWrite>,
        cx: &mut Context<'_>,
    ) -> io::Result<bool> {
        let Some(limit) = self.admission.exceeded(self.service.memory().into()) else {
            return Ok(false);
        };
        let Some(Simple { kind, request_id }) = simple_request(came) else { return Ok(false) };
        let request_id = request_id.unwrap_or_else(|| self.service.new_request_id());
        let text = self.refusal(kind, limit).with_id(&request_id);
        // If nothing can be written now, the client is not reading or is gone. Leave the request to hyper, which
        // handles both cases.
        let Poll::Ready(Ok(sent)) = stream.as_mut().poll_write(cx, &text) else { return Ok(false) };
        if sent < text.len() || !matches!(stream.poll_flush(cx), Poll::Ready(Ok(()))) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        self.refused_key(&METHODS[kind % METHODS.len()]);
        Ok(true)
    }

    fn refusal(&self, kind: usize, limit: usize) -> Arc<CannedAnswer> {
        let made_for = (self.service.wall_ms() / 1_000, self.service.epoch(), limit);
        let mut known = self.refusals.0[kind].lock();
        match &*known {
            Some(refusal) if refusal.made_for == made_for => Arc::clone(refusal),
            _ => {
                let text = self.refusal_text(kind, limit);
                let id_at = memmem::find_iter(&text, SOME_ID).collect();
                Arc::clone(known.insert(Arc::new(CannedAnswer { made_for, text, id_at })))
            }
        }
    }

    fn refusal_text(&self, kind: usize, limit: usize) -> Vec<u8> {
        let method = METHODS[kind % METHODS.len()].clone();
        let mut request = Request::builder().method(method).uri("/v1/kv/bucket/key");
        if kind >= METHODS.len() {
            request = request.header(&IDEMPOTENCY_KEY, "any");
        }
        let (head, ()) = request.body(()).expect("a request for a key").into_parts();
        let request_id = RequestId::parse(SOME_ID).expect("the placeholder is a valid id");
        let route = router::find_key(head.uri.path());
        let call = Call::new(&head, route, request_id, Instant::now());
        let mut answer = self.finish(&call, Err(App::overloaded(limit)));
        self.date(&mut answer);
        encode(&answer)
    }
}

/// A request for which a cached rejection is right.
#[derive(Debug, PartialEq, Eq)]
pub struct Simple {
    /// The index into `Refusals`.
    kind: usize,
    /// The client's id, which fits into the place of a node's.
    request_id: Option<RequestId>,
}

/// Picks the cached rejection for the raw bytes in `came`. `None` unless the bytes are exactly one key request, with no
/// header that would change the response.
pub fn simple_request(came: &[u8]) -> Option<Simple> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    let Ok(Status::Complete(head_bytes)) = request.parse(came) else { return None };
    let path = request.path.filter(|_| request.version == Some(1))?;
    router::find_key(path)?;
    let mut body_bytes = None;
    let mut request_id = None;
    let mut has_host = false;
    let mut has_key = false;
    for header in request.headers.iter() {
        let is = |name: &str| header.name.eq_ignore_ascii_case(name);
        if is("content-length") {
            let length = std::str::from_utf8(header.value).ok()?;
            let is_plain = length.bytes().all(|digit| digit.is_ascii_digit());
            let length = length.parse::<usize>().ok().filter(|_| is_plain)?;
            if body_bytes.replace(length).is_some() {
                return None;
            }
        } else if is("host") {
            if std::mem::replace(&mut has_host, true) || !is_host(header.value) {
                return None;
            }
        } else if is("connection") {
            // The cached response keeps the connection open, so it fits only `Connection: keep-alive`.
            if !header.value.eq_ignore_ascii_case(b"keep-alive") {
                return None;
            }
        } else if is(IDEMPOTENCY_KEY.as_str()) {
            has_key = true;
        } else if is(REQUEST_ID.as_str()) {
            let text = std::str::from_utf8(header.value).ok()?;
            let id = RequestId::parse(text).ok().filter(|_| text.len() == SOME_ID.len())?;
            if request_id.replace(id).is_some() {
                return None;
            }
        } else if ["expect", "transfer-encoding", "upgrade", "origin", "x-request-id"]
            .into_iter()
            .any(is)
        {
            return None;
        }
    }
    // A request without a host gets another error.
    let method = request.method.filter(|_| has_host)?;
    let method = METHODS.iter().position(|known| known.as_str() == method)?;
    let is_write = !METHODS[method].is_safe();
    let is_whole = head_bytes + body_bytes.unwrap_or_default() == came.len();
    let kind = match has_key {
        // A read with an `Idempotency-Key` gets a different error.
        true if !is_write => return None,
        true => method + METHODS.len(),
        false => method,
    };
    is_whole.then_some(Simple { kind, request_id })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds a `Host` header to the raw request, and returns its method if the request can be shed.
    fn method(came: &str) -> Option<&'static str> {
        let came = came.replace("HTTP/1.1\r\n", "HTTP/1.1\r\nHost: h\r\n");
        simple_request(came.as_bytes()).map(|it| METHODS[it.kind % METHODS.len()].as_str())
    }

    #[test]
    fn whole_requests_for_keys_are_simple() {
        assert_eq!(method("GET /v1/kv/b/k HTTP/1.1\r\nAccept: */*\r\n\r\n"), Some("GET"));
        assert_eq!(method("HEAD /v1/kv64/b/aw?r=1 HTTP/1.1\r\n\r\n"), Some("HEAD"));
        let delete = "DELETE /v1/kv/b/k HTTP/1.1\r\nConnection: Keep-Alive\r\n\r\n";
        assert_eq!(method(delete), Some("DELETE"));
        let patch = "PATCH /v1/kv/b/k?ttl=30m HTTP/1.1\r\nIdempotency-Key: a\r\n\r\n";
        assert_eq!(method(patch), Some("PATCH"));
        let put = "PUT /v1/kv/b/k HTTP/1.1\r\ncontent-length: 3\r\n\r\n";
        assert_eq!(method(&format!("{put}abc")), Some("PUT"));
    }

    #[test]
    fn a_request_keeps_an_id_of_the_usual_length() {
        let id = RequestId::from_random(7);
        let came =
            format!("GET /v1/kv/b/k HTTP/1.1\r\nHost: h\r\nStarling-Request-Id: {id}\r\n\r\n");
        assert_eq!(simple_request(came.as_bytes()), Some(Simple { kind: 0, request_id: Some(id) }));
    }

    #[test]
    fn anything_but_exactly_one_request_is_not_simple() {
        for came in [
            "",
            "GET /v1/kv/b/k HTTP/1.1\r\n",
            "GET /v1/kv/b/k HTTP/1.1\r\n\r\nGET /v1/kv/b/k HTTP/1.1\r\n\r\n",
            "PUT /v1/kv/b/k HTTP/1.1\r\nContent-Length: 3\r\n\r\nab",
            "PUT /v1/kv/b/k HTTP/1.1\r\nContent-Length: 3\r\n\r\nabcd",
            "PUT /v1/kv/b/k HTTP/1.1\r\nContent-Length: 3\r\nContent-Length: 3\r\n\r\nabc",
            "PUT /v1/kv/b/k HTTP/1.1\r\nContent-Length: +3\r\n\r\nabc",
            "PUT /v1/kv/b/k HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
            "PUT /v1/kv/b/k HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 0\r\n\r\n",
            "GET /v1/kv/b/k HTTP/1.1\r\nConnection: close\r\n\r\n",
            "GET /v1/kv/b/k HTTP/1.1\r\nStarling-Request-Id: short\r\n\r\n",
            "GET /v1/kv/b/k HTTP/1.1\r\nX-Request-Id: mine\r\n\r\n",
            "GET /v1/kv/b/k HTTP/1.1\r\nIdempotency-Key: a\r\n\r\n",
            "GET /v1/kv/b/k HTTP/1.1\r\nOrigin: https://shop.example\r\n\r\n",
            "GET /v1/kv/b/k HTTP/1.0\r\n\r\n",
            "OPTIONS /v1/kv/b/k HTTP/1.1\r\n\r\n",
            "GET /healthz HTTP/1.1\r\n\r\n",
        ] {
            assert_eq!(method(came), None, "{came:?}");
        }
        for hosts in ["", "Host: a\r\nHost: a\r\n", "Host: a b\r\n"] {
            let came = format!("GET /v1/kv/b/k HTTP/1.1\r\n{hosts}\r\n");
            assert_eq!(simple_request(came.as_bytes()), None, "{came:?}");
        }
    }
}
