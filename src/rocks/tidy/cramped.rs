//! Frees the space of deleted data while the disk is full.
//!
//! On a full disk, clients can only delete. Deleted data is freed once the deletions reach the last level, and RocksDB
//! moves them there only after many more writes. So this module compacts one data file at a time, which needs little
//! space. Below the minimum free space, automatic compactions are disabled, because a compaction that runs out of space
//! makes writes fail too.

use std::collections::BTreeSet;
use std::time::Duration;

use rocksdb::properties::NUM_ENTRIES_ACTIVE_MEM_TABLE;
use rocksdb::{FlushOptions, LiveFile};
use tokio::time::Instant;

use starling_storage::{Space, least_free_bytes};

use super::super::database::Database;
use super::super::monitor::Monitor;
use super::super::statistics;
use super::{KEYS_FOR_EACH_DELETION, Stop, compactions};

/// The bottom level, with most of the data. Compacting its files frees nothing, because no older data lies below them.
const LAST_LEVEL: i32 = 6;

/// The pause after a failure. Each further failure doubles it.
const FIRST_PAUSE: Duration = Duration::from_secs(5);

/// The longest pause after failures. Each attempt may fill the disk for a moment.
const LONGEST_PAUSE: Duration = Duration::from_secs(40);

/// The delay between compaction passes, as a multiple of the last pass's duration. Skipped if many records change.
const REST: u32 = 10;

pub(super) struct Cramped {
    /// See [`least_free_bytes`].
    floor: u64,
    /// The number of failed flushes and compactions at the last check.
    failures: u64,
    /// The pause after the last failure. `None` once a compaction has succeeded.
    pause: Option<Duration>,
    /// The end of the pause after a failure.
    retry_at: Instant,
    /// The earliest time for the next compaction pass, unless many records change before then.
    rested_at: Instant,
}

impl Cramped {
    pub(super) fn new(floor: u64) -> Self {
        let now = Instant::now();
        Self { floor, failures: 0, pause: None, retry_at: now, rested_at: now }
    }

    /// Allows the next compaction pass at once. Used after range deletions, which are few but may cover much data.
    pub(super) fn hurry(&mut self) {
        self.rested_at = Instant::now();
    }

    /// Checks the free space, and frees some if it is low.
    pub(super) fn look(&mut self, database: &Database, monitor: &Monitor, stop: &Stop) {
        let failures = compactions::failures(database);
        if std::mem::replace(&mut self.failures, failures) != failures {
            self.begin_pause();
        }
        let free = || monitor.free_bytes();
        let needed = || least_free_bytes(self.floor, statistics::compaction_bytes(database));
        compactions::hold(database, free() < self.floor || self.pause.is_some());
        let begun = Instant::now();
        if (free() >= needed() && self.pause.is_none()) || begun < self.retry_at {
            return;
        }
        if begun < self.rested_at && !has_much_to_merge(database) {
            return;
        }
        // Free more than the minimum, or the disk would soon be full again.
        let is_short = || free() < needed().max(2 * self.floor);
        match merge(database, || is_short() && !stop.is_stopped()) {
            true => self.pause = None,
            false => {
                self.begin_pause();
                compactions::end_caution(database);
            }
        }
        self.failures = compactions::failures(database);
        self.rested_at = Instant::now() + begun.elapsed() * REST;
    }

    fn begin_pause(&mut self) {
        let pause = self.pause.map_or(FIRST_PAUSE, |pause| (pause * 2).min(LONGEST_PAUSE));
        self.pause = Some(pause);
        self.retry_at = Instant::now() + pause;
    }
}

/// Compacts data files into the last level, one at a time, while `goes_on` returns true. Returns false if a flush or
/// compaction failed.
fn merge(database: &Database, goes_on: impl Fn() -> bool) -> bool {
    let families = database.families();
    if let Err(error) = database.db().flush_cfs_opt(&families, &FlushOptions::default()) {
        tracing::warn!(%error, "the space of deleted data can't be freed yet");
        return false;
    }
    let mut is_well = true;
    for space in database.spaces() {
        let mut merged = BTreeSet::new();
        while let Some(file) = next_to_merge(database, space, &merged) {
            // Files of level 0 overlap, so compacting one file's first key includes them all.
            let end = if file.level == 0 { &file.start_key } else { &file.end_key };
            if !compactions::compact(database, space, file.start_key.as_ref(), end.as_ref()) {
                // Continue with the other column families, whose compactions may need less disk space.
                is_well = false;
                break;
            }
            if !goes_on() {
                return is_well;
            }
            merged.insert(file.name);
        }
    }
    is_well
}

/// Picks the next data file to compact. Starts at level 0, which has the latest deletions. Skips the last level,
/// because no older data lies below it.
fn next_to_merge(database: &Database, space: Space, merged: &BTreeSet<String>) -> Option<LiveFile> {
    let files = database.db().live_files().unwrap_or_default();
    let files = files.into_iter().filter(|file| {
        file.column_family_name == space.name()
            && file.level < LAST_LEVEL
            && !merged.contains(&file.name)
    });
    files.min_by_key(|file| file.level)
}

/// Whether a large enough share of the records has not been compacted into the last level yet.
fn has_much_to_merge(database: &Database) -> bool {
    let records = database.family(Space::Records);
    let in_memory = database.db().property_int_value_cf(records, NUM_ENTRIES_ACTIVE_MEM_TABLE);
    let mut changed = in_memory.ok().flatten().unwrap_or_default();
    let mut all = changed;
    for file in database.db().live_files().unwrap_or_default() {
        if file.column_family_name == Space::Records.name() {
            all += file.num_entries;
            changed += if file.level < LAST_LEVEL { file.num_entries } else { 0 };
        }
    }
    changed > 0 && changed.saturating_mul(KEYS_FOR_EACH_DELETION) >= all
}
