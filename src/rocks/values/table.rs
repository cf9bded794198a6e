//! Tracks the state of each value file, and chooses the next file to sweep. The table is not persisted: the dead bytes
//! of all files are counted again after each start.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use tokio::time::Instant;

use super::{FileId, PinWatch, Row};

/// Without writes, dead records may take one part in this many of the live bytes.
const LIVE_FOR_EACH_DEAD: u64 = 8;

/// Dead records may take one part in this many of the space that is left for writes.
const FREE_FOR_EACH_DEAD: u64 = 4;

/// A file with a smaller share of dead bytes is never swept.
const LEAST_DEAD_SHARE: f64 = 1.0 / 20.0;

/// The free space that a sweep leaves for commits.
const SPARE_BYTES: u64 = 4 << 20;

/// Bad sectors count as damage once this many sweeps in a row have met them, while the disk was otherwise sound.
const MOST_FAILED_SWEEPS: u8 = 4;

#[derive(Default)]
pub(super) struct FileTable(BTreeMap<FileId, FileState>);

#[derive(Default)]
struct FileState {
    bytes: u64,
    /// The length that the file has had since the store was opened. It is below `bytes` if the end was given up.
    seen_bytes: u64,
    /// An estimate.
    dead_bytes: u64,
    /// `dead_bytes` may be far too low.
    is_doubted: bool,
    /// The file was created since the store was opened.
    is_new: bool,
    is_damaged: bool,
    /// How many sweeps in a row have met a bad sector.
    failed_sweeps: u8,
    /// Once the log is durable up to this sequence number, no crash changes which pointers name the file.
    changed_at: u64,
    /// The file has been swept, and waits for its last readers.
    is_swept: bool,
    /// Held while the file is open, or has pointers on their way to the log.
    writers: PinWatch,
    /// The file is left alone until then.
    rests_until: Option<Instant>,
}

/// The state of the store, which decides how many dead bytes are tolerated.
#[derive(Clone, Copy)]
pub(super) struct Pressure {
    /// The bytes that commits have appended lately; 0 if the store is idle.
    pub recent_bytes: u64,
    pub free_bytes: u64,
    /// The free space beyond the reserve.
    pub writable_bytes: u64,
    pub now: Instant,
}

impl FileState {
    fn dead(&self) -> u64 {
        self.dead_bytes.min(self.bytes)
    }

    fn dead_share(&self) -> f64 {
        match self.bytes {
            0 => f64::from(!self.writers.is_held()),
            bytes => self.dead() as f64 / bytes as f64,
        }
    }

    fn is_available(&self, now: Instant) -> bool {
        !self.is_swept && self.rests_until.is_none_or(|until| until <= now)
    }
}

impl FileTable {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All files, with the lengths that they should have.
    pub(super) fn lengths(&self) -> Vec<(FileId, u64)> {
        self.0.iter().map(|(file, state)| (*file, state.bytes)).collect()
    }

    /// The files that may have live records, with the lengths that they have had.
    pub(super) fn needed(&self) -> Vec<(FileId, u64)> {
        let needed = self.0.iter().filter(|(_, state)| !state.is_swept && state.seen_bytes > 0);
        needed.map(|(file, state)| (*file, state.seen_bytes)).collect()
    }

    /// Whether a file has had this length since the store was opened.
    pub(super) fn has_had(&self, file: FileId, bytes: u64) -> bool {
        self.0.get(&file).is_some_and(|state| state.seen_bytes >= bytes)
    }

    pub(super) fn damaged(&self) -> Vec<FileId> {
        self.0.iter().filter(|(_, state)| state.is_damaged).map(|(file, _)| *file).collect()
    }

    /// The size of all files, and their dead bytes.
    pub(super) fn totals(&self) -> (u64, u64) {
        totals(self.0.values())
    }

    pub(super) fn add_found(&mut self, file: FileId, bytes: u64) {
        self.0.insert(
            file,
            FileState { bytes, seen_bytes: bytes, is_doubted: true, ..FileState::default() },
        );
    }

    pub(super) fn add_new(&mut self, file: FileId, writers: PinWatch) {
        self.0.insert(file, FileState { writers, is_new: true, ..FileState::default() });
    }

    /// A file that still has rows stays as an empty one, so that a later sweep deletes them.
    pub(super) fn remove(&mut self, file: FileId, has_rows: bool) {
        self.0.remove(&file);
        self.0.extend(
            has_rows.then(|| (file, FileState { changed_at: u64::MAX, ..FileState::default() })),
        );
    }

