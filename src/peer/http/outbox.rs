//! The bounded queue of frames between the users of a connection and the task that writes it.
//!
//! Frames are numbered 1, 2, 3, ... in queue order. A frame that the writer has not taken yet was provably not written;
//! [`CallError::NotSent`] relies on this. A taken frame counts as written, though the socket may not have accepted it.
//!
//! [`CallError::NotSent`]: crate::CallError::NotSent

use std::collections::VecDeque;
use std::task::Context;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};

use crate::http::frame::{Frame, FrameKind};
use crate::http::options::HttpOptions;
use crate::transport::{BreakReason, NotSentReason};

/// [`Outbox::take`] stops adding frames once it has this many bytes.
const TAKE_BYTES: usize = 256 << 10;
/// The most frames that one [`Outbox::take`] returns.
const TAKE_FRAMES: usize = 1024;

#[derive(Debug)]
pub(super) struct Outbox {
    queue: Mutex<Queue>,
    writer: AtomicWaker,
    max_frame_bytes: usize,
    max_bytes: usize,
    max_frames: usize,
}

#[derive(Debug, Default)]
struct Queue {
    /// A withdrawn frame leaves a `None`, so that a frame's index can be computed from its number.
    frames: VecDeque<Option<Frame>>,
    bytes: usize,
    /// The number of the last frame taken.
    taken: u64,
    ended: Option<BreakReason>,
}

impl Outbox {
    pub(super) fn new(options: &HttpOptions) -> Self {
        Self {
            queue: Mutex::default(),
            writer: AtomicWaker::new(),
            max_frame_bytes: options.max_frame_bytes.min(u32::MAX as usize),
            max_bytes: options.max_queue_bytes,
            max_frames: options.max_queue_frames,
        }
    }

    /// Queues a frame, subject to the limits, and returns its number. For a request, this number overwrites the
    /// correlation number.
    ///
    /// # Errors
    /// The frame is too large, the queue is full or the connection has ended. The frame will never be sent.
    pub(super) fn push(&self, frame: Frame) -> Result<u64, NotSentReason> {
        if frame.payload.len() > self.max_frame_bytes {
            return Err(NotSentReason::TooLarge);
        }
        let mut queue = self.queue.lock();
        let bytes = queue.bytes + frame.wire_bytes();
        let full = queue.frames.len() >= self.max_frames || bytes > self.max_bytes;
        if full && !queue.frames.is_empty() {
            return Err(NotSentReason::QueueFull);
        }
        queue.push(frame).map(|number| self.wake(queue, number))
    }

    /// Queues a response or a pong, even if the queue is full. The session applies backpressure instead, by not reading
    /// further requests.
    pub(super) fn push_answer(&self, frame: Frame) -> Result<u64, NotSentReason> {
        if frame.payload.len() > self.max_frame_bytes {
            return Err(NotSentReason::TooLarge);
        }
        let mut queue = self.queue.lock();
        queue.push(frame).map(|number| self.wake(queue, number))
    }

    /// Wakes the writer only for the first queued frame. With more frames queued, a wake-up is already pending.
    fn wake(&self, queue: MutexGuard<'_, Queue>, number: u64) -> u64 {
        let first = queue.frames.len() == 1;
        drop(queue);
        if first {
            self.writer.wake();
        }
        number
    }

    /// Takes a frame back. True if it was still queued, and so will never be written.
    pub(super) fn withdraw(&self, number: u64) -> bool {
        let mut queue = self.queue.lock();
        let Some(place) = number.checked_sub(queue.taken + 1) else { return false };
        let Ok(place) = usize::try_from(place) else { return false };
        let Some(frame) = queue.frames.get_mut(place).and_then(Option::take) else { return false };
        queue.bytes -= frame.wire_bytes();
        true
    }

    /// Registers the task to wake when there is something to write. Each wake-up clears the registration, so call this
    /// on every poll, before checking the queue.
    pub(super) fn register(&self, context: &Context<'_>) {
        self.writer.register(context.waker());
    }

    /// Moves the next frames into `batch`. Returns false if the queue is empty.
    ///
    /// # Errors
    /// The connection has ended.
    pub(super) fn take(&self, batch: &mut Vec<Frame>) -> Result<bool, BreakReason> {
        let mut queue = self.queue.lock();
        if let Some(reason) = queue.ended {
            return Err(reason);
        }
        let mut bytes = 0;
        while bytes < TAKE_BYTES
            && batch.len() < TAKE_FRAMES
            && let Some(frame) = queue.frames.pop_front()
        {
            queue.taken += 1;
            let Some(frame) = frame else { continue };
            bytes += frame.wire_bytes();
            batch.push(frame);
        }
        queue.bytes -= bytes;
        Ok(bytes > 0)
    }

