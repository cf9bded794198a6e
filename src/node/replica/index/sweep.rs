//! Removes stale index rows, which no longer match their records. They cost time but never change a result, because a
//! query reads the record of each match.
//!
//! Rows are sorted by term, so the rows of a dropped vnode can't be deleted by a range.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::rows::IndexedKey;
use super::upkeep::IndexWork;
use crate::layout::Place;
use crate::replica::holdings::{PAGE, resumed};
use crate::runtime::instruments::PlantedBug;
use starling_protocol::causality::Record;
use starling_protocol::index::{DeclaredIndex, key_at, positions_of};
use starling_storage::schema::IndexRows;
use starling_storage::{Batch, KeyRange, ReadError, ScanLimit, Space, Syncing};
use starling_types::{Bucket, KeyPath, Order, VnodeId};

/// How many rows are checked at once.
const AT_ONCE: ScanLimit = ScanLimit { entries: 128, bytes: 1 << 20 };

/// For each record's storage key: its vnode and path (`Place`), and the index positions of its rows.
type RowsByRecord = BTreeMap<Bytes, (Place, BTreeSet<Bytes>)>;

impl IndexWork<'_> {
    /// Checks the first rows of a range. Returns the row at which to resume, and the bytes of records read.
    pub(super) async fn sweep_on(
        &self,
        bucket: &Bucket,
        index: &DeclaredIndex,
        rest: KeyRange,
    ) -> anyhow::Result<(Option<Bytes>, u64)> {
        let replica = self.replica;
        let page = replica.scan_index(rest, Order::Ascending, AT_ONCE).await?;
        let mut rows = RowsByRecord::new();
        for (row, _) in &page.entries {
            let Some((place, position)) = self.place_of(bucket, row) else {
                replica.indexes.note_damage();
                anyhow::bail!("a row of index {} is damaged", index.name);
            };
            rows.entry(place.key().clone()).or_insert((place, BTreeSet::new())).1.insert(position);
        }
        // Check without locks first: most rows are correct, and clients should not wait for that check.
        let bytes = self.keep_stale(index, &mut rows).await?;
        if !rows.is_empty() {
            let _guard = self.lock(bucket, rows.keys()).await?;
            if !replica.runtime.instruments.has(PlantedBug::SweepOutsideTheLock) {
                self.keep_stale(index, &mut rows).await?;
            }
            let mut batch = Batch::default();
            for (place, positions) in rows.values() {
                let stale =
                    positions.iter().map(|it| IndexRows(index.id).row(it, place.vnode.table));
                stale.for_each(|row| batch.delete(Space::Index, row));
            }
            replica.disk.commit(batch, Syncing::Later).await?;
        }
        Ok((page.next, bytes))
    }

    /// The place of a row's record, and the row's position.
    fn place_of(&self, bucket: &Bucket, row: &Bytes) -> Option<(Place, Bytes)> {
        let (position, table) = IndexRows::parse(row)?;
        let path = KeyPath { bucket: bucket.clone(), key: key_at(&position)? };
        let partition = self.layout.state.vnode_of(&path).partition;
        Some((Place::new(VnodeId { table, partition }, path), position))
    }

    /// Keeps only the stale rows in `rows`. Returns the bytes of records read.
    async fn keep_stale(
        &self,
        index: &DeclaredIndex,
        rows: &mut RowsByRecord,
    ) -> Result<u64, ReadError> {
        let store = &self.replica.disk.store;
        let mut bytes = 0;
        let mut left: Vec<KeyRange> = rows.keys().cloned().map(KeyRange::only).collect();
        while !left.is_empty() {
            let page = store.walk(Space::Records, left.clone(), Order::Ascending, PAGE).await?;
            for (key, stored) in page.entries {
                let Some((place, positions)) = rows.get_mut(&key) else { continue };
                bytes += stored.len() as u64;
                let Ok(record) = Record::from_stored_bytes(stored) else {
                    // A record that can't be read keeps its rows.
                    positions.clear();
                    continue;
                };
                let replica = &**self.replica;
                let layout = self.layout;
                let indexes = &[][..];
                let values =
                    IndexedKey { replica, layout, place, indexes }.values_of(&record).await;
                let values = values.iter().map(|indexed| &indexed.value);
                for own in positions_of(values, &place.path.key, &index.definition) {
                    positions.remove(&own);
                }
            }
            left = page.next.map_or_else(Vec::new, |next| resumed(left, next));
        }
        rows.retain(|_, (_, positions)| !positions.is_empty());
        Ok(bytes)
    }
}
