//! The files of dropped vnodes are deleted, and no other data is.

use std::collections::BTreeSet;

use proptest::prelude::{Strategy, prop_assert, proptest};
use proptest::sample::subsequence;
use tempfile::TempDir;

use super::super::super::options::{RocksOptions, SharedOptions};
use super::*;
use crate::tests::open_database;
use starling_types::GroupId;

fn file(level: i32, first: u8, last: u8) -> LiveFile {
    LiveFile {
        column_family_name: Space::Records.name().into(),
        name: format!("{level}-{first}"),
        size: 1,
        level,
        start_key: Some(vec![first]),
        end_key: Some(vec![last]),
        num_entries: 1,
        num_deletions: 0,
    }
}

/// Generates the non-overlapping files of one level.
fn level(level: i32) -> impl Strategy<Value = Vec<LiveFile>> {
    let keys: Vec<u8> = (0..40).collect();
    subsequence(keys, 0..30).prop_map(move |keys| {
        keys.as_chunks().0.iter().map(|&[first, last]| file(level, first, last)).collect()
    })
}

proptest! {
    /// A violation would make deleted values reappear.
    #[test]
    fn no_file_is_deleted_while_one_below_it_stays(
        upper in level(4), middle in level(5), lower in level(6), start in 0_u8..20, length in 1_u8..20,
    ) {
        let files = [upper, middle, lower].concat();
        let range = KeyRange::new(vec![start], vec![start + length]);
        if let Some((from, to)) = part_to_delete(&range, &files) {
            prop_assert!(range.start <= from && to <= range.end.expect("it has one"));
            let is_deleted = |file: &&LiveFile| first(file) >= &from[..] && last(file) <= &to[..];
            let (deleted, left): (Vec<_>, Vec<_>) = files.iter().partition(is_deleted);
            prop_assert!(!deleted.is_empty());
            for file in deleted {
                prop_assert!(!left.iter().any(|other| lies_above(file, other)), "{file:?}");
            }
        }
    }
}

#[test]
fn all_files_of_a_range_are_deleted_except_those_at_its_ends() {
    let lower = [(0, 12), (13, 20), (21, 30), (31, 50)].map(|(first, last)| file(6, first, last));
    let upper = [(5, 14), (15, 24), (25, 40)].map(|(first, last)| file(5, first, last));
    let files = [&lower[..], &upper[..]].concat();
    let part = part_to_delete(&KeyRange::new(vec![10], vec![35]), &files);
    assert_eq!(part, Some((vec![13], vec![30])));
    let level_0 = file(0, 15, 16);
    assert_eq!(part_to_delete(&KeyRange::new(vec![10], vec![35]), &[level_0]), None);
}

const VALUES: u32 = 400;

/// The key of a vnode's record.
fn key(vnode: u8, number: u32) -> Vec<u8> {
    [&[3, 0, 0, 0, vnode, b'b', 0][..], &number.to_be_bytes()].concat()
}

/// A database with several levels of small files, in which four vnodes were written twice.
fn written() -> (TempDir, Database) {
    let dir = tempfile::tempdir().expect("room");
    let options = RocksOptions::default();
    let shared = SharedOptions::new(&options);
    let database = open_database(dir.path(), &options, &shared);
    let records = database.family(Space::Records);
    let small = [("target_file_size_base", "8192"), ("max_bytes_for_level_base", "32768")];
    database.db().set_options_cf(records, &small).expect("they can be changed");
    for round in 0..2 {
        for vnode in 1..=4 {
            for number in 0..VALUES {
                let value: Vec<u8> = (0..500).map(|i| (number * 7 + i * i + round) as u8).collect();
                database.db().put_cf(records, key(vnode, number), value).expect("it is stored");
            }
            database.db().flush_cf(records).expect("it is flushed");
        }
    }
    let options = rocksdb::WaitForCompactOptions::default();
    database.db().wait_for_compact(&options).expect("compactions succeed");
    (dir, database)
}

fn drop_vnode(database: &Database, vnode: u8) {
    let range = KeyRange::prefix(vec![3, 0, 0, 0, vnode]);
    let end = range.end.expect("it has one");
    let deleted = database.db().delete_range_cf(database.family(Space::Records), range.start, end);
    deleted.expect("it is deleted");
}

