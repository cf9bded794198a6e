//! Frees the space of dead entries that lie between live ones: those of dropped buckets, and values that have expired or
//! were deleted.
//!
//! The few bytes that make them dead trigger no compaction, so they would stay until much else is written. The node
//! reports them instead. Once they are worth it, a *pass* compacts all from the first of them to the last. Skipping the
//! entries in between would save little: each vnode has garbage, and a file of an upper level spans many vnodes.

use std::collections::BTreeMap;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rocksdb::{LiveFile, Range};
use tokio::time::Instant;

use starling_storage::{KeyRange, Space, least_free_bytes};

use super::super::database::Database;
use super::super::statistics::compaction_bytes;
use super::dropped::END;
use super::{compactions, flush_all};

/// Less garbage is never worth a pass.
pub(super) const LEAST_BYTES: u64 = 1 << 20;

/// Dropped entries get a pass if they take one part in this many of the data that it rewrites.
const BYTES_FOR_EACH_DROPPED: u64 = 1_000;

/// Replaced values get a pass if they take one part in this many of the records. A cache replaces values all the time,
/// so this bounds how often its live records are rewritten.
const BYTES_FOR_EACH_SHRUNK: u64 = 2;

/// The same, once no value was replaced for [`QUIET_AFTER`].
const BYTES_FOR_EACH_SHRUNK_WHEN_QUIET: u64 = 10;

/// Longer than the pause between two searches for expired values.
const QUIET_AFTER: Duration = Duration::from_secs(90);

/// A pass goes in pieces, whose size follows the free space. Other checks run between the pieces.
const LEAST_PIECE_BYTES: u64 = 64 << 20;
const MOST_PIECE_BYTES: u64 = 1 << 30;

/// The pause after a pass, as a multiple of the time that its compactions took.
const REST: u32 = 4;

/// The node's reports.
#[derive(Default)]
pub(crate) struct Garbage {
    /// Counts until a pass has ended.
    shrunk_bytes: AtomicU64,
    /// Emptied by each check.
    dropped: Mutex<BTreeMap<Space, Vec<KeyRange>>>,
}

