//! The dialling side of one connection: matches responses to pending calls.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foldhash::{HashMap, HashMapExt as _};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use crate::http::frame::{Frame, FrameError, FrameKind};
use crate::http::line::{Line, Volume};
use crate::http::options::HttpOptions;
use crate::http::outbox::bare;
use crate::http::wire::{Gate, Wire};
use crate::transport::{BreakReason, CallError, NotSentReason, Written};

/// After a larger response, its caller runs before the next one is read. No memory budget counts a response until its
/// caller has it, and many peers can send faster than one thread takes their responses.
const LARGE_BYTES: usize = 64 << 10;

type Answer = oneshot::Sender<Result<Bytes, CallError>>;

/// An outgoing connection, open or ended.
#[derive(Debug)]
pub(super) struct Connection {
    line: Arc<Line>,
    /// The version of the peer protocol that both sides chose.
    version: u8,
    calls: Mutex<Calls>,
}

/// Pending calls, by frame number.
#[derive(Debug)]
struct Calls {
    waiting: HashMap<u64, Answer>,
    /// Whether a sent call was abandoned, and no frame has arrived since.
    has_given_up: bool,
    /// When this side began to expect a frame from the peer.
    waiting_since: Instant,
}

impl Calls {
    /// Whether the peer owes a response. Abandoned calls count too. Otherwise each timeout could restart the
    /// measurement of the peer's silence, and calls with short timeouts would never detect a dead connection.
    fn expects_a_frame(&self) -> bool {
        self.has_given_up || !self.waiting.is_empty()
    }
}

impl Connection {
    pub(super) fn new(options: &HttpOptions, volume: Arc<Volume>, version: u8) -> Arc<Self> {
        let calls =
            Calls { waiting: HashMap::new(), has_given_up: false, waiting_since: Instant::now() };
        let line = Arc::new(Line::new(options, volume));
        Arc::new(Self { line, version, calls: Mutex::new(calls) })
    }

    /// The state that this connection shares with its I/O task.
    pub(super) fn line(&self) -> &Arc<Line> {
        &self.line
    }

    /// Sends a request and waits for its response until the deadline. See [`Transport::call`].
    ///
    /// [`Transport::call`]: crate::Transport::call
    pub(super) async fn call(
        &self,
        request: Written,
        deadline: Instant,
    ) -> Result<Bytes, CallError> {
        if request.version != self.version {
            return Err(CallError::NotSent(NotSentReason::OtherVersion(self.version)));
        }
        let (number, answer) = self.begin(request.bytes).map_err(CallError::NotSent)?;
        let mut open = OpenCall { connection: self, number: Some(number) };
        match timeout_at(deadline, answer).await {
            Ok(result) => {
                open.number = None;
                result.expect("a pending call always gets a result")
            }
            Err(_) if open.abandon() => Err(CallError::NotSent(NotSentReason::DeadlinePassed)),
            Err(_) => Err(CallError::TimedOut),
        }
    }

    fn begin(
        &self,
        request: Bytes,
    ) -> Result<(u64, oneshot::Receiver<Result<Bytes, CallError>>), NotSentReason> {
        let frame = Frame::new(FrameKind::Request, 0, request);
        let (sender, receiver) = oneshot::channel();
        // Hold the lock while pushing: the call must be in `waiting` before its response arrives or the connection
        // ends.
        let mut calls = self.calls.lock();
        let number = self.line.outbox.push(frame)?;
        if !calls.expects_a_frame() {
            calls.waiting_since = Instant::now();
        }
        calls.waiting.insert(number, sender);
        Ok((number, receiver))
    }

    /// Queues a one-way message. Returns false if the outbox rejects it, or its version is not the connection's.
    pub(super) fn send(&self, message: Written) -> bool {
        message.version == self.version
            && self.line.outbox.push(Frame::new(FrameKind::OneWay, 0, message.bytes)).is_ok()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.line.outbox.has_ended()
    }

