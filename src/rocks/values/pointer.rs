//! The stored forms of a large record: its bytes in the file, its pointer, and its row.

use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;
use zstd_safe::CCtx;

use super::folder::{FileId, Folder};
use starling_storage::{Batch, KeyRange, Space, frame, outline_of};

/// The format number of a pointer's frame, which no record begins with. To an older release, a pointer is an intact
/// record of a newer format.
const FORMAT: u8 = 0xff;

/// The format of a pointer that is followed by the record's outline. Since feature level 5.
const FORMAT_WITH_OUTLINE: u8 = 0xfe;

/// An outline is stored only if the record is this many times as large. Otherwise it would save little.
const RECORD_FOR_EACH_OUTLINE: usize = 4;

/// The level that RocksDB uses for most of its data.
const ZSTD_LEVEL: i32 = 3;

/// The place of a record in a value file. It is also the key of the record's row in `Space::Values`, whose value is the
/// record's key. A row stays until its file is swept, even if its record is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Row {
    pub file: FileId,
    pub(super) offset: u64,
    /// The length in the file.
    pub(super) bytes: u64,
}

impl Row {
    pub(super) fn key(&self) -> Bytes {
        [self.file.0, self.offset.to_be_bytes(), self.bytes.to_be_bytes()].concat().into()
    }

    pub(crate) fn of_key(key: &[u8]) -> Option<Self> {
        let (&[file, offset, bytes], []) = key.as_chunks() else { return None };
        let [offset, bytes] = [offset, bytes].map(u64::from_be_bytes);
        Some(Self { file: FileId(file), offset, bytes })
    }

    pub(super) fn add_to(&self, batch: &mut Batch, record_key: Bytes) {
        batch.put(Space::Values, self.key(), record_key);
    }

    /// The rows of one file.
    pub(crate) fn range(file: FileId) -> KeyRange {
        KeyRange::prefix(file.0.to_vec())
    }
}

/// Stands for a large record in `Space::Records`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pointer {
    pub row: Row,
    /// The record is compressed if this is more than its length in the file.
    pub(super) record_bytes: usize,
    /// xxh3-64 of the bytes in the file.
    checksum: u64,
    /// The record as `Space::Outlines` has it.
    #[serde(skip)]
    pub(super) outline: Option<Bytes>,
}

impl Pointer {
    /// `None` if `stored` is the value itself.
    pub(crate) fn of(space: Space, stored: &[u8]) -> Option<Self> {
        match (space.stored(), *stored.first()?) {
            (Space::Records, FORMAT) => frame::decode(stored, FORMAT).ok(),
            (Space::Records, FORMAT_WITH_OUTLINE) => {
                let (pointer, outline) = frame::decode(stored, FORMAT_WITH_OUTLINE).ok()?;
                Some(Self { outline: Some(outline), ..pointer })
            }
            _ => None,
        }
    }

    /// The result of a read in this space, if that needs no value file.
    pub(super) fn outline_for(&self, space: Space) -> Option<Bytes> {
        self.outline.clone().filter(|_| space == Space::Outlines)
    }

    /// Adds the pointer and its row to a batch.
    pub(super) fn add_to(&self, batch: &mut Batch, key: &Bytes) {
        let stored = match &self.outline {
            Some(outline) => frame::encode(FORMAT_WITH_OUTLINE, &(self, outline)),
            None => frame::encode(FORMAT, self),
        };
        batch.put(Space::Records, key.clone(), stored);
        self.row.add_to(batch, key.clone());
    }

    /// Reads the record's bytes, and checks them. Blocks.
    pub(super) fn read(&self, folder: &Folder) -> io::Result<Packed> {
        let mut file = folder.read(self.row.file)?;
        file.seek(SeekFrom::Start(self.row.offset))?;
        // Unlike `read_exact_at`, this needs no zeroed buffer.
        let mut bytes = Vec::with_capacity(self.row.bytes as usize);
        if file.take(self.row.bytes).read_to_end(&mut bytes)? as u64 != self.row.bytes {
            return Err(io::Error::new(ErrorKind::UnexpectedEof, "it is too short"));
        }
        if XxHash3_64::oneshot(&bytes) != self.checksum {
            return Err(io::Error::new(ErrorKind::InvalidData, "a checksum does not match"));
        }
        let Self { record_bytes, checksum, outline, .. } = self.clone();
        Ok(Packed { bytes: bytes.into(), record_bytes, checksum, outline })
    }
}

