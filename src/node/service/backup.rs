//! The node's part in a backup: it suspends removals (a *hold*), and reports which of its replicas are complete.

use std::collections::BTreeMap;

use crate::Node;
use starling_api::checkpoints::{HoldView, SavedTable};
use starling_protocol::exact::MemberId;
use starling_protocol::operation::OperationError;
use starling_types::{BackupId, Bucket, GroupId, ReplicationFactor, VnodeId};

/// A node's part in an exact bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExactMembership {
    pub bucket: Bucket,
    pub group: GroupId,
    /// `None` unless the node is a member with a complete copy.
    pub member: Option<MemberId>,
}

impl Node {
    /// Suspends purges, and the deletion of delivered hints and moved vnodes. The hold lasts for a minute, or until
    /// [`Node::end_hold`].
    ///
    /// # Errors
    /// The node does not serve, has too many holds, or its disk fails.
    pub async fn begin_hold(&self, id: BackupId) -> Result<(), OperationError> {
        let at = self.layout.serving()?.stamp;
        if !self.replica.holds.begin(id, at).await {
            return Err(OperationError::Overloaded);
        }
        // Flush the store, because a removal that began before the hold may still be queued.
        let synced = self.disk.store.sync().await;
        synced.map_err(|error| OperationError::NotReady(format!("its disk fails: {error}")))
    }

    /// Describes a hold that is still intact. `None` if it has ended, or if the cluster state has changed.
    pub fn hold(&self, id: BackupId) -> Option<HoldView> {
        let layout = self.layout.serving().ok()?;
        Some(HoldView {
            other_holds: self.replica.holds.beside(id, &layout.stamp)? as u64,
            node: self.runtime.settings.id.clone(),
            cluster_id: layout.state.cluster.to_string(),
            epoch: layout.state.epoch.get(),
        })
    }

    /// The machine's wall clock in ms since 1970, even if the other nodes outvote it.
    pub fn own_clock_ms(&self) -> u64 {
        self.runtime.clock.wall_ms()
    }

    /// When the cluster's last complete backup ended, in ms since 1970.
    pub fn last_backup_ms(&self) -> Option<u64> {
        self.layout.get()?.state.features.last_backup_ms()
    }

    /// Ends a hold, if it exists.
    pub fn end_hold(&self, id: BackupId) {
        self.replica.holds.end(id);
    }

    /// For each table of the ring, the partitions for which this node has a complete replica.
    ///
    /// # Errors
    /// The node does not serve.
    pub fn complete_replicas(&self) -> Result<Vec<SavedTable>, OperationError> {
        let layout = self.layout.serving()?;
        let is_complete = |vnode: &VnodeId| {
            !self.replica.vnodes.is_incomplete(*vnode)
                && !self.replica.quarantine.has_any_of(*vnode)
        };
        let mut own: BTreeMap<_, Vec<u32>> = BTreeMap::new();
        for vnode in layout.own_vnodes().into_iter().filter(is_complete) {
            own.entry(vnode.table).or_default().push(vnode.partition.get());
        }
        let state = &layout.state;
        let tables = ReplicationFactor::all().filter_map(|n| {
            let table = state.table(n)?;
            let replicas = state.partitions.iter().map(|it| table.replica_count(it)).max()?;
            let complete = own.remove(&n).unwrap_or_default();
            Some(SavedTable { n: n.get(), replicas: replicas as u8, complete })
        });
        Ok(tables.collect())
    }

    /// Lists the exact buckets that are not being dropped. Each result has the bucket's Raft group, and this node's
    /// member id if this node has a complete copy of the bucket.
    ///
    /// # Errors
    /// The node does not serve.
    pub fn complete_members(&self) -> Result<Vec<ExactMembership>, OperationError> {
        let layout = self.layout.serving()?;
        let features = &layout.state.features;
        let kept = features.exact_buckets().filter(|(bucket, _)| !features.is_dropping(bucket));
        let all = kept.map(|(bucket, group)| ExactMembership {
            bucket: bucket.clone(),
            group: group.id,
            member: self.exact.complete_member(&layout, bucket),
        });
        Ok(all.collect())
    }
}
