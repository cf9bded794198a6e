//! Keeps the way back open when a store gives up missing files.
//!
//! First, all remaining files are linked into a numbered folder under `set-aside`: the *kept store*. A file that returns
//! later is moved there. The store itself must not use it again, because it may hold purged keys. Once all files have
//! returned, the kept store is a whole data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::data_folder::{DataFolder, FileIdentity, create_durably};
use crate::file_names::{CURRENT, is_of_a_store};
use crate::monitor::TRIAL_FILE;
use crate::open::{replace_file, sync_dir};
use crate::operator_files::names;
use starling_storage::{EngineError, FileCondition, FileNotice, OpenError, frame};

/// The file with the names of the files that were given up.
pub(crate) const MISSED_FILE: &str = "MISSED";
const MISSED_FORMAT: u8 = 1;

const FOLDER: &str = "set-aside";

/// Marks a kept store that only an operator may remove.
const KEEP_FILE: &str = "KEEP";

/// The files that were given up, each with the number of its folder.
type MissedFiles = BTreeMap<String, u32>;

pub(crate) struct SetAside {
    folder: DataFolder,
    /// Also held while files are moved or removed.
    missed: Mutex<MissedFiles>,
}

impl SetAside {
    pub(crate) fn load(folder: &DataFolder) -> Result<Self, OpenError> {
        let damaged = |error: frame::FrameError| OpenError::Corrupt {
            dir: folder.named().into(),
            cause: EngineError::new(&format!("{MISSED_FILE}: {error}")),
        };
        let missed = match fs::read(folder.held().join(MISSED_FILE)) {
            Ok(stored) => frame::decode(&stored, MISSED_FORMAT).map_err(damaged)?,
            Err(error) if error.kind() == ErrorKind::NotFound => MissedFiles::new(),
            Err(error) => return Err(folder.error_of(MISSED_FILE, &error)),
        };
        Ok(Self { folder: folder.clone(), missed: Mutex::new(missed) })
    }

    pub(crate) fn has_missed(&self, name: &str) -> bool {
        self.missed.lock().contains_key(name)
    }

    /// Keeps the closed store as it is, and then notes these files as given up.
    pub(crate) fn give_up(&self, files: &[&str]) -> Result<(), OpenError> {
        let number = self.next_number();
        let kept = self.held(number);
        self.link_store(&kept).inspect_err(|_| drop(fs::remove_dir_all(&kept)))?;
        self.add(files, number).map_err(|error| self.folder.error(&error))
    }

    /// Notes files whose contents are saved elsewhere.
    pub(crate) fn note_missed(&self, files: &[&str]) -> io::Result<()> {
        self.add(files, self.next_number())
    }

    /// Forgets files that the store still needs and has. They have returned after an interrupted opening.
    pub(crate) fn forget(&self, whole: &BTreeSet<String>) -> io::Result<()> {
        self.change(|missed| missed.retain(|name, _| !whole.contains(name)))
    }

    /// Moves the files that have returned out of the store. A file that `is_in_use` only gets a second name.
    pub(crate) fn collect(&self, is_in_use: impl Fn(&str) -> bool) -> io::Result<()> {
        for (name, number) in self.missed.lock().iter() {
            let returned = self.folder.held().join(name);
            let Ok(identity) = FileIdentity::at(&returned) else { continue };
            let folder = self.held(*number);
            let target = folder.join(name);
            if FileIdentity::at(&target).ok() == Some(identity) {
                if !is_in_use(name) {
                    fs::remove_file(returned)?;
                }
                continue;
            }
            create_durably(&folder)?;
            free_name(&target)?;
            if is_in_use(name) {
                // Another user's file can't be linked. It is moved once it is no longer in use.
                drop(fs::hard_link(returned, target));
            } else {
                fs::rename(returned, target)?;
            }
            sync_dir(&folder)?;
        }
        Ok(())
    }

