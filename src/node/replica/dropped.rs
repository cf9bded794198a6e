//! Removes this node's records of dropped buckets, and remembers which drops it has carried out (correctness, section 14).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context as _, ensure};
use bytes::Bytes;

use crate::layout::{Layout, Place};
use crate::replica::holdings::{PAGE, resumed};
use crate::replica::holds::HELD;
use crate::replica::{Disposal, Replica};
use crate::runtime::instruments::PlantedBug;
use starling_protocol::causality::Outline;
use starling_protocol::cluster::ClusterState;
use starling_storage::schema::{bucket_range, parse_record_key};
use starling_storage::{Batch, CommitError, KeyRange, ScanLimit, Space};
use starling_types::{ActorId, Bucket, Order, VnodeId};

/// How many records one batch removes. Keys share locks, so writes to other buckets may have to wait for the batch.
const REMOVED_TOGETHER: usize = 256;

/// The sweep passes this many entries of the store in the time in which one record is removed by its key.
const SWEPT_FOR_EACH_REMOVED: u64 = 200;

/// How many of the last drops a start checks for space that is still to be freed.
const DROPS_FREED_AT_START: u64 = 16;

impl Replica {
    /// The number of the last drop that this directory has carried out.
    pub(crate) fn last_drop(&self) -> u64 {
        self.last_drop.load(Ordering::SeqCst)
    }

    /// Whether this data directory missed a drop that has finished in `state`. If so, the directory is an old copy.
    pub(crate) fn lacks_a_drop(&self, state: &ClusterState) -> bool {
        self.last_drop() < state.features.drops().finished()
            && !self.runtime.instruments.has(PlantedBug::OldCopyKeepsBucket)
    }

    /// Stores the number of the drop that `next` has added, if this node has nothing to remove. That is so if a bucket
    /// was set up without some other nodes, while it was closed and empty here (correctness, section 10, rule 8).
    pub(crate) async fn skips_drop(
        self: &Arc<Self>,
        present: &Layout,
        next: &ClusterState,
    ) -> Result<bool, CommitError> {
        let drops = next.features.drops();
        let Some(&[bucket]) = drops.since(self.last_drop()).as_deref() else { return Ok(false) };
        let is_empty = present.state.features.closed().any(|closed| closed == bucket)
            && !self.sending.has_key_of(bucket)
            && self.holdings(&present.stamp, bucket).await == Ok(None);
        if is_empty {
            self.note_drop(drops.finished()).await?;
        }
        Ok(is_empty)
    }

    /// Stores the number of a drop. The fsync also makes the removals before it durable.
    pub(crate) async fn note_drop(&self, number: u64) -> Result<(), CommitError> {
        self.disk.directory().note_drop(number).await?;
        self.last_drop.store(number, Ordering::SeqCst);
        Ok(())
    }

    /// Removes all records of a bucket from all tables, and its keys from the quarantine. No record of the bucket may be
    /// written meanwhile. Calls `progress` with the numbers of finished vnodes and of all.
    pub(crate) async fn remove_records_of(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        bucket: &Bucket,
        progress: impl Fn(usize, usize),
    ) -> anyhow::Result<()> {
        let ranges = self.ranges_of(bucket).await?;
        let mut left = ranges.clone();
        let all = left.len();
        let mut removed = 0;
        let limit = ScanLimit { bytes: self.runtime.instruments.page_bytes(PAGE.bytes), ..PAGE };
        while !left.is_empty() {
            progress(all - left.len(), all);
            let expected = removed * left.len() / (all - left.len()).max(1);
            if self.prefers_ranges(layout, bucket, expected) {
                self.remove_ranges(layout, bucket, left).await?;
                break;
            }
            let page = self
                .disk
                .store
                .walk(Space::Outlines, left.clone(), Order::Ascending, limit)
                .await?;
            let places = self.raise_floors_above(&page.entries).await?;
            self.remove(layout, &places).await?;
            removed += places.len();
            left = page.next.map_or_else(Vec::new, |next| resumed(left, next));
        }
        if removed > 0 {
            self.disk.store.note_dropped(Space::Records, ranges);
        }
        let mut quarantined = self.quarantine.places();
        quarantined.retain(|place| place.path.bucket == *bucket);
        self.remove(layout, &quarantined).await
    }

