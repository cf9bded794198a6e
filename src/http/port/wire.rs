//! The socket as hyper sees it.
//!
//! If hyper can't parse a request, it sends its own `400`, `414` or `431` without a body. That response must not reach
//! the client. So each of our responses is announced to the wire, with its length, before hyper writes it. Any other
//! output comes from hyper itself. `100 Continue` is passed on. Everything else is dropped, its status is recorded, and
//! `connection` sends our own error instead.
//!
//! The wire also tracks the events that timeouts depend on: the start of a request and the end of a response. Under
//! overload, it rejects simple requests itself ([`shedding`]).
//!
//! [`shedding`]: super::shedding

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::iter::once;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::StatusCode;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::rt::TokioIo;
use memchr::memmem;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use super::framing::{Extent, Framing, Outgoing, RequestLine};
use crate::message::limits::HttpLimits;
use crate::request::allowance::Allowance;
use crate::request::app::App;
use crate::request::presence::Presence;
use crate::request::tenants::TransferMeter;
use starling_node::memory::Room;
use starling_tls::Newcomer;

/// Finds the middle of the `\r\n\r\n` that ends a header block. A search for all four bytes would stop at every line.
static HEAD_END: LazyLock<memmem::Finder<'static>> = LazyLock::new(|| memmem::Finder::new("\n\r"));

/// The maximum number of bytes buffered while watching for a disconnect during a long poll.
const MAX_AHEAD_BYTES: usize = 16 << 10;

/// A byte stream to a client.
pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Stream for S {}

/// The phase of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Waiting for a request.
    Idle,
    /// A request's header block is arriving.
    Head,
    /// A request is being handled, under its own deadline.
    Busy,
    /// A response is going out.
    Answering,
}

/// The state that a connection's wire, requests and driver share. All of them run in one task.
#[derive(Debug)]
pub(super) struct Exchanges {
    limits: HttpLimits,
    state: Mutex<WireState>,
}

#[derive(Debug)]
struct WireState {
    phase: Phase,
    /// The deadline of the current phase.
    until: Instant,
    /// The body lengths of our responses that hyper has not begun to write, in order.
    announced: VecDeque<Extent>,
    /// The status of an error response that hyper generated itself, and that the wire discarded.
    refused: Option<StatusCode>,
    framing: Framing,
    line: RequestLine,
    /// The time limit for sending the current response. It applies only while other requests wait for memory.
    allowance: Option<Allowance>,
    /// Set if the current response is large, and keeps a place in `requests_at_once`.
    meter: Option<TransferMeter>,
    /// How much longer than `body_timeout` the current response may stall.
    pause: Duration,
    /// Set until the first request arrives. If there are too many connections, those without a request are closed
    /// first.
    newcomer: Option<Newcomer>,
}

impl Exchanges {
    /// Creates the state of a new connection, which has `header_timeout` to start its first request.
    pub(super) fn new(limits: HttpLimits, newcomer: Option<Newcomer>) -> Self {
        let until = Instant::now() + limits.header_timeout;
        let state = WireState {
            phase: Phase::Idle,
            until,
            announced: VecDeque::new(),
            refused: None,
            framing: Framing::new(),
            line: RequestLine::default(),
            allowance: None,
            meter: None,
            pause: Duration::ZERO,
            newcomer,
        };
        Self { limits, state: Mutex::new(state) }
    }

    /// Records that a request's headers are complete. `body_bytes` is the length of its body, if known. Returns the
    /// result of scanning the request line for a `#`. Pipelined requests are not scanned.
    pub(super) fn begin(&self, body_bytes: Option<u64>) -> RequestLine {
        let mut state = self.state.lock();
        state.phase = Phase::Busy;
        state.newcomer = None;
        state.framing.has_body(body_bytes);
        std::mem::take(&mut state.line)
    }

    /// Tells the wire that hyper is about to write one of our responses. `holds_memory` is set for a streamed response
    /// with a memory reservation. `pause` extends the response's stall timeout.
    pub(crate) fn announce(
        &self,
        body: Extent,
        holds_memory: bool,
        pause: Duration,
        meter: Option<TransferMeter>,
    ) {
        let mut state = self.state.lock();
        state.pause = pause;
        state.meter = meter;
        state.announced.push_back(body);
        state.phase = Phase::Answering;
        state.until = Instant::now() + self.limits.body_timeout;
        state.allowance = match body {
            Extent::Bytes(bytes) => Allowance::new(bytes, &self.limits),
            _ => holds_memory.then(|| Allowance::of_unknown_length(&self.limits)),
        };
    }

