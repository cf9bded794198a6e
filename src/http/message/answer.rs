//! Building blocks of responses: the body, and header values.

use std::any::Any;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::fmt::NumBuffer;
use std::iter::once;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, UNIX_EPOCH};

use axum::BoxError;
use axum::body::Body;
use axum::response::Response;
use base64::Engine;
use bytes::Bytes;
use futures_util::{TryStream, stream};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use http_body::{Frame, SizeHint};
use httpdate::HttpDate;
use serde::Serialize;

use crate::message::headers;
use starling_node::memory::{SMALL_BYTES, Share};
use starling_node::operation::{Acks, EtagSet, ReadFreshness};
use starling_protocol::causality::Dot;
use starling_types::dates::LAST_MS;
use starling_types::text::{BASE64, Hex};

/// A response of the API.
pub(crate) type Answer = http::Response<Payload>;

/// A response body: pieces that are sent in order without being concatenated, optionally followed by a stream.
#[derive(Debug, Default)]
pub struct Payload {
    first: Piece,
    rest: VecDeque<Piece>,
    more: Option<Body>,
    /// The memory budget reserved for the body's large values. It is released when the last value is sent.
    share: Option<Arc<Share>>,
    places: Option<Arc<dyn Any + Send + Sync>>,
}

/// Response bytes that keep their request counted towards `requests_at_once` until the connection has sent them.
struct PlacedBytes {
    bytes: Bytes,
    _places: Arc<dyn Any + Send + Sync>,
}

impl AsRef<[u8]> for PlacedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A part of a body.
#[derive(Debug)]
pub enum Piece {
    /// Sent unchanged.
    Plain(Bytes),
    /// Sent in base64. It is encoded in small parts while it is being sent.
    Base64(Bytes),
}

/// How much of a piece is encoded at a time: a multiple of three, which needs no padding.
const ENCODED_BYTES: usize = 24 << 10;

impl Default for Piece {
    fn default() -> Self {
        Self::Plain(Bytes::new())
    }
}

impl Piece {
    fn is_empty(&self) -> bool {
        let (Self::Plain(bytes) | Self::Base64(bytes)) = self;
        bytes.is_empty()
    }

    /// The remaining length after encoding.
    fn len(&self) -> u64 {
        match self {
            Self::Plain(bytes) => bytes.len() as u64,
            Self::Base64(bytes) => bytes.len().div_ceil(3) as u64 * 4,
        }
    }

    /// Takes the next bytes to send.
    fn take(&mut self) -> Bytes {
        match self {
            Self::Plain(bytes) => std::mem::take(bytes),
            Self::Base64(bytes) => {
                let next = bytes.split_to(bytes.len().min(ENCODED_BYTES));
                BASE64.encode(next).into()
            }
        }
    }
}

impl Payload {
    pub fn pieces(pieces: impl IntoIterator<Item = Piece>) -> Self {
        let mut rest: VecDeque<Piece> =
            pieces.into_iter().filter(|piece| !piece.is_empty()).collect();
        Self { first: rest.pop_front().unwrap_or_default(), rest, ..Self::default() }
    }

    /// A streamed body of unknown length. It is produced no further ahead than the connection's buffer.
    ///
    /// If the stream fails, the response is aborted in a way that the client can detect. The same happens if nothing is
    /// sent for [`body_timeout`](super::limits::HttpLimits::body_timeout), so a stream that waits longer must send
    /// keep-alive data.
    pub fn stream<S>(pieces: S) -> Self
    where
        S: TryStream<Ok = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        Self { more: Some(Body::from_stream(pieces)), ..Self::default() }
    }

    /// Keeps a memory reservation until the whole body is sent.
    pub fn keep(&mut self, share: Arc<Share>) {
        self.share = Some(share);
    }

    /// Holds the request's `requests_at_once` slots until the body is sent. For a small body, releases them
    /// immediately, so that they are free when the client's next request arrives.
    pub(crate) fn keep_places(&mut self, places: impl Any + Send + Sync) {
        if self.more.is_some() || self.len() > SMALL_BYTES as u64 {
            self.places = Some(Arc::new(places));
        }
    }

    /// Whether the body has a memory reservation.
    pub fn has_share(&self) -> bool {
        self.share.is_some()
    }

    /// The bytes left to send, not counting the stream.
    pub fn len(&self) -> u64 {
        self.first.len() + self.rest.iter().map(Piece::len).sum::<u64>()
    }

    /// Appends all that is left to send.
    pub fn append_to(&self, bytes: &mut Vec<u8>) {
        for piece in std::iter::once(&self.first).chain(&self.rest) {
            match piece {
                Piece::Plain(plain) => bytes.extend_from_slice(plain),
                Piece::Base64(raw) => bytes.extend_from_slice(BASE64.encode(raw).as_bytes()),
            }
        }
    }

    /// Whether nothing is left to send.
    pub fn is_empty(&self) -> bool {
        self.first.is_empty() && self.rest.is_empty() && self.more.is_none()
    }

    fn next(&mut self) -> Option<Bytes> {
        if self.first.is_empty() {
            return None;
        }
        let mut next = self.first.take();
        if let Some(places) = &self.places {
            next = Bytes::from_owner(PlacedBytes { bytes: next, _places: Arc::clone(places) });
        }
        if self.first.is_empty() {
            self.first = self.rest.pop_front().unwrap_or_default();
        }
        Some(match &self.share {
            // Attach the memory reservation to the bytes, so that it lasts until the connection has sent them.
            Some(share) => share.hold(next),
            None => next,
        })
    }
}

