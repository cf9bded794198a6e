//! Creates index rows for records that were stored before the index was declared.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::rows::IndexedKey;
use super::upkeep::IndexWork;
use super::{FORMAT, RowBudget};
use crate::layout::Place;
use crate::replica::edit::ChangeOptions;
use crate::replica::holdings::resumed;
use crate::runtime::instruments::PlantedBug;
use starling_protocol::causality::{DecodeError, Record};
use starling_protocol::index::DeclaredIndex;
use starling_storage::schema::{IndexRows, parse_record_key};
use starling_storage::{Batch, KeyRange, ScanLimit, Space, Syncing, frame};
use starling_types::{Bucket, Order};

/// How many records are locked and indexed in one batch.
const AT_ONCE: ScanLimit = ScanLimit { entries: 128, bytes: 1 << 20 };

impl IndexWork<'_> {
    /// Indexes the first records in `left`, and advances `left` past them. Returns their size in bytes.
    ///
    /// The first scan finds the keys to lock, and the second one reads their records. A key that only the second scan
    /// finds was written in between, and already has its rows. Scans don't evict clients' data from the caches.
    pub(super) async fn build_on(
        &self,
        bucket: &Bucket,
        index: &DeclaredIndex,
        left: &mut Vec<KeyRange>,
    ) -> anyhow::Result<u64> {
        let replica: &Arc<_> = self.replica;
        let scan =
            || replica.disk.store.walk(Space::Records, left.clone(), Order::Ascending, AT_ONCE);
        let first = scan().await?;
        let keys: BTreeSet<Bytes> = first.entries.iter().map(|(key, _)| key.clone()).collect();
        let guard = self.lock(bucket, keys.iter()).await?;
        let is_planted = replica.runtime.instruments.has(PlantedBug::BuildOutsideTheLock);
        let second = if is_planted { first.clone() } else { scan().await? };
        let mut batch = Batch::default();
        let mut bytes = 0;
        let mut budget = RowBudget::new(AT_ONCE.entries);
        let terms = ChangeOptions::default();
        let mut next = first.next.into_iter().chain(second.next).min();
        for (key, stored) in second.entries.into_iter().filter(|(key, _)| keys.contains(key)) {
            if budget.is_spent() {
                next = next.into_iter().chain([key]).min();
                break;
            }
            let Ok((vnode, path)) = parse_record_key(&key) else { continue };
            let place = Place::new(vnode, path);
            bytes += stored.len() as u64;
            match Record::from_stored_bytes(stored) {
                Ok(record) => {
                    let layout = self.layout;
                    let indexes = std::slice::from_ref(index);
                    let key = IndexedKey { replica, layout, place: &place, indexes };
                    let values = [Vec::new(), key.values_of(&record).await];
                    batch.append(key.change(values, &mut budget, &terms).await?.batch);
                }
                Err(newer @ DecodeError::NewerFormat { .. }) => return Err(newer.into()),
                Err(_) => replica.put_into_quarantine(&place, &guard, Syncing::Always).await?,
            }
        }
        batch.put(Space::Index, IndexRows(index.id).progress(), frame::encode(FORMAT, &next));
        replica.disk.commit(batch, Syncing::Later).await?;
        let mut state = replica.indexes.state.lock();
        state.builds.insert(index.id, next.clone());
        if next.is_none() {
            state.unbuilt.remove(&index.id);
        }
        *left = next.map_or_else(Vec::new, |next| resumed(std::mem::take(left), next));
        Ok(bytes)
    }
}
