//! Frees the disk space of dropped vnodes. In this module, "vnode" includes a node's copy of an exact bucket.
//!
//! A vnode is dropped by range deletions. Only a compaction frees its data, and a few range deletions don't trigger
//! one. So this module looks for *gaps*: ranges between vnodes that have no live key. Any data in a gap belongs to
//! dropped vnodes, perhaps from before a restart. Data files inside a gap are deleted, which takes neither time nor
//! free space. Files that reach beyond the gap are compacted.

use bytes::Bytes;
use rocksdb::{LiveFile, Range};

use starling_storage::schema::{CopyKeys, begin_with_vnode};
use starling_storage::{KeyRange, Space};

use super::super::database::Database;
use super::super::read::checked;
use super::cramped::Cramped;
use super::garbage::LEAST_BYTES;
use super::{Stop, compactions};

/// The spaces in which a vnode can be large.
const SPACES: [Space; 5] = [Space::Records, Space::Trees, Space::Deletes, Space::Exact, Space::Log];

/// The spaces whose key prefix identifies a copy of an exact bucket.
const OF_EXACT_BUCKETS: [Space; 2] = [Space::Exact, Space::Log];

/// A key that sorts after the keys of all vnodes.
pub(super) const END: &[u8] = &[0xff; 16];

/// Gaps are compacted if they hold at least 1/N of the bytes in data files, where N is this number.
const BYTES_FOR_EACH_DROPPED: u64 = 50;

/// The first and the last key of some data files.
type Part = (Vec<u8>, Vec<u8>);

/// Frees the space of dropped vnodes. On a full disk, the compactions are left to `cramped`.
pub(super) fn clear(
    database: &Database,
    cramped: &mut Cramped,
    stop: &Stop,
) -> Result<(), rocksdb::Error> {
    let are_held = compactions::are_held(database);
    if has_files_to_delete(database)? {
        compactions::hold(database, true);
        let deleted = delete_files(database, stop);
        compactions::hold(database, are_held);
        deleted?;
    }
    if are_held {
        cramped.hurry();
        return Ok(());
    }
    for space in SPACES {
        for KeyRange { start, end } in gaps_to_compact(database, space)? {
            if stop.is_stopped() {
                return Ok(());
            }
            compactions::compact(database, space, Some(start), end);
        }
    }
    Ok(())
}

/// The gaps that still have data on disk. Returns none if that data is too little to be worth compacting: gaps are
/// many, and compacting a gap also rewrites the files of its neighbouring vnodes. An exact bucket leaves only one gap,
/// so its size alone decides.
fn gaps_to_compact(database: &Database, space: Space) -> Result<Vec<KeyRange>, rocksdb::Error> {
    let gaps = gaps(database, space)?;
    let family = database.family(space);
    let ranges = gaps.iter().map(|gap| Range::new(&gap.start, gap.end.as_deref().unwrap_or(END)));
    let ranges: Vec<Range<'_>> = ranges.chain([Range::new(&[], END)]).collect();
    let mut sizes = database.db().get_approximate_sizes_cf(family, &ranges);
    let all_bytes = sizes.pop().unwrap_or_default();
    let is_much = sizes.iter().sum::<u64>() * BYTES_FOR_EACH_DROPPED >= all_bytes;
    let is_worth = |bytes: u64| {
        (is_much && bytes > 0) || (OF_EXACT_BUCKETS.contains(&space) && bytes >= LEAST_BYTES)
    };
    Ok(gaps
        .into_iter()
        .zip(sizes)
        .filter(|(_, bytes)| is_worth(*bytes))
        .map(|(gap, _)| gap)
        .collect())
}

