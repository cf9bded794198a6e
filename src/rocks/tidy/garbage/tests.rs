use rocksdb::properties::LIVE_SST_FILES_SIZE;
use tempfile::TempDir;

use super::*;
use crate::options::{RocksOptions, SharedOptions};
use crate::tests::open_database;

const MIB: u64 = 1 << 20;
const PLENTY: u64 = 1 << 40;
const VNODES: u8 = 64;

/// Records of two buckets, which alternate in the last level.
struct Records {
    database: Database,
    garbage: Arc<Garbage>,
    collector: Collector,
    _dir: TempDir,
}

impl Records {
    /// Bucket `a` has 4 MiB, and bucket `b` has 12.
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("room");
        let options = RocksOptions::default();
        let database = open_database(dir.path(), &options, &SharedOptions::new(&options));
        let garbage = Arc::default();
        let collector = Collector::new(&garbage, 16 * MIB);
        let records = Self { database, garbage, collector, _dir: dir };
        for vnode in 0..VNODES {
            records.put([vnode, b'a'], 64 << 10);
            records.put([vnode, b'b'], 192 << 10);
        }
        compactions::compact(&records.database, Space::Records, None::<&[u8]>, None);
        records
    }

    fn put(&self, key: [u8; 2], bytes: u64) {
        let seed = u64::from(u16::from_be_bytes(key)) << 32;
        let noise = |at: u64| xxhash_rust::xxh3::xxh3_64(&(seed + at).to_le_bytes()).to_le_bytes();
        let value: Vec<u8> = (0..bytes / 8).flat_map(noise).collect();
        let family = self.database.family(Space::Records);
        self.database.db().put_cf(family, key, value).expect("it is stored");
    }

    fn drop_bucket(&self, bucket: u8) {
        let ranges = Vec::from_iter((0..VNODES).map(|vnode| KeyRange::prefix(vec![vnode, bucket])));
        for KeyRange { start, end } in &ranges {
            let family = self.database.family(Space::Records);
            let end = end.as_ref().expect("it is bounded");
            self.database.db().delete_range_cf(family, start, end).expect("it is stored");
        }
        self.garbage.note_dropped(Space::Records, ranges);
    }

    fn shrink_bucket(&self, bucket: u8, bytes: u64) {
        for vnode in 0..VNODES {
            self.put([vnode, bucket], 8);
            self.garbage.note_shrunk(bytes);
        }
    }

    /// The size in MiB after a check.
    fn look(&mut self, free_bytes: u64, later: Duration) -> u64 {
        self.collector.look(&self.database, free_bytes, Instant::now() + later);
        let family = self.database.family(Space::Records);
        let bytes = self.database.db().property_int_value_cf(family, LIVE_SST_FILES_SIZE);
        bytes.expect("it is known").expect("it is known") / MIB
    }
}

#[test]
fn a_dropped_bucket_is_freed_beside_another_one_as_soon_as_the_disk_has_room() {
    let mut records = Records::new();
    records.drop_bucket(b'a');
    assert_eq!(records.look(MIB, Duration::ZERO), 16);
    assert_eq!(records.look(PLENTY, Duration::ZERO), 12);
}

#[test]
fn replaced_values_are_freed_at_once_if_they_are_half_of_the_records() {
    let mut records = Records::new();
    records.shrink_bucket(b'b', 192 << 10);
    assert_eq!(records.look(PLENTY, Duration::ZERO), 4);
}

#[test]
fn fewer_replaced_values_are_freed_once_no_more_follow() {
    let mut records = Records::new();
    records.shrink_bucket(b'a', 64 << 10);
    assert_eq!(records.look(PLENTY, Duration::ZERO), 16);
    assert_eq!(records.garbage.shrunk_bytes(), 4 * MIB);
    assert_eq!(records.look(PLENTY, QUIET_AFTER), 12);
    assert_eq!(records.garbage.shrunk_bytes(), 0);
}

#[test]
fn pieces_advance_until_they_have_covered_all_files() {
    let file = |start: &str| LiveFile {
        column_family_name: String::new(),
        name: String::new(),
        size: 10,
        level: 6,
        start_key: Some(start.into()),
        end_key: None,
        num_entries: 0,
        num_deletions: 0,
    };
    let files = ["e", "a", "b", "b", "b", "b", "c", "d"].map(file);
    let next = |start: &Vec<u8>| end_of_piece(files.to_vec(), start, 15);
    let starts: Vec<Vec<u8>> = std::iter::successors(Some(Vec::new()), next).collect();
    assert_eq!(starts, [&b""[..], b"b", b"d"]);
}
