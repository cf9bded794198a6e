//! The hash trees of a node's vnodes, in memory. They are built from `Space::Trees` at the start, and updated
//! with each record once its batch is committed (correctness, section 5).
//!
//! The digests on disk change in the record's own batch, so they are right after any crash. If a batch's
//! outcome is unknown, the record is read again under the key's lock. If that does not settle it, the tree is
//! *in doubt*, and is rebuilt before it is compared again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use foldhash::HashMap;
use parking_lot::Mutex;

use crate::disk::Disk;
use crate::disk::directory::{Directory, DirectoryError};
use crate::layout::{CurrentLayout, Place};
use crate::replica::Replica;
use crate::replica::locks::KeyGuard;
use crate::replica::tree_entry::{Deleted, DeletedKind, TreeEntry, TreeEntryChange, decode_digest};
use crate::runtime::Runtime;
use crate::runtime::instruments::PlantedBug;
use starling_protocol::causality::Summary;
use starling_protocol::merkle::{LeafIndex, Shape, Tree, entry_hash};
use starling_storage::schema::{
    dated_key, dated_of, leaf_range, parse_noted_key, parse_record_key, parse_tree_key, undated,
    vnode_range,
};
use starling_storage::{Batch, KeyRange, ReadError, ScanLimit, Space, Store, Syncing};
use starling_types::{KeyPath, VnodeId};

/// How much is read at once.
pub const PAGE: ScanLimit = ScanLimit { entries: 16_384, bytes: 4 << 20 };

/// How many leaves are rebuilt together. Each chunk closes the gate once, which blocks new changes of records until the
/// pending ones have finished.
const REMADE_TOGETHER: usize = 256;

pub struct Trees {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    trees: Mutex<HashMap<VnodeId, Tree>>,
    in_doubt: Mutex<BTreeSet<VnodeId>>,
    /// Vnodes whose trees are being rebuilt, and are in doubt until that is done.
    being_remade: Mutex<BTreeSet<VnodeId>>,
    deleted: Mutex<HashMap<VnodeId, DeletedCounts>>,
    /// The digests on disk have been loaded.
    are_loaded: AtomicBool,
}

/// The numbers of deleted records in a vnode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeletedCounts {
    pub tombstones: i64,
    pub husks: i64,
}

impl Trees {
    pub fn new(runtime: &Arc<Runtime>, layout: &Arc<CurrentLayout>, disk: &Arc<Disk>) -> Self {
        Self {
            runtime: Arc::clone(runtime),
            layout: Arc::clone(layout),
            disk: Arc::clone(disk),
            trees: Mutex::default(),
            in_doubt: Mutex::default(),
            being_remade: Mutex::default(),
            deleted: Mutex::default(),
            are_loaded: AtomicBool::default(),
        }
    }

    /// Works on one tree.
    pub fn with<T>(&self, vnode: VnodeId, shape: Shape, work: impl FnOnce(&mut Tree) -> T) -> T {
        work(self.trees.lock().entry(vnode).or_insert_with(|| Tree::empty(shape)))
    }

    /// The roots of some vnodes.
    pub fn roots(&self, vnodes: &[VnodeId]) -> Vec<u64> {
        let trees = self.trees.lock();
        vnodes.iter().map(|vnode| trees.get(vnode).map_or(0, Tree::root)).collect()
    }

    /// The root of a vnode; `None` while it may not match the records on disk.
    pub fn known_root(&self, vnode: VnodeId) -> Option<u64> {
        let is_known = || self.are_loaded() && !self.is_in_doubt(vnode);
        let root = is_known().then(|| self.roots(&[vnode])[0]);
        root.filter(|_| is_known())
    }

    /// The numbers of deleted records on this node.
    pub fn deleted(&self) -> DeletedCounts {
        self.deleted.lock().values().fold(DeletedCounts::default(), |sum, counts| DeletedCounts {
            tombstones: sum.tombstones + counts.tombstones,
            husks: sum.husks + counts.husks,
        })
    }

    /// Marks a vnode's tree as possibly wrong, so that it is rebuilt.
    pub fn doubt(&self, vnode: VnodeId) {
        self.in_doubt.lock().insert(vnode);
    }

    /// Forgets the tree of a vnode that was dropped.
    pub fn forget(&self, vnode: VnodeId) {
        let is_being_read = !self.are_loaded() || self.being_remade.lock().contains(&vnode);
        self.trees.lock().remove(&vnode);
        if is_being_read {
            // The read under way may bring back digests from before the drop.
            self.doubt(vnode);
        } else {
            self.in_doubt.lock().remove(&vnode);
        }
        self.deleted.lock().remove(&vnode);
    }

    /// Whether the digests on disk have been loaded.
    pub fn are_loaded(&self) -> bool {
        self.are_loaded.load(Ordering::SeqCst)
    }

