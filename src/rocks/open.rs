//! Opens a data directory: gives up missing files, recovers its log, and classifies errors.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rocksdb::DBRecoveryMode::{
    self, PointInTime, SkipAnyCorruptedRecord, TolerateCorruptedTailRecords,
};
use rocksdb::{ColumnFamilyDescriptor, DB, DEFAULT_COLUMN_FAMILY_NAME, ErrorKind};

use starling_storage::{EngineError, OpenError, Space};

use super::database::Database;
use super::file_names::{CURRENT, Numbered, is_of_a_store};
use super::ingest::remove_prepared_files;
use super::inventory::{Inventory, synced};
use super::log_format;
use super::marker;
use super::monitor::{damaged_file, free_bytes, is_inaccessible, is_unreadable};
use super::options::{self, RocksOptions, SharedOptions};
use super::salvage;
use super::values::{ValueFiles, is_value_file};

/// How much of the write-ahead log could be replayed when the store was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recovery {
    /// The whole log. Only a torn last commit may be lost, and that was never acknowledged.
    Whole,
    /// A log is missing, or was replayed only up to a damaged record. Later commits are lost, even acknowledged ones, so the vnodes
    /// of this directory are incomplete. Reported at every startup until `forget_cut` is called.
    CutShort(EngineError),
}

/// The file that records that the log was truncated, and why. It is written before RocksDB truncates the log. Otherwise
/// a crash in between would leave an intact-looking log, and the loss would go unnoticed.
pub(super) const CUT_SHORT_FILE: &str = "CUT_SHORT";

/// The text of that file if the inventory has found the loss.
pub(super) const LOG_IS_MISSING: &str = "a log is missing or too short";

/// Opens the directory. First gives up its missing files, and replaces data files that are known to be damaged or that
/// prevent opening: see [`salvage`].
pub(super) fn open(
    inventory: &Inventory,
    options: &RocksOptions,
    shared: &SharedOptions,
    mut damaged: BTreeSet<u64>,
) -> Result<(Database, Recovery), OpenError> {
    let dir = inventory.folder.held();
    give_up_missing(inventory)?;
    let free = free_bytes(dir).map_err(|error| io_error(dir, &error))?;
    let is_full = free < options.min_free_bytes;
    let mut given_up = BTreeSet::new();
    let values = ValueFiles::new(dir, shared).map_err(|error| io_error(dir, &error))?;
    let values = Arc::new(values);
    let database = loop {
        // A damaged file must not be compacted before it is replaced, and a full disk has no room for compactions.
        let merging = if damaged.is_empty() && !is_full { Merging::Allowed } else { Merging::Held };
        let open = |mode| open_with(inventory, options, shared, mode, merging, &values);
        match open_with_log(dir, open)? {
            Ok(database) if damaged.is_empty() => {
                salvage::clear(dir).map_err(|error| io_error(dir, &error))?;
                break database;
            }
            Ok(database) => salvage::replace(dir, database, shared, std::mem::take(&mut damaged))?,
            Err(error) => match damaged_file(&error) {
                Some(number) if given_up.insert(number) => salvage::give_up(dir, &[number].into())?,
                _ => return Err(open_error(dir, &error)),
            },
        }
    };
    remove_prepared_files(dir).map_err(|error| io_error(dir, &error))?;
    sync_dir(dir).map_err(|error| io_error(dir, &error))?;
    values.load().map_err(|error| io_error(dir, &error))?;
    // A value file that has returned is swept too, so that it can be set aside.
    let present = values.needed_files().into_iter().map(|(file, _)| file.to_string());
    for name in present.chain(inventory.missing.iter().map(|file| file.name.clone())) {
        if inventory.set_aside.has_missed(&name) {
            values.give_up(&name);
        }
    }
    let recovery = noted_cut(dir).map_err(|error| io_error(dir, &error))?;
    Ok((database, recovery))
}

/// Prepares the closed store to go on without its missing files. After a crash, the next opening repeats the rest.
fn give_up_missing(inventory: &Inventory) -> Result<(), OpenError> {
    let Inventory { folder, set_aside, .. } = inventory;
    let failed = |error: io::Error| folder.error(&error);
    set_aside.forget(&inventory.whole).map_err(failed)?;
    let new = inventory.missing();
    if !new.is_empty() {
        set_aside.give_up(&new)?;
    }
    set_aside
        .collect(|name| is_value_file(name) || inventory.short_logs.contains(name))
        .map_err(failed)?;
    let names: Vec<String> = inventory.missing.iter().map(|file| file.name.clone()).collect();
    if Numbered::Log.among(&names).next().is_some() {
        note_cut(folder.held(), LOG_IS_MISSING).map_err(failed)?;
    }
    if let Some(log) = &inventory.absent_empty_log {
        synced::ensure_file(folder.held(), log).map_err(failed)?;
    }
    if inventory.notes_syncs {
        // If writes are lost, their sequence numbers are used again.
        synced::reset(folder.held()).map_err(failed)?;
    }
    let data_files: BTreeSet<u64> = Numbered::Data.among(&names).collect();
    if !data_files.is_empty() {
        salvage::give_up(folder.held(), &data_files)?;
    }
    Ok(())
}

/// Whether RocksDB may compact data files by itself.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Merging {
    Allowed,
    Held,
}