    pub(super) fn expect_length(&mut self, file: FileId, bytes: u64) {
        let state = self.0.entry(file).or_default();
        state.bytes = state.bytes.max(bytes);
    }

    /// Notes a record that a commit with this sequence number has replaced.
    pub(super) fn note_replaced(&mut self, row: &Row, sequence: u64) {
        self.change(row.file, |it| {
            (it.dead_bytes, it.changed_at) = (it.dead_bytes + row.bytes, sequence)
        });
    }

    /// Notes a commit that may have replaced any record.
    pub(super) fn note_all_replaced(&mut self, sequence: u64) {
        self.0
            .values_mut()
            .for_each(|state| (state.is_doubted, state.changed_at) = (true, sequence));
    }

    /// Notes a commit that has failed. Its pointers may appear after a restart, unless a later commit is durable.
    pub(super) fn note_failed_commit(&mut self, next_sequence: u64) {
        for state in self.0.values_mut().filter(|state| state.writers.is_held()) {
            state.is_doubted = true;
            state.changed_at = next_sequence;
        }
    }

    pub(super) fn changed_at(&self, file: FileId) -> u64 {
        self.0.get(&file).map_or(0, |state| state.changed_at)
    }

    pub(super) fn is_new(&self, file: FileId) -> bool {
        self.0.get(&file).is_some_and(|state| state.is_new)
    }

    pub(super) fn note_sweep_reads(&mut self, file: FileId, has_bad_sector: bool) {
        self.change(file, |state| {
            state.failed_sweeps =
                if has_bad_sector { state.failed_sweeps.saturating_add(1) } else { 0 };
        });
    }

    pub(super) fn stays_unreadable(&self, file: FileId) -> bool {
        self.0.get(&file).is_some_and(|state| state.failed_sweeps >= MOST_FAILED_SWEEPS)
    }

    pub(super) fn grow(&mut self, file: FileId, bytes: u64) {
        self.change(file, |state| {
            state.bytes = bytes;
            state.seen_bytes = bytes;
        });
    }

    pub(super) fn add_dead(&mut self, file: FileId, bytes: u64) {
        self.change(file, |state| state.dead_bytes += bytes);
    }

    pub(super) fn doubt(&mut self, file: FileId) {
        self.change(file, |state| state.is_doubted = true);
    }

    /// Returns whether the damage is news. A missing file gets an entry, so that its rows are swept.
    pub(super) fn note_damage(&mut self, file: FileId) -> bool {
        !std::mem::replace(&mut self.0.entry(file).or_default().is_damaged, true)
    }

    pub(super) fn note_swept(&mut self, file: FileId) {
        self.change(file, |state| (state.is_swept, state.dead_bytes) = (true, state.bytes));
    }

    pub(super) fn rest(&mut self, file: FileId, until: Instant) {
        self.change(file, |state| state.rests_until = Some(until));
    }

    pub(super) fn has_writers(&self, file: FileId) -> bool {
        self.0.get(&file).is_some_and(|state| state.writers.is_held())
    }

    /// Begins a count, and returns the length that the file should have. A record that dies during the count may be
    /// added twice, but is never missed.
    pub(super) fn begin_count(&mut self, file: FileId, size: u64) -> u64 {
        let state = self.0.entry(file).or_default();
        state.bytes = state.bytes.max(size);
        state.dead_bytes = 0;
        state.is_doubted = false;
        state.bytes
    }

    /// The next file whose dead bytes have to be counted. Going on after `last` reaches all files, even if all are
    /// doubted again and again.
    pub(super) fn next_to_count(&self, last: Option<FileId>, now: Instant) -> Option<FileId> {
        let later = self.0.range((last.map_or(Unbounded, Excluded), Unbounded));
        let is_due = |(_, state): &(_, &FileState)| state.is_doubted && state.is_available(now);
        later.chain(&self.0).find(is_due).map(|(file, _)| *file)
    }

