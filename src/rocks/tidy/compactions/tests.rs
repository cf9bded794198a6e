//! Recovery of a store after its disk was full.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;

use tempfile::TempDir;

use super::super::super::options::{RocksOptions, SharedOptions};
use super::*;
use crate::tests::open_database;

const MIB: usize = 1 << 20;

/// A disk of 60 MiB; unmounted when dropped.
struct SmallDisk(TempDir);

impl SmallDisk {
    fn mount() -> Self {
        let dir = tempfile::tempdir().expect("room");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=60m", "tmpfs"]).arg(dir.path());
        assert!(mount.status().expect("it starts").success(), "can't mount a tmpfs here");
        Self(dir)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

/// Writes 10 incompressible values of `bytes` each to a new data file.
fn write(database: &Database, bytes: usize) {
    let db = database.db();
    let records = database.family(Space::Records);
    let mut state = 1_u64;
    for key in 0..10_u8 {
        let value: Vec<u8> = (0..bytes)
            .map(|_| {
                // xorshift64 (Marsaglia, *Xorshift RNGs*, 2003).
                state ^= state << 13;
                state ^= state >> 7;
                state ^= state << 17;
                state as u8
            })
            .collect();
        db.put_cf(records, [key], value).expect("there is room");
    }
    db.flush_cf(records).expect("there is room");
}

/// Resizes a ballast file to leave `bytes` free. Recreating the file would briefly free more space, and RocksDB could
/// then stop refusing compactions.
fn leave(disk: &Path, bytes: usize) {
    let ballast = fs::File::options().create(true).append(true).open(disk.join("ballast"));
    let mut ballast = ballast.expect("it opens");
    let free = super::super::super::monitor::free_bytes(disk).expect("it is known") as usize;
    if free >= bytes {
        ballast.write_all(&vec![0; free - bytes]).expect("there is room");
    } else {
        let length = ballast.metadata().expect("it is there").len();
        ballast.set_len(length - (bytes - free) as u64).expect("it shrinks");
    }
}

#[test]
#[ignore = "mounts a disk: run scripts/test.sh full-disks"]
fn after_a_full_disk_a_compaction_that_frees_space_is_possible_again() {
    let disk = SmallDisk::mount();
    let options = RocksOptions { memtable_bytes: 8 * MIB, ..RocksOptions::default() };
    let dir = disk.0.path().join("data");
    let shared = SharedOptions::new(&options);
    let database = open_database(&dir, &options, &shared);
    hold(&database, true);
    let meta = database.family(Space::Meta);
    database.db().put_cf(meta, MetaKey::Format.to_bytes(), "1").expect("there is room");
    database.db().flush_cf(meta).expect("there is room");
    (0..2).for_each(|_| write(&database, MIB));
    let all = || compact(&database, Space::Records, Some([0]), Some([255]));
    leave(disk.0.path(), 2 * MIB);
    assert!(!all(), "the disk is full");
    leave(disk.0.path(), 12 * MIB);
    write(&database, 1);
    assert!(!all(), "a cautious RocksDB also counts overwritten data");
    end_caution(&database);
    #[expect(clippy::disallowed_methods, reason = "RocksDB's threads run in real time")]
    let is_done = (0..20).any(|_| {
        sleep(Duration::from_millis(500));
        all()
    });
    assert!(is_done, "the compaction succeeds once the caution has ended");
}
