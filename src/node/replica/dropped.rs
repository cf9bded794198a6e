//! Removes this node's records of dropped buckets, and remembers which drops it has carried out (correctness, section 14).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::ensure;
use bytes::Bytes;

use crate::layout::{Layout, Place};
use crate::replica::holdings::{PAGE, resumed};
use crate::replica::{Disposal, Replica};
use crate::runtime::instruments::PlantedBug;
use starling_protocol::causality::Summary;
use starling_protocol::cluster::ClusterState;
use starling_storage::schema::parse_record_key;
use starling_storage::{CommitError, Space};
use starling_types::{ActorId, Bucket, Order, VnodeId};

/// How many records one batch removes. Keys share locks, so writes to other buckets may have to wait for the batch.
const REMOVED_TOGETHER: usize = 256;

impl Replica {
    /// The number of the last drop that this directory has carried out.
    pub fn last_drop(&self) -> u64 {
        self.last_drop.load(Ordering::SeqCst)
    }

    /// Whether this data directory missed a drop that has finished in `state`. If so, the directory is an old copy.
    pub fn lacks_a_drop(&self, state: &ClusterState) -> bool {
        self.last_drop() < state.features.drops().finished()
            && !self.runtime.instruments.has(PlantedBug::OldCopyKeepsBucket)
    }

    /// Stores the number of the drop that `next` has added, if this node has nothing to remove. That is so if a bucket
    /// was set up without some other nodes, while it was closed and empty here (correctness, section 10, rule 8).
    pub async fn skips_drop(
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
    pub async fn note_drop(&self, number: u64) -> Result<(), CommitError> {
        self.disk.directory().note_drop(number).await?;
        self.last_drop.store(number, Ordering::SeqCst);
        Ok(())
    }

    /// Removes all records of a bucket from all tables, and its keys from the quarantine. No record of the bucket may be
    /// written meanwhile.
    pub async fn remove_records_of(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        bucket: &Bucket,
    ) -> anyhow::Result<()> {
        let mut left = self.ranges_of(bucket).await?;
        while !left.is_empty() {
            let page =
                self.disk.store.walk(Space::Records, left.clone(), Order::Ascending, PAGE).await?;
            let places = self.raise_floors_above(&page.entries).await?;
            self.remove(layout, &places).await?;
            left = page.next.map_or_else(Vec::new, |next| resumed(left, next));
        }
        let mut quarantined = self.quarantine.places();
        quarantined.retain(|place| place.path.bucket == *bucket);
        self.remove(layout, &quarantined).await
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
            match Summary::from_stored_bytes(stored) {
                Ok(record) => {
                    let floor = floors.entry((vnode, minter.actor)).or_default();
                    *floor = record.context().max_counter(minter.actor).max(*floor);
                }
                // The dots of a damaged record are unknown, so no floor is safe. Retire the actor instead.
                Err(_) => self.vnodes.retire_for_good(vnode).await?,
            }
        }
        if !self.runtime.instruments.has(PlantedBug::FloorNotRaised) {
            self.vnodes.raise_floors(&floors).await?;
        }
        Ok(places)
    }
}
