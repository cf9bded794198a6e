//! The thread that repeats the inventory while the store is open.
//!
//! It gives up no data file and no value file. Only an opening does that, so a file that returns before then is used again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rocksdb::properties::MIN_LOG_NUMBER_TO_KEEP;
use tokio::time::Instant;

use super::appended::AppendedFile;
use super::synced::{SYNCED_FILE, SyncNote, ensure_file};
use super::{Defect, NeededFile, current_manifest, removed, strangers};
use crate::closing::flush;
use crate::data_folder::DataFolder;
use crate::database::Database;
use crate::file_names::{CURRENT, IDENTITY, Numbered};
use crate::marker::SYNC_NOTES_SINCE;
use crate::open::replace_file;
use crate::stop::Stop;
use crate::writer::Committer;
use crate::{marker, operator_files};
use starling_storage::schema::MetaKey;
use starling_storage::{Batch, FileCondition, FileNotice, OpenError, Space};

const LOOK_EVERY: Duration = Duration::from_millis(if cfg!(test) { 50 } else { 1_000 });

/// After a check of all data files and value files, the next one waits this many times as long as it took.
const REST_FACTOR: u32 = 100;
const LONGEST_REST: Duration = LOOK_EVERY.saturating_mul(30);

/// The result of the last look.
pub(crate) type FileNotices = Arc<Mutex<Vec<FileNotice>>>;

/// The state of the thread.
pub(crate) struct FileWatch {
    committer: Arc<Committer>,
    folder: DataFolder,
    store_id: Vec<u8>,
    /// The number of the log that the opening has begun.
    first_log: u64,
    /// The logs with unflushed writes. `None` if a log was removed or cut.
    logs: BTreeMap<u64, Option<AppendedFile>>,
    /// The number of the manifest that RocksDB appends to. `None` beside it if that was removed, cut or exchanged.
    manifest: (u64, Option<AppendedFile>),
    next_check: Instant,
    /// The result of the last check of all files.
    defects: Vec<FileNotice>,
    given_up: Vec<FileNotice>,
    notices: FileNotices,
}

impl FileWatch {
    /// Looks once, and starts the thread. `notices` has the files that the opening has given up.
    pub(crate) fn start(
        committer: &Arc<Committer>,
        notices: &FileNotices,
        stop: &Arc<Stop>,
    ) -> io::Result<JoinHandle<()>> {
        let folder = committer.database().folder().clone();
        let names = operator_files::names(folder.held())?;
        let mut watch = Self {
            committer: Arc::clone(committer),
            store_id: fs::read(folder.held().join(IDENTITY)).unwrap_or_default(),
            first_log: Numbered::Log.among(&names).max().unwrap_or_default(),
            logs: BTreeMap::new(),
            manifest: (0, None),
            next_check: Instant::now(),
            defects: Vec::new(),
            given_up: notices.lock().clone(),
            notices: Arc::clone(notices),
            folder,
        };
        let mut failure = watch.look(None);
        let stop = Arc::clone(stop);
        thread::Builder::new().name("store-files".into()).spawn(move || {
            while !stop.wait(LOOK_EVERY) {
                failure = watch.look(failure);
            }
            // Closing writes new files, which could overwrite those that were just copied in.
            watch.next_check = Instant::now();
            watch.look(failure);
            if let Some(name) = watch.lost_manifest() {
                watch.folder.note_saved(&name);
            }
        })
    }

    /// Returns the kind of its failure. A failure is logged unless it equals the `last` one.
    fn look(&mut self, last: Option<ErrorKind>) -> Option<ErrorKind> {
        let error = self.check().err();
        if let Some(error) = error.as_ref().filter(|error| Some(error.kind()) != last) {
            tracing::warn!(%error, "the store's files can't be checked");
        }
        let mut notices = [&self.defects[..], &self.given_up].concat();
        for name in self.folder.saved() {
            notices.push(self.notice(FileCondition::Saved, &name));
        }
        notices.extend(self.database().set_aside().notices());
        for (log, _) in self.logs.iter().filter(|(_, seen)| seen.is_none()) {
            notices.push(self.notice(FileCondition::LogUnsaved, &Numbered::Log.name(*log)));
        }
        if let Some(name) = self.lost_manifest() {
            notices.push(self.notice(FileCondition::ManifestLost, &name));
        }
        if error.as_ref().is_some_and(|error| error.kind() == ErrorKind::PermissionDenied) {
            notices.push(self.notice(FileCondition::Forbidden, ""));
        }
        if matches!(self.folder.named().try_exists(), Ok(false)) {
            let path = self.folder.named().into();
            notices.push(FileNotice { condition: FileCondition::FolderMoved, path });
        }
        notices.sort();
        *self.notices.lock() = notices;
        error.map(|error| error.kind())
    }

