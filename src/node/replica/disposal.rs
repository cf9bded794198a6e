//! Drops data for which this node is no longer a replica: single records, buckets, whole vnodes.

use std::sync::Arc;

use anyhow::Context as _;

use crate::layout::{Layout, Place};
use crate::replica::Replica;
use crate::replica::edit::{ChangeOptions, Edit, Next, Stored};
use crate::replica::holds::HELD;
use crate::replica::reading::warm_with_rows;
use crate::replica::tree_entry::{TreeEntry, leaf_of};
use crate::replica::vnodes::Retirement;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::Refusal;
use starling_protocol::causality::Outline;
use starling_protocol::merkle::Shape;
use starling_storage::ScanLimit;
use starling_storage::schema::{
    MetaKey, bucket_range, dated_key, dated_of, dated_prefix, parse_noted_key, parse_record_key,
    tree_key, vnode_key, vnode_range,
};
use starling_storage::{Batch, CommitError, ReadError, Space, Syncing};
use starling_types::{Bucket, PartitionCount, VnodeId};

/// The page size for scanning records left over from an earlier layout.
const LEFT_OVER: ScanLimit = ScanLimit { entries: 4_096, bytes: 4 << 20 };

/// How many leftovers a comparison drops in one batch.
const LEFTOVERS_AT_ONCE: usize = 64;

/// Removes a record.
struct Drop;

impl Edit for Drop {
    type Refused = Refusal;

    fn next(self, _now: &Stored) -> Result<Next, Refusal> {
        Ok(Next::Remove)
    }
}

pub(crate) struct Disposal {
    replica: Arc<Replica>,
}

impl Disposal {
    pub(crate) fn new(replica: &Arc<Replica>) -> Self {
        Self { replica: Arc::clone(replica) }
    }

    /// Drops a record if it is a leftover: its key does not belong to its vnode, and no other node needs it. A
    /// rolled-back disk may have such records from an earlier layout. Returns whether the record was a leftover.
    pub(crate) async fn drop_if_left_over(&self, place: &Place) -> bool {
        let Some(layout) = self.replica.layout.get().filter(|layout| is_left_over(layout, place))
        else {
            return false;
        };
        match self.drop_one(&layout, place).await {
            Ok(()) => {
                tracing::warn!(key = ?place.path, vnode = %place.vnode, "dropped a record left over from an earlier layout")
            }
            Err(error) => {
                tracing::error!(key = ?place.path, %error, "could not drop a record left over from an earlier layout")
            }
        }
        true
    }

    /// Drops the leftovers among these records, and returns the others. Other replicas would refuse leftovers for ever.
    pub(crate) async fn without_leftovers(&self, places: Vec<Place>) -> Vec<Place> {
        let Some(layout) = self.replica.layout.get() else { return places };
        let (leftovers, others): (Vec<Place>, Vec<Place>) =
            places.into_iter().partition(|place| is_left_over(&layout, place));
        for some in leftovers.chunks(LEFTOVERS_AT_ONCE) {
            if let Err(error) = self.drop_some(&layout, some).await {
                tracing::warn!(%error, "could not drop records left over from an earlier layout");
                break;
            }
        }
        others
    }

    /// Drops one record, whose index entries may be wrong.
    pub(crate) async fn drop_one(&self, layout: &Arc<Layout>, place: &Place) -> anyhow::Result<()> {
        let terms = ChangeOptions { verify: true, ..ChangeOptions::at(layout.stamp) };
        self.drop_by(terms, std::slice::from_ref(place)).await
    }

    /// Drops records in one batch. Skips the check of their index entries, which would sort a memtable for each key.
    pub(crate) async fn drop_some(
        &self,
        layout: &Arc<Layout>,
        places: &[Place],
    ) -> anyhow::Result<()> {
        warm_with_rows(&self.replica, places.iter()).await;
        let drop_all = |layout: Arc<Layout>| self.drop_by(ChangeOptions::at(layout.stamp), places);
        self.replica.layout.in_ring_of(layout, drop_all).await
    }