    /// All vnodes that hold anything, once the trees are loaded; possibly others too.
    pub fn known(&self) -> BTreeSet<VnodeId> {
        let mut known: BTreeSet<VnodeId> = self.trees.lock().keys().copied().collect();
        // Husks and damaged digests are in no tree.
        known.extend(self.deleted.lock().keys());
        known.extend(self.in_doubt.lock().iter());
        known
    }

    /// Whether a vnode's tree may be wrong.
    pub fn is_in_doubt(&self, vnode: VnodeId) -> bool {
        // Hold both locks: a rebuild moves the vnode from one set to the other.
        let doubts = self.in_doubt.lock();
        doubts.contains(&vnode) || self.being_remade.lock().contains(&vnode)
    }

    /// The vnodes whose trees have to be rebuilt.
    pub fn in_doubt(&self) -> Vec<VnodeId> {
        self.in_doubt.lock().iter().copied().collect()
    }

    fn count(&self, vnode: VnodeId, tree_entry: TreeEntry, by: i64) {
        let Some((kind, _)) = tree_entry.deleted() else { return };
        let mut deleted = self.deleted.lock();
        let counts = deleted.entry(vnode).or_default();
        match kind {
            DeletedKind::Tombstones => counts.tombstones += by,
            DeletedKind::Husk => counts.husks += by,
            // A dated entry does not show whether the key still has a live value. The census counts these keys instead.
            DeletedKind::Dated => {}
        }
    }

    /// Builds the trees from the digests on disk. A damaged entry puts its tree in doubt.
    pub async fn load(&self, store: &dyn Store, shape: Shape) -> Result<(), ReadError> {
        let mut cursor = store.cursor(Space::Trees, KeyRange::all());
        while let Some(entries) = cursor.next_page(PAGE).await? {
            for (key, value) in &entries {
                let Ok((vnode, leaf, path)) = parse_tree_key(key) else { continue };
                match decode_digest(key, value) {
                    Some(digest) if (leaf as usize) < shape.leaves() => {
                        let change = entry_hash(&path.to_bytes(), digest);
                        self.with(vnode, shape, |tree| tree.change(LeafIndex(leaf), change));
                    }
                    _ => self.doubt(vnode),
                }
            }
        }
        self.deleted.lock().clear();
        self.count_deleted(store, undated()).await?;
        self.are_loaded.store(true, Ordering::SeqCst);
        Ok(())
    }

    /// Counts the deleted records of a vnode again, after some were dropped. The vnode must not change
    /// meanwhile.
    pub async fn recount_deleted(
        &self,
        vnode: VnodeId,
        store: &dyn Store,
    ) -> Result<(), ReadError> {
        self.deleted.lock().remove(&vnode);
        self.count_deleted(store, vnode_range(vnode)).await
    }

    /// Adds the deleted records of a range to the counts.
    async fn count_deleted(&self, store: &dyn Store, range: KeyRange) -> Result<(), ReadError> {
        let mut cursor = store.cursor(Space::Deletes, range);
        while let Some(entries) = cursor.next_page(PAGE).await? {
            for (key, value) in &entries {
                let Ok((vnode, _)) = parse_record_key(key) else { continue };
                match Deleted::decode(value) {
                    Ok(Deleted { kind: DeletedKind::Tombstones, digest, .. }) => {
                        self.count(vnode, TreeEntry::Tombstones(digest), 1);
                    }
                    Ok(Deleted { digest, .. }) => self.count(vnode, TreeEntry::Husk(digest), 1),
                    Err(_) => self.doubt(vnode),
                }
            }
        }
        Ok(())
    }
}

impl Replica {
    /// Rebuilds a vnode's tree from the digests on disk, one group of leaves after another. Records may
    /// change meanwhile.
    pub async fn remake_tree(self: &Arc<Self>, vnode: VnodeId) -> Result<(), ReadError> {
        self.trees.being_remade.lock().insert(vnode);
        // Clear the rebuild request before reading. A request that arrives during the rebuild may concern data already
        // read, so it must stay pending.
        self.trees.in_doubt.lock().remove(&vnode);
        let remade = self.remake_all_leaves(vnode).await;
        if remade.is_err() {
            self.trees.doubt(vnode);
        }
        self.trees.being_remade.lock().remove(&vnode);
        remade
    }

    async fn remake_all_leaves(self: &Arc<Self>, vnode: VnodeId) -> Result<(), ReadError> {
        let shape = self.layout.shape();
        let leaves: Vec<LeafIndex> = (0..shape.leaves() as u32).map(LeafIndex).collect();
        for together in leaves.chunks(REMADE_TOGETHER) {
            self.remake_leaves(vnode, together.to_vec(), shape).await?;
        }
        Ok(())
    }

