//! Finds what the disk has lost, without waiting for a read: files, the ends of files, and rows.

use std::collections::BTreeSet;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::FileId;
use super::pointer::{Pointer, Row};
use super::upkeep::{Upkeep, failed};
use crate::read;
use starling_storage::{Batch, EngineError, KeyRange, Page, ReadError, ScanLimit, Space, Syncing};
use starling_types::Order;

/// The keys of damaged records that the node has not taken yet.
#[derive(Default)]
pub(crate) struct LostRecords {
    keys: Mutex<BTreeSet<Bytes>>,
    added: Notify,
}

impl LostRecords {
    /// Further keys are dropped. The next sweep of their file finds them again.
    const MOST: usize = 8_192;

    pub(super) fn add(&self, lost: Vec<Bytes>) {
        let mut keys = self.keys.lock();
        let room = Self::MOST - keys.len();
        keys.extend(lost.into_iter().take(room));
        self.added.notify_one();
    }

    pub(crate) async fn take(&self) -> Vec<Bytes> {
        while self.keys.lock().is_empty() {
            self.added.notified().await;
        }
        std::mem::take(&mut *self.keys.lock()).into_iter().collect()
    }
}

/// The progress of writing the row of each pointer again. Rows can be lost only while the store is closed, so one scan
/// is enough.
pub(super) enum RowScan {
    NotNeeded,
    /// Goes on at this key of `Space::Records`.
    At(Bytes),
    Done,
}

impl RowScan {
    /// Whether each pointer is known to have its row. Otherwise begins the scan.
    pub(super) fn require_all(&mut self) -> bool {
        if matches!(self, Self::NotNeeded) {
            *self = Self::At(Bytes::new());
        }
        matches!(self, Self::Done)
    }
}

impl Upkeep {
    /// Scans the next records, if a scan is under way. Returns whether one was.
    pub(super) fn scan_for_rows(&mut self) -> Result<bool, EngineError> {
        const TOGETHER: usize = 1_024;
        let RowScan::At(from) = &self.rows else { return Ok(false) };
        let mut batch = Batch::new();
        let add =
            |key: &[u8], pointer: Pointer| pointer.row.add_to(&mut batch, key.to_vec().into());
        let next = read::pointers(self.database(), from, TOGETHER, add).map_err(failed)?;
        if !batch.is_empty() {
            self.commit(Syncing::Later, || Ok(batch))?;
        }
        self.rows = next.map_or(RowScan::Done, RowScan::At);
        Ok(true)
    }

    /// Notes that each file with rows has to reach to the end of its last row. A file that did not at the opening is
    /// swept.
    pub(super) fn expect_lengths_of_rows(&self) -> Result<(), EngineError> {
        let last = |range| {
            read::walk(self.database(), Space::Values, &[range], Order::Descending, ScanLimit::ONE)
        };
        for length in lengths_of_rows(last) {
            let (file, bytes) = length.map_err(failed)?;
            self.table().expect_length(file, bytes);
            if !self.table().has_had(file, bytes) {
                self.files().note_damage(file, &"it is missing or too short");
            }
        }
        Ok(())
    }
}

/// Each file that has rows, with the end of its last row. `last` reads the last row of a range.
pub(crate) fn lengths_of_rows(
    last: impl Fn(KeyRange) -> Result<Page, ReadError>,
) -> impl Iterator<Item = Result<(FileId, u64), ReadError>> {
    let mut range = KeyRange::all();
    std::iter::from_fn(move || {
        let row = match last(range.clone()) {
            Ok(page) => Row::of_key(&page.entries.first()?.0)?,
            Err(error) => return Some(Err(error)),
        };
        range.end = Some(Row::range(row.file).start);
        Some(Ok((row.file, row.offset + row.bytes)))
    })
}