    /// Ends the connection, discards the queue and wakes the writer. Idempotent. Returns the reason from the first call
    /// and the number of the last frame taken. Frames with higher numbers were provably not written.
    pub(super) fn end(&self, reason: BreakReason) -> (BreakReason, u64) {
        let mut queue = self.queue.lock();
        let reason = *queue.ended.get_or_insert(reason);
        queue.frames = VecDeque::new();
        queue.bytes = 0;
        let taken = queue.taken;
        drop(queue);
        self.writer.wake();
        (reason, taken)
    }

    /// Wakes the writing task without queuing a frame, so that it rechecks whether to resume reading or to stop.
    pub(super) fn wake_writer(&self) {
        self.writer.wake();
    }

    pub(super) fn has_ended(&self) -> bool {
        self.queue.lock().ended.is_some()
    }

    /// Bytes that wait to be taken.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.queue.lock().bytes
    }
}

impl Queue {
    fn push(&mut self, mut frame: Frame) -> Result<u64, NotSentReason> {
        if self.ended.is_some() {
            return Err(NotSentReason::ConnectionEnded);
        }
        let number = self.taken + self.frames.len() as u64 + 1;
        if frame.kind == FrameKind::Request {
            frame.correlation = number;
        }
        self.bytes += frame.wire_bytes();
        self.frames.push_back(Some(frame));
        Ok(number)
    }
}

/// A frame without payload.
pub(super) fn bare(kind: FrameKind, correlation: u64) -> Frame {
    Frame::new(kind, correlation, Bytes::new())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::Outbox;
    use crate::http::frame::{Frame, FrameKind, HEAD_BYTES};
    use crate::http::options::HttpOptions;
    use crate::transport::{BreakReason, NotSentReason};

    fn request(bytes: usize) -> Frame {
        Frame::new(FrameKind::Request, 0, Bytes::from(vec![0; bytes]))
    }

    fn outbox() -> Outbox {
        let bytes = 2 * (10 + HEAD_BYTES);
        let options = HttpOptions { max_queue_bytes: bytes, max_queue_frames: 3, ..<_>::default() };
        Outbox::new(&HttpOptions { max_frame_bytes: 1000, ..options })
    }

    fn take(outbox: &Outbox) -> Result<Vec<u64>, BreakReason> {
        let mut batch = Vec::new();
        outbox.take(&mut batch)?;
        Ok(batch.iter().map(|frame| frame.correlation).collect())
    }

    #[test]
    fn requests_are_numbered_in_order() {
        let outbox = outbox();
        assert_eq!((outbox.push(request(1)), outbox.push(request(1))), (Ok(1), Ok(2)));
        assert_eq!(take(&outbox), Ok(vec![1, 2]));
        assert_eq!(outbox.push(request(1)), Ok(3));
        assert_eq!(take(&outbox), Ok(vec![3]));
    }

    #[test]
    fn a_withdrawn_frame_is_not_written() {
        let outbox = outbox();
        for _ in 0..3 {
            outbox.push(request(0)).expect("room");
        }
        assert!(outbox.withdraw(2));
        assert!(!outbox.withdraw(2), "twice");
        assert_eq!(take(&outbox), Ok(vec![1, 3]));
        assert!(!outbox.withdraw(3), "already taken");
        assert!(!outbox.withdraw(4), "never queued");
        assert_eq!(outbox.waiting_bytes(), 0);
    }

    #[test]
    fn the_queue_is_bounded_by_bytes_and_frames() {
        let outbox = outbox();
        assert_eq!(outbox.push(request(1001)), Err(NotSentReason::TooLarge));
        assert_eq!(outbox.push(request(1000)), Ok(1), "alone, any allowed frame fits");
        assert_eq!(outbox.push(request(0)), Err(NotSentReason::QueueFull));
        take(&outbox).expect("open");
        for number in 2..5 {
            assert_eq!(outbox.push(request(0)), Ok(number));
        }
        assert_eq!(outbox.push(request(0)), Err(NotSentReason::QueueFull));
        assert_eq!(outbox.push_answer(request(0)), Ok(5), "answers are bounded by their sender");
    }

    #[test]
    fn ending_returns_the_last_frame_taken_and_the_first_reason() {
        let outbox = outbox();
        outbox.push(request(0)).expect("room");
        take(&outbox).expect("open");
        outbox.push(request(0)).expect("room");
        assert_eq!(outbox.end(BreakReason::Silent), (BreakReason::Silent, 1));
        assert_eq!(outbox.end(BreakReason::Closed), (BreakReason::Silent, 1));
        assert_eq!(outbox.push(request(0)), Err(NotSentReason::ConnectionEnded));
        assert_eq!(take(&outbox), Err(BreakReason::Silent));
    }
}
