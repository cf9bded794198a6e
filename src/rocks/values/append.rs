//! Appends records to value files.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use super::pointer::{Packed, Pointer};
use super::{FileId, Pin, ValueFiles, step_done};

/// A file with this many records is sealed, however well they compress. A sweep holds all keys of a file in memory.
const MOST_RECORDS: usize = 4_096;

/// The source of appended records. Records that have survived a sweep tend to live long, so they share no file with new records.
#[derive(Clone, Copy)]
pub(super) enum Lane {
    Commits,
    Sweeps,
}

/// A file that takes further records. Dropping it seals the file.
pub(super) struct OpenFile {
    pub id: FileId,
    file: File,
    /// The length that is durable.
    bytes: u64,
    records: usize,
    pin: Pin,
}

impl ValueFiles {
    /// Appends records, and makes them durable. Hold the pin until the commit of their pointers has ended. Blocks.
    pub(super) fn append(&self, lane: Lane, records: &[Packed]) -> io::Result<(Vec<Pointer>, Pin)> {
        let mut slot = self.open[lane as usize].lock();
        // If somebody has deleted or moved the file, further records would be lost. If it was cut, they would hide that.
        let mut open =
            match slot.take().filter(|open| self.folder.has(open.id, &open.file, open.bytes)) {
                Some(open) => open,
                None => self.create()?,
            };
        // After a failure the file stays sealed: a later fsync would not report that this one has lost pages.
        let pointers = open.append(records).inspect_err(|_| {
            // If the file can't be shortened, a sweep frees the space.
            drop(open.file.set_len(open.bytes));
            self.table.lock().doubt(open.id);
        })?;
        self.table.lock().grow(open.id, open.bytes);
        let pin = open.pin.clone();
        *slot = (open.bytes < self.file_bytes && open.records < MOST_RECORDS).then_some(open);
        Ok((pointers, pin))
    }

    fn create(&self) -> io::Result<OpenFile> {
        let id = FileId::draw()?;
        let pin = Pin::default();
        // Note the file first, so that it is swept even if creating it fails halfway.
        self.table.lock().add_new(id, pin.watch());
        Ok(OpenFile { id, file: self.folder.create(id)?, bytes: 0, records: 0, pin })
    }
}

impl OpenFile {
    fn append(&mut self, records: &[Packed]) -> io::Result<Vec<Pointer>> {
        let mut pointers = Vec::with_capacity(records.len());
        let mut offset = self.bytes;
        for record in records {
            self.file.write_all_at(&record.bytes, offset)?;
            pointers.push(record.pointer(self.id, offset));
            offset += record.bytes.len() as u64;
            step_done();
        }
        self.file.sync_data()?;
        step_done();
        self.bytes = offset;
        self.records += records.len();
        Ok(pointers)
    }
}
