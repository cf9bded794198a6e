//! One client's connection: hyper's state machine, driven under our timeouts.
//!
//! hyper's own header timeout closes the connection without a response, and applies to idle
//! connections too. So the driver keeps the time itself, and answers 408 if a request stopped
//! halfway.

use std::convert::Infallible;
use std::fmt::Write as _;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use http::header::CONTENT_LENGTH;
use http::{Method, Request, StatusCode, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::watch;
use tokio::time::{sleep_until, timeout};
use tower::Service;

use super::framing::Extent;
use super::pipeline::{Api, CutTarget, MAX_TARGET_BYTES, TARGET_TOO_LONG};
use super::wire::{Exchanges, Phase, Stream, Wire};
use crate::message::answer::{Answer, HoldsMemory};
use crate::message::error::Code;
use crate::request::app::App;
use crate::request::shown::Shown;
use crate::routes::changes::LongPauses;
use crate::routes::router;
use starling_tls::{Newcomer, Visitor};

/// The size limit of a request head: [`MAX_TARGET_BYTES`] for the target, 32 KiB for headers, and 64 bytes for the
/// method and the version.
const MAX_HEAD_BYTES: usize = MAX_TARGET_BYTES + 32 * 1024 + 64;
/// The size limit of hyper's buffer in each direction. An idle connection may keep the buffer.
const MAX_BUFFER_BYTES: usize = 64 * 1024;
/// How long the server discards input after its last response. Closing with unread bytes would reset the connection,
/// and the client might lose the response.
const LINGER: Duration = Duration::from_secs(2);
/// The timeout for sending a final response.
const GOODBYE: Duration = Duration::from_secs(1);

/// The reason why hyper stopped serving a connection.
#[derive(Debug, PartialEq, Eq)]
enum End {
    /// Both sides are done, or the socket failed.
    Done,
    /// The client sent something that is not HTTP/1.1.
    NotHttp,
    /// A phase lasted too long.
    Expired(Phase),
}

/// hyper's settings; made once.
pub(super) fn protocol() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        // A client may close its side after the request and still wait for the response.
        .half_close(true)
        .header_read_timeout(None)
        .max_header_size(MAX_HEAD_BYTES)
        .max_buf_size(MAX_BUFFER_BYTES);
    builder
}

/// A client before its first request.
#[derive(Debug, Default)]
pub(super) struct Guest {
    pub address: Option<SocketAddr>,
    /// Set until the client sends data.
    pub newcomer: Option<Newcomer>,
    /// Set if the client has presented a valid certificate.
    pub visitor: Option<Visitor>,
}

/// Serves one connection to its end. When `stop` turns true, it ends after the request that is
/// being answered, or at once if there is none.
pub(super) async fn drive(
    api: Api,
    protocol: http1::Builder,
    stream: impl Stream,
    guest: Guest,
    mut stop: watch::Receiver<bool>,
) {
    let app = &api.app;
    let Guest { address, newcomer, visitor } = guest;
    let exchanges = Arc::new(Exchanges::new(app.limits, newcomer));
    let room = &*app.service.memory().clients;
    let shown = Arc::new(Shown::new(address, visitor));
    let wire =
        Wire::new(stream, Arc::clone(&exchanges), Arc::clone(app), Arc::clone(&shown.presence));
    let service = service_fn(|request| exchange(&api, &exchanges, &shown, request));
    let mut connection = protocol.serve_connection(wire, service);
    let mut timer = pin!(sleep_until(exchanges.phase(room).1.expect("a new connection is idle")));
    let mut stopping = Box::pin(async move { stop.wait_for(|stop| *stop).await.is_ok() });
    let mut is_stopping = false;
    let end = poll_fn(|cx| {
        loop {
            if let Poll::Ready(done) = Pin::new(&mut connection).poll(cx) {
                return Poll::Ready(end_of(&done));
            }
            if !is_stopping && stopping.as_mut().poll(cx).is_ready() {
                is_stopping = true;
                Pin::new(&mut connection).graceful_shutdown();
                continue;
            }
            let (phase, Some(until)) = exchanges.phase(room) else { return Poll::Pending };
            // On shutdown, close idle connections here. hyper's graceful shutdown would keep waiting on a connection
            // that has not sent its first request.
            if is_stopping && phase == Phase::Idle {
                return Poll::Ready(End::Expired(phase));
            }
            // Timer resets cost time, and most deadlines are never reached. So apply an earlier deadline at once, but a
            // later one only after the timer has fired.
            if until < timer.deadline() {
                timer.as_mut().reset(until);
            }
            if timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
            if until <= timer.deadline() {
                return Poll::Ready(End::Expired(phase));
            }
            timer.as_mut().reset(until);
        }
    })
    .await;
    let parts = connection.into_parts();
    leave(app, &exchanges, parts.io.into_stream(), end, &parts.read_buf).await;
}

fn end_of(done: &hyper::Result<()>) -> End {
    match done {
        Err(error) if error.is_parse() => End::NotHttp,
        Ok(()) | Err(_) => End::Done,
    }
}

