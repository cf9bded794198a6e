//! The hash trees of a node's vnodes, in memory (correctness, section 5).
//!
//! The digests on disk (`digests`) change in the record's own batch, so they are right after any crash. A tree changes
//! once that batch is committed. A tree may not match its vnode's records for three reasons:
//!
//! | the tree is | because | until |
//! |---|---|---|
//! | *unread* | the node has started without `saved` trees | `reading` has read its digests |
//! | *unswept* | some digests may have no records | the `sweep` has removed them. It is unread then |
//! | *in doubt* | a digest is damaged, or a batch has an unknown outcome | it is read again before the next comparison |

mod digests;
mod reading;
mod saved;
mod sweep;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use foldhash::HashMap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

pub(crate) use self::digests::{Digests, LeafPage};
pub(crate) use self::upkeep::{TREE_TASK, TreeUpkeep};
use crate::disk::Disk;
use crate::layout::{CurrentLayout, Place};
use crate::replica::tree_entry::{DeletedKind, TreeEntry, TreeEntryChange};
use crate::runtime::Runtime;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::Refusal;
use starling_protocol::merkle::{LeafIndex, Shape, Tree};
use starling_storage::ScanLimit;
use starling_types::{Bucket, VnodeId};

/// How much is read at once.
pub(crate) const PAGE: ScanLimit = ScanLimit { entries: 16_384, bytes: 4 << 20 };

/// The page for a pass over many digests. Each read of digests first sorts those that were written lately, which takes
/// longer than reading a [`PAGE`].
const LONG_PAGE: ScanLimit = ScanLimit { entries: 131_072, bytes: 6 << 20 };

pub(crate) struct Trees {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    state: Mutex<TreeState>,
    /// Held while trees are read from disk.
    reading: tokio::sync::Mutex<()>,
    /// Held while the marks of unswept vnodes change, so that they reach the store in order.
    marking: tokio::sync::Mutex<()>,
    /// A vnode has become unswept.
    due: Notify,
}

#[derive(Default)]
struct TreeState {
    trees: HashMap<VnodeId, Tree>,
    deleted: HashMap<VnodeId, DeletedCounts>,
    unread: BTreeSet<VnodeId>,
    unswept: BTreeMap<VnodeId, Unswept>,
    in_doubt: BTreeSet<VnodeId>,
    /// The vnodes whose digests are being read. A vnode leaves this set if it is dropped meanwhile.
    being_read: BTreeSet<VnodeId>,
}

/// The buckets of which a vnode may have digests without records.
#[derive(Clone, Default, PartialEq, Eq)]
struct Unswept {
    /// The number of each bucket's drop: the store's sequence number at that moment. It is 0 for the buckets of a bulk copy.
    buckets: BTreeMap<Bucket, u64>,
    /// Rises with each drop, so that a running sweep notices another drop of the same bucket.
    drops: u64,
}

/// The numbers of deleted records in a vnode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeletedCounts {
    pub tombstones: i64,
    pub husks: i64,
}

impl DeletedCounts {
    const fn count(&mut self, kind: DeletedKind, by: i64) {
        match kind {
            DeletedKind::Tombstones => self.tombstones += by,
            DeletedKind::Husk => self.husks += by,
            // A dated entry does not show whether the key still has a live value. The census counts these keys instead.
            DeletedKind::Dated | DeletedKind::DatedByExpiry | DeletedKind::Expiring => {}
        }
    }

    const fn add(&mut self, other: Self, times: i64) {
        self.tombstones += times * other.tombstones;
        self.husks += times * other.husks;
    }
}

impl TreeState {
    fn tree(&mut self, vnode: VnodeId, shape: Shape) -> &mut Tree {
        self.trees.entry(vnode).or_insert_with(|| Tree::empty(shape))
    }

    fn count(&mut self, vnode: VnodeId, tree_entry: TreeEntry, by: i64) {
        if let Some((kind, _)) = tree_entry.deleted() {
            self.deleted.entry(vnode).or_default().count(kind, by);
        }
    }

    fn is_ready(&self, vnode: VnodeId) -> bool {
        !self.unread.contains(&vnode) && !self.unswept.contains_key(&vnode)
    }

    fn is_right(&self, vnode: VnodeId) -> bool {
        self.is_ready(vnode) && !self.in_doubt.contains(&vnode) && !self.being_read.contains(&vnode)
    }
}

impl Trees {
    pub(crate) fn new(
        runtime: &Arc<Runtime>,
        layout: &Arc<CurrentLayout>,
        disk: &Arc<Disk>,
    ) -> Self {
        Self {
            runtime: Arc::clone(runtime),
            layout: Arc::clone(layout),
            disk: Arc::clone(disk),
            state: Mutex::default(),
            reading: tokio::sync::Mutex::default(),
            marking: tokio::sync::Mutex::default(),
            due: Notify::new(),
        }
    }

