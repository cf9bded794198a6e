//! Value files, which hold the large records. RocksDB would write each of their bytes three times or more, and stall all
//! writes while it flushes them.
//!
//! A large record is appended to a file that it shares with others, and `Space::Records` gets a *pointer* in its place.
//! The pointer has the record's outline, for reads that need no bodies. The same batch adds a row to `Space::Values`, which lists the keys of each file. A file that is *sealed* never
//! changes again. A *sweep* moves the live records out of a file with many dead ones, and removes the file.
//!
//! The rules that keep the data are in correctness, section 8.

mod append;
mod cache;
mod checks;
mod folder;
mod pointer;
mod replaced;
mod sweep;
mod table;
#[cfg(test)]
pub(crate) mod tests;
mod upkeep;
mod writer;

use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::{fmt, io};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;

use starling_storage::{Cached, EngineError, PageBuilder, ReadError, Space, StoreStatistics};

use crate::options::SharedOptions;
use append::{Lane, OpenFile};
use cache::ValueCache;
pub(crate) use checks::{LostRecords, lengths_of_rows};
pub(crate) use folder::FileId;
pub use folder::is_value_file;
use folder::{Folder, is_absence, is_bad_sector, is_damage};
pub(crate) use pointer::{Pointer, Row};
pub(crate) use replaced::Replaced;
use table::FileTable;
pub(crate) use upkeep::Upkeep;
pub(crate) use writer::{LARGE_BYTES, ValueWriter};

/// Keeps value files from being swept or removed, until its last clone is dropped.
#[derive(Clone, Default)]
pub(crate) struct Pin(Arc<()>);

/// Shows whether a [`Pin`] is still held.
#[derive(Clone, Default)]
struct PinWatch(Weak<()>);

impl Pin {
    fn watch(&self) -> PinWatch {
        PinWatch(Arc::downgrade(&self.0))
    }
}

impl PinWatch {
    fn is_held(&self) -> bool {
        self.0.strong_count() > 0
    }
}

/// The value files of one directory.
pub(crate) struct ValueFiles {
    folder: Folder,
    /// The size at which a file is sealed.
    file_bytes: u64,
    table: Mutex<FileTable>,
    cache: Mutex<ValueCache>,
    pub lost: Arc<LostRecords>,
    /// The files that are being appended to, by [`Lane`]. Take these locks before `table`.
    open: [Mutex<Option<OpenFile>>; 2],
    /// The pin of the reads that begin now.
    readers: ArcSwap<()>,
    /// The bytes that commits have appended since the sweep last looked.
    written_bytes: AtomicU64,
}

impl ValueFiles {
    /// Prepares reads. Call [`Self::load`] before any write.
    pub(crate) fn new(dir: &Path, shared: &SharedOptions) -> io::Result<Self> {
        Ok(Self {
            folder: Folder::open(dir)?,
            file_bytes: shared.value_file_bytes,
            table: Mutex::default(),
            cache: Mutex::new(ValueCache::new(shared)),
            lost: Arc::default(),
            open: Default::default(),
            readers: ArcSwap::default(),
            written_bytes: AtomicU64::new(0),
        })
    }

    /// Finds the existing files. The directory must be locked.
    pub(crate) fn load(&self) -> io::Result<()> {
        for (file, bytes) in self.folder.list()? {
            self.table.lock().add_found(file, bytes);
        }
        Ok(())
    }

    /// The files that may have live records, with their lengths.
    pub(crate) fn needed_files(&self) -> Vec<(FileId, u64)> {
        self.table.lock().needed()
    }

    /// The names of the damaged files that are not removed yet.
    pub(crate) fn damaged_files(&self) -> Vec<String> {
        self.table.lock().damaged().iter().map(FileId::to_string).collect()
    }

    /// Whether a pointer or a running read may still need the file of this name.
    pub(crate) fn has(&self, name: &str) -> bool {
        FileId::of_name(name).is_some_and(|file| self.table.lock().has_had(file, 0))
    }

    /// Sweeps the file of this name soon, if it is a value file.
    pub(crate) fn give_up(&self, name: &str) {
        if let Some(file) = FileId::of_name(name) {
            self.table.lock().note_damage(file);
        }
    }

    /// Keeps all files that a pointer read from now on can name.
    pub(crate) fn pin(&self) -> Pin {
        Pin(self.readers.load_full())
    }

    /// The value that RocksDB's bytes stand for, if it is in memory.
    pub(crate) fn resolve_cached(&self, space: Space, stored: Bytes) -> Cached {
        let Some(pointer) = Pointer::of(space, &stored) else { return Cached::Hit(Some(stored)) };
        self.in_memory(space, &pointer).map_or(Cached::Miss, |value| Cached::Hit(Some(value)))
    }

    fn in_memory(&self, space: Space, pointer: &Pointer) -> Option<Bytes> {
        pointer.outline_for(space).or_else(|| self.cache.lock().get(&pointer.row))
    }

