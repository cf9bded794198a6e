//! An open RocksDB database, with its column families and its directory.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use rocksdb::{BoundColumnFamily, DB, DEFAULT_COLUMN_FAMILY_NAME, Snapshot};
use self_cell::self_cell;

use crate::data_folder::{DataFolder, FolderLock};
use crate::inventory::Inventory;
use crate::options::{self, SharedOptions};
use crate::set_aside::SetAside;
use crate::values::ValueFiles;
use starling_storage::{Broken, Space};

/// RocksDB, and the parts that have to outlive it.
#[derive(Clone)]
pub(super) struct Engine {
    db: Arc<DB>,
    folder: DataFolder,
    set_aside: Arc<SetAside>,
    _lock: Arc<FolderLock>,
}

impl Drop for Engine {
    fn drop(&mut self) {
        // Closing would delete all unknown data files. The next opening does that, after an inventory.
        drop(self.db.disable_file_deletions());
        if self.folder.check().is_err() {
            // Closing may also write a new manifest.
            std::mem::forget(self.clone());
        }
    }
}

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
        owner: Engine,
        #[not_covariant]
        dependent: Families,
    }
}

impl Database {
    /// `is_held` says that `db` was opened without automatic compactions.
    pub(super) fn of(
        db: DB,
        inventory: &Inventory,
        values: &Arc<ValueFiles>,
        is_held: bool,
    ) -> Self {
        let engine = Engine {
            db: Arc::new(db),
            folder: inventory.folder.clone(),
            set_aside: Arc::clone(&inventory.set_aside),
            _lock: Arc::clone(&inventory.lock),
        };
        Self::new(engine, |Engine { db, .. }| {
            let handle = |space: Space| db.cf_handle(space.name()).map(OnceLock::from);
            Families {
                handles: Space::ALL.map(|space| handle(space).unwrap_or_default()),
                empty: db.cf_handle(DEFAULT_COLUMN_FAMILY_NAME).expect("RocksDB requires it"),
                snapshots: Mutex::default(),
                sorted: AtomicU64::default(),
                creating: Mutex::default(),
                adding_files: Mutex::default(),
                is_held: AtomicBool::new(is_held),
                deleted_ranges: AtomicU64::default(),
                damaged: Arc::default(),
                values: Arc::clone(values),
            }
        })
    }

    pub(super) fn db(&self) -> &DB {
        &self.borrow_owner().db
    }

    pub(super) fn folder(&self) -> &DataFolder {
        &self.borrow_owner().folder
    }

    pub(super) fn set_aside(&self) -> &SetAside {
        &self.borrow_owner().set_aside
    }

    /// Call this before RocksDB searches its directory for files to delete.
    pub(super) fn set_returned_files_aside(&self) -> io::Result<()> {
        self.folder().check().map_err(io::Error::other)?;
        self.set_aside().collect(|name| self.values().has(name))
    }

    pub(super) fn family(&self, space: Space) -> &Arc<BoundColumnFamily<'_>> {
        self.with_dependent(|_, it| it.handles[space.stored() as usize].get().unwrap_or(&it.empty))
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
        self.with_dependent(|Engine { db, .. }, it| {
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
        self.with_dependent(|Engine { db, .. }, it| {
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