    /// A damaged file, or the file with the largest share of dead bytes if that is worth its copying.
    ///
    /// Under a load of overwrites, most files die whole within seconds, and copying would only slow the load down. So
    /// as many dead bytes are tolerated as were written lately.
    pub(super) fn next_to_sweep(&self, pressure: Pressure) -> Option<FileId> {
        let Pressure { recent_bytes, free_bytes, writable_bytes, now } = pressure;
        let (bytes, dead) = totals(self.0.values().filter(|state| !state.is_swept));
        let tolerated = (bytes - dead) / LIVE_FOR_EACH_DEAD + recent_bytes;
        let least_share = match recent_bytes {
            _ if dead > tolerated.min(writable_bytes / FREE_FOR_EACH_DEAD) => LEAST_DEAD_SHARE,
            0 => 0.5,
            _ => 1.0,
        };
        let has_room = |state: &FileState| {
            state.bytes - state.dead() <= free_bytes.saturating_sub(SPARE_BYTES)
        };
        let urge = |state: &FileState| if state.is_damaged { 2.0 } else { state.dead_share() };
        let due = self.0.iter().filter(|(_, state)| state.is_available(now) && has_room(state));
        let most = due.map(|(file, state)| (*file, urge(state))).max_by(|a, b| a.1.total_cmp(&b.1));
        most.filter(|(_, urge)| *urge >= least_share).map(|(file, _)| file)
    }

    /// Whether a file that was chosen is still worth a sweep, now that it has been counted.
    pub(super) fn is_worth_a_sweep(&self, file: FileId) -> bool {
        self.0.get(&file).is_some_and(|it| it.is_damaged || it.dead_share() >= LEAST_DEAD_SHARE)
    }

    /// Whether a sweep would copy live records, and for no other reason than to free space.
    pub(super) fn is_only_copied_for_space(&self, file: FileId) -> bool {
        self.0.get(&file).is_some_and(|it| !it.is_damaged && it.dead() < it.bytes)
    }

    fn change(&mut self, file: FileId, change: impl FnOnce(&mut FileState)) {
        self.0.get_mut(&file).map(change);
    }
}

fn totals<'a>(files: impl Iterator<Item = &'a FileState>) -> (u64, u64) {
    files.fold((0, 0), |(bytes, dead), state| (bytes + state.bytes, dead + state.dead()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const PLENTY: u64 = 1 << 20;
    const RESERVE: u64 = 256;

    /// The index of the file that is swept next. Each file has 100 MiB; the other figures are in MiB too.
    fn chosen(dead: &[u64], recent: u64, free: u64) -> Option<u8> {
        let mut table = FileTable::default();
        for (index, dead) in (0..).zip(dead) {
            table.add_found(FileId([index; 8]), 100 * MIB);
            table.add_dead(FileId([index; 8]), dead * MIB);
        }
        let recent_bytes = recent * MIB;
        let free_bytes = free * MIB;
        let now = Instant::now();
        let writable_bytes = free_bytes.saturating_sub(RESERVE * MIB);
        table
            .next_to_sweep(Pressure { recent_bytes, free_bytes, writable_bytes, now })
            .map(|file| file.0[0])
    }

    #[test]
    fn the_emptiest_file_is_swept_once_an_eighth_of_the_live_bytes_is_dead() {
        assert_eq!(chosen(&[10, 12, 10], 0, PLENTY), None);
        assert_eq!(chosen(&[10, 14, 10], 0, PLENTY), Some(1));
    }

    #[test]
    fn an_idle_store_also_sweeps_each_file_that_is_half_dead() {
        let dead = [0, 0, 0, 0, 0, 50, 0];
        assert_eq!([0, 1].map(|recent| chosen(&dead, recent, PLENTY)), [Some(5), None]);
    }

    #[test]
    fn a_load_copies_nothing_while_it_has_written_more_than_is_dead() {
        assert_eq!(chosen(&[90, 80, 0], 200, PLENTY), None);
        assert_eq!(chosen(&[90, 100, 0], 200, PLENTY), Some(1));
        assert_eq!(chosen(&[90, 80, 0], 100, PLENTY), Some(0));
    }

    #[test]
    fn a_full_disk_is_swept_sooner_but_only_if_the_live_records_fit() {
        assert_eq!(chosen(&[90, 80, 0], 200, 400), Some(0));
        assert_eq!(chosen(&[90, 80, 0], 200, 12), None);
        assert_eq!(chosen(&[90, 100, 0], 200, 0), Some(1));
        assert_eq!(chosen(&[10, 9, 9], 0, RESERVE), Some(0));
        assert_eq!(chosen(&[4; 100], 0, RESERVE), None);
    }
}
