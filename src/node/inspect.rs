//! Exposes a node's internals to the simulation.

use std::collections::{BTreeMap, BTreeSet};

use crate::Node;
use crate::disk::directory::Directory;
use crate::layout::Place;
use crate::replica::tree_entry::{Deleted, DeletedKind, TreeEntry, decode_digest, leaf_of};
use crate::replica::{is_left_over, is_to_be_dropped};
use starling_peer::messages::ExactTrouble;
use starling_protocol::causality::Record;
use starling_protocol::cluster::ClusterState;
use starling_protocol::index::RecordRows;
use starling_protocol::merkle::{Tree, entry_hash};
use starling_storage::Space;
use starling_storage::frame;
use starling_storage::schema::IndexRows;
use starling_storage::schema::{parse_noted_key, parse_record_key, parse_tree_key, tree_key};
use starling_types::{Bucket, KeyPath, NodeId, VnodeId};

impl Node {
    /// The time by which values expire, in ms since 1970.
    pub fn expiry_time_ms(&self) -> u64 {
        self.runtime.shared_ms()
    }

    /// A key's vnode and replicas.
    pub fn place_of(&self, path: &KeyPath) -> Option<(VnodeId, Vec<NodeId>)> {
        let set = self.layout.get()?.replica_set(path);
        Some((set.vnode, set.peers.iter().map(|peer| peer.id.clone()).collect()))
    }

    /// Whether this node should no longer store a record of a vnode.
    pub fn is_left_over(&self, vnode: VnodeId, path: &KeyPath) -> bool {
        let place = Place::new(vnode, path.clone());
        self.layout.get().is_some_and(|layout| {
            let is_nobodys = !layout.has_role(vnode) && !is_to_be_dropped(&layout, &place);
            is_nobodys || is_left_over(&layout, &place)
        })
    }

    pub fn cluster_state(&self) -> Option<ClusterState> {
        self.layout.get().map(|layout| ClusterState::clone(&layout.state))
    }

    /// This node's vnodes that may lack acknowledged data, each with its replicas.
    pub fn incomplete_vnodes(&self) -> Vec<(VnodeId, Vec<NodeId>)> {
        let Some(layout) = self.layout.get() else { return Vec::new() };
        let replicas = |vnode| {
            let set = layout.replicas_of(vnode);
            (vnode, set.peers.iter().map(|peer| peer.id.clone()).collect())
        };
        self.replica.vnodes.incomplete().into_iter().map(replicas).collect()
    }

    /// The Raft groups in which this node's membership is not settled, with the reason.
    pub fn exact_troubles(&self) -> Vec<(Bucket, ExactTrouble)> {
        self.layout.get().map_or_else(Vec::new, |layout| self.exact.troubles(&layout))
    }

    /// The peers that this node considers down.
    pub fn peers_taken_for_down(&self) -> Vec<NodeId> {
        let Some(layout) = self.layout.get() else { return Vec::new() };
        layout.others().filter(|peer| !peer.is_up()).map(|peer| peer.id.clone()).collect()
    }

    /// Schedules a sweep of all index rows, as a scrub does.
    pub fn sweep_indexes(&self) {
        self.replica.indexes.sweep_soon();
    }

    /// Computes the rows of all indexes from the records, and returns where those on disk differ.
    pub async fn wrong_index_rows(&self) -> Vec<String> {
        let Some(layout) = self.layout.get() else { return Vec::new() };
        let features = &layout.state.features;
        let mut wrong = Vec::new();
        let mut left: BTreeMap<_, _> = self.all(Space::Index).await.into_iter().collect();
        for index in features.indexed().flat_map(|(_, indexes)| indexes) {
            left.remove(&IndexRows(index.id).progress());
        }
        for (key, stored) in self.all(Space::Records).await {
            let (Ok((vnode, path)), Ok(record)) =
                (parse_record_key(&key), Record::from_stored_bytes(stored))
            else {
                continue;
            };
            let indexes = features.indexes(&path.bucket);
            let is_document = features.has_documents(&path.bucket);
            for ((id, position), expires_ms) in
                RecordRows::of(&record, &path.key, indexes, is_document).expiries
            {
                let there = left.remove(&IndexRows(id).row(&position, vnode.table));
                let there = there.and_then(|value| frame::decode::<u64>(&value, 1).ok());
                if there != Some(if expires_ms == u64::MAX { 0 } else { expires_ms }) {
                    wrong.push(format!(
                        "{path:?} has the row {position:?} with {there:?} in place of {expires_ms}"
                    ));
                }
            }
        }
        wrong.extend(left.keys().map(|row| format!("the row {row:?} belongs to no record")));
        wrong
    }

