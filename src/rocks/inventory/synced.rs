//! Notes how far the logs are durable. Without that, a log that was cut short would look like one that a crash has ended.
//!
//! The note is never fsynced. A lost or older note only claims less.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use rocksdb::{DB, DBRecoveryMode, Options};

use starling_storage::frame;

/// The file with the id of the store, and a sequence number that an fsync has covered.
pub(crate) const SYNCED_FILE: &str = "SYNCED";
const FORMAT: u8 = 1;

/// Overwrites the note in place. It never gets shorter, because each opening removes it.
pub(super) fn note(dir: &Path, store_id: &[u8], sequence: u64) -> io::Result<()> {
    let mut file =
        File::options().write(true).create(true).truncate(false).open(dir.join(SYNCED_FILE))?;
    file.write_all(&frame::encode(FORMAT, &(store_id, sequence)))
}

pub(super) fn noted(dir: &Path, store_id: &[u8]) -> Option<u64> {
    let stored = fs::read(dir.join(SYNCED_FILE)).ok()?;
    let (id, sequence): (Vec<u8>, u64) = frame::decode(&stored, FORMAT).ok()?;
    (id == store_id).then_some(sequence)
}

/// The sequence number up to which a closed store is intact. This reads the logs, and opens no data file.
pub(super) fn reached(dir: &Path) -> Option<u64> {
    let mut options = Options::default();
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_max_open_files(64);
    Some(DB::open_for_read_only(&options, dir, false).ok()?.latest_sequence_number())
}
