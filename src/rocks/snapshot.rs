//! Snapshots of the database. The database owns them, so that a leftover handle does not keep it open.

use std::sync::Arc;

use bytes::Bytes;

use super::values::Pin;
use super::{Inner, read};
use starling_storage::{BoxFuture, KeyRange, Page, ReadError, ScanLimit, Snapshot, Space};
use starling_types::Order;

/// A handle on a snapshot that the database owns. Dropping the handle releases the snapshot.
pub(super) struct RocksSnapshot {
    inner: Arc<Inner>,
    number: u64,
    /// Set if the snapshot has the records.
    pin: Option<Pin>,
}

impl RocksSnapshot {
    pub(super) fn take(inner: &Arc<Inner>, has_records: bool) -> Result<Self, ReadError> {
        let database = inner.database.load();
        let database = database.as_ref().ok_or(ReadError::Closed)?;
        let pin = has_records.then(|| database.values().pin());
        Ok(Self { inner: Arc::clone(inner), number: database.take_snapshot(), pin })
    }
}

impl Snapshot for RocksSnapshot {
    /// Unlike a scan, a look-up uses the filters, and reads only the file that has the key.
    fn get(&self, space: Space, key: Bytes) -> BoxFuture<'_, Result<Option<Bytes>, ReadError>> {
        assert!(
            space.stored() != Space::Records || self.pin.is_some(),
            "this snapshot has no records"
        );
        let number = self.number;
        self.inner.read_values(space, &key.clone(), move |inner, database| {
            let snapshot = database.snapshot(number).ok_or(ReadError::Closed)?;
            let stored = read::get_at(database, Some(&snapshot), space, &key)?;
            let found = stored.map(|it| database.values().resolve(space, it)).transpose()?;
            if let Some(reads) = inner.large_reads(space) {
                reads.note_read(found.as_ref().map_or(0, Bytes::len));
            }
            Ok(found)
        })
    }

    fn scan(
        &self,
        space: Space,
        range: KeyRange,
        limit: ScanLimit,
    ) -> BoxFuture<'_, Result<Page, ReadError>> {
        self.walk(space, range, Order::Ascending, limit)
    }

    fn walk(
        &self,
        space: Space,
        range: KeyRange,
        order: Order,
        limit: ScanLimit,
    ) -> BoxFuture<'_, Result<Page, ReadError>> {
        assert!(
            space.stored() != Space::Records || self.pin.is_some(),
            "this snapshot has no records"
        );
        let number = self.number;
        self.inner.read_values(space, &range.start.clone(), move |inner, database| {
            let snapshot = database.snapshot(number).ok_or(ReadError::Closed)?;
            let page = read::walk_at(database, Some(&snapshot), space, &[range], order, limit);
            page.inspect(|page| inner.note_page(space, page))
        })
    }
}

impl Drop for RocksSnapshot {
    fn drop(&mut self) {
        if let Some(database) = self.inner.database.load().as_ref() {
            database.release_snapshot(self.number);
        }
    }
}
