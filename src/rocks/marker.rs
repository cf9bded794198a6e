//! Empty column families that keep older releases out of a directory.
//!
//! RocksDB opens a directory only with all of its column families. So an older release refuses a directory with a
//! family that it does not know, and prints that family's name. The name says which release is required.

use std::path::Path;

use rocksdb::{ColumnFamilyDescriptor, DB, Options};

use super::RocksStore;
use super::database::Database;
use super::inventory::synced::{SYNCED_FILE, ensure_file};
use super::options::unused;
use starling_storage::{CommitError, EngineError, Space};
use starling_types::{FeatureLevel, Release};

fn name(level: FeatureLevel) -> Option<String> {
    level.release_needed().map(|release| format!("needs starling {release}"))
}

/// Whether a column family is the marker of this level.
pub(super) fn marks(family: &str, level: FeatureLevel) -> bool {
    name(level).is_some_and(|marker| marker == family)
}

/// Whether a column family is a space or a marker of this release.
pub(super) fn is_known_family(family: &str) -> bool {
    Space::ALL.iter().any(|space| space.name() == family)
        || Release::claimed().level.up_to().any(|level| marks(family, level))
}

/// Finds the directory's marker column families that this release knows. Returns their highest feature level, and their
/// descriptors. An unknown marker is left out, so RocksDB will refuse to open the directory.
pub(super) fn known_in(dir: &Path) -> (FeatureLevel, Vec<ColumnFamilyDescriptor>) {
    // Ignore errors: either there is no database yet, or opening it will fail too.
    let present = DB::list_cf(&Options::default(), dir).unwrap_or_default();
    let mut highest = FeatureLevel::default();
    let mut markers = Vec::new();
    for level in Release::claimed().level.up_to() {
        if let Some(name) = name(level).filter(|name| present.contains(name)) {
            highest = level;
            markers.push(ColumnFamilyDescriptor::new(name, unused()));
        }
    }
    (highest, markers)
}

/// The highest feature level whose marker column family exists.
pub(super) fn highest(database: &Database) -> FeatureLevel {
    let is_marked = |level: &FeatureLevel| {
        name(*level).is_some_and(|name| database.db().cf_handle(&name).is_some())
    };
    Release::claimed().level.up_to().filter(is_marked).max().unwrap_or_default()
}

/// A store with this marker has the file `SYNCED`. A store without the marker has not lost that file.
pub(crate) const SYNC_NOTES_SINCE: FeatureLevel = FeatureLevel::new(5);

/// Locks out releases that do not support this level, and then creates the level's spaces.
pub(super) async fn put(store: &RocksStore, level: FeatureLevel) -> Result<(), CommitError> {
    let shared = store.inner.shared.clone();
    let made = store.inner.read(move |database| {
        let db = database.db();
        let _creating = database.creating().lock();
        if level >= SYNC_NOTES_SINCE
            && let Err(error) = ensure_file(database.folder().held(), SYNCED_FILE)
        {
            return Ok(Err(EngineError::new(&error)));
        }
        let mut lacking =
            level.up_to().filter_map(name).filter(|name| db.cf_handle(name).is_none());
        let mut spaces = Space::ALL.into_iter().filter(|space| space.since() <= level);
        let marked = lacking.try_for_each(|name| db.create_cf(name, &unused()));
        let added = marked.and_then(|()| spaces.try_for_each(|space| database.add(space, &shared)));
        Ok(added.map_err(|error| EngineError::new(&error)))
    });
    let failed = |cause| CommitError::Unknown { cause };
    let made = made.await.map_err(|error| failed(EngineError::new(&error)))?;
    made.map_err(failed)
}