impl<B: Into<Bytes>> From<B> for Payload {
    fn from(bytes: B) -> Self {
        Self { first: Piece::Plain(bytes.into()), ..Self::default() }
    }
}

impl http_body::Body for Payload {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if let Some(next) = self.next() {
            return Poll::Ready(Some(Ok(Frame::data(next))));
        }
        let Some(more) = &mut self.more else { return Poll::Ready(None) };
        let next = ready!(Pin::new(more).poll_frame(cx));
        if next.is_none() {
            self.more = None;
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        match self.more {
            None => SizeHint::with_exact(self.len()),
            Some(_) => SizeHint::default(),
        }
    }
}

/// Marks a streamed response that has a memory reservation, which other requests may be waiting for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HoldsMemory;

/// Converts a response to axum's type.
pub(crate) fn into_response(mut answer: Answer) -> Response {
    if answer.body().more.is_some() && answer.body().has_share() {
        answer.extensions_mut().insert(HoldsMemory);
    }
    answer.map(|payload| if payload.is_empty() { Body::empty() } else { Body::new(payload) })
}

/// The headers `Starling-Session` and `Starling-Staleness`, each only if the read has a value for it.
pub(crate) fn freshness(
    read: &ReadFreshness,
) -> impl Iterator<Item = (HeaderName, HeaderValue)> + use<> {
    let session = read.session.as_deref().map(|token| (headers::SESSION.clone(), text(token)));
    session.into_iter().chain(read.staleness_ms.map(|ms| (headers::STALENESS.clone(), ms.into())))
}

/// A response with status 204.
pub(crate) fn no_content() -> Answer {
    let mut answer = Answer::new(Payload::default());
    *answer.status_mut() = StatusCode::NO_CONTENT;
    answer
}

/// 200 with a JSON body.
pub(crate) fn json(body: &impl Serialize) -> Answer {
    let bytes = serde_json::to_vec(body).expect("views have string keys only");
    with_type(HeaderValue::from_static("application/json"), bytes)
}

/// How many elements of a long list are encoded at a time.
const ELEMENTS_AT_ONCE: usize = 256;

/// 200 with a JSON object whose last field is a long list. The list is encoded as the client reads it.
pub(crate) fn json_with_list<T>(fields: &impl Serialize, name: &str, list: Vec<T>) -> Answer
where
    T: Serialize + Send + 'static,
{
    let fields = serde_json::to_string(fields).expect("views have string keys only");
    let fields = fields.strip_suffix('}').expect("a JSON object ends with a brace");
    let begin = format!("{fields},\"{name}\":[");
    let parts = (0..list.len()).step_by(ELEMENTS_AT_ONCE).map(move |start| {
        let end = list.len().min(start + ELEMENTS_AT_ONCE);
        let part = serde_json::to_string(&list[start..end]).expect("views have string keys only");
        let separator = if start == 0 { "" } else { "," };
        // Strip the chunk's own brackets.
        format!("{separator}{}", &part[1..part.len() - 1])
    });
    let all = once(begin).chain(parts).chain(once("]}".to_owned()));
    let all = stream::iter(all.map(|piece| Ok::<_, Infallible>(Bytes::from(piece))));
    let mut answer = Answer::new(Payload::stream(all));
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    answer
}

/// 200 with a body of some type.
pub(crate) fn with_type(content_type: HeaderValue, body: impl Into<Bytes>) -> Answer {
    let mut answer = Answer::new(Payload::from(body));
    answer.headers_mut().insert(CONTENT_TYPE, content_type);
    answer
}

/// Turns a GET response into a HEAD response, keeping status and headers. `Content-Length` is the length of the omitted
/// body. A 300 has neither length nor type, because its body was never built. If GET sends no length, neither does
/// HEAD.
pub(crate) fn strip_for_head(answer: &mut Answer) {
    let body = std::mem::take(answer.body_mut());
    match answer.status() {
        StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED => {}
        StatusCode::MULTIPLE_CHOICES => {
            answer.headers_mut().remove(CONTENT_TYPE);
        }
        _ if body.more.is_some() => {}
        _ => {
            let len = HeaderValue::from(body.len());
            answer.headers_mut().entry(CONTENT_LENGTH).or_insert(len);
        }
    }
}

