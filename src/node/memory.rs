//! Bounds the bytes that requests hold at once.
//!
//! Both the number of requests and their memory are bounded. While a large value is in memory, it needs a reservation
//! (a *share*) from one of five budgets (*rooms*):
//!
//! - `clients`: values on their way from or to a client, whether it is fast or slow;
//! - `writes`: a replica's buffers for a write: the record, its batch, and a message for each other replica;
//! - `peers`: responses on their way to other nodes;
//! - `rows`: the rows of indexes on their way to the disk;
//! - `parsing`: documents and edits while they are parsed.
//!
//! The copies of a small value are not counted. Instead, the request that brings the value waits until there are few
//! enough bytes of such requests in the node ([`Memory::admit_small`]).
//!
//! This can't deadlock, because a request never waits for a budget in which it already has a reservation. A client's
//! batch is the exception: it may wait while it holds a reservation, so its reads time out after [`PATIENCE`]. A holder
//! of `rows` waits only for the disk and for `parsing`, and a holder of `parsing` waits for nothing. So a change of a
//! record may wait for these two under its key's lock.
//!
//! A slow client delays only other clients with large values. It can't tie up `writes` or `peers`, because that memory
//! is released as soon as disks and other nodes respond.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

use starling_protocol::operation::OperationError;

/// Anything up to this size needs no share.
pub const SMALL_BYTES: usize = 64 << 10;

/// Requests up to this size are bounded by their number alone.
const TINY_BYTES: usize = 8 << 10;

/// The memory that a batch reserves for each operation. It covers the operation's way through the node, with a small record.
pub const OPERATION_BYTES: usize = 8 << 10;

/// Parsing that takes up to this much memory needs no share. Each thread parses only one text at a time.
const SMALL_PARSING_BYTES: usize = 1 << 20;

/// How often a request that waits for its second share looks at the budget.
const LOOK_AGAIN: Duration = Duration::from_millis(5);

/// How long a client's request waits for a share.
pub const PATIENCE: Duration = Duration::from_secs(1);

/// The unit of shares: a semaphore gives out at most 2^32 - 1 permits at once.
const UNIT_BYTES: usize = 1 << 10;

/// The memory budgets of a node.
#[derive(Debug)]
pub struct Memory {
    /// For the values that clients send and receive.
    pub clients: Arc<Room>,
    /// For writes that are being replicated.
    pub writes: Arc<Room>,
    /// For responses to other nodes.
    pub peers: Arc<Room>,
    /// For the rows of indexes.
    pub(crate) rows: Arc<Room>,
    parsing: Arc<Room>,
    /// For the requests with small values, as they arrived.
    small: Arc<Room>,
}

impl Memory {
    /// Divides `bytes` among the budgets.
    pub fn new(bytes: usize) -> Self {
        let part = |of_32| Arc::new(Room::new(bytes / 32 * of_32));
        let clients = Arc::new(Room::new(bytes / 32 * 16).with_spare());
        let small = part(4);
        Self { clients, writes: part(9), peers: part(4), rows: part(1), parsing: part(2), small }
    }

    /// Waits until the node can take a request whose headers and small body have these bytes. Hold the share until the
    /// response is made.
    ///
    /// # Errors
    /// [`OperationError::Overloaded`] after [`PATIENCE`].
    pub async fn admit_small(&self, bytes: usize) -> Result<Option<Share>, OperationError> {
        if bytes <= TINY_BYTES {
            return Ok(None);
        }
        let share = Box::pin(self.small.take(bytes, Instant::now() + PATIENCE)).await;
        share.map(Some).ok_or(OperationError::Overloaded)
    }

    /// Waits for the memory that parsing takes. Drop the share before the next `await`.
    pub async fn to_parse(&self, bytes: usize) -> Option<Share> {
        if bytes <= SMALL_PARSING_BYTES {
            return None;
        }
        let waiting = async {
            let share = self.parsing.take_when_free(bytes).await;
            // Parsing blocks the thread. Serve the sockets and the other tasks between two large texts.
            tokio::task::yield_now().await;
            share
        };
        Some(Box::pin(waiting).await)
    }

    /// How many requests are blocked until memory is free.
    pub fn waiting(&self) -> usize {
        let waiting = |room: &Room| room.waiting.load(Ordering::Relaxed);
        waiting(&self.clients) + waiting(&self.writes)
    }