/// Opens the database with as much of its log as can be recovered.
///
/// Tries three recovery modes in turn, each if the previous one fails:
///
/// 1. `TolerateCorruptedTailRecords` drops a torn last record, which was never acknowledged. It fails on any other
///    damage, even on unsynced pages that a power cut has garbled.
/// 2. `PointInTime` drops every commit after the damage, acknowledged or not. It fails if data files already have some
///    of those commits. The truncation is recorded before this mode is tried.
/// 3. `SkipAnyCorruptedRecord` continues after the damage.
///
/// No mode can distinguish a damaged length within the log's last 32 KiB from a torn write.
fn open_with_log(
    dir: &Path,
    open: impl Fn(DBRecoveryMode) -> Result<Database, rocksdb::Error>,
) -> Result<Result<Database, rocksdb::Error>, OpenError> {
    let is_of_log = |error: &rocksdb::Error| {
        error.kind() == ErrorKind::Corruption && !error.as_ref().contains(".sst")
    };
    let opened = open(TolerateCorruptedTailRecords);
    let Err(error) = &opened else { return Ok(opened) };
    if !is_of_log(error) {
        return Ok(opened);
    }
    note_cut(dir, error.as_ref()).map_err(|error| io_error(dir, &error))?;
    Ok(match open(PointInTime) {
        Err(error) if is_of_log(&error) => match open(SkipAnyCorruptedRecord) {
            Err(error) if is_of_log(&error) => {
                log_format::repair_logs(dir).map_err(|error| io_error(dir, &error))?;
                open(SkipAnyCorruptedRecord)
            }
            opened => opened,
        },
        opened => opened,
    })
}

fn note_cut(dir: &Path, cause: &str) -> io::Result<()> {
    replace_file(&dir.join(CUT_SHORT_FILE), cause.as_bytes())
}

fn noted_cut(dir: &Path) -> io::Result<Recovery> {
    match fs::read_to_string(dir.join(CUT_SHORT_FILE)) {
        Ok(cause) => Ok(Recovery::CutShort(EngineError::new(&cause))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Recovery::Whole),
        Err(error) => Err(error),
    }
}

/// Durably removes the marker file `note`, if it exists.
pub(super) fn forget(dir: &Path, note: &str) -> io::Result<()> {
    match fs::remove_file(dir.join(note)) {
        Ok(()) => sync_dir(dir),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Deletes the store's files. `CURRENT` is deleted last, because a half-deleted directory without that file could be
/// mistaken for an empty store.
pub(super) fn destroy(dir: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    let mut last = None;
    for entry in entries {
        let path = entry?.path();
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
        let Some(name) = name.filter(|name| is_of_a_store(name)) else { continue };
        if name == CURRENT {
            last = Some(path);
        } else {
            fs::remove_file(path)?;
        }
    }
    last.map_or(Ok(()), fs::remove_file)?;
    sync_dir(dir)
}

fn open_with(
    inventory: &Inventory,
    options: &RocksOptions,
    shared: &SharedOptions,
    recovery: DBRecoveryMode,
    merging: Merging,
    values: &Arc<ValueFiles>,
) -> Result<Database, rocksdb::Error> {
    let dir = inventory.folder.held();
    let (level, markers) = marker::known_in(dir);
    let families = Space::ALL.into_iter().filter(|space| space.since() <= level).map(|space| {
        let mut family = options::family(space, shared);
        family.set_disable_auto_compactions(merging == Merging::Held);
        ColumnFamilyDescriptor::new(space.name(), family)
    });
    // RocksDB requires the default family.
    let unused = ColumnFamilyDescriptor::new(DEFAULT_COLUMN_FAMILY_NAME, options::unused());
    let families = families.chain([unused]).chain(markers);
    let database = options::database(options, shared, recovery);
    let db = DB::open_cf_descriptors(&database, dir, families)?;
    Ok(Database::of(db, inventory, values, merging == Merging::Held))
}

/// Classifies an error by its text, because RocksDB reports causes only as text. Tests pin the matched texts.
pub(super) fn open_error(dir: &Path, error: &rocksdb::Error) -> OpenError {
    let dir = PathBuf::from(dir);
    let cause = EngineError::new(error);
    let text: &str = error.as_ref();
    match error.kind() {
        // The file system, usually a network one, does not support locks.
        ErrorKind::IOError
            if text.contains("While lock file")
                && (text.contains("No locks available") || text.contains("not supported")) =>
        {
            OpenError::NoLocks { dir, cause }
        }
        ErrorKind::IOError
            if text.contains("lock hold by current process")
                || text.contains("While lock file") =>
        {
            OpenError::Locked { dir }
        }
        ErrorKind::NotSupported => OpenError::Newer { dir, cause },
        _ if is_inaccessible(text) => OpenError::Io { dir, cause },
        ErrorKind::Corruption | ErrorKind::InvalidArgument => OpenError::Corrupt { dir, cause },
        _ if is_unreadable(text) => OpenError::Unreadable { dir, cause },
        _ => OpenError::Io { dir, cause },
    }
}

pub(super) fn io_error(dir: &Path, error: &io::Error) -> OpenError {
    OpenError::Io { dir: dir.into(), cause: EngineError::new(error) }
}

/// Writes a file atomically and durably.
pub(super) fn replace_file(path: &Path, contents: &[u8]) -> io::Result<()> {
    let new = path.with_extension("dbtmp");
    let mut file = File::create(&new)?;
    file.write_all(contents)?;
    file.sync_all()?;
    fs::rename(new, path)?;
    sync_dir(path.parent().expect("a file is in a directory"))
}

pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}