fn data_bytes(database: &Database) -> usize {
    database.db().live_files().expect("they are known").iter().map(|file| file.size).sum()
}

fn count(database: &Database, vnode: u8) -> usize {
    let records = database.family(Space::Records);
    let is_there = |number| database.db().get_cf(records, key(vnode, number)).expect("read");
    (0..VALUES).filter(|number| is_there(*number).is_some()).count()
}

#[test]
fn the_space_of_dropped_vnodes_is_freed_and_their_neighbours_are_intact() {
    let (_dir, database) = written();
    let before = data_bytes(&database);
    drop_vnode(&database, 2);
    drop_vnode(&database, 3);
    let mut cramped = Cramped::new(0);
    clear(&database, &mut cramped, &Stop::default()).expect("it succeeds");
    assert!(data_bytes(&database) < before * 6 / 10, "{} of {before}", data_bytes(&database));
    assert_eq!([1, 2, 3, 4].map(|vnode| count(&database, vnode)), [400, 0, 0, 400]);
}

/// The search for dropped vnodes runs at every startup, so it must be cheap when there are none.
#[test]
fn no_file_is_rewritten_if_no_vnode_was_dropped() {
    let (_dir, database) = written();
    for vnode in 1..=4 {
        database
            .db()
            .put_cf(database.family(Space::Records), key(vnode, 0), "new")
            .expect("stored");
    }
    database.db().flush_cf(database.family(Space::Records)).expect("it is flushed");
    let options = rocksdb::WaitForCompactOptions::default();
    database.db().wait_for_compact(&options).expect("compactions succeed");
    let names = || -> BTreeSet<String> {
        let files = database.db().live_files().expect("they are known");
        files.into_iter().map(|file| file.name).collect()
    };
    let before = names();
    clear(&database, &mut Cramped::new(0), &Stop::default()).expect("it succeeds");
    assert_eq!(names(), before);
}

/// A full disk has no room for compactions.
#[test]
fn whole_files_are_deleted_without_a_compaction() {
    let (_dir, database) = written();
    let before = data_bytes(&database);
    drop_vnode(&database, 2);
    compactions::hold(&database, true);
    delete_files(&database, &Stop::default()).expect("it succeeds");
    assert!(data_bytes(&database) < before * 9 / 10, "{} of {before}", data_bytes(&database));
    assert_eq!([1, 2, 3, 4].map(|vnode| count(&database, vnode)), [400, 0, 400, 400]);
    database.db().put_cf(database.family(Space::Records), key(2, 7), "new").expect("stored");
    delete_files(&database, &Stop::default()).expect("it succeeds");
    assert_eq!(count(&database, 2), 1);
}

#[test]
fn the_space_of_a_dropped_exact_bucket_is_free_unless_a_snapshot_reads_it() {
    let dir = tempfile::tempdir().expect("room");
    let options = RocksOptions::default();
    let shared = SharedOptions::new(&options);
    let database = open_database(dir.path(), &options, &shared);
    let copies = [1, u64::MAX].map(|group| CopyKeys { group: GroupId::new(group), copy: 0 });
    database.add(Space::Exact, &shared).expect("it is added");
    let db = database.db();
    let family = database.family(Space::Exact);
    for copy in copies {
        for number in 0..VALUES {
            let value: Vec<u8> = (0..500).map(|i| (number * 7 + i * i) as u8).collect();
            db.put_cf(family, copy.key(&[&number.to_be_bytes()]), value).expect("it is stored");
        }
        db.compact_range_cf(family, Some(copy.all().start), copy.all().end);
    }
    let before = data_bytes(&database);
    let snapshot = database.take_snapshot();
    let KeyRange { start, end } = copies[1].all();
    db.delete_range_cf(family, start, end.expect("it has one")).expect("it is deleted");
    delete_files(&database, &Stop::default()).expect("it succeeds");
    assert_eq!(data_bytes(&database), before);

    database.release_snapshot(snapshot);
    clear(&database, &mut Cramped::new(0), &Stop::default()).expect("it succeeds");
    assert!(data_bytes(&database) < before * 6 / 10, "{} of {before}", data_bytes(&database));
    assert_eq!(db.iterator_cf(family, rocksdb::IteratorMode::Start).count(), VALUES as usize);
}