    /// Works on one tree.
    pub(crate) fn with<T>(
        &self,
        vnode: VnodeId,
        shape: Shape,
        work: impl FnOnce(&mut Tree) -> T,
    ) -> T {
        work(self.state.lock().tree(vnode, shape))
    }

    /// The roots of some vnodes.
    pub(crate) fn roots(&self, vnodes: &[VnodeId]) -> Vec<u64> {
        let state = self.state.lock();
        vnodes.iter().map(|vnode| state.trees.get(vnode).map_or(0, Tree::root)).collect()
    }

    /// The root of a vnode; `None` while it may not match the records on disk.
    pub(crate) fn known_root(&self, vnode: VnodeId) -> Option<u64> {
        let state = self.state.lock();
        state.is_right(vnode).then(|| state.trees.get(&vnode).map_or(0, Tree::root))
    }

    /// The leaves of a vnode that have keys; `None` while they may not match the records on disk.
    pub(crate) fn known_leaves(&self, vnode: VnodeId) -> Option<Vec<(LeafIndex, u64)>> {
        let state = self.state.lock();
        let leaves = || state.trees.get(&vnode).into_iter().flat_map(Tree::filled_leaves).collect();
        state.is_right(vnode).then(leaves)
    }

    /// Whether a tree is neither unread nor unswept. A comparison of any other tree would list all its keys.
    pub(crate) fn is_ready(&self, vnode: VnodeId) -> bool {
        self.state.lock().is_ready(vnode)
            || self.runtime.instruments.has(PlantedBug::UnreadTreeCompared)
    }

    /// Makes a peer wait until a tree is ready.
    pub(crate) fn refuse_unready(&self, vnode: VnodeId) -> Result<(), Refusal> {
        if self.is_ready(vnode) { Ok(()) } else { Err(Refusal::Later) }
    }

    /// Whether a vnode may have digests of dropped records.
    pub(crate) fn is_unswept(&self, vnode: VnodeId) -> bool {
        self.state.lock().unswept.contains_key(&vnode)
    }

    /// The buckets of which a vnode may have digests without records, and the numbers of their drops.
    pub(crate) fn unswept_buckets(&self, vnode: VnodeId) -> BTreeMap<Bucket, u64> {
        self.state.lock().unswept.get(&vnode).map(|it| it.buckets.clone()).unwrap_or_default()
    }

    /// The number of the drop of a key's bucket, while the key's vnode is unswept.
    pub(crate) fn unswept_drop(&self, place: &Place) -> Option<u64> {
        self.state.lock().unswept.get(&place.vnode)?.buckets.get(&place.path.bucket).copied()
    }

    /// The numbers of deleted records on this node.
    pub(crate) fn deleted(&self) -> DeletedCounts {
        let state = self.state.lock();
        let mut sum = DeletedCounts::default();
        let read = state.deleted.iter().filter(|(vnode, _)| !state.unread.contains(vnode));
        read.for_each(|(_, counts)| sum.add(*counts, 1));
        sum
    }

    /// Marks a vnode's tree as possibly wrong, so that it is read again.
    pub(crate) fn doubt(&self, vnode: VnodeId) {
        self.state.lock().in_doubt.insert(vnode);
    }

    /// Has the trees of these vnodes read from their digests. Call this before the node serves.
    pub(crate) fn mark_unread(&self, vnodes: BTreeSet<VnodeId>) {
        self.state.lock().unread.extend(vnodes);
    }

    /// Forgets the tree of a vnode that was dropped.
    pub(crate) fn forget(&self, vnode: VnodeId) {
        let mut state = self.state.lock();
        state.trees.remove(&vnode);
        state.deleted.remove(&vnode);
        state.unread.remove(&vnode);
        state.in_doubt.remove(&vnode);
        state.being_read.remove(&vnode);
    }

    /// All vnodes that hold anything; possibly others too.
    pub(crate) fn known(&self) -> BTreeSet<VnodeId> {
        let state = self.state.lock();
        // Husks and damaged digests are in no tree.
        let with_entries = state.trees.keys().chain(state.deleted.keys());
        with_entries
            .chain(&state.unread)
            .chain(&state.in_doubt)
            .chain(&state.being_read)
            .copied()
            .collect()
    }

    /// Updates the trees of records that have changed, and the counts of deleted records.
    pub(crate) fn change<'a>(
        &self,
        changes: impl IntoIterator<Item = (&'a Place, TreeEntryChange)>,
    ) {
        let shape = self.layout.shape();
        let mut state = self.state.lock();
        let skips = self.runtime.instruments.has(PlantedBug::TreeNotUpdated);
        for (place, change) in changes {
            if skips && change.before != TreeEntry::Absent {
                continue;
            }
            let in_leaf = change.of_leaf(place);
            if in_leaf != 0 {
                state.tree(place.vnode, shape).change(place.leaf(shape), in_leaf);
            }
            state.count(place.vnode, change.before, -1);
            state.count(place.vnode, change.after, 1);
        }
    }
}
