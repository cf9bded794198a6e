//! Tells whether a log or the manifest has only grown since the last look.
//!
//! The length alone proves nothing. A file that was cut regains it with the next write, which leaves a hole of zeros.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::data_folder::FileIdentity;

/// So many bytes are compared.
const SAMPLE_BYTES: usize = 64;

/// A file that RocksDB appends to, as it was last seen.
pub(super) struct AppendedFile {
    pub identity: FileIdentity,
    /// It still has all that it had at the previous look.
    pub is_intact: bool,
    tail_offset: u64,
    tail: Vec<u8>,
}

impl AppendedFile {
    pub(super) fn at(path: &Path, before: Option<&Self>) -> io::Result<Self> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        let identity = FileIdentity::of(&metadata);
        let tail_offset = metadata.len().saturating_sub(SAMPLE_BYTES as u64);
        let tail = sample(&file, tail_offset)?;
        // The header of a record is never all zeros.
        let mut is_intact = !sample(&file, 0)?.starts_with(&[0; 7]);
        if let Some(before) = before {
            is_intact &= identity == before.identity
                && sample(&file, before.tail_offset)?.starts_with(&before.tail);
        }
        Ok(Self { identity, is_intact, tail_offset, tail })
    }
}

fn sample(file: &File, offset: u64) -> io::Result<Vec<u8>> {
    let mut bytes = [0; SAMPLE_BYTES];
    let length = file.read_at(&mut bytes, offset)?;
    Ok(bytes[..length].to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_was_cut_and_has_grown_again_is_not_intact() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let mut seen = AppendedFile::at(log.path(), None).unwrap();
        for offset in [0, 40, 80] {
            log.as_file().write_all_at(&[1; 40], offset).unwrap();
            seen = AppendedFile::at(log.path(), Some(&seen)).unwrap();
            assert!(seen.is_intact);
        }
        log.as_file().set_len(40).unwrap();
        log.as_file().write_all_at(&[1; 40], 120).unwrap();
        assert!(!AppendedFile::at(log.path(), Some(&seen)).unwrap().is_intact);
    }
}