/// Adds the headers that every response about a key carries.
pub(crate) fn protect(headers: &mut HeaderMap) {
    use http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, VARY, X_CONTENT_TYPE_OPTIONS};
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(VARY, HeaderValue::from_static("Accept"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // Keep browsers from running a stored value, such as HTML with scripts, with the rights of this node's origin.
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
}

/// A header value that the node generated, such as a token or a name. These are always ASCII.
pub(crate) fn text(text: &str) -> HeaderValue {
    HeaderValue::from_bytes(text.as_bytes()).expect("generated header values are ASCII")
}

/// Like [`text`], but concatenates parts. This is twice as fast as formatting, and each key response has several such
/// headers.
fn joined(parts: &[&str]) -> HeaderValue {
    let mut bytes = Vec::with_capacity(parts.iter().map(|part| part.len()).sum());
    parts.iter().for_each(|part| bytes.extend_from_slice(part.as_bytes()));
    HeaderValue::from_maybe_shared(Bytes::from(bytes)).expect("generated header values are ASCII")
}

/// Formats a number. The most common one needs no allocation.
pub(crate) fn number(number: u64) -> HeaderValue {
    match number {
        1 => HeaderValue::from_static("1"),
        _ => HeaderValue::from(number),
    }
}

/// `Starling-Version`.
pub(crate) fn version(dot: Dot) -> HeaderValue {
    let actor = Hex::new(dot.actor().get().into());
    joined(&[actor.last(16), "-", dot.counter().format_into(&mut NumBuffer::new())])
}

/// The `Starling-Stale` header, for a read of an exact bucket that has asked only one member of its group.
pub(crate) fn possibly_stale() -> (http::HeaderName, HeaderValue) {
    (super::headers::STALE.clone(), HeaderValue::from_static("possible"))
}

/// `Starling-Acks`.
pub(crate) fn acks(acks: Acks) -> HeaderValue {
    let [got, required, n] = &mut [(); 3].map(|()| NumBuffer::new());
    let got = acks.got.format_into(got);
    let required = acks.required.format_into(required);
    joined(&[got, "/", required, "/", acks.n.format_into(n)])
}

/// Formats a strong ETag. `form` is its suffix: empty for a single value, `.j` or `.m` for siblings as JSON or
/// multipart.
pub(crate) fn etag(set: EtagSet, form: &str) -> HeaderValue {
    HeaderValue::try_from(etag_text(set, form)).expect("generated header values are ASCII")
}

/// [`etag`] for JSON.
pub(crate) fn etag_text(set: EtagSet, form: &str) -> String {
    ["\"", Hex::new(set.0).last(32), form, "\""].concat()
}

/// `Last-Modified`: an IMF-fixdate (RFC 9110, section 5.6.7).
pub(crate) fn http_date(wall_ms: u64) -> Option<HeaderValue> {
    let date = || HttpDate::from(UNIX_EPOCH + Duration::from_millis(wall_ms));
    (wall_ms <= LAST_MS).then(|| date().to_string().try_into().expect("a date is ASCII"))
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;
    use http_body::Body as _;

    use super::*;

    #[test]
    fn times_format_as_http_dates() {
        let ms = 784_111_777_042;
        assert_eq!(http_date(ms).expect("in range"), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(http_date(u64::MAX), None);
    }

    fn sent(mut payload: Payload) -> Vec<Bytes> {
        let mut sent = Vec::new();
        let mut cx = Context::from_waker(std::task::Waker::noop());
        while let Poll::Ready(Some(Ok(frame))) = Pin::new(&mut payload).poll_frame(&mut cx) {
            sent.push(frame.into_data().expect("only data"));
        }
        assert!(payload.is_end_stream());
        sent
    }

    #[test]
    fn pieces_are_sent_in_order_and_counted() {
        let payload = Payload::pieces(["ab", "", "c"].map(|text| Piece::Plain(text.into())));
        assert_eq!(payload.len(), 3);
        assert_eq!(sent(payload).concat(), b"abc");
    }

    #[test]
    fn a_list_encoded_in_chunks_equals_the_whole_encoding() {
        for len in [0, 1, ELEMENTS_AT_ONCE, ELEMENTS_AT_ONCE + 1, 3 * ELEMENTS_AT_ONCE] {
            let list: Vec<usize> = (0..len).collect();
            let fields = serde_json::json!({"version": 5});
            let whole = serde_json::json!({"version": 5, "list": list}).to_string();
            let answer = json_with_list(&fields, "list", list);
            let sent = sent(answer.into_body());
            assert_eq!(sent.len(), 2 + len.div_ceil(ELEMENTS_AT_ONCE));
            let value = serde_json::from_slice::<serde_json::Value>(&sent.concat());
            assert_eq!(value.expect("it is JSON").to_string(), whole, "{len}");
        }
    }

    #[test]
    fn base64_encoded_in_chunks_equals_the_whole_encoding() {
        for len in [1, 2, 3, ENCODED_BYTES, ENCODED_BYTES + 1, 3 * ENCODED_BYTES + 2] {
            let bytes: Vec<u8> = (0..len).map(|i| (i % 251) as u8).collect();
            let payload = Payload::pieces([Piece::Base64(bytes.clone().into())]);
            let whole = STANDARD.encode(&bytes);
            assert_eq!(payload.len(), whole.len() as u64);
            let sent = sent(payload);
            assert!(sent.iter().all(|part| part.len() <= ENCODED_BYTES / 3 * 4));
            assert_eq!(sent.concat(), whole.as_bytes(), "{len}");
        }
    }
}
