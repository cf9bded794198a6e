//! Compares the files that a store needs with those in its directory: data files, value files and logs.
//!
//! RocksDB checks only 16 data files when it opens, and takes a missing log for an empty one. So [`Inventory`] runs before
//! an opening changes anything, and `watch` repeats its checks on the open store. The rules are in correctness, section 8.

mod appended;
mod removed;
mod strangers;
pub(crate) mod synced;
#[cfg(test)]
mod tests;
mod watch;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use rocksdb::{DB, Options};
use rustix::process::geteuid;

use crate::data_folder::{DataFolder, FolderLock};
use crate::file_names::{CURRENT, Numbered, follows_current};
use crate::manifest::ManifestContents;
use crate::marker::SYNC_NOTES_SINCE;
use crate::open::open_error;
use crate::set_aside::SetAside;
use crate::{CheckpointReader, marker, operator_files, parking};
use starling_storage::{EngineError, KeyRange, OpenError, ScanLimit, Space};
use synced::{SYNCED_FILE, SyncNote};
pub(crate) use watch::{FileNotices, FileWatch};

/// A file that a store needs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NeededFile {
    pub name: String,
    /// Its least length.
    bytes: u64,
    /// It has the node's own metadata, which no replica can replace.
    is_metadata: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Defect {
    /// The file is absent or too short.
    Missing,
    Unreadable,
    /// Linux links another user's file only if that file is writable.
    Unlinkable,
}

impl NeededFile {
    fn new(name: String, bytes: u64) -> Self {
        Self { name, bytes, is_metadata: false }
    }

    fn data(number: u64, bytes: u64, family: &str) -> Self {
        Self { name: Numbered::Data.name(number), bytes, is_metadata: family == Space::Meta.name() }
    }

    /// Other errors are no defect, because they may pass. The reads that meet them report them.
    fn defect_in(&self, dir: &Path) -> Option<Defect> {
        let path = dir.join(&self.name);
        let found = match File::open(&path).and_then(|file| file.metadata()) {
            Ok(found) => found,
            Err(error) if error.kind() == ErrorKind::NotFound => return Some(Defect::Missing),
            Err(error) => {
                return (error.kind() == ErrorKind::PermissionDenied).then_some(Defect::Unreadable);
            }
        };
        if found.len() < self.bytes {
            return Some(Defect::Missing);
        }
        if found.uid() == geteuid().as_raw() {
            return None;
        }
        let refusal = File::options().write(true).open(path).err()?;
        (refusal.kind() == ErrorKind::PermissionDenied).then_some(Defect::Unlinkable)
    }
}

/// A locked directory whose store is not open yet, and the files that it lacks.
pub struct Inventory {
    pub(crate) folder: DataFolder,
    pub(crate) lock: Arc<FolderLock>,
    pub(crate) set_aside: Arc<SetAside>,
    pub(crate) missing: Vec<NeededFile>,
    /// The data files that the store needs and has.
    pub(crate) whole: BTreeSet<String>,
    /// The logs in `missing` whose intact part can still be replayed.
    pub(crate) short_logs: BTreeSet<String>,
    /// An absent log that is known to have been empty.
    pub(crate) absent_empty_log: Option<String>,
    /// The store's feature level requires the file [`SYNCED_FILE`].
    pub(crate) notes_syncs: bool,
}

impl Inventory {
    /// Locks a directory, and checks its files without changing them. Blocks on the disk.
    ///
    /// # Errors
    /// [`OpenError`], which says what to do. Missing data files, value files and logs are no error.
    pub fn take(folder: &DataFolder) -> Result<Self, OpenError> {
        folder.check()?;
        let mut inventory = Self {
            folder: folder.clone(),
            lock: Arc::new(folder.lock()?),
            set_aside: Arc::new(SetAside::load(folder)?),
            missing: Vec::new(),
            whole: BTreeSet::new(),
            short_logs: BTreeSet::new(),
            absent_empty_log: None,
            notes_syncs: false,
        };
        parking::unpark(folder.held()).map_err(|error| folder.error(&error))?;
        let names = operator_files::names(folder.held()).map_err(|error| folder.error(&error))?;
        if names.iter().any(|name| name == CURRENT) {
            inventory.check_store(&names)?;
        } else if let Some(name) = names.iter().find(|name| follows_current(name)) {
            // RocksDB would create a new store, and delete the data.
            return Err(inventory.corrupt(&format!("{CURRENT} is missing beside {name}")));
        }
        Ok(inventory)
    }