async fn exchange(
    api: &Api,
    exchanges: &Exchanges,
    shown: &Arc<Shown>,
    mut request: Request<Incoming>,
) -> Result<Response, Infallible> {
    let line = exchanges.begin(request.body().size_hint().exact());
    if line.has_fragment() {
        request.extensions_mut().insert(CutTarget);
    }
    let is_head = request.method() == Method::HEAD;
    let version = request.version();
    // An empty body takes no allocation.
    let mut request =
        request.map(|body| if body.is_end_stream() { Body::empty() } else { Body::new(body) });
    // Nearly all requests are for keys, so they bypass the router. It would allocate for the captured key and for the
    // route's service.
    let answer = match router::find_key(request.uri().path()) {
        Some(route) => {
            // A long poll needs the connection's state, to notice a disconnect and to recheck the caller's rights.
            if request.uri().query().is_some_and(|query| query.contains("wait")) {
                request.extensions_mut().insert(Arc::clone(shown));
            }
            api.app.answer(Some(route), request, shown).await
        }
        None => {
            request.extensions_mut().insert(Arc::clone(shown));
            api.router.clone().call(request).await?
        }
    };
    let is_bare =
        is_head || matches!(answer.status(), StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
    let body = match answer.body().size_hint().exact() {
        _ if is_bare => Extent::Bytes(0),
        Some(bytes) => Extent::Bytes(bytes),
        None if version == Version::HTTP_11 => Extent::Chunks,
        None => Extent::Connection,
    };
    let pause = answer.extensions().get().map_or(Duration::ZERO, |LongPauses(pause)| *pause);
    let meter = answer.extensions().get().cloned();
    exchanges.announce(body, answer.extensions().get::<HoldsMemory>().is_some(), pause, meter);
    Ok(answer)
}

/// Sends an error if one is due, and closes so that the client can read it.
async fn leave(app: &App, exchanges: &Exchanges, mut stream: impl Stream, end: End, unread: &[u8]) {
    let refusal = match (exchanges.refused(), &end) {
        (Some(status), _) => Some(cause(status, unread)),
        (None, End::NotHttp) => Some(cause(StatusCode::BAD_REQUEST, unread)),
        (None, End::Expired(Phase::Head)) => Some(HEAD_TIMEOUT),
        // The connection only looked idle: part of a pipelined request was already buffered, and the rest never came.
        (None, End::Expired(Phase::Idle)) if !unread.is_empty() => Some(HEAD_TIMEOUT),
        (None, _) => None,
    };
    match (refusal, end) {
        (Some((code, detail)), _) => {
            let answer = encode(&app.refuse(code, detail, unread));
            say_goodbye(&mut stream, &answer, LINGER).await;
        }
        (None, End::Expired(_)) => {}
        (None, _) => linger(&mut stream, LINGER).await,
    }
}

const HEAD_TIMEOUT: (Code, &str) = (
    Code::BodyTimeout,
    "the request's headers did not all arrive in time; send the request again, without pausing",
);

/// The error for a request that hyper rejected with this status.
fn cause(status: StatusCode, unread: &[u8]) -> (Code, &'static str) {
    if has_long_target(unread) || status == StatusCode::URI_TOO_LONG {
        return (Code::TargetTooLong, TARGET_TOO_LONG);
    }
    if status == StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE {
        let detail =
            "there are more than 100 headers, or the header block is above 48 KiB; send less";
        return (Code::HeadersTooLarge, detail);
    }
    let detail = "this is not a well-formed HTTP/1.1 request; check the request line (bytes beyond \
                  plain ASCII are percent-encoded), the headers and the framing of the body";
    (Code::InvalidRequest, detail)
}

/// Whether the target in the first line is too long, complete or not.
fn has_long_target(unread: &[u8]) -> bool {
    let line = unread.split(|b| *b == b'\n').next().unwrap_or_default();
    let target = line.split(|b| *b == b' ').nth(1).unwrap_or_default();
    target.len() > MAX_TARGET_BYTES
}

/// Whether a new client's first request is for health or metrics. The request stays in the buffer.
pub(super) async fn is_for_operations(
    stream: &mut BufReader<impl Stream>,
    patience: Duration,
) -> bool {
    let Ok(Ok(first)) = timeout(patience, stream.fill_buf()).await else { return false };
    // Such requests are short, and come in one piece.
    let path = first.split(|b| matches!(b, b' ' | b'?')).nth(1).unwrap_or_default();
    std::str::from_utf8(path).is_ok_and(router::is_for_operations)
}

/// Sends a final response and closes, discarding input for at most `patience`.
pub(super) async fn say_goodbye(stream: &mut impl Stream, answer: &[u8], patience: Duration) {
    let sending = async {
        stream.write_all(answer).await?;
        stream.flush().await
    };
    if matches!(timeout(GOODBYE, sending).await, Ok(Ok(()))) {
        linger(stream, patience).await;
    }
}

/// Closes our side, and discards input until the client closes its side.
async fn linger(stream: &mut impl Stream, patience: Duration) {
    if stream.shutdown().await.is_err() {
        return;
    }
    let drop_all = async {
        // On the heap, because an array would enlarge every connection's future.
        let mut dropped = vec![0; 16 * 1024];
        while stream.read(&mut dropped).await? > 0 {}
        io::Result::Ok(())
    };
    // The connection closes in any case.
    let _ = timeout(patience, drop_all).await;
}

/// Serializes a response that bypasses hyper.
pub(super) fn encode(answer: &Answer) -> Vec<u8> {
    let status = answer.status();
    let reason = status.canonical_reason().unwrap_or_default();
    let mut head = format!("HTTP/1.1 {} {reason}\r\n", status.as_str());
    for (name, value) in answer.headers() {
        let value = value.to_str().unwrap_or_default();
        write!(head, "{name}: {value}\r\n").expect("writing to a String can't fail");
    }
    if !answer.headers().contains_key(CONTENT_LENGTH) {
        write!(head, "content-length: {}\r\n", answer.body().len())
            .expect("writing to a String can't fail");
    }
    head.push_str("\r\n");
    let mut bytes = head.into_bytes();
    answer.body().append_to(&mut bytes);
    bytes
}