    /// The phase and its deadline, if it has one. `room` is the memory budget of responses.
    pub(super) fn phase(&self, room: &Room) -> (Phase, Option<Instant>) {
        let state = self.state.lock();
        let until = match state.phase {
            Phase::Busy => None,
            Phase::Answering => {
                let for_memory = state.allowance.map(|allowance| allowance.look_at(room));
                let for_place = state.meter.as_ref().map(TransferMeter::look_at);
                for_memory.into_iter().chain(for_place).chain([state.until]).min()
            }
            _ => Some(state.until),
        };
        (state.phase, until)
    }

    /// The status of hyper's own response, if one was swallowed.
    pub(super) fn refused(&self) -> Option<StatusCode> {
        self.state.lock().refused
    }

    /// Whether the connection is idle and the next bytes begin a request.
    fn awaits_request(&self) -> bool {
        let state = self.state.lock();
        state.phase == Phase::Idle && state.framing.awaits_request()
    }

    fn received(&self, came: &[u8]) {
        let mut state = self.state.lock();
        state.framing.came(came);
        if let Some(newcomer) = &state.newcomer {
            newcomer.is_heard();
        }
        if state.phase == Phase::Idle {
            state.phase = Phase::Head;
            state.until = Instant::now() + self.limits.header_timeout;
        }
        if state.phase == Phase::Head {
            state.line.came(came);
        }
    }

    /// Restarts the idle timeout after a request that was refused before hyper saw it.
    fn stay_idle(&self) {
        let mut state = self.state.lock();
        state.newcomer = None;
        state.until = Instant::now() + self.limits.idle_timeout;
    }

    fn sent(&self, bytes: usize, is_message_done: bool) {
        let mut state = self.state.lock();
        // If the phase already belongs to the next, pipelined request, leave it unchanged.
        if state.phase != Phase::Answering {
            return;
        }
        if let Some(allowance) = &mut state.allowance {
            allowance.earn(bytes);
        }
        if !is_message_done {
            state.until = Instant::now() + self.limits.body_timeout + state.pause;
        } else if state.announced.is_empty() {
            state.phase = Phase::Idle;
            state.until = Instant::now() + self.limits.idle_timeout;
        }
    }
}

/// The socket, between hyper and the client.
pub(super) struct Wire<S> {
    io: TokioIo<S>,
    exchanges: Arc<Exchanges>,
    app: Arc<App>,
    /// The message that hyper is writing.
    message: Outgoing,
    presence: Arc<Presence>,
    /// Bytes of pipelined requests that were read during a long poll, and that hyper has not seen yet.
    ahead: Vec<u8>,
}

impl<S: Stream> Wire<S> {
    pub(super) fn new(
        stream: S,
        exchanges: Arc<Exchanges>,
        app: Arc<App>,
        presence: Arc<Presence>,
    ) -> Self {
        let io = TokioIo::new(stream);
        let message = Outgoing::NONE;
        Self { io, exchanges, app, message, presence, ahead: Vec::new() }
    }

    /// Reads the socket during a long poll, to detect a disconnect.
    fn read_ahead(&mut self, cx: &mut Context<'_>) {
        while self.presence.is_waiting() && self.ahead.len() < MAX_AHEAD_BYTES {
            let mut bytes = [0; 512];
            let mut came = ReadBuf::new(&mut bytes);
            match Pin::new(self.io.inner_mut()).poll_read(cx, &mut came) {
                Poll::Pending => return,
                Poll::Ready(Ok(())) if !came.filled().is_empty() => {
                    self.ahead.extend(came.filled())
                }
                Poll::Ready(_) => self.presence.note_gone(),
            }
        }
    }

    pub(super) fn into_stream(self) -> S {
        self.io.into_inner()
    }

