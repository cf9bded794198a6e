//! A new cluster from copied data directories (correctness, section 11, rule 7).
//!
//! The copied directories (*folders*) form a cluster as new nodes do. The first state inherits buckets, features and
//! tables from the newest state among them. A node may have records of vnodes that it does not hold in the new cluster.
//! The first state lists the node as a former holder of those vnodes, so that it hands the records over before deleting
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::formation::{Founder, FoundingTerms};
use super::{ClusterNode, ClusterState, Former};
use starling_types::{Bucket, NodeId, PartitionId, ReplicationFactor, VnodeId, Weight};

/// The options of `--new-cluster`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewCluster {
    /// Must be the same on all nodes. Restarting with the same name does not create another cluster.
    pub name: String,
    /// Nodes of the old cluster whose folders are left out.
    pub missing: BTreeSet<NodeId>,
    /// Whether to proceed even if the copied directories have different ring layouts, or were copied more than
    /// `gc_grace` apart.
    pub accepts_differences: bool,
}

/// A summary of a copied data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedFolder {
    /// The directory's last state in the old cluster, without addresses.
    pub state: ClusterState,
    /// The vnodes that have records, in ascending order.
    pub held: Vec<VnodeId>,
    /// When the node last heard of a write in the old cluster, in ms since 1970. Unknown below feature level 2.
    pub written_ms: Option<u64>,
}

impl CopiedFolder {
    /// The `written_ms` of a folder whose records may be of an earlier layout than its `state`. Releases that don't know
    /// this value take the folder for very old, so they need consent too.
    pub const OUTDATED: Option<u64> = Some(0);
}

/// A data directory's persistent record of `--new-cluster`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// The operator's options.
    pub asked: NewCluster,
    /// The directory had belonged to another cluster. False for one that was empty.
    pub is_copy: bool,
    /// Kept until all folders are merged.
    pub folder: Option<CopiedFolder>,
}

/// The folders that form a new cluster, by node.
pub type Folders = BTreeMap<NodeId, CopiedFolder>;

/// Why copied folders don't form a cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RenewalError {
    /// These nodes were not found yet. Waiting may help.
    #[error(
        "waiting for the folders of {0}. Start these nodes with the same --new-cluster NAME, and name their addresses \
         in `initial_nodes` or `join`. To go on without them, add `--missing {0}` on every node"
    )]
    Waiting(String),
    /// The other folders form a cluster without this one.
    #[error(
        "this node is not in the newest layout among the folders. To look at its data alone, start it with another \
         --new-cluster NAME, and name all other nodes in --missing. If it was a member of the new cluster already, keep a \
         copy of its folder, and start it once with both --rebuild and --new-cluster: that empties the folder, and refills \
         it from the peers"
    )]
    LeftOut,
    /// The ring changed between the copies, or may have: see [`CopiedFolder::OUTDATED`].
    #[error(
        "the folders of {0} and {1} have different layouts, so a write that moved between nodes may be in no folder, \
         and deleted keys can come back. To merge them all the same, add --accept-differences on every node"
    )]
    OtherLayouts(NodeId, NodeId),
    /// A deletion may have been purged between the copies.
    #[error(
        "the folder of {0} is more than gc_grace older than that of {1}, so deleted keys can come back. To merge them \
         all the same, add --accept-differences on every node"
    )]
    OtherAges(NodeId, NodeId),
}

fn newest<'a>(folders: impl Iterator<Item = &'a CopiedFolder>) -> Option<&'a ClusterState> {
    folders.map(|folder| &folder.state).max_by_key(|state| state.stamp())
}

impl NewCluster {
    /// Computes the founding terms and folders of the new cluster. `found` has the nodes discovered so far, including
    /// `me`.
    ///
    /// # Errors
    /// [`RenewalError`].
    pub fn plan(
        &self,
        me: &NodeId,
        found: &BTreeMap<NodeId, (Founder, CopiedFolder)>,
        gc_grace: Duration,
    ) -> Result<(FoundingTerms, Folders), RenewalError> {
        let (base, needed) = self.needed(me, found);
        if !needed.contains(me) {
            return Err(RenewalError::LeftOut);
        }
        let absent = needed.iter().filter(|id| !found.contains_key(id));
        let absent: Vec<&str> = absent.map(NodeId::as_str).collect();
        if !absent.is_empty() {
            return Err(RenewalError::Waiting(absent.join(",")));
        }
        let folders: Folders = needed.iter().map(|id| (id.clone(), found[id].1.clone())).collect();
        if !self.accepts_differences {
            refuse_differences(&folders, gc_grace)?;
        }
        let mut founders: Vec<Founder> = needed.iter().map(|id| found[id].0.clone()).collect();
        for founder in &mut founders {
            if let Some(node) = base.all_nodes().find(|node| node.id == founder.id) {
                founder.zone = node.zone.clone();
                founder.weight = node.weight;
            }
        }
        if founders.iter().all(|founder| founder.weight == Weight::ZERO) {
            founders.iter_mut().for_each(|founder| founder.weight = Weight::default());
        }
        Ok((FoundingTerms::new(founders, base.partitions, base.replication_factor), folders))
    }