    pub(super) fn has_calls(&self) -> bool {
        !self.calls.lock().waiting.is_empty()
    }

    /// How long the peer has been silent while requests were outstanding, including abandoned ones.
    pub(super) fn quiet_for(&self, now: Instant) -> Duration {
        let calls = self.calls.lock();
        if !calls.expects_a_frame() {
            return Duration::ZERO;
        }
        let since = calls.waiting_since.max(self.line.pulse.heard_at());
        now.saturating_duration_since(since)
    }

    pub(super) fn age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.line.pulse.began())
    }

    pub(super) fn ping(&self) {
        // If the queue is full, no ping is needed: the queued frames will also make the peer respond.
        let _ = self.line.outbox.push(bare(FrameKind::Ping, 0));
    }

    /// Reads and writes until the connection ends; then resolves all calls.
    pub(super) async fn run(&self, mut wire: Wire) -> ConnectionEnd {
        let end = self.read_answers(&mut wire).await;
        let reason = match end {
            ConnectionEnd::Wrong(_) => BreakReason::Protocol,
            ConnectionEnd::Broken(reason) => reason,
        };
        self.end(reason);
        end
    }

    async fn read_answers(&self, wire: &mut Wire) -> ConnectionEnd {
        loop {
            // Parse before reading: a frame may have arrived together with the upgrade response.
            loop {
                match wire.next_frame().and_then(|frame| frame.map(|it| self.take(it)).transpose())
                {
                    Ok(Some(bytes)) if bytes > LARGE_BYTES => yield_now().await,
                    Ok(Some(_)) => {}
                    Ok(None) => break,
                    Err(error) => return ConnectionEnd::Wrong(error),
                }
            }
            if let Err(reason) = wire.turn(|| Gate::Read).await {
                return ConnectionEnd::Broken(reason);
            }
        }
    }

    /// Handles one frame. Returns the size of its payload.
    fn take(&self, frame: Frame) -> Result<usize, FrameError> {
        let bytes = frame.payload.len();
        match frame.kind {
            FrameKind::Answer => {
                let call = {
                    let mut calls = self.calls.lock();
                    calls.has_given_up = false;
                    calls.waiting.remove(&frame.correlation)
                };
                if let Some(call) = call {
                    // Fails if the call was dropped just now.
                    let _ = call.send(Ok(frame.payload));
                }
                Ok(bytes)
            }
            FrameKind::Pong => {
                self.calls.lock().has_given_up = false;
                Ok(bytes)
            }
            FrameKind::Request | FrameKind::OneWay | FrameKind::Ping => {
                Err(FrameError::WrongDirection)
            }
        }
    }

    /// Ends the connection and fails all pending calls. Calls that were still queued are reported as not sent.
    pub(super) fn end(&self, reason: BreakReason) {
        let (reason, taken) = self.line.outbox.end(reason);
        let waiting = std::mem::take(&mut self.calls.lock().waiting);
        for (number, call) in waiting {
            let error = if number > taken {
                CallError::NotSent(NotSentReason::ConnectionEnded)
            } else {
                CallError::Broken(reason)
            };
            let _ = call.send(Err(error));
        }
    }
}

/// Why a connection's task ended.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum ConnectionEnd {
    #[error("{0}")]
    Wrong(FrameError),
    #[error("{0}")]
    Broken(BreakReason),
}

/// A guard that unregisters its call if dropped before the response arrives.
struct OpenCall<'a> {
    connection: &'a Connection,
    number: Option<u64>,
}

impl OpenCall<'_> {
    /// Unregisters the call. Returns true if the request was provably not written.
    fn abandon(&mut self) -> bool {
        let Some(number) = self.number.take() else { return false };
        let mut calls = self.connection.calls.lock();
        let was_waiting = calls.waiting.remove(&number).is_some();
        let is_withdrawn = self.connection.line.outbox.withdraw(number);
        calls.has_given_up |= was_waiting && !is_withdrawn;
        is_withdrawn
    }
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        self.abandon();
    }
}
