//! The I/O of an upgraded connection: reads frames, and writes the frames in its outbox.
//!
//! One task polls both directions. An immediate response is therefore written in the poll that read its request,
//! without waking another task. Frames queued while the socket was busy go out in one write. Before it writes frames
//! that other tasks have queued, the task yields once, so that more frames can join the same write. There is no timed
//! batching delay.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::poll_fn;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::yield_now;

use crate::http::frame::{Frame, FrameError, Parsed, parse};
use crate::http::line::Line;
use crate::transport::BreakReason;
use starling_tls::Stream;

/// The minimum size of a new read buffer.
const READ_BYTES: usize = 64 << 10;
/// A new read buffer is allocated when less space than this is left.
const MIN_ROOM_BYTES: usize = 4 << 10;
/// Payloads up to this size are copied next to their headers, which is cheaper than a separate I/O slice.
const COPIED_BYTES: usize = 8 << 10;
/// The maximum number of slices in one vectored write.
const SLICES: usize = 64;

/// Tells `Wire::turn` what to do besides writing. Evaluated each time the task is woken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gate {
    Read,
    /// Return at once: buffered frames still need to be handled.
    Resume,
    /// Do not read, to apply backpressure to the sender.
    Hold,
    /// Return as soon as everything queued is written.
    Stop,
}

/// The reason why `Wire::turn` returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WireTurn {
    /// There may be frames to take: see [`Wire::next_frame`].
    Resumed,
    /// The gate returned `Stop` and everything is written.
    Stopped,
}

pub(super) struct Wire {
    stream: Stream,
    line: Arc<Line>,
    incoming: BytesMut,
    max_payload: usize,
    /// The chunks that wait to be written. Small frames are first copied into `gathered`, to form one chunk.
    outgoing: VecDeque<Bytes>,
    gathered: BytesMut,
    batch: Vec<Frame>,
    /// The last write would have blocked. The next successful write counts as a sign of life from the peer.
    blocked: bool,
    /// Whether TLS may still buffer bytes that the socket has not accepted.
    is_held_back: bool,
}

impl Wire {
    /// `read_ahead` holds the bytes that were read past the HTTP headers.
    pub(super) fn new(
        stream: Stream,
        read_ahead: &Bytes,
        max_payload: usize,
        line: Arc<Line>,
    ) -> Self {
        Self {
            stream,
            line,
            incoming: BytesMut::from(&read_ahead[..]),
            max_payload,
            outgoing: VecDeque::new(),
            gathered: BytesMut::new(),
            batch: Vec::new(),
            blocked: false,
            is_held_back: false,
        }
    }

    /// Writes queued frames until bytes arrive or the gate ends the call. Cancel-safe.
    ///
    /// # Errors
    /// The connection ended.
    pub(super) async fn turn(&mut self, gate: impl Fn() -> Gate) -> Result<WireTurn, BreakReason> {
        let mut others_run = pin!(yield_now());
        let mut is_first = true;
        poll_fn(|context| {
            // Register before checking the outbox, so that a frame queued later wakes the task again.
            self.line.outbox.register(context);
            // Frames that this task has just queued, or has begun to write, are written at once.
            let is_mine = std::mem::take(&mut is_first) || !self.outgoing.is_empty();
            if is_mine || self.line.outbox.waiting_bytes() == 0 {
                self.poll_write(context)?;
            } else if others_run.as_mut().poll(context).is_ready() {
                others_run.set(yield_now());
                self.poll_write(context)?;
            }
            match gate() {
                Gate::Read => self.poll_read(context).map_ok(|()| WireTurn::Resumed),
                Gate::Resume => Poll::Ready(Ok(WireTurn::Resumed)),
                Gate::Stop if self.is_flushed() => Poll::Ready(Ok(WireTurn::Stopped)),
                Gate::Hold | Gate::Stop => Poll::Pending,
            }
        })
        .await
    }

