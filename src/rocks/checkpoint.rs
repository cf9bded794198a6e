//! Checkpoints: copies of a store's files that are made of hard links, and that never change.

use std::collections::BTreeSet;
use std::fs;
use std::future::ready;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{ColumnFamilyDescriptor, DB, DBRecoveryMode, IteratorMode, LiveFile, Options};

use super::RocksStore;
use super::options::{self, RocksOptions, SharedOptions};
use super::read::{checked, classified};
use super::values::{FileId, Pointer, Row, ValueFiles, lengths_of_rows};
use starling_storage::PageBuilder;
use starling_storage::{
    Batch, BoxFuture, Cached, CommitError, EngineError, KeyRange, Page, ReadError, ScanLimit,
    Snapshot, Space, Store, StoreStatistics, Syncing,
};
use starling_types::Order;

/// The spaces that a checkpoint keeps. The others hold indexes, or the cluster state with its secrets.
const KEPT: [Space; 5] = [Space::Records, Space::Values, Space::Hints, Space::Exact, Space::Log];

impl RocksStore {
    /// Makes a checkpoint in a new folder on the store's file system. The checkpoint includes every finished commit.
    ///
    /// # Errors
    /// The store is closed, or the disk fails. A part of the folder may be left.
    pub async fn checkpoint(&self, folder: PathBuf) -> Result<(), EngineError> {
        let made = self.inner.read(move |database| {
            if let Err(error) = database.set_returned_files_aside() {
                return Ok(Err(failed(error)));
            }
            let _pin = database.values().pin();
            let made = Checkpoint::new(database.db()).and_then(|it| it.create_checkpoint(&folder));
            let link = |()| database.values().link_into(&folder).map_err(failed);
            Ok(made.map_err(failed).and_then(|()| trim(&folder)).and_then(link))
        });
        made.await.map_err(failed)?
    }

    /// Schedules a check of each value file in which the reader of a checkpoint has found damage.
    pub fn note_damage_in(&self, checkpoint: &CheckpointReader) {
        if let Some(database) = self.inner.database.load().as_ref() {
            database.values().note_damage_in(&checkpoint.values);
        }
    }
}

/// Removes the files that a [`CheckpointReader`] does not need.
fn trim(folder: &Path) -> Result<(), EngineError> {
    let live = CheckpointReader::open(folder, 16)?.live_files()?;
    let live: BTreeSet<&str> = live.iter().map(|file| file.name.trim_start_matches('/')).collect();
    for entry in fs::read_dir(folder).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_needless = name.starts_with("OPTIONS-")
            || (name.ends_with(".sst") && !live.contains(&*name))
            || (name.ends_with(".log") && entry.metadata().map_err(failed)?.len() == 0);
        if is_needless {
            fs::remove_file(entry.path()).map_err(failed)?;
        }
    }
    Ok(())
}

/// Reads a checkpoint, and changes none of its files. All calls block on the disk.
#[derive(Clone)]
pub struct CheckpointReader {
    db: Arc<DB>,
    values: Arc<ValueFiles>,
}

impl CheckpointReader {
    /// Opens a checkpoint. It keeps at most `open_files` of its files open.
    ///
    /// # Errors
    /// A file is missing or damaged.
    pub fn open(folder: &Path, open_files: i32) -> Result<Self, EngineError> {
        let mut database = Options::default();
        database.set_max_open_files(open_files);
        // The log's last record may be incomplete, because the log was copied while the node was writing to it.
        database.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
        Self::open_spaces(folder, &KEPT, &database)
    }

    /// Opens some spaces of a closed store, even if files are missing or damaged. Reads that need such a file fail.
    pub(crate) fn open_incomplete(folder: &Path, spaces: &[Space]) -> Result<Self, EngineError> {
        let mut database = Options::default();
        database.set_max_open_files(64);
        database.set_paranoid_checks(false);
        database.set_wal_recovery_mode(DBRecoveryMode::SkipAnyCorruptedRecord);
        Self::open_spaces(folder, spaces, &database)
    }