    /// Has the store free the space of the last dropped buckets, which a restart may have kept it from. Skips a bucket
    /// that has records again, because the store would take those for garbage.
    pub(crate) async fn free_last_drops(&self, state: &ClusterState) {
        let drops = state.features.drops();
        let last = drops.since(drops.finished().saturating_sub(DROPS_FREED_AT_START));
        for bucket in last.unwrap_or_default() {
            let Ok(ranges) = self.ranges_of(bucket).await else { return };
            let first = self.disk.store.walk(
                Space::Outlines,
                ranges.clone(),
                Order::Ascending,
                ScanLimit::ONE,
            );
            if !ranges.is_empty() && first.await.is_ok_and(|page| page.entries.is_empty()) {
                self.disk.store.note_dropped(Space::Records, ranges);
            }
        }
    }

    /// Whether this many records of a bucket are better removed by ranges. The sweep then reads all digests of the node.
    fn prefers_ranges(&self, layout: &Layout, bucket: &Bucket, records: usize) -> bool {
        let features = &layout.state.features;
        // The end of a drop removes these rows as a whole.
        let keeps_rows = !features.is_dropping(bucket)
            && (features.feed(bucket).is_some() || !features.indexes(bucket).is_empty());
        !keeps_rows
            && records as u64 * SWEPT_FOR_EACH_REMOVED > self.disk.store.statistics().estimated_keys
    }

    /// Removes the records in some ranges of a bucket without reading them (correctness, section 14, rule 9).
    async fn remove_ranges(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        bucket: &Bucket,
        ranges: Vec<KeyRange>,
    ) -> anyhow::Result<()> {
        let mut vnodes = Vec::new();
        let mut batch = Batch::default();
        for range in ranges {
            let page = self.disk.store.scan(Space::Outlines, range, ScanLimit::ONE).await?;
            let Some((key, _)) = page.entries.first() else { continue };
            let (vnode, _) = parse_record_key(key)?;
            for space in [Space::Records, Space::Deletes] {
                batch.delete_prefix(space, bucket_range(vnode, bucket).start);
            }
            vnodes.push(vnode);
        }
        if !self.runtime.instruments.has(PlantedBug::ActorKeptAfterRangeDrop) {
            self.vnodes.retire_for_good(&vnodes).await?;
        }
        let replica = Arc::clone(self);
        let layout = Arc::clone(layout);
        let bucket = bucket.clone();
        let removing = async move {
            let _removal = replica.holds.removal().context(HELD)?;
            // A step of a purge could otherwise write a record back.
            let _gate = replica.locks.close_gate().await;
            replica.layout.with_ring_of(&layout)?;
            let removed = replica.trees.commit_without_digests(batch, &bucket, &vnodes).await;
            replica.sizes.forget_bucket(&bucket);
            Ok(removed?)
        };
        self.runtime.tasks.in_foreground(removing).await
    }

    async fn remove(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        places: &[Place],
    ) -> anyhow::Result<()> {
        for places in places.chunks(REMOVED_TOGETHER) {
            ensure!(!self.runtime.phase.borrow().is_over(), "the node is stopping");
            Disposal::new(self).drop_some(layout, places).await?;
        }
        Ok(())
    }

    /// Makes sure that no dot of these records is minted again, and returns their places.
    async fn raise_floors_above(&self, records: &[(Bytes, Bytes)]) -> anyhow::Result<Vec<Place>> {
        let mut floors: BTreeMap<(VnodeId, ActorId), u64> = BTreeMap::new();
        let mut places = Vec::with_capacity(records.len());
        for (key, stored) in records {
            let (vnode, path) = parse_record_key(key)?;
            places.push(Place::new(vnode, path));
            let Some(minter) = self.vnodes.current(vnode) else { continue };
            match Outline::decode_summary(stored) {
                Ok(record) => {
                    let floor = floors.entry((vnode, minter.actor)).or_default();
                    *floor = record.context().max_counter(minter.actor).max(*floor);
                }
                // The dots of a damaged record are unknown, so no floor is safe. Retire the actor instead.
                Err(_) => self.vnodes.retire_for_good(&[vnode]).await?,
            }
        }
        if !self.runtime.instruments.has(PlantedBug::FloorNotRaised) {
            self.vnodes.raise_floors(&floors).await?;
        }
        Ok(places)
    }
}