    /// Finds the newest state, and those of its nodes that are not declared missing. The search starts at this node's
    /// state, and moves on to the newest state among the nodes that it lists. Unlisted nodes are ignored, so the result
    /// does not depend on whether they were discovered.
    fn needed<'a>(
        &self,
        me: &NodeId,
        found: &'a BTreeMap<NodeId, (Founder, CopiedFolder)>,
    ) -> (&'a ClusterState, BTreeSet<NodeId>) {
        let mut base = &found[me].1.state;
        loop {
            let ids = base.all_nodes().map(|node| node.id.clone());
            let needed: BTreeSet<NodeId> = ids.filter(|id| !self.missing.contains(id)).collect();
            let folders = needed.iter().filter_map(|id| found.get(id)).map(|(_, folder)| folder);
            match newest(folders).filter(|state| state.stamp() > base.stamp()) {
                Some(state) => base = state,
                None if needed.is_empty() => return (base, [me.clone()].into()),
                None => return (base, needed),
            }
        }
    }
}

fn refuse_differences(folders: &Folders, gc_grace: Duration) -> Result<(), RenewalError> {
    let layout = |state: &ClusterState| (state.layout_version, state.transition_id());
    for (one, older) in folders {
        let is_outdated = older.written_ms == CopiedFolder::OUTDATED;
        for (other, newer) in folders.iter().filter(|(other, _)| *other != one) {
            if is_outdated || layout(&older.state) != layout(&newer.state) {
                return Err(RenewalError::OtherLayouts(one.clone(), other.clone()));
            }
            let apart =
                newer.written_ms.zip(older.written_ms).map(|(new, old)| new.saturating_sub(old));
            if apart.is_some_and(|ms| Duration::from_millis(ms) > gc_grace) {
                return Err(RenewalError::OtherAges(one.clone(), other.clone()));
            }
        }
    }
    Ok(())
}

/// Fills in the parts of the first state that come from the folders. Does nothing without folders.
pub(super) fn inherit(state: &mut ClusterState, folders: &Folders) {
    let Some(base) = newest(folders.values()) else { return };
    state.tables = base.tables_after(&state.nodes, &base.buckets, &BTreeMap::new());
    state.buckets.clone_from(&base.buckets);
    state.features.clone_from(&base.features);
    // Every data directory has a new id, so the Raft groups of exact buckets have lost all their voters.
    state.features.give_up_nodes(true);
    // Forget the other sites: they share their buckets with the old cluster, which may still be running.
    state.features.change_sites(std::mem::take);
    // An older copy may hold names that were empty when the list was made.
    state.features.set_used_names(None);
    // The copies may run without the old cluster's credentials.
    state.features.set_guard(super::Guard { requires_proof: false, ..base.features.guard() });
    let former =
        state.nodes.iter().filter_map(|node| Some(to_push(state, node, folders.get(&node.id)?)));
    let mut former: Vec<Former> = former.flatten().collect();
    former.sort();
    state.former = former;
}

/// The node's data that belongs on other nodes or in other tables in the new state.
fn to_push(state: &ClusterState, node: &ClusterNode, folder: &CopiedFolder) -> Vec<Former> {
    let old = &folder.state;
    let next = old.transition.iter().flat_map(|transition| transition.buckets.keys());
    let left = old.former.iter().filter_map(|former| former.bucket.as_ref());
    let buckets: BTreeSet<&Bucket> =
        state.buckets.keys().chain(old.buckets.keys()).chain(next).chain(left).collect();
    let has_moved = |bucket: &Bucket, table: ReplicationFactor| {
        let was_left =
            old.former.iter().any(|it| it.table == table && it.bucket.as_ref() == Some(bucket));
        let was_there =
            was_left || [old.factor_of(bucket), old.next_factor_of(bucket)].contains(&table);
        was_there && state.factor_of(bucket) != table
    };
    let mut parts: BTreeMap<(ReplicationFactor, Option<&Bucket>), Vec<PartitionId>> =
        BTreeMap::new();
    for &VnodeId { table, partition } in &folder.held {
        if !state.table(table).is_some_and(|table| table.contains(partition, &node.id)) {
            parts.entry((table, None)).or_default().push(partition);
            continue;
        }
        for bucket in buckets.iter().filter(|bucket| has_moved(bucket, table)) {
            parts.entry((table, Some(bucket))).or_default().push(partition);
        }
    }
    let former = parts.into_iter().map(|((table, bucket), partitions)| Former {
        node: node.id.clone(),
        incarnation: node.incarnation,
        table,
        bucket: bucket.cloned(),
        partitions,
    });
    former.collect()
}