    /// Recomputes leaves from their digests on disk. Retries the leaves whose keys change meanwhile.
    async fn remake_leaves(
        self: &Arc<Self>,
        vnode: VnodeId,
        mut leaves: Vec<LeafIndex>,
        shape: Shape,
    ) -> Result<(), ReadError> {
        const TRIES: u32 = 8;
        for _ in 0..TRIES {
            let places: Vec<(VnodeId, LeafIndex)> =
                leaves.iter().map(|leaf| (vnode, *leaf)).collect();
            let before: Vec<u64> = self
                .trees
                .with(vnode, shape, |tree| leaves.iter().map(|leaf| tree.leaf(*leaf)).collect());
            let listed = self.trees.entries_of(&places, usize::MAX).await?;
            // Wait for pending changes: each holds the gate open until it has updated the in-memory tree. Locking the
            // listed keys is not enough, because a key that was just dropped is not listed.
            let replica = Arc::clone(self);
            // Run in the foreground: requests wait for the gate, so the task that closes it must not have a low
            // priority.
            let ended = async move { drop(replica.locks.close_gate().await) };
            self.runtime.tasks.in_foreground(ended).await;
            let still = self.trees.entries_of(&places, usize::MAX).await?;
            leaves = self.trees.with(vnode, shape, |tree| {
                let mut changed = Vec::new();
                for (i, leaf) in leaves.iter().enumerate() {
                    let now = tree.leaf(*leaf);
                    if now == before[i] && listed[i] == still[i] {
                        tree.change(*leaf, now ^ leaf_hash(&listed[i]));
                    } else {
                        changed.push(*leaf);
                    }
                }
                changed
            });
            if leaves.is_empty() {
                return Ok(());
            }
            tokio::task::yield_now().await;
        }
        self.trees.doubt(vnode);
        Ok(())
    }
}

/// The hash of a leaf, from the digests of its keys.
fn leaf_hash(entries: &[(KeyPath, u64)]) -> u64 {
    let of_entry = |(path, digest): &(KeyPath, u64)| entry_hash(&path.to_bytes(), *digest);
    entries.iter().fold(0, |sum, entry| sum ^ of_entry(entry))
}

impl Trees {
    /// Loads the trees. If the directory has no digests, computes them from the records first: an older
    /// release wrote it, or damaged indexes were dropped.
    pub async fn load_trees(&self) -> Result<(), DirectoryError> {
        let shape = self.layout.shape();
        let directory = Directory::new(&*self.disk.store);
        if !directory.has_trees().await? {
            self.make_digests(shape).await?;
            directory.note_trees().await?;
        }
        self.load(&*self.disk.store, shape).await?;
        Ok(())
    }