    async fn drop_by(&self, terms: ChangeOptions, places: &[Place]) -> anyhow::Result<()> {
        let replica = Arc::clone(&self.replica);
        let edits: Vec<(Place, Drop)> = places.iter().map(|place| (place.clone(), Drop)).collect();
        let dropping = async move {
            let _removal = replica.holds.removal().context(HELD)?;
            let (dropped, done) = replica.change_all(edits, &terms).await;
            done.await?;
            dropped.into_iter().try_for_each(|dropped| Ok(dropped.map(drop)?))
        };
        self.replica.runtime.tasks.in_foreground(dropping).await
    }

    /// Adds the removal of a bucket's data in a vnode to the batch. A rolled-back disk may have such data from an
    /// earlier layout. Returns whether there was any. The caller must block all record changes with `close_gate`.
    pub(crate) async fn empty_of(
        &self,
        batch: &mut Batch,
        vnode: VnodeId,
        bucket: &Bucket,
        partitions: PartitionCount,
    ) -> Result<bool, ReadError> {
        let mut has_emptied = false;
        let mut has_damaged = false;
        let mut cursor =
            self.replica.disk.store.cursor(Space::Outlines, bucket_range(vnode, bucket));
        while let Some(entries) = cursor.next_page(LEFT_OVER).await? {
            for (key, stored) in &entries {
                let Ok((_, path)) = parse_record_key(key) else { continue };
                let leaf = leaf_of(Shape::of(partitions), &path);
                let record = Outline::decode_summary(stored).ok();
                has_damaged |= record.is_none();
                if let Some(TreeEntry::Dated(_, dates)) = record.as_ref().map(TreeEntry::of) {
                    batch.delete(Space::Deletes, dated_key(dates.from_ms, key));
                    batch.delete(Space::Deletes, dated_key(dates.expiry_ms, key));
                }
                batch.delete(Space::Records, key.clone());
                batch.delete(Space::Deletes, key.clone());
                batch.delete(Space::Quarantine, key.clone());
                batch.delete(Space::Trees, tree_key(vnode, leaf.0, &path));
                self.replica.trees.doubt(vnode);
                has_emptied = true;
            }
        }
        if has_emptied {
            self.replica.sizes.forget(vnode);
            self.replica.indexes.sweep_after(batch);
        }
        if has_damaged {
            self.forget_dates_of(batch, vnode, bucket).await?;
        }
        Ok(has_emptied)
    }

    /// Adds the removal of a bucket's entries in the date indexes to the batch. They have to be searched for, because
    /// the dates of a damaged record can't be read.
    async fn forget_dates_of(
        &self,
        batch: &mut Batch,
        vnode: VnodeId,
        bucket: &Bucket,
    ) -> Result<(), ReadError> {
        let mut cursor = self.replica.disk.store.cursor(Space::Deletes, dated_of(vnode));
        while let Some(entries) = cursor.next_page(LEFT_OVER).await? {
            for (key, _) in entries {
                if parse_noted_key(&key).is_ok_and(|noted| noted.path.bucket == *bucket) {
                    batch.delete(Space::Deletes, key);
                }
            }
        }
        Ok(())
    }

    /// Permanently drops the actors and data of vnodes in one batch. The caller must block all record changes with
    /// `close_gate`.
    pub(crate) async fn drop_vnodes(&self, vnodes: &[VnodeId]) -> Result<(), CommitError> {
        let mut batch = Batch::default();
        vnodes.iter().for_each(|vnode| self.add_drop(&mut batch, *vnode));
        self.commit_drops(batch, vnodes, Syncing::Always).await
    }

