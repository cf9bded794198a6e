//! Finds what the disk has lost, without waiting for a read: files, the ends of files, and rows.

use std::collections::BTreeSet;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::pointer::{Pointer, Row};
use super::upkeep::{Upkeep, failed};
use crate::read;
use starling_storage::{Batch, EngineError, KeyRange, ScanLimit, Space, Syncing};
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

    /// Notes that each file with rows has to reach to the end of its last row.
    pub(super) fn expect_lengths_of_rows(&self) -> Result<(), EngineError> {
        let mut range = KeyRange::all();
        loop {
            let ranges = std::slice::from_ref(&range);
            let last = read::walk(
                self.database(),
                Space::Values,
                ranges,
                Order::Descending,
                ScanLimit::ONE,
            );
            let last = last.map_err(failed)?.entries.pop();
            let Some(row) = last.and_then(|(key, _)| Row::of_key(&key)) else { return Ok(()) };
            self.table().expect_length(row.file, row.offset + row.bytes);
            range.end = Some(Row::range(row.file).start);
        }
    }

    /// Notes the files that are missing, or shorter than they were.
    pub(super) fn check_lengths(&self) -> Result<(), EngineError> {
        let lengths = self.table().lengths();
        for (file, bytes) in lengths {
            if self.files().folder.size_of(file).map_err(failed)? < bytes {
                self.files().note_damage(file, &"it is missing or too short");
            }
        }
        Ok(())
    }
}
