//! Controls RocksDB's compactions.
//!
//! A compaction writes its output before it deletes its inputs, so it needs free space even if it frees space in the
//! end. Normally RocksDB starts compactions without checking the free space. After one has hit a full disk, RocksDB
//! becomes *cautious*: it starts a compaction only if the free space is twice the size of the inputs, even if they are
//! mostly deleted data. The caution ends when the free space reaches the input size of the last compaction started,
//! which may be never.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rocksdb::properties::{BACKGROUND_ERRORS, NUM_RUNNING_COMPACTIONS};
use rocksdb::{BottommostLevelCompaction, CompactOptions};

use starling_storage::Space;
use starling_storage::schema::MetaKey;

use super::super::database::Database;
use super::Stop;

/// How often to check whether the running compactions have ended.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// How long to wait for running compactions.
const PATIENCE: Duration = Duration::from_secs(60);

/// Whether automatic compactions are disabled.
pub(super) fn are_held(database: &Database) -> bool {
    database.is_held().load(Ordering::Relaxed)
}

/// Disables or enables automatic compactions. Running compactions continue either way. While they are disabled, a large
/// number of files does not stall writes.
pub(super) fn hold(database: &Database, is_held: bool) {
    if database.is_held().swap(is_held, Ordering::Relaxed) == is_held {
        return;
    }
    let options = [("disable_auto_compactions", if is_held { "true" } else { "false" })];
    for space in database.spaces() {
        // On a full disk, writing the options file fails, but RocksDB has applied the option by then.
        if let Err(error) = database.db().set_options_cf(database.family(space), &options) {
            tracing::debug!(%error, space = space.name(), "the options can't be written");
        }
    }
}

/// Waits until no compaction runs. False if that takes too long, or if the store is being closed.
pub(super) fn have_ended(database: &Database, stop: &Stop) -> bool {
    let looks = PATIENCE.as_millis() / LOOK_EVERY.as_millis();
    (0..looks).any(|_| {
        let running = database.db().property_int_value(NUM_RUNNING_COMPACTIONS);
        matches!(running, Ok(Some(0))) || stop.wait(LOOK_EVERY)
    }) && !stop.is_stopped()
}

/// How many flushes and compactions have failed since the start, or were not started for lack of space.
pub(super) fn failures(database: &Database) -> u64 {
    database.db().property_int_value(BACKGROUND_ERRORS).ok().flatten().unwrap_or_default()
}

/// Compacts the files with keys from `first` to `last`. Returns whether no flush or compaction has failed meanwhile.
pub(super) fn compact<K: AsRef<[u8]>>(
    database: &Database,
    space: Space,
    first: Option<K>,
    last: Option<K>,
) -> bool {
    let before = failures(database);
    database.db().compact_range_cf(database.family(space), first, last);
    failures(database) == before
}

/// Ends the cautious mode that RocksDB enters after a full disk. RocksDB checks every 5 s, and leaves that mode once
/// the inputs of its last compaction fit in the free space. So this function runs a tiny compaction.
pub(super) fn end_caution(database: &Database) {
    let mut options = CompactOptions::default();
    options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
    // Compact a key that is written only when the directory is created, and so is no longer in a memtable. Otherwise a
    // flush would be needed first, which may wait for the very compactions that RocksDB refuses.
    let key = MetaKey::Format.to_bytes();
    let meta = database.family(Space::Meta);
    database.db().compact_range_cf_opt(meta, Some(&key), Some(&key), &options);
}

#[cfg(test)]
mod tests;