    /// Rebuilds all hash trees naively from the records, and returns where those on disk or in
    /// memory differ.
    pub async fn wrong_trees(&self) -> Vec<String> {
        let shape = self.layout.shape();
        let mut wrong = Vec::new();
        let mut trees = BTreeMap::new();
        let mut left = BTreeMap::new();
        for (key, value) in self.all(Space::Trees).await {
            left.insert(key, value);
        }
        let mut deleted: BTreeMap<_, _> = self.all(Space::Deletes).await.into_iter().collect();
        deleted.retain(|_, value| !Deleted::is_expiring(value));
        for (key, stored) in self.all(Space::Records).await {
            let Ok((vnode, path)) = parse_record_key(&key) else { continue };
            let leaf = leaf_of(shape, &path);
            let Ok(record) = Record::from_stored_bytes(stored) else {
                wrong.push(format!("{path:?} is damaged"));
                continue;
            };
            let tree_entry = TreeEntry::of(&record);
            let tree_key = tree_key(vnode, leaf.0, &path);
            let there = left.remove(&tree_key).and_then(|value| decode_digest(&tree_key, &value));
            if there != tree_entry.in_tree() {
                wrong.push(format!(
                    "{path:?} has the digest {there:x?} in place of {tree_entry:x?}"
                ));
            }
            let entry = tree_entry.entry_key(&Place::new(vnode, path.clone())).unwrap_or(key);
            let there = deleted.remove(&entry).and_then(|value| Deleted::decode(&value).ok());
            let noted = there.map(|there| match there.kind {
                DeletedKind::DatedByExpiry => (DeletedKind::Dated, there.digest),
                kind => (kind, there.digest),
            });
            if noted != tree_entry.deleted() {
                wrong.push(format!("{path:?} is {tree_entry:?}, and noted as {there:?}"));
            }
            if let Some(digest) = tree_entry.in_tree() {
                let tree = trees.entry(vnode).or_insert_with(|| Tree::empty(shape));
                tree.change(leaf, entry_hash(&path.to_bytes(), digest));
            }
        }
        wrong.extend(
            left.keys().map(|key| format!("{:?} has a digest and no record", parse_tree_key(key))),
        );
        wrong.extend(
            deleted.keys().map(|key| format!("{:?} is noted as deleted", parse_noted_key(key))),
        );
        let own = self.layout.get().map(|layout| layout.own_vnodes()).unwrap_or_default();
        // Also check vnodes that are being received, or have yet to be dropped.
        let known = self.replica.trees.known().into_iter().chain(own);
        for vnode in known.collect::<BTreeSet<VnodeId>>() {
            let expected = trees.get(&vnode).map_or(0, Tree::root);
            if let Some(root) = self.replica.trees.known_root(vnode).filter(|it| *it != expected) {
                wrong.push(format!("the root of {vnode} is {root:x} in place of {expected:x}"));
            }
        }
        wrong
    }

    async fn all(&self, space: Space) -> Vec<(bytes::Bytes, bytes::Bytes)> {
        Directory::new(&*self.disk.store).all(space).await.expect("a store in memory can be read")
    }

    /// How many tasks a stop would wait for now.
    pub fn tasks_under_way(&self) -> usize {
        self.runtime.tasks.count()
    }
}
