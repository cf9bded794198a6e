//! Writes sorted entries straight into a data file, and adds that file to the database. That saves the log, the memtable
//! and usually all compactions.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rocksdb::{IngestExternalFileOptions, SstFileWriter};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::record_cache::has_cached_keys;
use super::{Inner, options, read};
use starling_storage::{CommitError, EngineError, Entries, NotAppliedCause, PreparedFile, Space};

const ENDING: &str = ".incoming";

/// How often and how long a file waits for compactions. RocksDB throttles only its ordinary writes.
const LOOK_EVERY: Duration = Duration::from_millis(50);
const LOOKS: u32 = 200;

pub(super) fn is_prepared_file(name: &str) -> bool {
    name.strip_suffix(ENDING).is_some_and(|number| number.parse::<u64>().is_ok())
}

/// Removes the files that an earlier process has prepared.
pub(super) fn remove_prepared_files(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(is_prepared_file) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn failed(error: &dyn std::fmt::Display) -> CommitError {
    CommitError::Unknown { cause: EngineError::new(&error) }
}

impl Inner {
    pub(super) async fn prepare_file(
        self: Arc<Self>,
        space: Space,
        entries: Entries,
    ) -> Result<PreparedFile, CommitError> {
        static PREPARED: AtomicU64 = AtomicU64::new(0);
        let number = PREPARED.fetch_add(1, Ordering::Relaxed);
        let file =
            PreparedFile { space, path: self.folder.held().join(format!("{number:06}{ENDING}")) };
        let options = options::prepared_file(space, &self.shared);
        let write = move || {
            let mut writer = SstFileWriter::create(&options);
            writer.open(&file.path)?;
            entries.iter().try_for_each(|(key, value)| writer.put(key, value))?;
            writer.finish().map(|()| file)
        };
        let written = spawn_blocking(write).await.map_err(|error| failed(&error))?;
        let file = written.map_err(|error| failed(&error))?;
        for _ in 0..LOOKS {
            let database = self.database.load_full().ok_or(CommitError::CLOSED)?;
            if read::has_caught_up(&database, database.family(space)) {
                return Ok(file);
            }
            drop(database);
            sleep(LOOK_EVERY).await;
        }
        Err(CommitError::NotApplied { cause: NotAppliedCause::QueueFull })
    }

    pub(super) async fn add_file(self: Arc<Self>, file: PreparedFile) -> Result<(), CommitError> {
        let inner = Arc::clone(&self);
        let added = self.read(move |database| {
            let family = database.family(file.space);
            let mut options = IngestExternalFileOptions::default();
            options.set_move_files(true);
            let _adding = database.adding_files().lock();
            let add =
                || database.db().ingest_external_file_cf_opts(family, &options, vec![&file.path]);
            Ok(if has_cached_keys(file.space) { inner.records.change_all(add) } else { add() })
        });
        let added = added.await.map_err(|error| failed(&error))?;
        added.map_err(|error| failed(&error)).inspect_err(|_| self.monitor.suspect())
    }
}
