//! Opens a data directory: creates it durably, locks it, recovers its log, and classifies errors.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use rocksdb::DBRecoveryMode::{
    self, PointInTime, SkipAnyCorruptedRecord, TolerateCorruptedTailRecords,
};
use rocksdb::{
    BoundColumnFamily, ColumnFamilyDescriptor, DB, DEFAULT_COLUMN_FAMILY_NAME, ErrorKind, Snapshot,
};
use self_cell::self_cell;

use starling_storage::{Broken, EngineError, OpenError, Space};

use super::ingest::{is_prepared_file, remove_prepared_files};
use super::log_format;
use super::marker;
use super::monitor::{TRIAL_FILE, damaged_file, free_bytes, is_unreadable};
use super::options::{self, RocksOptions, SharedOptions};
use super::salvage::{self, DOUBTS_FILE};
use super::values::{ValueFiles, is_value_file};

/// How much of the write-ahead log could be replayed when the store was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recovery {
    /// The whole log. Only a torn last commit may be lost, and that was never acknowledged.
    Whole,
    /// The log was replayed only up to a damaged record. Later commits are lost, even acknowledged ones, so the vnodes
    /// of this directory are incomplete. Reported at every startup until `forget_cut` is called.
    CutShort(EngineError),
}

/// The file that records that the log was truncated, and why. It is written before RocksDB truncates the log. Otherwise
/// a crash in between would leave an intact-looking log, and the loss would go unnoticed.
pub(super) const CUT_SHORT_FILE: &str = "CUT_SHORT";

/// Data that is kept with an open database.
pub(super) struct Families<'a> {
    /// The handles, in the order of [`Space::ALL`]. A space's column family is created only once the space's feature
    /// level is reached, because older releases refuse a directory with an unknown family.
    handles: [OnceLock<Arc<BoundColumnFamily<'a>>>; Space::ALL.len()],
    /// An empty family that is read in place of one that does not exist yet.
    empty: Arc<BoundColumnFamily<'a>>,
    /// Held while column families are created, because RocksDB refuses to create one twice.
    creating: Mutex<()>,
    /// Held while a prepared file is added, and while the files of dropped data are chosen and deleted.
    adding_files: Mutex<()>,
    /// The snapshots that are held, by their numbers.
    snapshots: Mutex<BTreeMap<u64, Arc<Snapshot<'a>>>>,
    /// The number of memtable entries that reads have had to sort. Above `MAX_SORTED`, a read triggers a flush and
    /// resets this counter.
    sorted: AtomicU64,
    /// Automatic compactions are disabled.
    is_held: AtomicBool,
    /// How many ranges were deleted since the database was opened.
    deleted_ranges: AtomicU64,
    /// The last data file that a read found damaged. Replacing it also detects other damaged files in its key range.
    damaged: Arc<ArcSwapOption<Broken>>,
    values: Arc<ValueFiles>,
}

self_cell! {
    /// An open database with the handles of its column families, looked up once.
    pub(super) struct Database {
        owner: DB,
        #[not_covariant]
        dependent: Families,
    }
}

impl Database {
    pub(super) fn db(&self) -> &DB {
        self.borrow_owner()
    }

