//! The format of RocksDB's write-ahead logs and of its manifest (`db/log_format.h` and `util/crc32c.h` in
//! its source).

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::Path;

use super::file_names::is_data;
use super::open::replace_file;

/// A log consists of blocks of this size. Records are split into *pieces* that each fit within a block, header
/// included.
const BLOCK_BYTES: usize = 32 << 10;

/// Checksum (4 bytes), length (2), type (1).
const HEAD_BYTES: usize = 7;

// Types of pieces.
const WHOLE: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;

/// Appends a record to a log, split into pieces where blocks end.
pub(super) fn append(log: &mut Vec<u8>, mut record: &[u8]) {
    let mut is_first = true;
    loop {
        let left = BLOCK_BYTES - log.len() % BLOCK_BYTES;
        if left < HEAD_BYTES {
            log.resize(log.len() + left, 0);
            continue;
        }
        let (piece, rest) = record.split_at(record.len().min(left - HEAD_BYTES));
        let kind = match (is_first, rest.is_empty()) {
            (true, true) => WHOLE,
            (true, false) => FIRST,
            (false, false) => MIDDLE,
            (false, true) => LAST,
        };
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&[kind]), piece);
        log.extend_from_slice(&masked(checksum).to_le_bytes());
        log.extend_from_slice(&(piece.len() as u16).to_le_bytes());
        log.push(kind);
        log.extend_from_slice(piece);
        is_first = false;
        record = rest;
        if record.is_empty() {
            return;
        }
    }
}

/// The stored form of a checksum. RocksDB masks it because a log's data may itself contain checksums.
fn masked(checksum: u32) -> u32 {
    checksum.rotate_right(15).wrapping_add(0xa282_ead8)
}

/// The type and content of the first piece, and the bytes after it. `None` if there is no intact piece.
fn next_piece(block: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (head, rest) = block.split_first_chunk::<HEAD_BYTES>()?;
    let [c0, c1, c2, c3, l0, l1, kind] = *head;
    let length = usize::from(u16::from_le_bytes([l0, l1]));
    let (piece, after) = rest.split_at_checked(length)?;
    let checksum = masked(crc32c::crc32c_append(crc32c::crc32c(&[kind]), piece));
    (kind != 0 && checksum.to_le_bytes() == [c0, c1, c2, c3]).then_some((kind, piece, after))
}

/// The intact part of a log.
pub(super) struct Sound {
    /// The intact records, in order. A damaged record is left out, with the rest of its block.
    pub(super) records: Vec<Vec<u8>>,
    /// Where the last record ends.
    pub(super) end: usize,
}

/// Reads a log. `None` if it has pieces of an unknown type.
pub(super) fn sound_part(log: &[u8]) -> Option<Sound> {
    let mut sound = Sound { records: Vec::new(), end: 0 };
    let mut open: Option<Vec<u8>> = None;
    for (index, mut block) in log.chunks(BLOCK_BYTES).enumerate() {
        let block_end = index * BLOCK_BYTES + block.len();
        while let Some((kind, piece, after)) = next_piece(block) {
            match (kind, &mut open) {
                (WHOLE | FIRST, _) => open = Some(piece.to_vec()),
                (MIDDLE | LAST, Some(record)) => record.extend_from_slice(piece),
                (MIDDLE | LAST, None) => {}
                _ => return None,
            }
            block = after;
            if matches!(kind, WHOLE | LAST)
                && let Some(record) = open.take()
            {
                sound.records.push(record);
                sound.end = block_end - block.len();
            }
        }
        // An intact block ends with zero padding shorter than a header. Anything else is damage, which cuts off a
        // record.
        if block.len() >= HEAD_BYTES || block.iter().any(|byte| *byte != 0) {
            open = None;
        }
    }
    Some(sound)
}

/// Rewrites the damaged logs of a directory without their damaged records. RocksDB can skip damaged records itself, but
/// gives up if the record after the damage has several pieces, because it treats that record as damaged too.
pub(super) fn repair_logs(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        // The directory may also contain log files of other programs.
        let is_own = path.file_name().and_then(OsStr::to_str).is_some_and(is_data);
        if !is_own || path.extension().is_none_or(|extension| extension != "log") {
            continue;
        }
        let damaged = fs::read(&path)?;
        let Some(Sound { records, .. }) = sound_part(&damaged) else { continue };
        let mut log = Vec::with_capacity(damaged.len());
        records.iter().for_each(|record| append(&mut log, record));
        if damaged.starts_with(&log) && damaged[log.len()..].iter().all(|byte| *byte == 0) {
            continue;
        }
        replace_file(&path, &log)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_survive_any_block_boundary() {
        let record = [5; 20];
        for gap in 0..40 {
            let mut log = Vec::new();
            let filler = vec![7; BLOCK_BYTES - HEAD_BYTES - gap];
            append(&mut log, &filler);
            append(&mut log, &record);
            append(&mut log, &record);
            let found = sound_part(&log).expect("known types");
            assert_eq!(found.records, [filler, record.to_vec(), record.to_vec()], "gap {gap}");
            assert_eq!(found.end, log.len(), "gap {gap}");
        }
    }

    #[test]
    fn damage_loses_only_the_record_and_the_rest_of_its_block() {
        let long: Vec<Vec<u8>> = (0..4).map(|i| vec![i; 3 * BLOCK_BYTES]).collect();
        let mut log = Vec::new();
        long.iter().for_each(|record| append(&mut log, record));
        // Damage the middle of the second record.
        log[4 * BLOCK_BYTES + 100] ^= 1;
        let found = sound_part(&log).expect("known types");
        assert_eq!(found.records, [long[0].clone(), long[2].clone(), long[3].clone()]);
    }

    #[test]
    fn foreign_log_files_are_not_rewritten() {
        let dir = tempfile::tempdir().expect("a folder");
        let [own, other] = ["000004.log", "node.log"].map(|name| dir.path().join(name));
        [&own, &other].into_iter().for_each(|path| fs::write(path, "a text").expect("written"));
        repair_logs(dir.path()).expect("it can be read");
        assert_eq!(fs::read(own).expect("there"), b"");
        assert_eq!(fs::read(other).expect("there"), b"a text");
    }
}
