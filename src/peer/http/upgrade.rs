//! The HTTP upgrade that opens each connection. After it, both sides exchange frames.
//!
//! ```text
//! GET /v1/peer HTTP/1.1                 HTTP/1.1 101 Switching Protocols
//! Connection: Upgrade                   Connection: Upgrade
//! Upgrade: starling-peer/1              Upgrade: starling-peer/1
//! Starling-Lane: data
//! Starling-Versions: 16-17              Starling-Version: 17
//! ```
//!
//! The listener chooses the newest message version that both sides support. Without a common version, or without
//! the header, it responds with 426 and its own versions.

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_TYPE, HOST, HeaderName, UPGRADE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{Empty, Full};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;

use crate::address::PeerAddress;
use crate::transport::Lane;
use starling_tls::Stream;
use starling_types::MessageVersions;

const PATH: &str = "/v1/peer";
const PROTOCOL: HeaderValue = HeaderValue::from_static("starling-peer/1");
const UPGRADE_OPTION: HeaderValue = HeaderValue::from_static("Upgrade");
const LANE: HeaderName = HeaderName::from_static("starling-lane");
const VERSIONS: HeaderName = HeaderName::from_static("starling-versions");
const VERSION: HeaderName = HeaderName::from_static("starling-version");

/// Builds the upgrade request for a lane.
pub(super) fn request(
    to: &PeerAddress,
    lane: Lane,
    versions: MessageVersions,
) -> Request<Empty<Bytes>> {
    Request::get(PATH)
        .header(HOST, to.as_str())
        .header(CONNECTION, UPGRADE_OPTION)
        .header(UPGRADE, PROTOCOL)
        .header(LANE, lane.name())
        .header(VERSIONS, versions.to_string())
        .body(Empty::new())
        .expect("an address is a valid header value")
}

/// The outcome of an upgrade request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Agreed {
    /// Frames follow, with messages of this version.
    On(u8),
    /// The listener is a Starling node, but there is no common version.
    OnNone,
    /// The listener is not a Starling peer port.
    Not,
}

/// Interprets the upgrade response.
pub fn agreed<B>(response: &Response<B>, versions: MessageVersions) -> Agreed {
    let headers = response.headers();
    let is_peer = names_protocol(headers);
    if is_peer && response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let chosen = headers.get(VERSION).and_then(|value| value.to_str().ok()?.parse().ok());
        return match chosen.filter(|version| versions.include(*version)) {
            Some(version) => Agreed::On(version),
            None => Agreed::OnNone,
        };
    }
    if is_peer && headers.contains_key(VERSIONS) { Agreed::OnNone } else { Agreed::Not }
}

fn names_protocol(headers: &HeaderMap) -> bool {
    headers.get(UPGRADE).is_some_and(|value| value == PROTOCOL)
}

/// Returns the listener's response to a request, and whether the connection is upgraded.
pub fn answer<B>(request: &Request<B>, versions: MessageVersions) -> (Response<Full<Bytes>>, bool) {
    if request.uri().path() != PATH {
        return (refusal(StatusCode::NOT_FOUND, "nothing here but GET /v1/peer\n"), false);
    }
    if request.method() != Method::GET {
        return (refusal(StatusCode::METHOD_NOT_ALLOWED, "only GET\n"), false);
    }
    if !names_protocol(request.headers()) {
        let mut response = refusal(StatusCode::UPGRADE_REQUIRED, "speaks only starling-peer/1\n");
        response.headers_mut().insert(UPGRADE, PROTOCOL);
        return (response, false);
    }
    let lane = request.headers().get(LANE);
    if !lane.is_some_and(|value| Lane::ALL.iter().any(|lane| value == lane.name())) {
        return (
            refusal(StatusCode::BAD_REQUEST, "Starling-Lane must be control, data or background\n"),
            false,
        );
    }
    let theirs =
        request.headers().get(VERSIONS).and_then(|value| value.to_str().ok()?.parse().ok());
    let Some(version) = theirs.and_then(|theirs| versions.common_with(theirs)) else {
        let text = "speaks only other versions of the messages\n";
        let mut response = refusal(StatusCode::UPGRADE_REQUIRED, text);
        response.headers_mut().insert(UPGRADE, PROTOCOL);
        let mine = HeaderValue::from_bytes(versions.to_string().as_bytes()).expect("plain ASCII");
        response.headers_mut().insert(VERSIONS, mine);
        return (response, false);
    };
    let mut response = Response::new(Full::default());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(CONNECTION, UPGRADE_OPTION);
    response.headers_mut().insert(UPGRADE, PROTOCOL);
    response.headers_mut().insert(VERSION, HeaderValue::from(u16::from(version)));
    (response, true)
}

fn refusal(status: StatusCode, text: &'static str) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(text));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

/// Returns the underlying stream, and the bytes that were read past the HTTP headers.
pub(super) fn into_stream(upgraded: Upgraded) -> (Stream, Bytes) {
    let parts = upgraded
        .downcast::<TokioIo<Stream>>()
        .unwrap_or_else(|_| unreachable!("both sides hand hyper a TokioIo<Stream>"));
    (parts.io.into_inner(), parts.read_buf)
}