    /// How many requests wait until others have parsed their documents.
    pub fn waiting_to_parse(&self) -> usize {
        self.parsing.waiting.load(Ordering::Relaxed)
    }

    /// How many bytes are held now.
    pub fn held_bytes(&self) -> usize {
        let all = [&self.clients, &self.writes, &self.peers, &self.rows, &self.parsing];
        all.map(|room| room.held_bytes()).iter().sum()
    }
}

/// A memory budget that requests share. Shares are granted in FIFO order, so that large requests don't starve.
#[derive(Debug)]
pub struct Room {
    units: u32,
    /// The units of the largest share.
    most_units: u32,
    free: Semaphore,
    /// Units that `take_anyway` took beyond the budget. Returned units reduce this debt first.
    /// The lock also covers the matching change of `free`, so that other threads see both or neither.
    owed: Mutex<usize>,
    waiting: AtomicUsize,
}

impl Room {
    fn new(bytes: usize) -> Self {
        let units = u32::try_from(bytes / UNIT_BYTES).unwrap_or(u32::MAX).max(1);
        let free = Semaphore::new(units as usize);
        Self { units, most_units: units, free, owed: 0.into(), waiting: 0.into() }
    }

    /// Keeps an eighth of the budget out of every share. Otherwise a stream, which holds a little all the time, could
    /// never read a large record.
    const fn with_spare(mut self) -> Self {
        self.most_units -= self.units / 8;
        self
    }

    /// A request for more than the largest share gets that share, so no other large request runs at the same time.
    fn units_of(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX).min(self.most_units)
    }

    fn share(self: &Arc<Self>, units: u32) -> Share {
        Share { room: Arc::clone(self), units }
    }

    /// Reserves `bytes`, if they are free now.
    pub fn try_take(self: &Arc<Self>, bytes: usize) -> Option<Share> {
        let units = self.units_of(bytes);
        self.free.try_acquire_many(units).ok()?.forget();
        Some(self.share(units))
    }

    /// Waits to reserve `bytes`; `None` if they are not free by `until`.
    pub async fn take(self: &Arc<Self>, bytes: usize, until: Instant) -> Option<Share> {
        match self.try_take(bytes) {
            Some(share) => Some(share),
            None => timeout_at(until, self.take_when_free(bytes)).await.ok(),
        }
    }

    /// Waits to reserve `bytes`, however long that takes.
    pub(crate) async fn take_when_free(self: &Arc<Self>, bytes: usize) -> Share {
        let units = self.units_of(bytes);
        let _counted = Waiting::new(&self.waiting);
        self.free.acquire_many(units).await.expect("the semaphore is never closed").forget();
        self.share(units)
    }

    /// Reserves `bytes` for a request that already has a share; `None` if it can't by `until`.
    ///
    /// In the queue, such requests would wait for each other's memory, and block all requests behind them. So one of
    /// them at a time may exceed the budget.
    pub async fn take_second(self: &Arc<Self>, bytes: usize, until: Instant) -> Option<Share> {
        loop {
            if let Some(share) = self.take_unless_in_debt(bytes) {
                return Some(share);
            }
            let _counted = Waiting::new(&self.waiting);
            timeout_at(until, sleep(LOOK_AGAIN)).await.ok()?;
        }
    }

    fn take_unless_in_debt(self: &Arc<Self>, bytes: usize) -> Option<Share> {
        let mut owed = self.owed.lock();
        (*owed == 0).then(|| self.take_on_credit(bytes, &mut owed))
    }

    /// Takes a share for bytes that are already in memory, even beyond the budget. Other requests wait longer because of it.
    pub fn take_anyway(self: &Arc<Self>, bytes: usize) -> Share {
        self.take_on_credit(bytes, &mut self.owed.lock())
    }

    fn take_on_credit(self: &Arc<Self>, bytes: usize, owed: &mut usize) -> Share {
        let units = self.units_of(bytes);
        let taken = self.free.forget_permits(units as usize);
        *owed += units as usize - taken;
        self.share(units)
    }

    /// Charges an existing buffer to this budget until its last clone is dropped.
    pub(super) fn count(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        match bytes.len() <= SMALL_BYTES {
            true => bytes,
            false => Arc::new(self.take_anyway(bytes.len())).hold(bytes),
        }
    }

    /// Limits the first reservation of a page or a batch to half of the budget. It needs the rest for a large value.
    pub fn at_most_half(&self, bytes: usize) -> usize {
        bytes.min(self.units as usize * UNIT_BYTES / 2)
    }

    /// Whether any request waits for a share.
    pub fn is_wanted(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    fn give_back(&self, units: u32) {
        let units = units as usize;
        let mut owed = self.owed.lock();
        let paid = units.min(*owed);
        *owed -= paid;
        self.free.add_permits(units - paid);
    }

    fn held_bytes(&self) -> usize {
        let taken = (self.units as usize).saturating_sub(self.free.available_permits());
        (taken + *self.owed.lock()) * UNIT_BYTES
    }
}

