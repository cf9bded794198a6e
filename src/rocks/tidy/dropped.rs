//! Gives back the space of vnodes that were dropped. Here the copy of an exact bucket counts as a vnode.
//!
//! A vnode is dropped by range deletions. RocksDB frees its data when it compacts the data with them, and a few range
//! deletions are no reason for RocksDB to compact anything. So this looks for ranges between vnodes that hold no key:
//! they are those of dropped vnodes, perhaps from before a restart. Data files that lie in such a range are deleted,
//! which takes neither time nor free space. Files that reach beyond the range are compacted.

use bytes::Bytes;
use rocksdb::{LiveFile, Range};

use starling_storage::schema::{CopyKeys, begin_with_vnode};
use starling_storage::{KeyRange, Space};

use super::super::open::Database;
use super::super::read::checked;
use super::cramped::Cramped;
use super::{Stop, compactions};

/// The spaces that hold much of a vnode.
const SPACES: [Space; 5] = [Space::Records, Space::Trees, Space::Deletes, Space::Exact, Space::Log];

/// The spaces whose keys begin with a copy of an exact bucket.
const OF_EXACT_BUCKETS: [Space; 2] = [Space::Exact, Space::Log];

/// Lies behind the keys of all vnodes.
const END: &[u8] = &[0xff; 16];

/// Gaps are compacted if they hold at least one in so many bytes of the data files.
const BYTES_FOR_EACH_DROPPED: u64 = 50;

/// The first and the last key of some data files.
type Part = (Vec<u8>, Vec<u8>);

/// Gives the space back, except what a full disk has no room to compact: `cramped` does that.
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

/// The gaps that take space, if together they take enough of it. There is a gap between any two vnodes, and compacting
/// one rewrites the files around it.
fn gaps_to_compact(database: &Database, space: Space) -> Result<Vec<KeyRange>, rocksdb::Error> {
    let (gaps, family) = (gaps(database, space)?, database.family(space));
    let ranges = gaps.iter().map(|gap| Range::new(&gap.start, gap.end.as_deref().unwrap_or(END)));
    let ranges: Vec<Range<'_>> = ranges.chain([Range::new(&[], END)]).collect();
    let mut sizes = database.db().get_approximate_sizes_cf(family, &ranges);
    let all_bytes = sizes.pop().unwrap_or_default();
    if sizes.iter().sum::<u64>() * BYTES_FOR_EACH_DROPPED < all_bytes {
        return Ok(Vec::new());
    }
    Ok(gaps.into_iter().zip(sizes).filter(|(_, bytes)| *bytes > 0).map(|(gap, _)| gap).collect())
}

fn has_files_to_delete(database: &Database) -> Result<bool, rocksdb::Error> {
    for space in SPACES {
        if !parts_to_delete(database, space)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Deletes the files of dropped vnodes. RocksDB must start no compactions: see [`part_to_delete`].
fn delete_files(database: &Database, stop: &Stop) -> Result<(), rocksdb::Error> {
    if !compactions::have_ended(database, stop) {
        return Ok(());
    }
    for space in SPACES {
        // What is written from now on comes into no file of the lower levels.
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
    let (mut gaps, mut from) = (Vec::new(), Bytes::new());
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
    // Another node may still read a deleted copy from a snapshot, and a snapshot does not protect whole files.
    if OF_EXACT_BUCKETS.contains(&space) && database.has_snapshots() {
        return Ok(Vec::new());
    }
    Ok(gaps.iter().filter_map(|gap| part_to_delete(gap, &files)).collect())
}

/// The largest part of a range without keys in which all files can be deleted, except those of level 0, which always stay.
///
/// For each key, a higher level has what was written later. So if the deletion of a key goes and an older value stays
/// in a lower level, the value is back. That happens where a lower file reaches beyond the part, so no file is deleted
/// that lies above such a file. Compactions would change the files meanwhile. All files of the part go at once, hence
/// a crash does no harm.
fn part_to_delete(range: &KeyRange, files: &[LiveFile]) -> Option<Part> {
    let is_inside = |file: &&LiveFile| {
        // No key is equal to the end, where another vnode begins, but a range deletion may end there.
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

/// Whether a file may hold later changes of keys that are in another one. Files of one level that share a key count, too:
/// RocksDB deletes them only together.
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
