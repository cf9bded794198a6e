//! A temporary sorted map on the disk, for commands that handle more keys than fit in memory.

use std::io;
use std::path::{Path, PathBuf};

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBCompressionType, Direction, IteratorMode,
    Options, WriteOptions,
};

/// The size of the cache, and of each of the two write buffers.
const BUFFER_BYTES: usize = 16 << 20;

/// The map. All calls block on the disk, and fail with its I/O errors.
pub struct ScratchMap {
    database: DB,
    unlogged: WriteOptions,
    // Dropped after the database.
    folder: RemovedOnDrop,
}

struct RemovedOnDrop(PathBuf);

impl Drop for RemovedOnDrop {
    fn drop(&mut self) {
        drop(std::fs::remove_dir_all(&self.0));
    }
}

impl ScratchMap {
    /// Creates an empty map. Deletes `folder` first, and again when the map is dropped.
    pub fn create(folder: &Path) -> io::Result<Self> {
        drop(std::fs::remove_dir_all(folder));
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
        Ok(Self { database, unlogged, folder: RemovedOnDrop(folder.to_owned()) })
    }

    pub fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.database.get(key).map_err(|error| failure(&self.folder.0, &error))
    }

    pub fn put(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.database
            .put_opt(key, value, &self.unlogged)
            .map_err(|error| failure(&self.folder.0, &error))
    }

    /// Stores a value unless the key has one. Returns whether it was stored.
    pub fn put_new(&self, key: &[u8], value: &[u8]) -> io::Result<bool> {
        match self.get(key)? {
            Some(_) => Ok(false),
            None => self.put(key, value).map(|()| true),
        }
    }

    /// The entries whose keys begin with this byte, in order. The keys come without it.
    pub fn entries(&self, first: u8) -> impl Iterator<Item = io::Result<(Vec<u8>, Vec<u8>)>> {
        let all = self.database.iterator(IteratorMode::From(&[first], Direction::Forward));
        all.map_while(move |entry| match entry {
            Ok((key, value)) => Some(Ok((key.strip_prefix(&[first])?.to_vec(), value.into_vec()))),
            Err(error) => Some(Err(failure(&self.folder.0, &error))),
        })
    }
}

fn failure(folder: &Path, error: &rocksdb::Error) -> io::Error {
    io::Error::other(format!("can't use the temporary files in {}: {error}", folder.display()))
}