    /// Parses the next frame from the read buffer.
    ///
    /// # Errors
    /// The frame is invalid, and the connection must be closed.
    pub(super) fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        match parse(&mut self.incoming, self.max_payload)? {
            Parsed::Frame(frame) => Ok(Some(frame)),
            Parsed::Partial(size) => {
                self.make_room(size);
                Ok(None)
            }
        }
    }

    /// Grows the buffer for the rest of a frame. It grows by at most its current length or `READ_BYTES`, whichever is
    /// more, so a peer cannot force a large allocation just by announcing a large frame.
    fn make_room(&mut self, size: usize) {
        let missing = size.saturating_sub(self.incoming.len());
        let room = self.incoming.capacity() - self.incoming.len();
        if room < missing.max(MIN_ROOM_BYTES) {
            let most = self.incoming.len().max(READ_BYTES);
            self.incoming.reserve(missing.clamp(READ_BYTES, most));
        }
    }

    /// Whether all queued frames have reached the socket.
    fn is_flushed(&self) -> bool {
        self.outgoing.is_empty() && !self.is_held_back && self.line.outbox.waiting_bytes() == 0
    }

    /// Shuts down the write half.
    pub(super) async fn close(&mut self) {
        // The connection is given up either way.
        let _ = self.stream.shutdown().await;
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BreakReason>> {
        if self.incoming.capacity() - self.incoming.len() < MIN_ROOM_BYTES {
            self.incoming.reserve(READ_BYTES);
        }
        let read = pin!(self.stream.read_buf(&mut self.incoming));
        let bytes = ready!(read.poll(context)).map_err(|_| BreakReason::Closed)?;
        if bytes == 0 {
            return Poll::Ready(Err(BreakReason::Closed));
        }
        self.line.volume.add_received(bytes);
        self.line.pulse.beat();
        Poll::Ready(Ok(()))
    }

    /// Writes until nothing is queued or the socket would block.
    fn poll_write(&mut self, context: &mut Context<'_>) -> Result<(), BreakReason> {
        loop {
            if self.outgoing.is_empty() && !self.gather()? {
                return self.push_out(context);
            }
            let Poll::Ready(bytes) = self.poll_write_once(context)? else {
                self.blocked = true;
                return Ok(());
            };
            if std::mem::take(&mut self.blocked) {
                self.line.pulse.beat();
            }
            self.line.volume.add_sent(bytes);
            self.advance(bytes);
            self.is_held_back = self.stream.keeps_bytes_back();
        }
    }

    /// Flushes the TLS buffer to the socket.
    fn push_out(&mut self, context: &mut Context<'_>) -> Result<(), BreakReason> {
        if !self.is_held_back {
            return Ok(());
        }
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.is_held_back = flushed.is_pending();
        match flushed {
            Poll::Ready(Err(_)) => Err(BreakReason::Closed),
            _ => Ok(()),
        }
    }

    fn poll_write_once(&mut self, context: &mut Context<'_>) -> Poll<Result<usize, BreakReason>> {
        let stream = Pin::new(&mut self.stream);
        let written = if self.outgoing.len() == 1 {
            stream.poll_write(context, &self.outgoing[0])
        } else {
            let slices = self.outgoing.iter().take(SLICES).map(|chunk| IoSlice::new(chunk));
            stream.poll_write_vectored(context, &slices.collect::<Vec<_>>())
        };
        match ready!(written) {
            Ok(bytes) if bytes > 0 => Poll::Ready(Ok(bytes)),
            Ok(_) | Err(_) => Poll::Ready(Err(BreakReason::Closed)),
        }
    }

    fn advance(&mut self, mut bytes: usize) {
        while let Some(chunk) = self.outgoing.front_mut() {
            if bytes < chunk.len() {
                chunk.advance(bytes);
                return;
            }
            bytes -= chunk.len();
            self.outgoing.pop_front();
        }
    }

    /// Turns the outbox's next frames into chunks to write. Returns false if the outbox is empty.
    fn gather(&mut self) -> Result<bool, BreakReason> {
        if !self.line.outbox.take(&mut self.batch)? {
            return Ok(false);
        }
        for frame in self.batch.drain(..) {
            frame.put_head(&mut self.gathered);
            if frame.payload.len() <= COPIED_BYTES {
                self.gathered.extend_from_slice(&frame.payload);
            } else {
                self.outgoing.push_back(self.gathered.split().freeze());
                self.outgoing.push_back(frame.payload);
            }
        }
        if !self.gathered.is_empty() {
            self.outgoing.push_back(self.gathered.split().freeze());
        }
        Ok(true)
    }
}