/// Counts a waiting request, however its wait ends.
struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    fn new(waiting: &'a AtomicUsize) -> Self {
        waiting.fetch_add(1, Ordering::Relaxed);
        Self(waiting)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A reservation in a room, released when dropped.
#[derive(Debug)]
pub struct Share {
    room: Arc<Room>,
    units: u32,
}

impl Share {
    /// Shrinks the reservation to `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        let kept = self.room.units_of(bytes).min(self.units);
        self.room.give_back(self.units - kept);
        self.units = kept;
    }

    /// Grows the reservation to `bytes`, if the memory is free now.
    pub fn try_grow_to(&mut self, bytes: usize) -> bool {
        let more = self.room.units_of(bytes).saturating_sub(self.units);
        let Ok(taken) = self.room.free.try_acquire_many(more) else { return false };
        taken.forget();
        self.units += more;
        true
    }

    /// Attaches the share to the bytes: it is returned when the last clone is dropped.
    pub fn hold(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Held { bytes, _share: Arc::clone(self) })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.room.give_back(self.units);
    }
}

struct Held {
    bytes: Bytes,
    _share: Arc<Share>,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A reservation for an operation that only learns its size by reading. If memory runs out, the operation drops its
/// data, waits without holding a share, and reads again.
#[derive(Debug, Default)]
pub(super) struct Growing {
    share: Option<Share>,
    used_bytes: usize,
    lacking_bytes: Option<usize>,
}

impl Growing {
    /// Waits for the memory that building a page takes. `None` if it is not free by `until`.
    pub(super) async fn for_page(room: &Arc<Room>, bytes: usize, until: Instant) -> Option<Self> {
        let share = match bytes <= SMALL_BYTES {
            true => None,
            false => Some(Box::pin(room.take(room.at_most_half(bytes), until)).await?),
        };
        Some(Self { share, ..Self::default() })
    }

    /// Resets the used bytes for a new attempt, but keeps the share.
    pub(super) fn begin(&mut self) {
        self.used_bytes = 0;
        self.lacking_bytes = None;
    }

    /// Reserves more bytes. False if they are not free; the caller must then drop the data that it has read.
    pub(super) fn has_room(&mut self, room: &Arc<Room>, more_bytes: usize) -> bool {
        more_bytes <= SMALL_BYTES || self.grow(room, more_bytes)
    }

    /// Like [`Self::has_room`], also for small amounts.
    pub(super) fn grow(&mut self, room: &Arc<Room>, more_bytes: usize) -> bool {
        self.used_bytes += more_bytes;
        let is_there = match &mut self.share {
            Some(share) => share.try_grow_to(self.used_bytes),
            None => {
                self.share = room.try_take(self.used_bytes);
                self.share.is_some()
            }
        };
        if !is_there {
            self.lacking_bytes = Some(self.used_bytes);
        }
        is_there
    }

    /// Whether no memory is reserved.
    pub(super) fn is_empty(&self) -> bool {
        self.share.is_none()
    }

    /// Whether a reservation has failed in this attempt.
    pub(super) fn is_lacking(&self) -> bool {
        self.lacking_bytes.is_some()
    }

    /// Releases the share, and waits for the amount that was needed. False if that is not free by `until`.
    pub(super) async fn wait(&mut self, room: &Arc<Room>, until: Instant) -> bool {
        self.share = None;
        let Some(bytes) = self.lacking_bytes.take() else { return true };
        self.share = room.take(bytes, until).await;
        self.share.is_some()
    }

    /// Takes the share, so that it can stay with the data that was read.
    pub(super) fn take_share(&mut self) -> Option<Share> {
        self.share.take()
    }
}

#[cfg(test)]
mod tests;
