//! Replaces damaged data files by their readable contents, before a store is opened.
//!
//! Removing a file loses more than its own values: older values that it had overwritten or deleted become
//! visible again. So there are three steps, each safe to repeat after a crash:
//!
//! 1. Everything readable in the file's key range is copied into a new file that takes precedence over all others. Reads still
//!    return the same values.
//! 2. The range is durably noted as doubtful: values in it may be missing or outdated. The node finds out
//!    which, and then calls `forget_doubts`.
//! 3. The file is removed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::Path;

use bytes::Bytes;
use rocksdb::{DB, IngestExternalFileOptions, LiveFile, Options, SstFileWriter};
use serde::{Deserialize, Serialize};

use starling_storage::{Doubtful, EngineError, OpenError, Space, frame};

use super::CheckpointReader;
use super::database::Database;
use super::file_names::Numbered;
use super::manifest::{self, Removed};
use super::monitor;
use super::open::{io_error, replace_file};
use super::options::{self, SharedOptions};
use super::readable::Readable;

/// The file that lists the doubtful ranges.
pub(super) const DOUBTS_FILE: &str = "DOUBTS";

const DOUBTS_FORMAT: u8 = 1;

/// Name prefix of new files until the database has imported them.
const NEW_FILE: &str = "salvaged";

/// The stored form of a [`Doubtful`] range.
#[derive(Serialize, Deserialize)]
struct KeptDoubt {
    space: String,
    first: Bytes,
    last: Bytes,
}

/// Replaces damaged files of an open database, and closes it. Other files that turn out to be damaged on
/// the way are replaced, too.
pub(super) fn replace(
    dir: &Path,
    database: Database,
    shared: &SharedOptions,
    damaged: BTreeSet<u64>,
) -> Result<(), OpenError> {
    clear(dir).map_err(|error| io_error(dir, &error))?;
    let live = database.db().live_files().map_err(|error| engine_error(dir, &error))?;
    let mut open = damaged;
    let mut replaced = BTreeMap::new();
    while let Some(number) = open.pop_first() {
        // The file may be gone: it was compacted after all, or replaced before a crash.
        let Some(file) = live.iter().find(|file| number_of(file) == Some(number)) else { continue };
        let doubt = doubt_of(dir, file)?;
        check_room(dir, &database, number)?;
        tracing::warn!(
            file = number,
            space = doubt.space.name(),
            "a data file is damaged; salvaging its readable parts"
        );
        let saved = save(dir, &database, shared, &doubt);
        // Delete the partial files: they use the space that the next attempt needs.
        let found = saved.inspect_err(|_| drop(clear(dir)))?;
        replaced.insert(number, file);
        open.extend(found.into_iter().filter(|number| !replaced.contains_key(number)));
    }
    drop(database);
    take_out(dir, replaced.into_values())
}

/// Removes the files of an interrupted salvage. Overwriting them would be unsafe, because the database may already have
/// imported one as a hard link.
pub(super) fn clear(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if name.to_str().is_some_and(|it| it.starts_with(NEW_FILE) && it.ends_with(".sst")) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Fails if the disk lacks the space to salvage the file.
fn check_room(dir: &Path, database: &Database, number: u64) -> Result<(), OpenError> {
    let needed = bytes_beside(database, number);
    let free = monitor::free_bytes(dir).map_err(|error| io_error(dir, &error))?;
    if free >= needed {
        return Ok(());
    }
    let what =
        format!("a data file is damaged; replacing it takes {needed} bytes, and {free} are free");
    Err(OpenError::Io { dir: dir.into(), cause: EngineError::new(&what) })
}

/// The total size of the data files that overlap a file, including itself. [`replace`] copies at most this much.
pub(super) fn bytes_beside(database: &Database, number: u64) -> u64 {
    let live = database.db().live_files().unwrap_or_default();
    let Some(file) = live.iter().find(|file| number_of(file) == Some(number)) else { return 0 };
    let is_beside = |other: &&LiveFile| {
        other.column_family_name == file.column_family_name
            && other.start_key <= file.end_key
            && file.start_key <= other.end_key
    };
    live.iter().filter(is_beside).map(|other| other.size as u64).sum()
}

/// The disk space needed to replace a damaged file. `None` if the file is gone, or holds the node's own metadata. A
/// metadata file can't be replaced, so the node runs on its in-memory metadata until it restarts.
pub(super) fn room_to_replace(database: &Database, number: u64) -> Option<u64> {
    let live = database.db().live_files().unwrap_or_default();
    let file = live.iter().find(|file| number_of(file) == Some(number))?;
    let is_own = file.column_family_name == Space::Meta.name();
    (!is_own).then(|| bytes_beside(database, number))
}

/// Removes files that are missing or completely unreadable from a closed database.
pub(super) fn give_up(dir: &Path, numbers: &BTreeSet<u64>) -> Result<(), OpenError> {
    let mut files = CheckpointReader::open_incomplete(dir, &Space::ALL)
        .and_then(|reader| reader.live_files())
        .map_err(|cause| OpenError::Corrupt { dir: dir.into(), cause })?;
    files.retain(|file| number_of(file).is_some_and(|number| numbers.contains(&number)));
    tracing::warn!(files = ?numbers, "data files can't be opened, and are removed from the store");
    take_out(dir, &files)
}

/// Notes the files' ranges as doubtful, and removes the files from the closed database.
fn take_out<'a>(
    dir: &Path,
    files: impl IntoIterator<Item = &'a LiveFile>,
) -> Result<(), OpenError> {
    let families =
        DB::list_cf(&Options::default(), dir).map_err(|error| engine_error(dir, &error))?;
    let mut doubts = Vec::new();
    let mut removed = Vec::new();
    for file in files {
        doubts.push(doubt_of(dir, file)?);
        // Column families are listed in the order of their numbers, and none is ever dropped.
        let family = families.iter().position(|name| *name == file.column_family_name);
        let (family, number) = family.zip(number_of(file)).expect("a live file has both");
        removed.push(Removed { family: family as u32, level: file.level as u32, number });
    }
    note(dir, doubts)
        .and_then(|()| manifest::remove_files(dir, &removed))
        .map_err(|error| io_error(dir, &error))
}