    /// Commits a batch that drops vnodes, and clears their in-memory state. If the batch fails but may have been
    /// applied, marks their trees for a rebuild and retires their actors. Neither can be trusted then, and this node
    /// may be assigned the vnodes again before it retries the drop.
    pub(crate) async fn commit_drops<'a>(
        &self,
        batch: Batch,
        vnodes: impl IntoIterator<Item = &'a VnodeId>,
        syncing: Syncing,
    ) -> Result<(), CommitError> {
        let vnodes = vnodes.into_iter();
        match self.replica.disk.commit(batch, syncing).await {
            Ok(()) => vnodes.for_each(|vnode| self.forget(*vnode)),
            Err(error) => {
                if error.may_be_applied() {
                    vnodes.for_each(|vnode| {
                        self.replica.trees.doubt(*vnode);
                        // This also registers the vnode, so that its drop is retried.
                        self.replica.retire(*vnode, Retirement::FailedBatch);
                    });
                }
                return Err(error);
            }
        }
        Ok(())
    }

    /// Adds to a batch the removal of a vnode: its data and its actor.
    pub(crate) fn add_drop(&self, batch: &mut Batch, vnode: VnodeId) {
        let prefix = vnode_key(vnode);
        for space in [Space::Records, Space::Trees, Space::Deletes, Space::Quarantine] {
            batch.delete_prefix(space, prefix.clone());
        }
        batch.delete_prefix(Space::Deletes, dated_prefix(vnode));
        if !self.replica.runtime.instruments.has(PlantedBug::ActorKeptOnReacquisition) {
            batch.delete(Space::Vnodes, prefix);
        }
        batch.delete(Space::Meta, MetaKey::TakeIn(vnode));
        batch.delete(Space::Meta, MetaKey::Refill(vnode));
        self.replica.indexes.sweep_after(batch);
    }

    /// Clears the in-memory state of a vnode that was dropped on disk.
    pub(crate) fn forget(&self, vnode: VnodeId) {
        tracing::debug!(%vnode, "dropped a vnode");
        if !self.replica.runtime.instruments.has(PlantedBug::ActorKeptOnReacquisition) {
            self.replica.vnodes.forget(vnode);
        }
        self.replica.quarantine.forget(vnode);
        self.replica.trees.forget(vnode);
        self.replica.sizes.forget(vnode);
    }

    /// Whether any record of a vnode is stored here.
    pub(crate) async fn holds_records(&self, vnode: VnodeId) -> Result<bool, ReadError> {
        let page = self
            .replica
            .disk
            .store
            .scan(Space::Outlines, vnode_range(vnode), ScanLimit::ONE)
            .await?;
        Ok(!page.entries.is_empty())
    }
}

/// Whether a record is misplaced: its vnode is not the key's current or next vnode, and is not waiting to be dropped.
pub(crate) fn is_left_over(layout: &Layout, place: &Place) -> bool {
    let state = &layout.state;
    let is_placed = state.vnode_of(&place.path) == place.vnode
        || state.next_vnode_of(&place.path) == place.vnode;
    !is_placed && !is_to_be_dropped(layout, place)
}

/// Whether this node is a former holder of the record and has yet to drop it.
pub(crate) fn is_to_be_dropped(layout: &Layout, place: &Place) -> bool {
    former_of_this(layout).iter().any(|(vnode, bucket)| {
        *vnode == place.vnode && bucket.as_ref().is_none_or(|b| *b == place.path.bucket)
    })
}

/// The vnodes, or buckets in them, that this node held before and has yet to drop.
pub(crate) fn former_of_this(layout: &Layout) -> Vec<(VnodeId, Option<Bucket>)> {
    let me = layout.this();
    let former = layout.state.former.iter();
    let mine = former.filter(|f| f.node == me.id && f.incarnation == me.incarnation);
    let is_whole = |vnode: VnodeId| mine.clone().any(|f| f.bucket.is_none() && f.has(vnode));
    let all = mine.clone().flat_map(|former| {
        former.partitions.iter().map(|partition| {
            let vnode = VnodeId { table: former.table, partition: *partition };
            (vnode, former.bucket.clone())
        })
    });
    // A bucket needs no entry of its own if its whole vnode is dropped.
    all.filter(|(vnode, bucket)| bucket.is_none() || !is_whole(*vnode)).collect()
}
