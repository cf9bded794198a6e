//! The listening side of an upgraded connection: passes requests to the handler and sends its responses.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::sync::watch;

use crate::http::frame::{Frame, FrameError, FrameKind};
use crate::http::line::Line;
use crate::http::options::HttpOptions;
use crate::http::outbox::bare;
use crate::http::wire::{Gate, Wire, WireTurn};
use crate::transport::{BreakReason, Caller, Handler};
use starling_tls::Standing;

pub(super) struct Session {
    handler: Arc<dyn Handler>,
    caller: Caller,
    line: Arc<Line>,
    /// Requests that are being worked on.
    active: AtomicUsize,
    max_active: usize,
    max_queue_bytes: usize,
    has_one_thread: bool,
}

/// Why a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum SessionEnd {
    #[error("wrong frame: {0}")]
    Wrong(#[from] FrameError),
    #[error("{0}")]
    Broken(BreakReason),
    #[error("drained")]
    Drained,
    #[error("its certificate was revoked")]
    Revoked,
}

/// Whether all buffered frames were dispatched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Taken {
    All,
    /// The session reached its limits, so frames may remain.
    Some,
}

impl Session {
    pub(super) fn new(
        handler: Arc<dyn Handler>,
        caller: Caller,
        line: Arc<Line>,
        options: &HttpOptions,
    ) -> Self {
        Self {
            handler,
            caller,
            line,
            active: AtomicUsize::new(0),
            max_active: options.max_handlers,
            max_queue_bytes: options.max_queue_bytes,
            has_one_thread: tokio::runtime::Handle::current().metrics().num_workers() == 1,
        }
    }

    /// Serves until the connection ends or its certificate is revoked. When `stop` turns true, finishes the requests in
    /// progress and returns.
    pub(super) async fn run(
        self: Arc<Self>,
        mut wire: Wire,
        standing: Option<Standing>,
        mut stop: watch::Receiver<bool>,
    ) -> SessionEnd {
        let end = self.serve(&mut wire, standing, &mut stop).await;
        // From now on, the responses of running handlers are dropped.
        self.line.outbox.end(BreakReason::Closed);
        if end == SessionEnd::Drained {
            wire.close().await;
        }
        end
    }

    async fn serve(
        self: &Arc<Self>,
        wire: &mut Wire,
        mut standing: Option<Standing>,
        stop: &mut watch::Receiver<bool>,
    ) -> SessionEnd {
        let mut stopping = false;
        let mut stop = pin!(stop.wait_for(|stop| *stop));
        let mut lost = pin!(Standing::lost_if_any(standing.clone()));
        loop {
            // Check on every pass, so that even a busy connection starts no request after a revocation.
            if !standing.as_mut().is_none_or(|standing| standing.holds()) {
                return SessionEnd::Revoked;
            }
            // Parse before reading: frames may have arrived together with the upgrade request.
            let taken = if stopping { Ok(Taken::All) } else { self.take(wire) };
            let taken = match taken {
                Ok(taken) => taken,
                Err(error) => return SessionEnd::Wrong(error),
            };
            let turn = tokio::select! {
                biased;
                turn = wire.turn(|| self.gate(stopping, taken)) => turn,
                _ = &mut stop, if !stopping => {
                    stopping = true;
                    continue;
                }
                () = &mut lost, if standing.is_some() => return SessionEnd::Revoked,
            };
            match turn {
                Ok(WireTurn::Resumed) => {}
                Ok(WireTurn::Stopped) => return SessionEnd::Drained,
                Err(reason) => return SessionEnd::Broken(reason),
            }
        }
    }

    fn gate(&self, stopping: bool, taken: Taken) -> Gate {
        if stopping {
            let idle = self.active.load(Ordering::Acquire) == 0;
            return if idle { Gate::Stop } else { Gate::Hold };
        }
        match taken {
            _ if !self.has_room() => Gate::Hold,
            Taken::All => Gate::Read,
            Taken::Some => Gate::Resume,
        }
    }

    /// Whether one more request may be begun.
    fn has_room(&self) -> bool {
        self.active.load(Ordering::Acquire) < self.max_active
            && self.line.outbox.waiting_bytes() <= self.max_queue_bytes
    }

    /// Dispatches buffered frames until the session reaches its limits.
    fn take(self: &Arc<Self>, wire: &mut Wire) -> Result<Taken, FrameError> {
        while self.has_room() {
            let Some(frame) = wire.next_frame()? else { return Ok(Taken::All) };
            match frame.kind {
                FrameKind::Request => self.begin(frame.correlation, frame.payload),
                FrameKind::OneWay => self.receive(frame.payload),
                FrameKind::Ping => self.push(bare(FrameKind::Pong, frame.correlation)),
                FrameKind::Answer | FrameKind::Pong => return Err(FrameError::WrongDirection),
            }
        }
        Ok(Taken::Some)
    }

    fn receive(&self, message: Bytes) {
        let received = std::panic::catch_unwind(AssertUnwindSafe(|| {
            Arc::clone(&self.handler).receive(&self.caller, message);
        }));
        if received.is_err() {
            tracing::error!("a one-way message made its handler panic");
        }
    }

    /// Starts a request in a task of its own. If the connection's task did the work, one peer could keep only one
    /// processor busy. With a single thread, a handler that completes at once saves the cost of a task.
    fn begin(self: &Arc<Self>, number: u64, request: Bytes) {
        self.active.fetch_add(1, Ordering::AcqRel);
        let handler = Arc::clone(&self.handler);
        let caller = self.caller.clone();
        let call = std::panic::catch_unwind(AssertUnwindSafe(|| handler.call(caller, request)));
        let Ok(call) = call else { return self.finish(number, None) };
        let mut call = AssertUnwindSafe(call).catch_unwind();
        // A no-op waker is enough: a spawned task polls the future again with its own waker.
        if self.has_one_thread
            && let Poll::Ready(answer) = call.poll_unpin(&mut Context::from_waker(Waker::noop()))
        {
            return self.finish(number, answer.ok());
        }
        let session = Arc::clone(self);
        tokio::spawn(async move { session.finish(number, call.await.ok()) });
    }

    /// Sends the response. If the handler panicked there is none, and the caller waits until its deadline.
    fn finish(&self, number: u64, answer: Option<Bytes>) {
        match answer {
            Some(answer) => self.push(Frame::new(FrameKind::Answer, number, answer)),
            None => tracing::error!("a request made its handler panic"),
        }
        self.active.fetch_sub(1, Ordering::AcqRel);
        self.line.outbox.wake_writer();
    }

    fn push(&self, frame: Frame) {
        let bytes = frame.wire_bytes();
        if self.line.outbox.push_answer(frame).is_err() && !self.line.outbox.has_ended() {
            tracing::error!(bytes, "a response exceeds the maximum frame size");
        }
    }
}