    pub const fn folder(&self) -> &DataFolder {
        &self.folder
    }

    /// The names of the missing and short files that no earlier opening has given up.
    pub fn missing(&self) -> Vec<&str> {
        let names = self.missing.iter().map(|file| file.name.as_str());
        names.filter(|name| !self.set_aside.has_missed(name)).collect()
    }

    /// A sentence on the logs that are present, and count as missing all the same. Blocks on the disk.
    pub fn why_logs_are_short(&self) -> Option<&'static str> {
        if self.short_logs.is_empty() {
            None
        } else if self.folder.held().join(SYNCED_FILE).exists() {
            Some(
                "The log lacks writes that the node had made durable. If this is a copy of a running node, stop that node, \
                 and copy its files again into an empty folder",
            )
        } else {
            Some("The file SYNCED is missing, which tells whether the log is whole")
        }
    }

    /// Whether the store is whole, and has no record, no hint and no exact bucket. Blocks on the disk.
    pub fn is_without_keys(&self) -> bool {
        let spaces = [Space::Records, Space::Hints, Space::Exact, Space::Log];
        let Ok(store) = CheckpointReader::open_incomplete(self.folder.held(), &spaces) else {
            return false;
        };
        let is_empty = |space: Space| {
            store
                .page(space, &KeyRange::all(), ScanLimit::ONE)
                .is_ok_and(|it| it.entries.is_empty())
        };
        self.missing.is_empty() && spaces.into_iter().all(is_empty)
    }

    /// Opens the node's own metadata for reading. `None` if it can't be read. Blocks on the disk.
    pub fn metadata(&self) -> Option<CheckpointReader> {
        CheckpointReader::open_incomplete(self.folder.held(), &[Space::Meta]).ok()
    }

    fn check_store(&mut self, names: &[String]) -> Result<(), OpenError> {
        let (number, manifest) = self.read_manifest()?;
        let dir = self.folder.held();
        let reached = synced::reached(dir);
        if let Some(file) = strangers::in_closed_store(dir, names, &manifest, reached) {
            return Err(OpenError::Mixed { dir: self.folder.named().into(), file });
        }
        let note = SyncNote::read(dir, &manifest.store_id);
        self.notes_syncs = manifest.families.values().any(|it| marker::marks(it, SYNC_NOTES_SINCE));
        let may_lack_writes = reached.is_some_and(|reached| note.sequence > reached)
            || (self.notes_syncs && self.lacks(&NeededFile::new(SYNCED_FILE.into(), 0))?);
        for (number, listed) in &manifest.data_files {
            let family = manifest.families.get(&listed.family).map_or("", String::as_str);
            let file = NeededFile::data(*number, listed.bytes, family);
            if !self.lacks(&file)? {
                self.whole.insert(file.name);
            } else if file.is_metadata {
                let name = file.name;
                let cause =
                    format!("{name}, with the node's own metadata, is missing or too short");
                return Err(self.corrupt(&cause));
            } else {
                self.missing.push(file);
            }
        }
        // A log that was given up must not be replayed: later writes have its sequence numbers.
        let is_missed = |log: &u64| self.set_aside.has_missed(&Numbered::Log.name(*log));
        let logs: BTreeSet<u64> = Numbered::Log.among(names).filter(|it| !is_missed(it)).collect();
        let mut live = manifest.live_logs(number, &logs);
        if let Some(log) = note.empty_log.filter(|it| !logs.contains(it) && !is_missed(it))
            && !may_lack_writes
            && live.remove(&log)
        {
            self.absent_empty_log = Some(Numbered::Log.name(log));
        }
        let are_short = may_lack_writes && live.is_subset(&logs);
        for log in live {
            let file = NeededFile::new(Numbered::Log.name(log), 0);
            if !logs.contains(&log) || self.lacks(&file)? {
                self.missing.push(file);
            } else if are_short {
                self.short_logs.insert(file.name.clone());
                self.missing.push(file);
            }
        }
        // A half-copied manifest lists files that were deleted long ago.
        if manifest.is_torn && !self.missing().is_empty() {
            let name = Numbered::Manifest.name(number);
            let listed = self.missing()[0];
            return Err(self.corrupt(&format!("{name} is too short, or {listed} is missing")));
        }
        self.check_value_files()
    }

    /// Damage may hide the rows of value files. The opening repairs that, and the sweeps then find those files.
    fn check_value_files(&mut self) -> Result<(), OpenError> {
        let open = |spaces: &[Space]| CheckpointReader::open_incomplete(self.folder.held(), spaces);
        let Ok(rows) = open(&[Space::Values]) else { return Ok(()) };
        let mut lacking = Vec::new();
        for (id, bytes) in rows.value_file_lengths() {
            let file = NeededFile::new(id.to_string(), bytes);
            if self.lacks(&file)? {
                lacking.push((id, file));
            }
        }
        // A full disk removes dead files, and keeps their rows. Replaying the log's records takes time, so it comes last.
        if !lacking.is_empty()
            && let Ok(records) = open(&[Space::Values, Space::Records])
        {
            lacking.retain(|(id, _)| records.points_into(*id).unwrap_or(true));
        }
        self.missing.extend(lacking.into_iter().map(|(_, file)| file));
        Ok(())
    }

    /// A file that is only unlinkable stops no start. The open store reports it.
    fn lacks(&self, file: &NeededFile) -> Result<bool, OpenError> {
        match file.defect_in(self.folder.held()) {
            Some(Defect::Unreadable) => {
                Err(self.folder.error_of(&file.name, &ErrorKind::PermissionDenied.into()))
            }
            defect => Ok(defect == Some(Defect::Missing)),
        }
    }

    /// The number and the contents of the current manifest.
    fn read_manifest(&self) -> Result<(u64, ManifestContents), OpenError> {
        let dir = self.folder.held();
        self.lacks(&NeededFile::new(CURRENT.into(), 0))?;
        let number = current_manifest(dir);
        let name = Numbered::Manifest.name(number.unwrap_or_default());
        if number.is_some() && self.lacks(&NeededFile::new(name.clone(), 1))? {
            return Err(self.corrupt(&format!("{name} is missing or empty")));
        }
        // RocksDB reports damaged records, which `parse` would skip.
        DB::list_cf(&Options::default(), dir)
            .map_err(|error| open_error(self.folder.named(), &error))?;
        let bytes = fs::read(dir.join(&name)).map_err(|it| self.folder.error_of(&name, &it))?;
        let newer = |cause: String| OpenError::Newer {
            dir: self.folder.named().into(),
            cause: EngineError::new(&cause),
        };
        let manifest = ManifestContents::parse(&bytes)
            .ok_or_else(|| newer(format!("{name} has an unknown field")))?;
        if let Some(family) = manifest.families.values().find(|it| !marker::is_known_family(it)) {
            return Err(newer(format!("unknown column family: {family}")));
        }
        Ok((number.unwrap_or_default(), manifest))
    }

    fn corrupt(&self, cause: &str) -> OpenError {
        OpenError::Corrupt { dir: self.folder.named().into(), cause: EngineError::new(&cause) }
    }
}

/// The number of the manifest that `CURRENT` names.
fn current_manifest(dir: &Path) -> Option<u64> {
    Numbered::Manifest.number(fs::read_to_string(dir.join(CURRENT)).ok()?.trim())
}
