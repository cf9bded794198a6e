//! Makes the data on disk fit this node's roles in a cluster state: which vnodes stay, which are dropped, and
//! which begin to be received (correctness, section 7, rules 7, 15 and 17).

use std::collections::BTreeSet;

use crate::layout::Layout;
use crate::transfer::incoming::TakenIn;
use crate::transfer::{Transfer, incoming};
use starling_protocol::cluster::Former;
use starling_protocol::cluster::Moves;
use starling_storage::CommitError;
use starling_storage::ReadError;
use starling_storage::schema::{MetaKey, begin_with_vnode, parse_vnode_key, vnode_range};
use starling_storage::{Batch, KeyRange, Space, Syncing};
use starling_types::{Bucket, VnodeId};

/// Why a node could not take up its roles in a layout.
#[derive(Debug, thiserror::Error)]
pub enum RolesError {
    #[error("{0}")]
    Write(#[from] CommitError),
    #[error("{0}")]
    Read(#[from] ReadError),
}

impl Transfer {
    /// Makes the data on disk fit this node's roles in a layout. Drops unneeded vnodes, and clears the destinations of
    /// transfers that have not begun yet. If the node is serving, the caller must block all record changes with
    /// `close_gate`.
    ///
    /// To find vnodes to drop, this checks the previous layout `before` and the in-memory state, but does not scan the
    /// disk. At a start, pass the result of [`Transfer::find_unkept`] as `found`.
    pub(crate) async fn work_out_roles(
        &self,
        layout: &Layout,
        found: BTreeSet<VnodeId>,
        before: Option<&Layout>,
    ) -> Result<(), RolesError> {
        self.replica.register_buckets(layout);
        if before.is_none() {
            self.replica.skip_scans_if_empty().await?;
        }
        let own: BTreeSet<VnodeId> = layout.own_vnodes().into_iter().collect();
        let transition = layout.state.transition_id();
        let kept = self.kept_vnodes(layout);
        let mut dropped = found;
        dropped.extend(self.replica.vnodes.known());
        dropped.extend(self.replica.trees.known());
        let mut held_before: BTreeSet<VnodeId> = BTreeSet::new();
        held_before.extend(before.into_iter().flat_map(Layout::own_vnodes));
        held_before.extend(before.into_iter().flat_map(Layout::next_vnodes));
        for vnode in held_before.difference(&kept) {
            if !dropped.contains(vnode) && self.disposal.holds_records(*vnode).await? {
                dropped.insert(*vnode);
            }
        }
        dropped.retain(|vnode| !kept.contains(vnode));
        let mut batch = Batch::default();
        dropped.iter().for_each(|vnode| self.disposal.add_drop(&mut batch, *vnode));
        for (vnode, _) in self.incoming.all().filter(|(_, taken)| Some(taken.by) != transition) {
            batch.delete(Space::Meta, MetaKey::TakeIn(vnode));
        }
        let comes: Vec<Bucket> = Moves::of(&layout.state).buckets_now();
        let fresh = self.to_begin(layout, &comes);
        let mut has_emptied = false;
        for (vnode, taken) in &fresh {
            incoming::put(&mut batch, *vnode, taken);
            for bucket in comes.iter().filter(|_| own.contains(vnode)) {
                if layout.state.next_factor_of(bucket) == vnode.table {
                    let partitions = layout.state.partitions;
                    has_emptied |=
                        self.disposal.empty_of(&mut batch, *vnode, bucket, partitions).await?;
                }
            }
        }
        let begun: Vec<VnodeId> = fresh.iter().map(|(vnode, _)| *vnode).collect();
        self.replica.feeds.adopt(&mut batch, layout, before, &begun);
        // Skip the fsync if the batch only records transfer progress. The fsync of a vnode's first record covers its
        // progress too. If a crash comes earlier, the progress is simply written again.
        let syncing = match dropped.is_empty() && !has_emptied {
            true => Syncing::Later,
            false => Syncing::Always,
        };
        if !batch.is_empty() {
            self.disposal.commit_drops(batch, &dropped, syncing).await?;
        }
        self.incoming.keep(transition);
        for (vnode, taken) in fresh {
            match kept.contains(&vnode) && !own.contains(&vnode) {
                true => self.incoming.set(vnode, taken),
                false => self.incoming.begin_empty(vnode, taken),
            }
        }
        Ok(())
    }

    /// The vnodes whose transfer to this node has yet to begin. Each is either new here, or gets the keys of a bucket
    /// whose n changes (`comes`).
    fn to_begin(&self, layout: &Layout, comes: &[Bucket]) -> Vec<(VnodeId, TakenIn)> {
        let Some(transition) = layout.state.transition_id() else { return Vec::new() };
        let own: BTreeSet<VnodeId> = layout.own_vnodes().into_iter().collect();
        let takes_buckets = |vnode: &VnodeId| {
            comes.iter().any(|bucket| layout.state.next_factor_of(bucket) == vnode.table)
        };
        let is_fresh = |vnode: &VnodeId| {
            let is_received = !own.contains(vnode) || takes_buckets(vnode);
            is_received && self.incoming.begun_by(*vnode) != Some(transition)
        };
        let next: BTreeSet<VnodeId> = layout.next_vnodes().into_iter().collect();
        let fresh = next.into_iter().filter(is_fresh);
        fresh.map(|vnode| (vnode, TakenIn::new(transition))).collect()
    }

    /// The vnodes whose data stays here in a layout: this node holds them, is receiving them, or has yet to hand them
    /// over.
    pub(crate) fn kept_vnodes(&self, layout: &Layout) -> BTreeSet<VnodeId> {
        let me = layout.this();
        let transition = layout.state.transition_id();
        let is_of_me = |former: &&Former| {
            former.node == me.id && former.incarnation == me.incarnation && former.bucket.is_none()
        };
        let is_being_received = |vnode: &VnodeId| {
            self.incoming.begun_by(*vnode) == transition || is_resumed(layout, *vnode)
        };
        let mut kept: BTreeSet<VnodeId> = layout.own_vnodes().into_iter().collect();
        kept.extend(layout.next_vnodes().into_iter().filter(is_being_received));
        let former = layout.state.former.iter().filter(is_of_me);
        kept.extend(former.flat_map(|former| {
            let vnode = |partition: &_| VnodeId { table: former.table, partition: *partition };
            former.partitions.iter().map(vnode)
        }));
        kept
    }

    /// Scans the disk for vnodes that this node has records or digests of, but should not keep in this layout.
    pub(crate) async fn find_unkept(
        &self,
        layout: &Layout,
    ) -> Result<BTreeSet<VnodeId>, RolesError> {
        let kept = self.kept_vnodes(layout);
        let mut found = BTreeSet::new();
        for space in [Space::Records, Space::Trees] {
            let mut cursor = self.disk.store.cursor(space, KeyRange::all());
            while let Some((key, _)) = cursor.next_entry().await? {
                let Some(vnode) = parse_vnode_key(begin_with_vnode(&key)) else { continue };
                if !kept.contains(&vnode) {
                    found.insert(vnode);
                }
                cursor.skip_to(behind(end_of_run(&kept, vnode)));
            }
        }
        Ok(found)
    }
}

/// Whether this node receives a vnode that it still has from an earlier layout.
pub(super) fn is_resumed(layout: &Layout, vnode: VnodeId) -> bool {
    let me = layout.this();
    let transition = layout.state.transition.as_ref();
    transition.into_iter().flat_map(|transition| &transition.resumed).any(|former| {
        (&former.node, former.incarnation) == (&me.id, me.incarnation)
            && former.bucket.is_none()
            && former.has(vnode)
    })
}

/// Follows consecutive partitions from `first` for as long as they are in `set`, and returns the last one. Returns
/// `first` if it is not in the set.
fn end_of_run(set: &BTreeSet<VnodeId>, first: VnodeId) -> VnodeId {
    let run = set.range(first..).zip(first.partition.get()..).take_while(|(vnode, partition)| {
        vnode.table == first.table && vnode.partition.get() == *partition
    });
    run.last().map_or(first, |(vnode, _)| *vnode)
}

/// The first key after all keys of a vnode.
fn behind(vnode: VnodeId) -> bytes::Bytes {
    vnode_range(vnode).end.expect("a vnode's range has an end")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::end_of_run;
    use starling_types::{PartitionId, ReplicationFactor, VnodeId};

    fn vnode(n: u8, partition: u32) -> VnodeId {
        let table = ReplicationFactor::new(n).expect("a factor");
        VnodeId { table, partition: PartitionId::new(partition) }
    }

    #[test]
    fn a_run_ends_before_the_first_vnode_that_is_not_in_the_set() {
        let set: BTreeSet<VnodeId> = [(3, 0), (3, 1), (3, 2), (3, 5), (5, 3), (5, 6)]
            .map(|(n, partition)| vnode(n, partition))
            .into();
        for (first, last) in [
            (vnode(3, 0), vnode(3, 2)),
            (vnode(3, 1), vnode(3, 2)),
            (vnode(3, 5), vnode(3, 5)),
            (vnode(5, 3), vnode(5, 3)),
            // Vnodes outside the set.
            (vnode(1, 4), vnode(1, 4)),
            (vnode(3, 4), vnode(3, 4)),
            (vnode(5, 7), vnode(5, 7)),
        ] {
            assert_eq!(end_of_run(&set, first), last, "{first}");
        }
    }
}
