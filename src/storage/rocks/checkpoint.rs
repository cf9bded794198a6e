//! Checkpoints: copies of a store's files that are made of hard links, and that never change.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{ColumnFamilyDescriptor, DB, DBRecoveryMode, Options};

use super::RocksStore;
use super::options::{self, RocksOptions, SharedOptions};
use super::read::checked;
use crate::storage::range::PageBuilder;
use crate::storage::{EngineError, KeyRange, Page, ScanLimit, Space};

/// The spaces that a checkpoint keeps. The others hold indexes, or the cluster state with its secrets.
const KEPT: [Space; 4] = [Space::Records, Space::Hints, Space::Exact, Space::Log];

impl RocksStore {
    /// Makes a checkpoint in a new folder on the store's file system. It has all commits that have ended.
    ///
    /// # Errors
    /// The store is closed, or the disk fails. A part of the folder may be left.
    pub async fn checkpoint(&self, folder: PathBuf) -> Result<(), EngineError> {
        let made = self.read(move |database| {
            let made = Checkpoint::new(database.db()).and_then(|it| it.create_checkpoint(&folder));
            Ok(made.map_err(failed).and_then(|()| trim(&folder)))
        });
        made.await.map_err(failed)?
    }
}

/// Removes the files that a [`CheckpointReader`] does not need.
fn trim(folder: &Path) -> Result<(), EngineError> {
    let live = CheckpointReader::open(folder, 16)?.db.live_files().map_err(failed)?;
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
pub struct CheckpointReader {
    db: DB,
}

impl CheckpointReader {
    /// Opens a checkpoint. It keeps at most `open_files` of its files open.
    ///
    /// # Errors
    /// A file is missing or damaged.
    pub fn open(folder: &Path, open_files: i32) -> Result<Self, EngineError> {
        let settings = RocksOptions {
            block_cache_bytes: 16 << 20,
            max_open_files: open_files,
            ..RocksOptions::default()
        };
        let shared = SharedOptions::new(&settings);
        let mut database = Options::default();
        database.set_max_open_files(settings.max_open_files);
        // The log was copied while the node was writing to it.
        database.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
        let present = DB::list_cf(&database, folder).map_err(failed)?;
        let kept = KEPT.into_iter().filter(|space| present.iter().any(|it| it == space.name()));
        let families = kept.map(|space| {
            ColumnFamilyDescriptor::new(space.name(), options::family(space, &shared))
        });
        let db = DB::open_cf_descriptors_read_only(&database, folder, families, false);
        Ok(Self { db: db.map_err(failed)? })
    }

    /// The first page of a range, in key order. A space that the checkpoint lacks is empty.
    ///
    /// # Errors
    /// A file is missing or damaged.
    pub fn scan(
        &self,
        space: Space,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Page, EngineError> {
        let Some(family) = self.db.cf_handle(space.name()).filter(|_| !range.is_empty()) else {
            return Ok(Page::default());
        };
        let mut options = checked();
        range.end.iter().for_each(|end| options.set_iterate_upper_bound(end.clone()));
        let mut entries = self.db.raw_iterator_cf_opt(&family, options);
        entries.seek(&range.start);
        let mut page = PageBuilder::new(limit);
        while let Some((key, value)) = entries.item() {
            if !page.push(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)) {
                break;
            }
            entries.next();
        }
        entries.status().map_err(failed)?;
        Ok(page.finish())
    }
}

fn failed(error: impl ToString) -> EngineError {
    EngineError::new(&error)
}