impl Garbage {
    pub(crate) fn note_shrunk(&self, bytes: u64) {
        self.shrunk_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn shrunk_bytes(&self) -> u64 {
        self.shrunk_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn note_dropped(&self, space: Space, ranges: Vec<KeyRange>) {
        self.dropped.lock().entry(space).or_default().extend(ranges);
    }
}

/// The garbage of one space that no pass has begun to free.
struct Estimate {
    bytes: u64,
    /// The smallest range that has all of it.
    range: KeyRange,
}

/// A pass that is under way.
struct Pass {
    space: Space,
    /// The keys that are left.
    range: KeyRange,
    took: Duration,
    /// The replaced values that it frees.
    shrunk_bytes: u64,
}

/// Decides when a pass is due, and runs it.
pub(super) struct Collector {
    reports: Arc<Garbage>,
    /// See [`least_free_bytes`].
    floor: u64,
    dropped: BTreeMap<Space, Estimate>,
    shrunk_bytes: u64,
    shrunk_at: Instant,
    pass: Option<Pass>,
    rested_at: Instant,
}

impl Collector {
    pub(super) fn new(reports: &Arc<Garbage>, floor: u64) -> Self {
        Self {
            reports: Arc::clone(reports),
            floor,
            dropped: BTreeMap::new(),
            shrunk_bytes: 0,
            shrunk_at: Instant::now(),
            pass: None,
            rested_at: Instant::now(),
        }
    }

    /// Takes the node's reports, and compacts one piece if a pass is due. A full disk is left to `cramped`.
    pub(super) fn look(&mut self, database: &Database, free_bytes: u64, now: Instant) {
        let reserve = least_free_bytes(self.floor, compaction_bytes(database));
        if compactions::are_held(database) || free_bytes < reserve {
            return;
        }
        self.take_reports(database, now);
        if self.pass.is_none() && now >= self.rested_at {
            self.pass = self.next_pass(database, now);
            if self.pass.is_some() {
                // The log is deleted only once all spaces are flushed.
                flush_all(database, true);
            }
        }
        let Some(pass) = &mut self.pass else { return };
        let piece_bytes = ((free_bytes - reserve) / 2).clamp(LEAST_PIECE_BYTES, MOST_PIECE_BYTES);
        if pass.compact_piece(database, piece_bytes) {
            self.rested_at = now + pass.took * (1 + REST);
            self.reports.shrunk_bytes.fetch_sub(pass.shrunk_bytes, Ordering::Relaxed);
            self.shrunk_bytes -= pass.shrunk_bytes;
            self.pass = None;
        }
    }

    fn take_reports(&mut self, database: &Database, now: Instant) {
        let shrunk_bytes = self.reports.shrunk_bytes();
        if shrunk_bytes > self.shrunk_bytes {
            self.shrunk_bytes = shrunk_bytes;
            self.shrunk_at = now;
        }
        let dropped = std::mem::take(&mut *self.reports.dropped.lock());
        if dropped.is_empty() {
            return;
        }
        // This frees the dropped entries that were only in memory and in the log.
        flush_all(database, true);
        for (space, ranges) in dropped {
            let Some(first) = ranges.first().cloned() else { continue };
            let estimate = self.dropped.entry(space).or_insert(Estimate { bytes: 0, range: first });
            estimate.bytes += bytes_in(database, space, &ranges);
            for KeyRange { start, end } in ranges {
                let range = &mut estimate.range;
                range.start = start.min(range.start.clone());
                range.end = end.zip(range.end.clone()).map(|(one, other)| one.max(other));
            }
        }
    }

    fn next_pass(&mut self, database: &Database, now: Instant) -> Option<Pass> {
        let is_quiet = now >= self.shrunk_at + QUIET_AFTER;
        let parts = if is_quiet { BYTES_FOR_EACH_SHRUNK_WHEN_QUIET } else { BYTES_FOR_EACH_SHRUNK };
        let shrunk = Estimate { bytes: self.shrunk_bytes, range: KeyRange::all() };
        if shrunk.is_worth_a_pass(database, Space::Records, parts) {
            self.dropped.remove(&Space::Records);
            return Some(Pass::new(Space::Records, shrunk.range, shrunk.bytes));
        }
        let is_worth = |(space, estimate): &(&Space, &Estimate)| {
            estimate.is_worth_a_pass(database, **space, BYTES_FOR_EACH_DROPPED)
        };
        let space = *self.dropped.iter().find(is_worth)?.0;
        let estimate = self.dropped.remove(&space)?;
        Some(Pass::new(space, estimate.range, 0))
    }
}

impl Estimate {
    /// Whether the garbage is at least one of this many parts of the data that a pass would rewrite.
    fn is_worth_a_pass(&self, database: &Database, space: Space, parts: u64) -> bool {
        self.bytes >= LEAST_BYTES
            && self.bytes >= bytes_in(database, space, slice::from_ref(&self.range)) / parts
    }
}

impl Pass {
    fn new(space: Space, range: KeyRange, shrunk_bytes: u64) -> Self {
        Self { space, range, took: Duration::ZERO, shrunk_bytes }
    }

    /// Returns whether the pass has ended. A piece that fails is compacted again.
    fn compact_piece(&mut self, database: &Database, piece_bytes: u64) -> bool {
        let mut files = database.db().live_files().unwrap_or_default();
        files.retain(|file| file.column_family_name == self.space.name());
        let next = end_of_piece(files, &self.range.start, piece_bytes).map(Bytes::from);
        let next = next.filter(|next| self.range.contains(next));
        let start = &self.range.start;
        let end = next.as_ref().or(self.range.end.as_ref());
        let begun = Instant::now();
        let has_succeeded = compactions::compact(database, self.space, Some(start), end);
        self.took += begun.elapsed();
        match next {
            Some(next) if has_succeeded => self.range.start = next,
            Some(_) => {}
            None => return has_succeeded,
        }
        false
    }
}

/// The size of some ranges in the data files.
fn bytes_in(database: &Database, space: Space, ranges: &[KeyRange]) -> u64 {
    let bounds = ranges.iter().map(|it| Range::new(&it.start, it.end.as_deref().unwrap_or(END)));
    let bounds: Vec<Range<'_>> = bounds.collect();
    database.db().get_approximate_sizes_cf(database.family(space), &bounds).iter().sum()
}

/// The key at which the files that begin after `start` have reached `piece_bytes`; `None` if all of them have less.
fn end_of_piece(mut files: Vec<LiveFile>, start: &[u8], piece_bytes: u64) -> Option<Vec<u8>> {
    files.retain(|file| file.start_key.as_deref() > Some(start));
    files.sort_by(|one, other| one.start_key.cmp(&other.start_key));
    let mut bytes = 0;
    let is_beyond = |file: &LiveFile| {
        bytes += file.size as u64;
        bytes > piece_bytes
    };
    files.into_iter().find(is_beyond)?.start_key
}

#[cfg(test)]
mod tests;
