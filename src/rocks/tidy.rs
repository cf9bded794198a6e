//! Maintains the data files: frees the space of deleted data and of replaced files without waiting for new writes, and
//! notices a failed compaction before a client's write does.
//!
//! RocksDB frees deleted data when it compacts a deletion together with that data. Files of mostly deletions are
//! compacted automatically (see `options::family`), but a memtable is flushed only when it is full. So this module
//! flushes a memtable with many deletions once the deletions stop.
//!
//! If a file is still being read when a compaction replaces it, RocksDB deletes it only at the next flush or
//! compaction. On a full disk neither runs, so this module makes RocksDB delete those files.
//!
//! Dropped vnodes, dropped buckets, expired values and full disks need more than that: see [`dropped`], [`garbage`] and
//! [`cramped`].

mod compactions;
mod cramped;
mod dropped;
mod garbage;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rocksdb::FlushOptions;
use rocksdb::properties::{ESTIMATE_NUM_KEYS, NUM_DELETES_ACTIVE_MEM_TABLE};
use tokio::time::Instant;

use starling_storage::Space;

use super::database::Database;
use super::monitor::Monitor;
use super::stop::Stop;
use cramped::Cramped;
use garbage::Collector;
pub(super) use garbage::Garbage;

/// The interval between checks.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// A memtable is flushed early if it holds at least one deletion per this many keys in the store. With fewer deletions,
/// the space gained would be less than the space that overwritten values waste anyway.
const KEYS_FOR_EACH_DELETION: u64 = 20;

/// The property with the size of the data files that wait to be deleted (`DB::Properties::kObsoleteSstFilesSize`).
const REPLACED_BYTES: &str = "rocksdb.obsolete-sst-files-size";

/// The handle of the maintenance thread.
pub(super) struct Tidying {
    database: Arc<Database>,
    stop: Arc<Stop>,
    thread: JoinHandle<()>,
}

impl Tidying {
    /// With less than `floor` bytes of free space, the disk counts as full.
    pub(super) fn start(
        database: &Arc<Database>,
        monitor: &Arc<Monitor>,
        garbage: &Arc<Garbage>,
        floor: u64,
    ) -> std::io::Result<Self> {
        let stop = Arc::<Stop>::default();
        let mut looks = Looks {
            database: Arc::clone(database),
            monitor: Arc::clone(monitor),
            stop: Arc::clone(&stop),
            deletions: 0,
            replaced_bytes: 0,
            failures: 0,
            ranges: 0,
            cleared_ranges: None,
            cramped: Cramped::new(floor),
            collector: Collector::new(garbage, floor),
        };
        let look = move || {
            while !looks.stop.wait(LOOK_EVERY) {
                looks.look();
            }
        };
        let thread = thread::Builder::new().name("store-tidy".into()).spawn(look)?;
        Ok(Self { database: Arc::clone(database), stop, thread })
    }

    /// Stops the thread, and permanently cancels the database's flushes and compactions.
    pub(super) fn join(self) {
        self.stop.set();
        // The thread may be waiting for a compaction that takes minutes.
        self.database.db().cancel_all_background_work(false);
        // If the thread panicked, it has already printed the panic.
        let _ = self.thread.join();
    }
}

/// The state that the thread keeps between checks.
struct Looks {
    database: Arc<Database>,
    monitor: Arc<Monitor>,
    stop: Arc<Stop>,
    /// How many deletions of records are in the memtable.
    deletions: u64,
    /// The size of the files that compactions have replaced.
    replaced_bytes: u64,
    /// How many flushes and compactions have failed.
    failures: u64,
    /// How many ranges were deleted since the start.
    ranges: u64,
    /// The value of `ranges` at the last cleanup. Initially `None`, which forces one cleanup for ranges that were
    /// deleted before the store was opened.
    cleared_ranges: Option<u64>,
    cramped: Cramped,
    collector: Collector,
}

impl Looks {
    fn look(&mut self) {
        self.deletions = give_back(&self.database, self.deletions);
        self.replaced_bytes = delete_replaced(&self.database, self.replaced_bytes);
        let failures = compactions::failures(&self.database);
        if std::mem::replace(&mut self.failures, failures) != failures {
            self.monitor.suspect();
        }
        self.clear_ranges();
        self.cramped.look(&self.database, &self.monitor, &self.stop);
        self.collector.look(&self.database, self.monitor.free_bytes(), Instant::now());
    }