    /// Starts tracking the message that begins with these bytes. Hyper puts all headers into one buffer. `None` if the
    /// message is hyper's own parse error.
    fn begin(&self, bytes: &[u8]) -> Option<Outgoing> {
        const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";
        if bytes.starts_with(CONTINUE) {
            return Some(Outgoing::new(CONTINUE.len() as u64, Extent::Bytes(0)));
        }
        let mut state = self.exchanges.state.lock();
        if let Some(body) = state.announced.pop_front() {
            return Some(match HEAD_END.find(bytes) {
                Some(at) => Outgoing::new(at as u64 + 3, body),
                None => Outgoing::new(0, Extent::Connection),
            });
        }
        let status = bytes.get(9..12).and_then(|digits| StatusCode::from_bytes(digits).ok());
        let status = status.unwrap_or(StatusCode::BAD_REQUEST);
        state.refused = Some(status);
        None
    }

    /// Whether the next bytes may be sent. False for hyper's own error responses.
    fn admits(&mut self, first: &[u8]) -> bool {
        if !self.message.has_ended() {
            return true;
        }
        let begun = self.begin(first);
        self.message = begun.unwrap_or(Outgoing::NONE);
        begun.is_some()
    }

    /// Records that the first `bytes` bytes of `bufs` were sent.
    fn wrote<'a>(&mut self, bufs: impl Iterator<Item = &'a [u8]>, bytes: usize) {
        let mut left = bytes;
        for buf in bufs {
            let sent = left.min(buf.len());
            self.message.pass(&buf[..sent]);
            left -= sent;
        }
        self.exchanges.sent(bytes, self.message.has_ended());
    }
}

/// Reads from the client for hyper, and sheds requests on the way.
struct Inlet<'a, S> {
    stream: &'a mut S,
    ahead: &'a mut Vec<u8>,
    exchanges: &'a Exchanges,
    app: &'a App,
}

impl<S: Stream> AsyncRead for Inlet<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let inlet = &mut *self;
        if !inlet.ahead.is_empty() {
            let taken = inlet.ahead.len().min(buf.remaining());
            buf.put_slice(inlet.ahead.drain(..taken).as_slice());
            inlet.exchanges.received(&buf.filled()[before..]);
            return Poll::Ready(Ok(()));
        }
        let mut stream = Pin::new(&mut *inlet.stream);
        loop {
            ready!(stream.as_mut().poll_read(cx, buf))?;
            let came = &buf.filled()[before..];
            if !inlet.exchanges.awaits_request() || !inlet.app.shed(came, stream.as_mut(), cx)? {
                inlet.exchanges.received(came);
                return Poll::Ready(Ok(()));
            }
            inlet.exchanges.stay_idle();
            buf.set_filled(before);
        }
    }
}

impl<S: Stream> Read for Wire<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let wire = &mut *self;
        let inlet = Inlet {
            stream: wire.io.inner_mut(),
            ahead: &mut wire.ahead,
            exchanges: &wire.exchanges,
            app: &wire.app,
        };
        Pin::new(&mut TokioIo::new(inlet)).poll_read(cx, buf)
    }
}

impl<S: Stream> Write for Wire<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        if buf.is_empty() {
            return Poll::Ready(Ok(0));
        }
        if !self.admits(buf) {
            return Poll::Ready(Ok(buf.len()));
        }
        // Stop at the end of this message, so that the next one starts at the beginning of a buffer.
        let mut ahead = self.message;
        let buf = &buf[..ahead.pass(buf)];
        let written = ready!(Pin::new(&mut self.io).poll_write(cx, buf))?;
        self.wrote(once(buf), written);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Some(first) = bufs.iter().find(|buf| !buf.is_empty()) else {
            return Poll::Ready(Ok(0));
        };
        if !self.admits(first) {
            return Poll::Ready(Ok(bufs.iter().map(|buf| buf.len()).sum()));
        }
        let mut ahead = self.message;
        if bufs.iter().any(|buf| ahead.pass(buf) < buf.len()) {
            // Another message follows.
            return self.poll_write(cx, first);
        }
        let written = ready!(Pin::new(&mut self.io).poll_write_vectored(cx, bufs))?;
        self.wrote(bufs.iter().map(|buf| &**buf), written);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    /// Also checks for a disconnect. Hyper flushes after each poll of a handler, so this runs even during a long poll.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.read_ahead(cx);
        Pin::new(&mut self.io).poll_flush(cx)
    }

    /// Does nothing: the driver may still have to send an error, and closes the socket itself.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