    fn open_spaces(
        folder: &Path,
        spaces: &[Space],
        database: &Options,
    ) -> Result<Self, EngineError> {
        let settings = RocksOptions { block_cache_bytes: 16 << 20, ..RocksOptions::default() };
        let shared = SharedOptions::new(&settings);
        let present = DB::list_cf(database, folder).map_err(failed)?;
        let kept =
            spaces.iter().copied().filter(|space| present.iter().any(|it| it == space.name()));
        let families = kept.map(|space| {
            ColumnFamilyDescriptor::new(space.name(), options::family(space, &shared))
        });
        let db = DB::open_cf_descriptors_read_only(database, folder, families, false);
        let db = db.map_err(failed)?;
        let values = ValueFiles::new(folder, &shared).map_err(failed)?;
        Ok(Self { db: Arc::new(db), values: Arc::new(values) })
    }

    pub(crate) fn live_files(&self) -> Result<Vec<LiveFile>, EngineError> {
        self.db.live_files().map_err(failed)
    }

    /// The value files whose rows can be read, with the lengths that they need.
    pub(crate) fn value_file_lengths(&self) -> impl Iterator<Item = (FileId, u64)> {
        let last = |range| self.read(Space::Values, &[range], Order::Descending, ScanLimit::ONE);
        lengths_of_rows(last).map_while(Result::ok)
    }