    fn check(&mut self) -> io::Result<()> {
        let names = operator_files::names(self.folder.held())?;
        if fs::read(self.folder.held().join(IDENTITY))
            .is_ok_and(|id| !id.is_empty() && !id.starts_with(&self.store_id))
        {
            let dir = self.folder.named().into();
            self.folder.abandon(OpenError::Mixed { dir, file: IDENTITY.into() });
        }
        let begun = Instant::now();
        if begun >= self.next_check {
            self.check_files(&names)?;
            self.next_check = begun + (begun.elapsed() * REST_FACTOR).min(LONGEST_REST);
        }
        if self.folder.check().is_err() {
            return Ok(());
        }
        self.check_manifest()?;
        self.check_logs(&names)?;
        self.database().set_returned_files_aside()?;
        self.note_synced()
    }

    fn lost_manifest(&self) -> Option<String> {
        let (number @ 1.., None) = self.manifest else { return None };
        Some(Numbered::Manifest.name(number))
    }

    fn note_synced(&self) -> io::Result<()> {
        if marker::highest(self.database()) < SYNC_NOTES_SINCE {
            return Ok(());
        }
        let dir = self.folder.held();
        ensure_file(dir, SYNCED_FILE)?;
        let sequence = self.committer.synced_sequence();
        if sequence > SyncNote::read(dir, &self.store_id).sequence {
            SyncNote { store_id: self.store_id.clone(), sequence, empty_log: None }.write(dir)?;
        }
        Ok(())
    }

    fn check_files(&mut self, names: &[String]) -> io::Result<()> {
        let needed = self.needed_files()?;
        let live: BTreeSet<u64> =
            needed.iter().filter_map(|file| Numbered::Data.number(&file.name)).collect();
        let is_live = |number: u64| live.contains(&number);
        if let Some(file) =
            strangers::data_file(self.folder.held(), names, &self.store_id, is_live, None)
        {
            self.folder.abandon(OpenError::Mixed { dir: self.folder.named().into(), file });
        }
        let with_defect = |file: NeededFile| Some((file.defect_in(self.folder.held())?, file));
        let mut defects: Vec<_> = needed.into_iter().filter_map(with_defect).collect();
        if !defects.is_empty() {
            // A compaction or a sweep may have removed a file meanwhile.
            let needed: BTreeSet<_> = self.needed_files()?.into_iter().map(|it| it.name).collect();
            defects.retain(|(_, file)| needed.contains(&file.name));
        }
        let mut notices = Vec::new();
        for (defect, file) in defects {
            let condition = match defect {
                Defect::Missing if self.save_data_file(&file) => continue,
                Defect::Missing if file.is_metadata => FileCondition::MetadataMissing,
                Defect::Missing => FileCondition::Missing,
                Defect::Unreadable | Defect::Unlinkable => FileCondition::Forbidden,
            };
            notices.push(self.notice(condition, &file.name));
        }
        for name in self.database().values().damaged_files() {
            if self.database().set_aside().has_missed(&name) {
                notices.push(self.notice(FileCondition::BeingReplaced, &name));
            }
        }
        self.defects = notices;
        Ok(())
    }

    fn save_data_file(&self, file: &NeededFile) -> bool {
        let is_saved = Numbered::Data.number(&file.name).is_some()
            && self.folder.check().is_ok()
            && removed::write_again(self.folder.held(), file).unwrap_or(false);
        if is_saved {
            self.folder.note_saved(&file.name);
        }
        is_saved
    }

    /// The data files and the value files.
    fn needed_files(&self) -> io::Result<Vec<NeededFile>> {
        let mut needed = Vec::new();
        for file in self.database().db().live_files().map_err(io::Error::other)? {
            let number = Numbered::Data.number(&file.name).expect("a data file has a number");
            needed.push(NeededFile::data(number, file.size as u64, &file.column_family_name));
        }
        for (id, bytes) in self.database().values().needed_files() {
            needed.push(NeededFile::new(id.to_string(), bytes));
        }
        Ok(needed)
    }