    /// Frees the space of deleted ranges once the range deletions have stopped.
    fn clear_ranges(&mut self) {
        let ranges = self.database.deleted_ranges().load(Ordering::Relaxed);
        let are_more = std::mem::replace(&mut self.ranges, ranges) != ranges;
        if are_more || self.cleared_ranges == Some(ranges) {
            return;
        }
        // Deleted data may still be in the memtables, and so in the log.
        if ranges > 0 && !compactions::are_held(&self.database) {
            flush_all(&self.database, true);
        }
        match dropped::clear(&self.database, &mut self.cramped, &self.stop) {
            Ok(()) => self.cleared_ranges = Some(ranges),
            Err(error) => tracing::warn!(%error, "the space of dropped data can't be freed yet"),
        }
    }
}

/// Flushes the memtables if they hold many record deletions, and no more have arrived since the last check. Flushing
/// all of them lets RocksDB delete the log too. Returns the number of unflushed deletions, to be passed as `before` at
/// the next check.
fn give_back(database: &Database, before: u64) -> u64 {
    let records = database.family(Space::Records);
    let count = |property| database.db().property_int_value_cf(records, property);
    let (Ok(Some(deletions)), Ok(Some(keys))) =
        (count(NUM_DELETES_ACTIVE_MEM_TABLE), count(ESTIMATE_NUM_KEYS))
    else {
        return 0;
    };
    let are_many = deletions > 0 && deletions.saturating_mul(KEYS_FOR_EACH_DELETION) >= keys;
    if !are_many || deletions != before {
        return deletions;
    }
    flush_all(database, false);
    0
}

fn flush_all(database: &Database, waits: bool) {
    let mut options = FlushOptions::default();
    options.set_wait(waits);
    let families = database.families();
    if let Err(error) = database.db().flush_cfs_opt(&families, &options) {
        tracing::warn!(%error, "the space of deleted data can't be freed yet");
    }
}

/// Deletes the files that compactions have replaced, if their total size has not changed since the last check. Returns
/// their remaining size, to be passed as `before` at the next check.
fn delete_replaced(database: &Database, before: u64) -> u64 {
    let found = database.db().property_int_value(REPLACED_BYTES);
    let bytes = found.ok().flatten().unwrap_or_default();
    if bytes == 0 || bytes != before || database.set_returned_files_aside().is_err() {
        return bytes;
    }
    // This call is made for its side effect: nothing else makes RocksDB search for obsolete files. File deletions were
    // never disabled.
    if let Err(error) = database.db().enable_file_deletions() {
        tracing::warn!(%error, "replaced data files can't be deleted yet");
    }
    0
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::options::{RocksOptions, SharedOptions};
    use super::*;
    use crate::tests::open_database;

    /// Disabling file deletions imitates a read that keeps replaced files alive.
    #[test]
    fn replaced_files_are_deleted_without_another_write() {
        let dir = tempfile::tempdir().expect("room");
        let options = RocksOptions::default();
        let shared = SharedOptions::new(&options);
        let database = open_database(dir.path(), &options, &shared);
        let db = database.db();
        let records = database.family(Space::Records);
        db.disable_file_deletions().expect("it can be asked for");
        // Interleave the keys. If the files did not overlap, the compaction would move them instead of replacing them.
        for keys in ["ac", "bd"] {
            for key in keys.chars() {
                db.put_cf(records, key.to_string(), "value").expect("it is stored");
            }
            db.flush_cf(records).expect("it is flushed");
        }
        db.compact_range_cf(records, None::<&[u8]>, None::<&[u8]>);
        let data_files = || {
            let files = fs::read_dir(dir.path()).expect("it is there");
            files.filter(|file| file.as_ref().is_ok_and(|file| is_data_file(&file.path()))).count()
        };
        assert_eq!(data_files(), 3);
        let replaced_bytes = delete_replaced(&database, 0);
        assert!(replaced_bytes > 0);
        assert_eq!(delete_replaced(&database, replaced_bytes), 0);
        assert_eq!(data_files(), 1);
    }

    fn is_data_file(path: &std::path::Path) -> bool {
        path.extension().is_some_and(|extension| extension == "sst")
    }
}
