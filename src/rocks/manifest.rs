//! Reads the manifest of a database that is not open, and removes data files from it.
//!
//! RocksDB's manifest is a log of changes to the set of data files. Appending a record "this file is
//! deleted" removes a file for good; the `rocksdb` crate offers no call for that. The format of records is
//! in `db/version_edit.cc` of RocksDB's source.

mod contents;

use std::fs;
use std::io;
use std::path::Path;

use super::log_format::{append, sound_part};
use super::open::replace_file;
pub(crate) use contents::{ManifestContents, first_number};

const DELETED_FILE: u32 = 6;
const COLUMN_FAMILY: u32 = 200;

/// A data file to remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Removed {
    /// The number of its column family.
    pub(super) family: u32,
    pub(super) level: u32,
    /// The number in the file's name.
    pub(super) number: u64,
}

/// Removes all of these files or none, by replacing the manifest.
pub(super) fn remove_files(dir: &Path, files: &[Removed]) -> io::Result<()> {
    let current = fs::read_to_string(dir.join("CURRENT"))?;
    let manifest = dir.join(current.trim());
    let mut log = fs::read(&manifest)?;
    // A crash can leave half a record at the end. RocksDB ignores it there, but reports damage if another record
    // follows.
    let sound = sound_part(&log).ok_or_else(|| io::Error::other("an unknown kind of manifest"))?;
    log.truncate(sound.end);
    for file in files {
        append(&mut log, &record_of(*file));
    }
    replace_file(&manifest, &log)
}

fn record_of(file: Removed) -> Vec<u8> {
    let mut record = Vec::new();
    put_varint(&mut record, DELETED_FILE.into());
    put_varint(&mut record, file.level.into());
    put_varint(&mut record, file.number);
    put_varint(&mut record, COLUMN_FAMILY.into());
    put_varint(&mut record, file.family.into());
    record
}

/// Seven bits a byte, the lowest first; the highest bit says that more follow.
fn put_varint(bytes: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use rocksdb::{DB, Options};

    use super::*;

    /// The logs of a directory, with their contents.
    fn logs(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
        let files = fs::read_dir(dir).expect("readable").map(|file| file.expect("there").path());
        let logs = files.filter(|path| path.extension().is_some_and(|found| found == "log"));
        logs.map(|path| (path.clone(), fs::read(path).expect("readable"))).collect()
    }

    #[test]
    fn a_file_is_removed_wherever_a_crash_has_cut_off_the_last_record() {
        let dir = tempfile::tempdir().expect("room");
        let database = DB::open_default(dir.path()).expect("it opens");
        let put = |value: &str| database.put("key", value).expect("it is stored");
        put("old");
        database.flush().expect("it is flushed");
        let old = database.live_files().expect("one").remove(0);
        put("new");
        // RocksDB deletes a log only once the manifest is on the disk.
        let logs = logs(dir.path());
        let current = fs::read_to_string(dir.path().join("CURRENT")).expect("readable");
        let manifest = dir.path().join(current.trim());
        let before = fs::read(&manifest).expect("readable").len();
        database.flush().expect("it is flushed");
        drop(database);
        let whole = fs::read(&manifest).expect("readable");
        assert!(before < whole.len(), "the second file is named");
        logs.iter().for_each(|(path, log)| fs::write(path, log).expect("room"));

        let old_name = old.name;
        let number =
            old_name.trim_matches(|c: char| !c.is_ascii_digit()).parse().expect("a number");
        let old = Removed { family: 0, level: old.level as u32, number };
        for cut in before..=whole.len() {
            fs::write(&manifest, &whole[..cut]).expect("room");
            remove_files(dir.path(), &[old]).expect("removed");
            let opened = DB::open_for_read_only(&Options::default(), dir.path(), false);
            let opened = opened.unwrap_or_else(|error| panic!("cut at {cut}: {error}"));
            let found = opened.get("key").expect("readable");
            assert_eq!(found.as_deref(), Some(&b"new"[..]), "cut at {cut}");
            let files = opened.live_files().expect("told");
            assert!(files.iter().all(|file| file.name != old_name), "cut at {cut}");
        }
    }

    #[test]
    fn numbers_take_seven_bits_a_byte() {
        let mut bytes = Vec::new();
        [0, 127, 128, 300].into_iter().for_each(|value| put_varint(&mut bytes, value));
        assert_eq!(bytes, [0, 127, 128, 1, 172, 2]);
    }
}