    pub(super) fn family(&self, space: Space) -> &Arc<BoundColumnFamily<'_>> {
        self.with_dependent(|_, it| it.handles[space as usize].get().unwrap_or(&it.empty))
    }

    /// The spaces that have a column family.
    pub(super) fn spaces(&self) -> impl Iterator<Item = Space> {
        Space::ALL.into_iter().filter(|space| self.has(*space))
    }

    pub(super) fn has(&self, space: Space) -> bool {
        self.with_dependent(|_, it| it.handles[space as usize].get().is_some())
    }

    pub(super) fn values(&self) -> &ValueFiles {
        self.with_dependent(|_, it| &it.values)
    }

    /// The column families of all spaces.
    pub(super) fn families(&self) -> Vec<&Arc<BoundColumnFamily<'_>>> {
        self.spaces().map(|space| self.family(space)).collect()
    }

    /// See [`Families::creating`].
    pub(super) fn creating(&self) -> &Mutex<()> {
        self.with_dependent(|_, it| &it.creating)
    }

    /// See [`Families::adding_files`].
    pub(super) fn adding_files(&self) -> &Mutex<()> {
        self.with_dependent(|_, it| &it.adding_files)
    }

    /// Creates the column family of a space, unless it is there.
    pub(super) fn add(&self, space: Space, shared: &SharedOptions) -> Result<(), rocksdb::Error> {
        self.with_dependent(|db, it| {
            if db.cf_handle(space.name()).is_none() {
                let mut family = options::family(space, shared);
                family.set_disable_auto_compactions(it.is_held.load(Ordering::Relaxed));
                db.create_cf(space.name(), &family)?;
            }
            let handle = || db.cf_handle(space.name()).expect("it was created");
            it.handles[space as usize].get_or_init(handle);
            Ok(())
        })
    }

    /// Takes a snapshot, and returns its number.
    pub(super) fn take_snapshot(&self) -> u64 {
        self.with_dependent(|db, it| {
            let mut snapshots = it.snapshots.lock();
            let number = snapshots.last_key_value().map_or(0, |(last, _)| last + 1);
            snapshots.insert(number, Arc::new(db.snapshot()));
            number
        })
    }

    pub(super) fn snapshot(&self, number: u64) -> Option<Arc<Snapshot<'_>>> {
        self.with_dependent(|_, it| it.snapshots.lock().get(&number).cloned())
    }

    pub(super) fn has_snapshots(&self) -> bool {
        self.with_dependent(|_, it| !it.snapshots.lock().is_empty())
    }

    pub(super) fn release_snapshot(&self, number: u64) {
        self.with_dependent(|_, it| {
            it.snapshots.lock().remove(&number);
        });
    }

    /// See [`Families::damaged`].
    pub(super) fn damaged(&self) -> &Arc<ArcSwapOption<Broken>> {
        self.with_dependent(|_, it| &it.damaged)
    }

    /// See [`Families::is_held`].
    pub(super) fn is_held(&self) -> &AtomicBool {
        self.with_dependent(|_, it| &it.is_held)
    }

    /// See [`Families::deleted_ranges`].
    pub(super) fn deleted_ranges(&self) -> &AtomicU64 {
        self.with_dependent(|_, it| &it.deleted_ranges)
    }

    /// See [`Families::sorted`].
    pub(super) fn sorted(&self) -> &AtomicU64 {
        self.with_dependent(|_, it| &it.sorted)
    }
}

/// Opens the directory, creating it if necessary. First replaces data files that are known to be damaged or that
/// prevent opening: see [`salvage`].
pub(super) fn open(
    dir: &Path,
    options: &RocksOptions,
    shared: &SharedOptions,
    mut damaged: BTreeSet<u64>,
) -> Result<(Database, Recovery), OpenError> {
    create_durably(dir).map_err(|error| io_error(dir, &error))?;
    refuse_headless(dir)?;
    let free = free_bytes(dir).map_err(|error| io_error(dir, &error))?;
    let (is_full, mut given_up) = (free < options.min_free_bytes, BTreeSet::new());
    let values = ValueFiles::new(dir, shared).map_err(|error| io_error(dir, &error))?;
    let values = Arc::new(values);
    let database = loop {
        // A damaged file must not be compacted before it is replaced, and a full disk has no room for compactions.
        let merging = if damaged.is_empty() && !is_full { Merging::Allowed } else { Merging::Held };
        let open = |mode| open_with(dir, options, shared, (mode, merging), &values);
        match open_with_log(dir, open)? {
            Ok(database) if damaged.is_empty() => {
                salvage::clear(dir).map_err(|error| io_error(dir, &error))?;
                break database;
            }
            Ok(database) => salvage::replace(dir, database, shared, std::mem::take(&mut damaged))?,
            Err(error) => match damaged_file(&error) {
                Some(number) if given_up.insert(number) => salvage::give_up(dir, shared, number)?,
                _ => return Err(open_error(dir, &error)),
            },
        }
    };
    remove_prepared_files(dir).map_err(|error| io_error(dir, &error))?;
    sync_dir(dir).map_err(|error| io_error(dir, &error))?;
    values.load().map_err(|error| io_error(dir, &error))?;
    let recovery = noted_cut(dir).map_err(|error| io_error(dir, &error))?;
    Ok((database, recovery))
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
        error.kind() == ErrorKind::Corruption && damaged_file(error).is_none()
    };
    let opened = open(TolerateCorruptedTailRecords);
    let Err(error) = &opened else { return Ok(opened) };
    if !is_of_log(error) {
        return Ok(opened);
    }
    note_cut(dir, error).map_err(|error| io_error(dir, &error))?;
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

