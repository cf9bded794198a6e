//! A temporary sorted map on the disk, for commands that handle more keys than fit in memory.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBCompressionType, Direction, IteratorMode,
    Options, WriteOptions,
};

/// The size of the cache, and of each of the two write buffers.
const BUFFER_BYTES: usize = 16 << 20;

/// A larger value gets a file of its own. RocksDB would hold several copies of it in memory.
const MOST_INLINE_BYTES: usize = 1 << 20;

/// The last byte of a stored value. It says whether the other bytes are the value, or the name of its file.
const INLINE: u8 = 0;
const IN_FILE: u8 = 1;

/// The map. All calls block on the disk, and fail with its I/O errors.
pub struct ScratchMap {
    database: DB,
    unlogged: WriteOptions,
    files: Cell<u64>,
    // Dropped after the database.
    folder: RemovedOnDrop,
}

struct RemovedOnDrop(PathBuf);

impl Drop for RemovedOnDrop {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}

impl ScratchMap {
    /// Creates an empty map. Deletes `folder` first, and again when the map is dropped.
    pub fn create(folder: &Path) -> io::Result<Self> {
        drop(fs::remove_dir_all(folder));
        let mut table = BlockBasedOptions::default();
        table.set_block_cache(&Cache::new_lru_cache(BUFFER_BYTES));
        table.set_bloom_filter(10.0, false);
        // Otherwise indexes and filters would take memory for each key.
        table.set_cache_index_and_filter_blocks(true);
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_partition_filters(true);
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_error_if_exists(true);
        options.set_block_based_table_factory(&table);
        options.set_write_buffer_size(BUFFER_BYTES);
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(0.05);
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_max_open_files(256);
        let mut unlogged = WriteOptions::default();
        unlogged.disable_wal(true);
        let database = DB::open(&options, folder).map_err(|error| failure(folder, &error))?;
        Ok(Self {
            database,
            unlogged,
            files: Cell::new(0),
            folder: RemovedOnDrop(folder.to_owned()),
        })
    }

    pub fn contains(&self, key: &[u8]) -> io::Result<bool> {
        Ok(self.checked(self.database.get_pinned(key))?.is_some())
    }

    pub fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.checked(self.database.get(key))?.map(|stored| self.value_of(stored)).transpose()
    }

    pub fn put(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let stored = if value.len() > MOST_INLINE_BYTES {
            let name = format!("value-{}", self.files.replace(self.files.get() + 1));
            self.checked(fs::write(self.folder.0.join(&name), value))?;
            [name.as_bytes(), &[IN_FILE]].concat()
        } else {
            [value, &[INLINE]].concat()
        };
        self.checked(self.database.put_opt(key, stored, &self.unlogged))
    }

    /// Stores a value unless the key has one. Returns whether it was stored.
    pub fn put_new(&self, key: &[u8], value: &[u8]) -> io::Result<bool> {
        if self.contains(key)? { Ok(false) } else { self.put(key, value).map(|()| true) }
    }

    /// The entries whose keys begin with this byte, in order. The keys come without it.
    pub fn entries(&self, first: u8) -> impl Iterator<Item = io::Result<(Vec<u8>, Vec<u8>)>> {
        let all = self.database.iterator(IteratorMode::From(&[first], Direction::Forward));
        all.map_while(move |entry| match self.checked(entry) {
            Ok((key, stored)) => {
                let key = key.strip_prefix(&[first])?.to_vec();
                Some(self.value_of(stored.into_vec()).map(|value| (key, value)))
            }
            Err(error) => Some(Err(error)),
        })
    }

    fn value_of(&self, mut stored: Vec<u8>) -> io::Result<Vec<u8>> {
        match stored.pop() {
            Some(IN_FILE) => {
                self.checked(fs::read(self.folder.0.join(&*String::from_utf8_lossy(&stored))))
            }
            _ => Ok(stored),
        }
    }

    fn checked<T>(&self, outcome: Result<T, impl std::error::Error>) -> io::Result<T> {
        outcome.map_err(|error| failure(&self.folder.0, &error))
    }
}

fn failure(folder: &Path, error: &impl std::error::Error) -> io::Error {
    io::Error::other(format!("can't use the temporary files in {}: {error}", folder.display()))
}