/// A record as a value file holds it.
pub(super) struct Packed {
    pub bytes: Bytes,
    record_bytes: usize,
    checksum: u64,
    outline: Option<Bytes>,
}

impl Packed {
    pub(super) fn new(record: &Bytes, zstd: &mut CCtx<'_>) -> Self {
        // Most large values are compressed already, and finding that out would take a quarter of the writer's time.
        let compressed = compress(&sample_of(record), zstd).and_then(|_| compress(record, zstd));
        let bytes = compressed.map_or_else(|| record.clone(), Bytes::from);
        let checksum = XxHash3_64::oneshot(&bytes);
        Self { checksum, bytes, record_bytes: record.len(), outline: None }
    }

    /// Gives the record's pointer an outline, if that is small enough.
    pub(super) fn with_outline(self, record: &Bytes) -> Self {
        let is_small = |outline: &Bytes| outline.len() <= record.len() / RECORD_FOR_EACH_OUTLINE;
        Self { outline: outline_of(record).filter(is_small), ..self }
    }

    pub(super) fn unpack(self) -> io::Result<Bytes> {
        if self.bytes.len() == self.record_bytes {
            return Ok(self.bytes);
        }
        let mut record = vec![0; self.record_bytes];
        // The checksum has matched, so a failure is no sign of damage.
        zstd_safe::decompress(&mut record[..], &self.bytes)
            .map_err(|code| io::Error::other(zstd_safe::get_error_name(code)))?;
        Ok(record.into())
    }

    pub(super) fn pointer(&self, file: FileId, offset: u64) -> Pointer {
        let Self { record_bytes, checksum, .. } = *self;
        Pointer {
            row: Row { file, offset, bytes: self.bytes.len() as u64 },
            record_bytes,
            checksum,
            outline: self.outline.clone(),
        }
    }
}

/// 4 KiB from all parts of a record.
fn sample_of(record: &[u8]) -> Vec<u8> {
    let parts = record.chunks(record.len().div_ceil(16).max(1));
    parts.map(|part| &part[..part.len().min(256)]).collect::<Vec<_>>().concat()
}

/// `None` if compressing saves less than a sixteenth.
fn compress(bytes: &[u8], zstd: &mut CCtx<'_>) -> Option<Vec<u8>> {
    let mut compressed = vec![0; zstd_safe::compress_bound(bytes.len())];
    let length = zstd.compress(&mut compressed[..], bytes, ZSTD_LEVEL).ok()?;
    (length < bytes.len() - bytes.len() / 16).then(|| compressed[..length].to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use starling_storage::BatchEntry;

    #[test]
    fn the_layouts_of_a_pointer_and_its_row_never_change() {
        let row = Row { file: FileId(*b"file--id"), offset: 0x0102, bytes: 3 };
        let pointer = Pointer { row, record_bytes: 4, checksum: 5, outline: None };
        let mut batch = Batch::new();
        let mut expected = Batch::new();
        pointer.add_to(&mut batch, &"key".into());
        let body = b"\xfffile--id\x82\x02\x03\x04\x05";
        let stored = [&body[..], &XxHash3_64::oneshot(body).to_be_bytes()].concat();
        expected.put(Space::Records, "key", stored.clone());
        expected.put(Space::Values, &b"file--id\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x03"[..], "key");
        assert_eq!(batch, expected);
        assert_eq!(Pointer::of(Space::Records, &stored), Some(pointer.clone()));
        assert_eq!(Pointer::of(Space::Hints, &stored), None);
        assert_eq!(Row::of_key(&row.key()), Some(row));
        assert_eq!(row.file.to_string(), "66696c652d2d6964.values");

        let outlined = Pointer { outline: Some("ab".into()), ..pointer };
        let mut batch = Batch::new();
        outlined.add_to(&mut batch, &"key".into());
        let body = b"\xfefile--id\x82\x02\x03\x04\x05\x02ab";
        let stored = [&body[..], &XxHash3_64::oneshot(body).to_be_bytes()].concat();
        assert!(matches!(&batch.changes()[0], BatchEntry::Put { value, .. } if *value == stored));
        assert_eq!(Pointer::of(Space::Outlines, &stored), Some(outlined));
    }
}