    /// Whether a value file has a live record.
    pub(crate) fn points_into(&self, file: FileId) -> Result<bool, EngineError> {
        let Some(records) = self.db.cf_handle(Space::Records.name()) else { return Ok(false) };
        let all = ScanLimit { entries: usize::MAX, bytes: usize::MAX };
        for (_, key) in self.page(Space::Values, &Row::range(file), all).map_err(failed)?.entries {
            let stored = self.db.get_pinned_cf(&records, key).map_err(failed)?;
            let pointer = stored.and_then(|stored| Pointer::of(Space::Records, &stored));
            if pointer.is_some_and(|pointer| pointer.row.file == file) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The first page of a range, in key order. A space that the checkpoint lacks is empty.
    ///
    /// # Errors
    /// A file is missing or damaged.
    pub fn page(
        &self,
        space: Space,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Page, ReadError> {
        self.read(space, std::slice::from_ref(range), Order::Ascending, limit)
    }

    /// Checks the checksums in the data files and value files that `is_new` selects by name.
    ///
    /// # Errors
    /// Such a file is missing or damaged, or a data file that overlaps it.
    pub fn verify(&self, is_new: impl Fn(&str) -> bool) -> Result<(), EngineError> {
        self.verify_blocks(&is_new)?;
        self.verify_values(&is_new)
    }

    /// Reads the live records of value files. Damage in dead records does no harm.
    fn verify_values(&self, is_new: impl Fn(&str) -> bool) -> Result<(), EngineError> {
        let family = |space: Space| self.db.cf_handle(space.name());
        let (Some(rows), Some(records)) = (family(Space::Values), family(Space::Records)) else {
            return Ok(());
        };
        let mut verified = Ok(());
        for entry in self.db.iterator_cf_opt(&rows, checked(), IteratorMode::Start) {
            let (row, key) = entry.map_err(failed)?;
            let Some(row) = Row::of_key(&row).filter(|row| is_new(&row.file.to_string())) else {
                continue;
            };
            let stored = self.db.get_pinned_cf(&records, key).map_err(failed)?;
            if let Some(pointer) = stored.and_then(|stored| Pointer::of(Space::Records, &stored))
                && pointer.row == row
                && !self.values.is_intact(&pointer).map_err(failed)?
            {
                // Go on, so that all damaged files are known.
                verified = Err(failed(format!("a record in {} is missing or damaged", row.file)));
            }
        }
        verified
    }

    /// Reads all blocks of data files, so that RocksDB checks them.
    fn verify_blocks(&self, is_new: impl Fn(&str) -> bool) -> Result<(), EngineError> {
        let mut files = self.live_files()?;
        files.retain(|file| is_new(file.name.trim_start_matches('/')));
        files.sort_by(|one, other| one.start_key.cmp(&other.start_key));
        for space in KEPT {
            let Some(family) = self.db.cf_handle(space.name()) else { continue };
            let mut options = checked();
            options.fill_cache(false);
            // Ignore range deletions. Otherwise the iterator would skip the blocks that they cover.
            #[expect(deprecated, reason = "RocksDB has no other way to read a whole file")]
            options.set_ignore_range_deletions(true);
            let mut entries = self.db.raw_iterator_cf_opt(&family, options);
            let mut read_up_to = None;
            for file in files.iter().filter(|file| file.column_family_name == space.name()) {
                if read_up_to < Some(&file.start_key) {
                    entries.seek(file.start_key.as_deref().unwrap_or_default());
                }
                while entries.key().is_some_and(|key| Some(key) <= file.end_key.as_deref()) {
                    entries.next();
                }
                entries.status().map_err(failed)?;
                read_up_to = read_up_to.max(Some(&file.end_key));
            }
        }
        Ok(())
    }

    fn read(
        &self,
        space: Space,
        ranges: &[KeyRange],
        order: Order,
        limit: ScanLimit,
    ) -> Result<Page, ReadError> {
        let Some(family) = self.db.cf_handle(space.name()) else { return Ok(Page::default()) };
        let mut page = PageBuilder::new(limit);
        for range in ranges.iter().filter(|range| !range.is_empty()) {
            let mut options = checked();
            options.set_iterate_lower_bound(range.start.clone());
            range.end.iter().for_each(|end| options.set_iterate_upper_bound(end.clone()));
            let from = match order {
                Order::Ascending => IteratorMode::Start,
                Order::Descending => IteratorMode::End,
            };
            for entry in self.db.iterator_cf_opt(&family, options, from) {
                let (key, value) = entry.map_err(|error| classified(space, &error))?;
                if !self.values.push_to(&mut page, space, (&key, &value))? {
                    return Ok(page.finish());
                }
            }
        }
        Ok(page.finish())
    }

    fn value(&self, space: Space, key: Bytes) -> Result<Option<Bytes>, ReadError> {
        let found = self.page(space, &KeyRange::only(key), ScanLimit::ONE)?.entries.pop();
        Ok(found.map(|(_, value)| value))
    }
}

impl Snapshot for CheckpointReader {
    fn scan(
        &self,
        space: Space,
        range: KeyRange,
        limit: ScanLimit,
    ) -> BoxFuture<'_, Result<Page, ReadError>> {
        Box::pin(ready(self.page(space, &range, limit)))
    }
}

/// A read-only store. Its methods block, and return futures that are already ready.
impl Store for CheckpointReader {
    fn get_cached(&self, _: Space, _: &[u8]) -> Result<Cached, ReadError> {
        Ok(Cached::Miss)
    }

    fn get(&self, space: Space, key: Bytes) -> BoxFuture<'_, Result<Option<Bytes>, ReadError>> {
        Box::pin(ready(self.value(space, key)))
    }

    fn walk(
        &self,
        space: Space,
        ranges: Vec<KeyRange>,
        order: Order,
        limit: ScanLimit,
    ) -> BoxFuture<'_, Result<Page, ReadError>> {
        Box::pin(ready(self.read(space, &ranges, order, limit)))
    }

    fn snapshot(&self) -> Result<Arc<dyn Snapshot>, ReadError> {
        Ok(Arc::new(self.clone()))
    }

    fn commit(&self, _: Batch, _: Syncing) -> BoxFuture<'static, Result<(), CommitError>> {
        Box::pin(ready(Err(CommitError::CLOSED)))
    }

    fn sync(&self) -> BoxFuture<'_, Result<(), CommitError>> {
        Box::pin(ready(Ok(())))
    }

    fn last_sequence(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    fn synced_sequence(&self) -> u64 {
        self.last_sequence()
    }

    fn free_bytes(&self) -> std::io::Result<u64> {
        Ok(0)
    }

    fn statistics(&self) -> StoreStatistics {
        StoreStatistics::default()
    }

    fn close(&self) -> BoxFuture<'_, Result<(), CommitError>> {
        self.sync()
    }
}

fn failed(error: impl ToString) -> EngineError {
    EngineError::new(&error)
}