    /// The value that RocksDB's bytes stand for, from memory or into it. Needs a pin, as [`Self::resolve_on_disk`] does.
    pub(crate) fn resolve(&self, space: Space, stored: Bytes) -> Result<Bytes, ReadError> {
        let Some(pointer) = Pointer::of(space, &stored) else { return Ok(stored) };
        if let Some(value) = self.in_memory(space, &pointer) {
            return Ok(value);
        }
        let record = self.read(&pointer)?;
        if !record.is_empty() {
            self.cache.lock().keep(pointer.row, &record);
        }
        Ok(record)
    }

    /// The value that RocksDB's bytes stand for. Needs a pin that was taken before they were read. Scans use this, so
    /// that they evict nothing, and so that the scrub sees the disk.
    pub(crate) fn resolve_on_disk(&self, space: Space, stored: &[u8]) -> Result<Bytes, ReadError> {
        match Pointer::of(space, stored) {
            None => Ok(Bytes::copy_from_slice(stored)),
            Some(pointer) => pointer.outline_for(space).map_or_else(|| self.read(&pointer), Ok),
        }
    }

    /// Like [`PageBuilder::push`], with the value that `stored` stands for. Reads no record that does not fit.
    pub(crate) fn push_to(
        &self,
        page: &mut PageBuilder,
        space: Space,
        (key, stored): (&[u8], &[u8]),
    ) -> Result<bool, ReadError> {
        let key = Bytes::copy_from_slice(key);
        let Some(pointer) = Pointer::of(space, stored) else {
            return Ok(page.push(key, Bytes::copy_from_slice(stored)));
        };
        Ok(match pointer.outline_for(space) {
            Some(outline) => page.push(key, outline),
            None if page.ends_before(&key, pointer.record_bytes) => false,
            None => page.push(key, self.read(&pointer)?),
        })
    }

    /// A record that is damaged, or was given up, is returned empty. That is no valid record, so the node handles
    /// it as any damaged record, and a scan still returns its neighbours.
    fn read(&self, pointer: &Pointer) -> Result<Bytes, ReadError> {
        let read = pointer.read(&self.folder).and_then(pointer::Packed::unpack);
        Ok(self.unless_damaged(pointer, read)?.unwrap_or_default())
    }

    /// Whether a record's bytes are in its file, and match their checksum.
    pub(crate) fn is_intact(&self, pointer: &Pointer) -> Result<bool, ReadError> {
        Ok(self.unless_damaged(pointer, pointer.read(&self.folder))?.is_some())
    }

    /// Tells damage from a failure that may pass, such as too many open files.
    fn unless_damaged<T>(
        &self,
        pointer: &Pointer,
        read: io::Result<T>,
    ) -> Result<Option<T>, ReadError> {
        let file = pointer.row.file;
        let error = match read {
            Ok(read) => return Ok(Some(read)),
            Err(error) => error,
        };
        let cause = EngineError::new(&format!("{file}: {error}"));
        let passing = ReadError::Io { space: Space::Records, cause };
        let end = pointer.row.offset + pointer.row.bytes;
        // The file may return. Only an opening gives it up.
        if is_absence(&error) && self.table.lock().has_had(file, end) {
            return Err(passing);
        }
        if is_damage(&error) || is_bad_sector(&error) {
            self.note_damage(file, &error);
        }
        if is_damage(&error) || (is_bad_sector(&error) && self.table.lock().stays_unreadable(file))
        {
            self.cache.lock().forget(&pointer.row);
            return Ok(None);
        }
        Err(passing)
    }

    /// Marks a file for an early sweep, which reads all its live records.
    fn note_damage(&self, file: FileId, error: &dyn fmt::Display) {
        if self.table.lock().note_damage(file) {
            tracing::error!(%file, %error, "a value file is damaged");
        }
    }

    /// Takes over the damage that reads of a checkpoint have found.
    pub(crate) fn note_damage_in(&self, checkpoint: &Self) {
        let damaged = checkpoint.table.lock().damaged();
        damaged.into_iter().for_each(|file| self.note_damage(file, &"a backup has found it"));
    }

    /// Seals all files, and links them into a checkpoint. Needs a pin that was taken before RocksDB's checkpoint.
    pub(crate) fn link_into(&self, checkpoint: &Path) -> io::Result<()> {
        let files = {
            let mut open = self.open.each_ref().map(Mutex::lock);
            open.iter_mut().for_each(|open| **open = None);
            self.table.lock().lengths()
        };
        let checkpoint = Folder::open(checkpoint)?;
        files.into_iter().try_for_each(|(file, _)| self.folder.link(file, &checkpoint))
    }

    /// Seals a file, if it is open.
    fn seal(&self, file: FileId) {
        for lane in [Lane::Commits, Lane::Sweeps] {
            self.open[lane as usize].lock().take_if(|open| open.id == file);
        }
    }

    pub(crate) fn report(&self, statistics: &mut StoreStatistics) {
        (statistics.value_file_bytes, statistics.dead_value_bytes) = self.table.lock().totals();
        statistics.disk_bytes += statistics.value_file_bytes;
        statistics.block_cache_bytes += self.cache.lock().bytes() as u64;
    }
}

/// Marks the end of a step on the disk. Tests end the process here.
fn step_done() {
    #[cfg(test)]
    crate::tests::stop_if_due();
}