fn has_files_to_delete(database: &Database) -> Result<bool, rocksdb::Error> {
    for space in SPACES {
        if !parts_to_delete(database, space)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Deletes the files of dropped vnodes. Automatic compactions must be disabled: see [`part_to_delete`].
fn delete_files(database: &Database, stop: &Stop) -> Result<(), rocksdb::Error> {
    if !compactions::have_ended(database, stop) {
        return Ok(());
    }
    for space in SPACES {
        // Concurrent writes into a gap are safe: they stay in level 0 while compactions are disabled, and files of
        // level 0 are never deleted here. A prepared file may go to any level, so it has to wait.
        let _no_new_files = database.adding_files().lock();
        for (first, last) in parts_to_delete(database, space)? {
            database.db().delete_file_in_range_cf(database.family(space), first, last)?;
        }
    }
    Ok(())
}

/// The ranges between vnodes that hold no key.
fn gaps(database: &Database, space: Space) -> Result<Vec<KeyRange>, rocksdb::Error> {
    let mut options = checked();
    options.fill_cache(false);
    let mut keys = database.db().raw_iterator_cf_opt(database.family(space), options);
    let mut gaps = Vec::new();
    let mut from = Bytes::new();
    loop {
        keys.seek(&from);
        keys.status()?;
        let vnode = keys.key().map(|key| match CopyKeys::of(key) {
            Some(copy) if OF_EXACT_BUCKETS.contains(&space) => copy.key(&[]),
            _ => Bytes::copy_from_slice(begin_with_vnode(key)),
        });
        let to = vnode.clone().unwrap_or(Bytes::from_static(END));
        if from < to {
            gaps.push(KeyRange::new(from, to));
        }
        match vnode.and_then(|vnode| KeyRange::prefix(vnode).end) {
            Some(end) => from = end,
            None => return Ok(gaps),
        }
    }
}

fn parts_to_delete(database: &Database, space: Space) -> Result<Vec<Part>, rocksdb::Error> {
    let mut files = database.db().live_files()?;
    files.retain(|file| file.column_family_name == space.name());
    let gaps = gaps(database, space)?;
    // Keep the files: a snapshot may still be serving a deleted exact bucket to another node, and deleting whole files
    // removes data from snapshots too.
    if OF_EXACT_BUCKETS.contains(&space) && database.has_snapshots() {
        return Ok(Vec::new());
    }
    Ok(gaps.iter().filter_map(|gap| part_to_delete(gap, &files)).collect())
}

/// The largest part of a gap in which all files can be deleted. Files of level 0 always stay.
///
/// Upper levels have newer data. If the file with a key's deletion were removed, an old value in a lower file would
/// reappear. So a file is kept if it overlaps a lower file that is kept.
///
/// The result is valid only while no compaction runs. Its files are deleted atomically, so a crash does no harm.
fn part_to_delete(range: &KeyRange, files: &[LiveFile]) -> Option<Part> {
    let is_inside = |file: &&LiveFile| {
        // A file may end exactly at the gap's exclusive end. That bound is the next vnode's prefix, never a real key.
        // So it can only be the end of a range deletion, and the file has no data of the next vnode.
        first(file) >= &range.start[..] && range.end.as_ref().is_none_or(|end| last(file) <= end)
    };
    let lower = files.iter().filter(|file| file.level > 0);
    let (mut inside, mut outside): (Vec<_>, Vec<_>) = lower.partition(is_inside);
    loop {
        let start = inside.iter().map(|file| first(file)).min()?;
        let end = inside.iter().map(|file| last(file)).max()?;
        let above_another = inside.iter().find_map(|file| {
            let below = outside.iter().find(|other| lies_above(file, other))?;
            Some((*file, first(below) < start))
        });
        let Some((file, is_at_start)) = above_another else {
            return Some((start.to_vec(), end.to_vec()));
        };
        let stays = |other: &&LiveFile| match is_at_start {
            true => first(other) <= first(file),
            false => last(other) >= last(file),
        };
        outside.extend(inside.extract_if(.., |other| stays(other)));
    }
}

/// Whether `file` may hold newer versions of keys in `other`. Files of the same level that share a key count too,
/// because RocksDB deletes them only together.
fn lies_above(file: &LiveFile, other: &LiveFile) -> bool {
    file.level <= other.level && first(file) <= last(other) && first(other) <= last(file)
}

fn first(file: &LiveFile) -> &[u8] {
    file.start_key.as_deref().unwrap_or_default()
}

fn last(file: &LiveFile) -> &[u8] {
    file.end_key.as_deref().unwrap_or(END)
}

#[cfg(test)]
mod tests;