    /// The kept stores that the node may still remove.
    pub(crate) fn undecided(&self) -> Vec<PathBuf> {
        let numbers: BTreeSet<u32> = self.missed.lock().values().copied().collect();
        let folders = numbers.into_iter().map(|number| self.held(number));
        folders.filter(|it| it.join(CURRENT).exists() && !it.join(KEEP_FILE).exists()).collect()
    }

    /// Leaves the kept stores to the operator.
    pub(crate) fn keep_for_good(&self) -> io::Result<()> {
        for folder in self.undecided() {
            File::create(folder.join(KEEP_FILE))?;
            sync_dir(&folder)?;
        }
        Ok(())
    }

    /// Frees the space of the kept stores. The files that were given up stay.
    pub(crate) fn release(&self) -> io::Result<()> {
        for folder in self.undecided() {
            let missed = self.missed.lock();
            for name in names(&folder)? {
                if is_of_a_store(&name) && name != CURRENT && !missed.contains_key(&name) {
                    fs::remove_file(folder.join(name))?;
                }
            }
            fs::remove_file(folder.join(CURRENT))?;
            // These fail unless the folder is empty.
            drop(fs::remove_dir(&folder));
            drop(fs::remove_dir(self.folder.held().join(FOLDER)));
        }
        Ok(())
    }

    /// Names the kept stores, and the files that are set aside.
    pub(crate) fn notices(&self) -> Vec<FileNotice> {
        let mut notices = Vec::new();
        for number in self.numbers_on_disk() {
            let path = self.folder.named().join(FOLDER).join(number.to_string());
            let missed = self.missed.lock();
            for name in names(&self.held(number)).unwrap_or_default() {
                if name == CURRENT {
                    let path = path.clone();
                    notices.push(FileNotice { condition: FileCondition::StoreKept, path });
                } else if missed.get(&name) == Some(&number) {
                    let path = path.join(name);
                    notices.push(FileNotice { condition: FileCondition::SetAside, path });
                }
            }
        }
        notices
    }

    /// An opening writes to no existing data file, log or manifest, so links preserve them.
    fn link_store(&self, kept: &Path) -> Result<(), OpenError> {
        let failed = |error: io::Error| self.folder.error(&error);
        create_durably(kept).map_err(failed)?;
        for name in names(self.folder.held()).map_err(failed)? {
            if is_of_a_store(&name) && name != TRIAL_FILE && !name.starts_with("LOG") {
                fs::hard_link(self.folder.held().join(&name), kept.join(&name))
                    .map_err(|error| self.folder.error_of(&name, &error))?;
            }
        }
        sync_dir(kept).map_err(failed)
    }

    fn add(&self, files: &[&str], number: u32) -> io::Result<()> {
        self.change(|missed| missed.extend(files.iter().map(|name| (name.to_string(), number))))
    }

    fn change(&self, change: impl FnOnce(&mut MissedFiles)) -> io::Result<()> {
        let mut missed = self.missed.lock();
        let mut next = missed.clone();
        change(&mut next);
        if next != *missed {
            let path = self.folder.held().join(MISSED_FILE);
            replace_file(&path, &frame::encode(MISSED_FORMAT, &next))?;
            *missed = next;
        }
        Ok(())
    }

    fn next_number(&self) -> u32 {
        let noted = self.missed.lock().values().copied().max();
        self.numbers_on_disk().chain(noted).max().unwrap_or_default() + 1
    }

    fn numbers_on_disk(&self) -> impl Iterator<Item = u32> {
        let names = names(&self.folder.held().join(FOLDER)).unwrap_or_default();
        names.into_iter().filter_map(|name| name.parse().ok())
    }

    fn held(&self, number: u32) -> PathBuf {
        self.folder.held().join(FOLDER).join(number.to_string())
    }
}

/// Adds a number to the name of an existing file, such as an earlier and shorter copy.
fn free_name(path: &Path) -> io::Result<()> {
    if !path.try_exists()? {
        return Ok(());
    }
    let mut names = (1..).map(|number| PathBuf::from(format!("{}.{number}", path.display())));
    fs::rename(path, names.find(|name| !name.exists()).expect("the numbers have no end"))
}