    /// Notes a manifest that no longer gets RocksDB's records, and keeps `CURRENT` pointing at the one in use.
    fn check_manifest(&mut self) -> io::Result<()> {
        let dir = self.folder.held();
        let (number, before) = &self.manifest;
        let name = Numbered::Manifest.name(*number);
        let seen = match AppendedFile::at(&dir.join(&name), before.as_ref()) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            seen => Some(seen?),
        };
        // Read this afterwards, because RocksDB changes it before it removes a manifest.
        let is_current_wrong = match current_manifest(dir) {
            Some(next) if next > *number => {
                self.manifest =
                    (next, Some(AppendedFile::at(&dir.join(Numbered::Manifest.name(next)), None)?));
                return Ok(());
            }
            Some(named) => named < *number && self.is_own_or_gone(named)?,
            None => !dir.join(CURRENT).try_exists()?,
        };
        if is_current_wrong {
            tracing::error!(
                "the file {CURRENT} of the store was removed or overwritten, and is written again"
            );
            replace_file(&dir.join(CURRENT), format!("{name}\n").as_bytes())?;
        }
        if let (Some(seen), Some(before)) = (&seen, before)
            && seen.identity == before.identity
            && !seen.is_intact
        {
            // Closing writes a new manifest if this one is missing or has another length. A cut one regains its length.
            fs::rename(dir.join(&name), dir.join(format!("{name}.cut")))?;
        }
        self.manifest.1 = seen.filter(|seen| before.is_some() && seen.is_intact);
        Ok(())
    }

    /// Whether a manifest is this store's, or is missing. RocksDB deletes an earlier one, also if a copy has brought it back.
    fn is_own_or_gone(&self, manifest: u64) -> io::Result<bool> {
        let dir = self.folder.held();
        let is_own = strangers::store_id_in(dir, manifest).as_ref() == Some(&self.store_id);
        Ok(is_own || !dir.join(Numbered::Manifest.name(manifest)).try_exists()?)
    }

    /// Flushes all writes if a log was removed or cut. Writes and fsyncs still succeed on such a file.
    fn check_logs(&mut self, names: &[String]) -> io::Result<()> {
        let mut numbers: BTreeSet<u64> = Numbered::Log.among(names).collect();
        numbers.extend(self.logs.keys());
        numbers.insert(self.oldest_log()?);
        for number in numbers {
            let before = match self.logs.get(&number) {
                Some(None) => continue,
                before => before.and_then(Option::as_ref),
            };
            let path = self.folder.held().join(Numbered::Log.name(number));
            let seen = match AppendedFile::at(&path, before) {
                Ok(seen) => Some(seen).filter(|seen| seen.is_intact),
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                Err(_) => continue,
            };
            self.logs.insert(number, seen);
        }
        // Ask again, because RocksDB may have flushed and removed a log meanwhile.
        let oldest = self.oldest_log()?;
        self.logs.retain(|number, _| (oldest..oldest + strangers::FARTHEST_LOG).contains(number));
        if self.logs.values().any(Option::is_none) {
            self.save_logs()?;
        }
        Ok(())
    }

    fn save_logs(&mut self) -> io::Result<()> {
        // A flush begins a new log only if the present one has a write.
        let mut batch = Batch::default();
        batch.put(Space::Meta, MetaKey::Probe, Bytes::new());
        self.committer.turn().write([&batch].into_iter(), false).map_err(io::Error::other)?;
        flush(self.database()).map_err(io::Error::other)?;
        let unflushed = self.logs.split_off(&self.oldest_log()?);
        let flushed = std::mem::replace(&mut self.logs, unflushed);
        for (number, _) in flushed.into_iter().filter(|(_, seen)| seen.is_none()) {
            let name = Numbered::Log.name(number);
            self.folder.note_saved(&name);
            if !self.folder.held().join(&name).exists() {
                self.database().set_aside().note_missed(&[&name])?;
            }
        }
        Ok(())
    }

    /// The number of the oldest log with unflushed writes.
    fn oldest_log(&self) -> io::Result<u64> {
        let bound = self.database().db().property_int_value(MIN_LOG_NUMBER_TO_KEEP);
        Ok(bound.map_err(io::Error::other)?.unwrap_or_default().max(self.first_log))
    }

    fn notice(&self, condition: FileCondition, name: &str) -> FileNotice {
        FileNotice { condition, path: self.folder.named().join(name) }
    }

    fn database(&self) -> &Database {
        self.committer.database()
    }
}
