//! Finds entries with the same key, in files of any size.

use std::hash::{Hash as _, Hasher as _};
use std::io::{BufWriter, Read as _, Seek as _, Write as _};

use anyhow::Context as _;
use tempfile::SpooledTempFile;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

use starling_admin::dump::Entry;

/// The keys are spread over this many temporary files, and only one of those is sorted in memory at a time.
const SHARDS: usize = 128;

/// A shard stays in memory up to this size. So a million entries need no temporary files.
const SHARD_BYTES: usize = 320 << 10;

const NO_SPACE: &str = "can't keep the hashes of the keys; set TMPDIR to a folder with free space";

/// The hash of a key, the entry's number in the file, and the hash of its values. Sorting joins the entries of a key, in
/// the order of the file.
type Record = [u8; 32];
const KEY: std::ops::Range<usize> = 0..16;
const NUMBER: std::ops::Range<usize> = 16..24;
const VALUES: std::ops::Range<usize> = 24..32;

/// The entry that is stored, if several have one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duplicates {
    First,
    Last,
}

pub(super) struct SeenKeys(Vec<BufWriter<SpooledTempFile>>);

/// The entries that are left out, because another entry of their key is stored. Entries are numbered from 0.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    /// One bit for each entry.
    bits: Vec<u8>,
    /// The first entry that differs from an earlier one with its key, and that earlier entry.
    pub(super) conflict: Option<(usize, usize)>,
}

impl SeenKeys {
    pub(super) fn new() -> Self {
        Self((0..SHARDS).map(|_| BufWriter::new(SpooledTempFile::new(SHARD_BYTES))).collect())
    }

    pub(super) fn add(&mut self, number: usize, entry: &Entry) -> anyhow::Result<()> {
        let mut values = Xxh3Default::new();
        for it in entry.all_versions() {
            (it.body()?, it.type_of_value(), &it.content_encoding, &it.meta, &it.expires)
                .hash(&mut values);
        }
        let mut record = Record::default();
        record[KEY].copy_from_slice(&xxh3_128(entry.name()?.as_bytes()).to_be_bytes());
        record[NUMBER].copy_from_slice(&(number as u64).to_be_bytes());
        record[VALUES].copy_from_slice(&values.finish().to_be_bytes());
        self.0[usize::from(record[0]) % SHARDS].write_all(&record).context(NO_SPACE)
    }

    pub(super) fn repeats(self, kept: Duplicates) -> anyhow::Result<Repeats> {
        let mut repeats = Repeats::default();
        for mut shard in self.0 {
            let mut bytes = Vec::new();
            shard.rewind().context(NO_SPACE)?;
            shard.get_mut().read_to_end(&mut bytes).context("can't read a temporary file")?;
            let records: &mut [Record] = bytes.as_chunks_mut().0;
            records.sort_unstable();
            for [earlier, later] in records.array_windows().filter(|[a, b]| a[KEY] == b[KEY]) {
                repeats.add(number_of(if kept == Duplicates::First { later } else { earlier })?);
                let pair = (number_of(later)?, number_of(earlier)?);
                if earlier[VALUES] != later[VALUES] && repeats.conflict.is_none_or(|it| pair < it) {
                    repeats.conflict = Some(pair);
                }
            }
        }
        Ok(repeats)
    }
}

fn number_of(record: &Record) -> anyhow::Result<usize> {
    Ok(u64::from_be_bytes(record[NUMBER].try_into()?).try_into()?)
}

impl Repeats {
    fn add(&mut self, number: usize) {
        self.bits.resize(self.bits.len().max(number / 8 + 1), 0);
        self.bits[number / 8] |= 1 << (number % 8);
    }

    pub(super) fn contains(&self, number: usize) -> bool {
        self.bits.get(number / 8).is_some_and(|byte| byte & (1 << (number % 8)) != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_are_found_in_shards_that_have_moved_to_disk() {
        let shard = || BufWriter::new(SpooledTempFile::new(64));
        let mut seen = SeenKeys((0..SHARDS).map(|_| shard()).collect());
        for number in 0..3_000 {
            let text = Some((number >= 2_500).to_string());
            let entry = Entry { key: Some((number % 2_000).to_string()), text, ..Entry::default() };
            seen.add(number, &entry).expect("added");
        }
        let repeats = seen.repeats(Duplicates::Last).expect("read");
        assert_eq!(repeats.conflict, Some((2_500, 500)));
        assert!((0..3_000).filter(|number| repeats.contains(*number)).eq(0..1_000));
    }
}