fn note_cut(dir: &Path, cause: &rocksdb::Error) -> io::Result<()> {
    let mut file = File::create(dir.join(CUT_SHORT_FILE))?;
    file.write_all(cause.as_ref().as_bytes())?;
    file.sync_all()?;
    sync_dir(dir)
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
        if name == "CURRENT" {
            last = Some(path);
        } else {
            fs::remove_file(path)?;
        }
    }
    last.map_or(Ok(()), fs::remove_file)?;
    sync_dir(dir)
}

/// Whether this is the name of one of the store's files. The directory may have other files too, such as the node's
/// log.
fn is_of_a_store(name: &str) -> bool {
    let own = ["CURRENT", "IDENTITY", "LOG", CUT_SHORT_FILE, DOUBTS_FILE, TRIAL_FILE];
    let numbered = ["MANIFEST-", "OPTIONS-", "LOG.old."];
    let rest = numbered.iter().find_map(|begin| name.strip_prefix(begin));
    let rest = rest.map(|rest| rest.strip_suffix(".dbtmp").unwrap_or(rest));
    own.contains(&name) || is_data(name) || is_prepared_file(name) || rest.is_some_and(is_number)
}

/// Whether this is the name of a store file that contains data.
pub(super) fn is_data(name: &str) -> bool {
    let ends = [".sst", ".log", ".dbtmp", ".blob"];
    ends.iter().find_map(|end| name.strip_suffix(end)).is_some_and(is_number) || is_value_file(name)
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn open_with(
    dir: &Path,
    options: &RocksOptions,
    shared: &SharedOptions,
    (recovery, merging): (DBRecoveryMode, Merging),
    values: &Arc<ValueFiles>,
) -> Result<Database, rocksdb::Error> {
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
    Ok(Database::new(db, |db| {
        let handle = |space: Space| db.cf_handle(space.name()).map(OnceLock::from);
        Families {
            handles: Space::ALL.map(|space| handle(space).unwrap_or_default()),
            empty: db.cf_handle(DEFAULT_COLUMN_FAMILY_NAME).expect("opened above"),
            snapshots: Mutex::default(),
            sorted: AtomicU64::default(),
            creating: Mutex::default(),
            adding_files: Mutex::default(),
            is_held: AtomicBool::new(merging == Merging::Held),
            deleted_ranges: AtomicU64::default(),
            damaged: Arc::default(),
            values: Arc::clone(values),
        }
    }))
}

/// Whether there is a store in a directory.
pub(super) fn is_in(dir: &Path) -> bool {
    dir.join("CURRENT").exists()
}

/// Rejects a directory that has data but no `CURRENT` file. RocksDB would treat it as empty, and create a new database
/// beside the data.
fn refuse_headless(dir: &Path) -> Result<(), OpenError> {
    if is_in(dir) {
        return Ok(());
    }
    for entry in fs::read_dir(dir).map_err(|error| io_error(dir, &error))? {
        let path = entry.map_err(|error| io_error(dir, &error))?.path();
        if path.file_name().and_then(OsStr::to_str).is_some_and(is_data) {
            let cause = EngineError::new(&format!("CURRENT is missing beside {}", path.display()));
            return Err(OpenError::Corrupt { dir: dir.into(), cause });
        }
    }
    Ok(())
}

/// Classifies an error by its text, because RocksDB reports causes only as text. Tests pin the matched texts.
fn open_error(dir: &Path, error: &rocksdb::Error) -> OpenError {
    let (dir, cause) = (PathBuf::from(dir), EngineError::new(error));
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
        ErrorKind::InvalidArgument if text.contains("Column families not opened") => {
            OpenError::Newer { dir, cause }
        }
        ErrorKind::Corruption | ErrorKind::InvalidArgument => OpenError::Corrupt { dir, cause },
        _ if is_unreadable(text) => OpenError::Unreadable { dir, cause },
        _ => OpenError::Io { dir, cause },
    }
}

pub(super) fn io_error(dir: &Path, error: &io::Error) -> OpenError {
    OpenError::Io { dir: dir.into(), cause: EngineError::new(error) }
}

/// Creates the directory and its missing parents. A new directory is durable only once its parent is fsynced.
fn create_durably(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|path| is_missing(path)).collect();
    fs::create_dir_all(dir)?;
    for created in missing {
        let parent = created.parent().filter(|parent| !parent.as_os_str().is_empty());
        sync_dir(parent.unwrap_or(Path::new(".")))?;
    }
    Ok(())
}

/// The empty path stands for the working directory.
fn is_missing(path: &Path) -> bool {
    !path.as_os_str().is_empty() && !path.exists()
}

pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}
