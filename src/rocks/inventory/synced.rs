//! Notes how far the logs are durable. Without that, a log that was cut short would look like one that a crash has ended.
//!
//! A store with feature level 5 always has the file. Its contents are never fsynced: a lost or older note only claims less.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use rocksdb::{DB, DBRecoveryMode, Options};
use serde::{Deserialize, Serialize};

use crate::database::Database;
use crate::file_names::{IDENTITY, Numbered};
use crate::marker::SYNC_NOTES_SINCE;
use crate::open::{replace_file, sync_dir};
use crate::{marker, operator_files};
use starling_storage::frame;

pub(crate) const SYNCED_FILE: &str = "SYNCED";
const FORMAT: u8 = 1;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct SyncNote {
    pub store_id: Vec<u8>,
    /// An fsync has covered this sequence number.
    pub sequence: u64,
    /// The log that was empty when the store was closed. It stays so, because each opening begins a new log.
    pub empty_log: Option<u64>,
}

impl SyncNote {
    /// A note that can't be read, or is of another store, claims nothing.
    pub(super) fn read(dir: &Path, store_id: &[u8]) -> Self {
        let stored = fs::read(dir.join(SYNCED_FILE)).unwrap_or_default();
        let note: Option<Self> = frame::decode(&stored, FORMAT).ok();
        note.filter(|note| note.store_id == store_id).unwrap_or_default()
    }

    /// Overwrites the note in place, so that the file is never absent or empty.
    pub(super) fn write(&self, dir: &Path) -> io::Result<()> {
        let bytes = frame::encode(FORMAT, self);
        let mut file = open_or_create(&dir.join(SYNCED_FILE))?;
        file.write_all(&bytes)?;
        file.set_len(bytes.len() as u64)
    }
}

fn open_or_create(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).open(path)
}

/// Durably creates a file, unless it exists.
pub(crate) fn ensure_file(dir: &Path, name: &str) -> io::Result<()> {
    if dir.join(name).try_exists()? {
        return Ok(());
    }
    open_or_create(&dir.join(name))?.sync_all()?;
    sync_dir(dir)
}

/// Takes back all claims. A kept store shares the old file, so that is replaced instead of cut.
pub(crate) fn reset(dir: &Path) -> io::Result<()> {
    replace_file(&dir.join(SYNCED_FILE), &[])
}

/// Writes the last note of a store that is flushed, and takes no more writes.
pub(crate) fn note_closed(database: &Database) -> io::Result<()> {
    if marker::highest(database) < SYNC_NOTES_SINCE {
        return Ok(());
    }
    database.db().flush_wal(true).map_err(io::Error::other)?;
    let dir = database.folder().held();
    let is_empty =
        |log: &u64| fs::metadata(dir.join(Numbered::Log.name(*log))).is_ok_and(|it| it.len() == 0);
    let note = SyncNote {
        store_id: fs::read(dir.join(IDENTITY))?,
        sequence: database.db().latest_sequence_number(),
        empty_log: Numbered::Log.among(&operator_files::names(dir)?).max().filter(is_empty),
    };
    note.write(dir)
}

/// The sequence number up to which a closed store is intact. This reads the logs, and opens no data file.
pub(super) fn reached(dir: &Path) -> Option<u64> {
    let mut options = Options::default();
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_max_open_files(64);
    Some(DB::open_for_read_only(&options, dir, false).ok()?.latest_sequence_number())
}