/// The range of a damaged file. Fails for the node's own metadata, which no other data can replace.
fn doubt_of(dir: &Path, file: &LiveFile) -> Result<Doubtful, OpenError> {
    let space = Space::ALL.into_iter().find(|space| space.name() == file.column_family_name);
    let bound = |key: &Option<Vec<u8>>| Bytes::from(key.clone().unwrap_or_default());
    match space {
        Some(space) if space != Space::Meta => {
            Ok(Doubtful { space, first: bound(&file.start_key), last: bound(&file.end_key) })
        }
        _ => {
            let cause = EngineError::new(&format!("the node's own metadata in {}", file.name));
            Err(OpenError::Corrupt { dir: dir.into(), cause })
        }
    }
}

fn number_of(file: &LiveFile) -> Option<u64> {
    Numbered::Data.number(&file.name)
}

/// Copies the readable entries of a range into a new file of the database. Returns the files that could not be read.
///
/// All parts go into one file. RocksDB looks up the first key of each file that it imports, and a later part may begin
/// with a key whose look-up ends in the damaged block.
fn save(
    dir: &Path,
    database: &Database,
    shared: &SharedOptions,
    doubt: &Doubtful,
) -> Result<BTreeSet<u64>, OpenError> {
    let failed = |error: rocksdb::Error| engine_error(dir, &error);
    let family = database.family(doubt.space);
    let mut readable = Readable::new(database, doubt.space);
    let options = options::family(doubt.space, shared);
    let path = dir.join(format!("{NEW_FILE}.sst"));
    let mut writer = SstFileWriter::create(&options);
    writer.open(&path).map_err(failed)?;
    let mut copied = Ok(());
    let mut is_empty = true;
    for (first, last) in readable.parts_of(&doubt.first, &doubt.last) {
        readable.walk(&first, &last, |key, value| {
            copied = std::mem::replace(&mut copied, Ok(())).and_then(|()| writer.put(key, value));
            is_empty = false;
        });
    }
    if is_empty {
        // RocksDB rejects an empty file.
        drop(writer);
        fs::remove_file(&path).map_err(|error| io_error(dir, &error))?;
    } else {
        copied.and_then(|()| writer.finish()).map_err(failed)?;
        let mut ingesting = IngestExternalFileOptions::default();
        ingesting.set_move_files(true);
        database
            .db()
            .ingest_external_file_cf_opts(family, &ingesting, vec![path])
            .map_err(failed)?;
    }
    Ok(readable.into_damaged())
}

/// Adds to the ranges that are doubtful.
fn note(dir: &Path, more: Vec<Doubtful>) -> io::Result<()> {
    let mut doubts = doubts(dir)?;
    doubts.extend(more.into_iter().filter(|doubt| !doubts.contains(doubt)).collect::<Vec<_>>());
    let keep = |doubt: Doubtful| KeptDoubt {
        space: doubt.space.name().into(),
        first: doubt.first,
        last: doubt.last,
    };
    let kept: Vec<KeptDoubt> = doubts.into_iter().map(keep).collect();
    replace_file(&dir.join(DOUBTS_FILE), &frame::encode(DOUBTS_FORMAT, &kept))
}

/// The ranges that are doubtful.
pub(super) fn doubts(dir: &Path) -> io::Result<Vec<Doubtful>> {
    let stored = match fs::read(dir.join(DOUBTS_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        stored => stored?,
    };
    let kept: Vec<KeptDoubt> = frame::decode(&stored, DOUBTS_FORMAT).map_err(io::Error::other)?;
    let doubt = |kept: KeptDoubt| {
        let space = Space::ALL.into_iter().find(|space| space.name() == kept.space)?;
        Some(Doubtful { space, first: kept.first, last: kept.last })
    };
    Ok(kept.into_iter().filter_map(doubt).collect())
}

fn engine_error(dir: &Path, error: &rocksdb::Error) -> OpenError {
    let dir = dir.into();
    let cause = EngineError::new(error);
    match error.kind() {
        rocksdb::ErrorKind::Corruption => OpenError::Corrupt { dir, cause },
        _ => OpenError::Io { dir, cause },
    }
}