    /// Updates the trees of records that have changed, and the counts of deleted records.
    pub fn change<'a>(&self, changes: impl IntoIterator<Item = (&'a Place, TreeEntryChange)>) {
        let (shape, mut trees) = (self.layout.shape(), self.trees.lock());
        let skips = self.runtime.instruments.has(PlantedBug::TreeNotUpdated);
        for (place, change) in changes {
            if skips && change.before != TreeEntry::Absent {
                continue;
            }
            let in_leaf = change.of_leaf(place);
            if in_leaf != 0 {
                let tree = trees.entry(place.vnode).or_insert_with(|| Tree::empty(shape));
                tree.change(place.leaf(shape), in_leaf);
            }
            self.count(place.vnode, change.before, -1);
            self.count(place.vnode, change.after, 1);
        }
    }

    /// Lists the keys and digests of each leaf. Stops after the leaf that brings the total to `enough` keys.
    pub async fn entries_of(
        &self,
        leaves: &[(VnodeId, LeafIndex)],
        enough: usize,
    ) -> Result<Vec<Vec<(KeyPath, u64)>>, ReadError> {
        let ranges = leaves.iter().map(|(vnode, leaf)| leaf_range(*vnode, leaf.0)).collect();
        let read = self.disk.store.scan_each(Space::Trees, ranges, enough).await?;
        let digested = |vnode: VnodeId, (key, value): &(Bytes, Bytes)| {
            let Ok((_, _, path)) = parse_tree_key(key) else { return None };
            let digest = decode_digest(key, value);
            if digest.is_none() {
                self.doubt(vnode);
            }
            Some((path, digest?))
        };
        let listed = leaves.iter().zip(&read).map(|((vnode, _), entries)| {
            entries.iter().filter_map(|entry| digested(*vnode, entry)).collect()
        });
        Ok(listed.collect())
    }

    /// The stored digests of some records; `None` for a missing or damaged one. Reads them all in one call, because
    /// `Space::Trees` is tuned for writes and separate lookups are slow.
    pub async fn stored_digests(&self, places: &[Place]) -> Result<Vec<Option<u64>>, ReadError> {
        let shape = self.layout.shape();
        let ranges = places.iter().map(|place| KeyRange::only(place.tree_key(shape))).collect();
        let read = self.disk.store.scan_each(Space::Trees, ranges, usize::MAX).await?;
        let digest_of = |entries: &Vec<(Bytes, Bytes)>| {
            entries.first().and_then(|(key, value)| decode_digest(key, value))
        };
        Ok(read.iter().map(digest_of).collect())
    }

    /// Writes the digests of all records: for a directory that has none yet.
    async fn make_digests(&self, shape: Shape) -> Result<(), DirectoryError> {
        let mut cursor = self.disk.store.cursor(Space::Records, KeyRange::all());
        while let Some(entries) = cursor.next_page(PAGE).await? {
            let mut batch = Batch::default();
            for (key, stored) in &entries {
                let (Ok((vnode, path)), Ok(summary)) =
                    (parse_record_key(key), Summary::from_stored_bytes(stored))
                else {
                    continue;
                };
                let change =
                    TreeEntryChange { before: TreeEntry::Absent, after: TreeEntry::of(&summary) };
                change.add_to(&mut batch, &Place::new(vnode, path), shape, self.runtime.time());
            }
            if !batch.is_empty() {
                self.disk.commit(batch, Syncing::AsConfigured).await?;
            }
        }
        Ok(())
    }

    /// Replaces the date in a deletion's index entry if the date is implausible.
    pub async fn replace_date(&self, place: &Place, entry: Bytes, _held: &KeyGuard) {
        let stored = self.disk.store.get(Space::Deletes, entry.clone()).await.ok().flatten();
        let Some(Ok(deleted)) = stored.map(|value| Deleted::decode(&value)) else { return };
        let since_ms = self.runtime.time().counts_from(deleted.since_ms);
        if since_ms == deleted.since_ms {
            return;
        }
        let mut batch = Batch::default();
        batch.put(Space::Deletes, entry, Deleted { since_ms, ..deleted }.encode());
        // If a power cut loses this, it is done again.
        if let Err(error) = self.disk.commit(batch, Syncing::Later).await {
            tracing::warn!(key = ?place.path, %error, "could not correct the date of a deletion");
        }
    }

    /// The tree entry of a key according to the indexes. `record` is the entry computed from the record, or `None` if
    /// the record is damaged.
    pub async fn tree_entry_in_indexes(
        &self,
        place: &Place,
        record: Option<TreeEntry>,
    ) -> Result<TreeEntry, ReadError> {
        let key = place.tree_key(self.layout.shape());
        let deleted = self.disk.store.get(Space::Deletes, place.key().clone()).await?;
        let deleted = deleted.and_then(|value| Deleted::decode(&value).ok());
        let stored = self.disk.store.get(Space::Trees, key.clone()).await?;
        let digest = stored.as_ref().and_then(|value| decode_digest(&key, value));
        if stored.is_some() && digest.is_none() {
            // The stored digest is damaged, so it can't be taken out of the in-memory tree. Have the tree rebuilt.
            self.doubt(place.vnode);
        }
        Ok(match (digest, deleted) {
            (Some(digest), None) => match self.date_in_indexes(place, digest, record).await? {
                Some(from_ms) => TreeEntry::Dated(digest, from_ms),
                None => TreeEntry::Live(digest),
            },
            (Some(digest), Some(_)) => TreeEntry::Tombstones(digest),
            (None, Some(deleted)) => TreeEntry::Husk(deleted.digest),
            (None, None) => TreeEntry::Absent,
        })
    }

    /// The date under which a key's record is indexed, if any.
    async fn date_in_indexes(
        &self,
        place: &Place,
        digest: u64,
        record: Option<TreeEntry>,
    ) -> Result<Option<u64>, ReadError> {
        let record = record.filter(|record| record.in_tree() == Some(digest));
        if let Some(TreeEntry::Dated(_, from_ms)) = record {
            let key = dated_key(from_ms, place.key());
            let noted = self.disk.store.get(Space::Deletes, key).await?;
            return Ok(noted.map(|_| from_ms));
        }
        if record.is_some() {
            return Ok(None);
        }
        // Damage: the indexes describe a different record. Its date is unknown, so scan for it.
        let mut cursor = self.disk.store.cursor(Space::Deletes, dated_of(place.vnode));
        while let Some(entries) = cursor.next_page(PAGE).await? {
            let mut noted = entries.iter().filter_map(|(key, _)| parse_noted_key(key).ok());
            if let Some(noted) = noted.find(|noted| noted.path == place.path) {
                return Ok(Some(noted.from_ms));
            }
        }
        Ok(None)
    }
}
