//! Reads trees from the digests on disk, while their records change.
//!
//! A leaf is an XOR, so changes can be applied in any order. With the gate closed, the reader takes a snapshot of the
//! store and a copy of the tree. Later it adds the difference between the two to the tree, which has meanwhile taken
//! all newer changes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::{DeletedCounts, LONG_PAGE, Trees};
use crate::replica::Replica;
use crate::replica::tree_entry::{Deleted, decode_digest};
use crate::runtime::instruments::PlantedBug;
use crate::runtime::pace::Pace;
use starling_protocol::merkle::{LeafIndex, Tree, entry_hash};
use starling_storage::schema::{split_tree_key, vnode_range};
use starling_storage::{KeyRange, ReadError, Snapshot, Space};
use starling_types::VnodeId;

/// No further vnode is read from a snapshot of this age, because a snapshot keeps replaced data on the disk.
const SNAPSHOT_AGE: Duration = Duration::from_secs(1);

/// The difference between a vnode's entries on disk and its tree in memory.
struct Correction {
    vnode: VnodeId,
    /// Values to XOR into leaves.
    leaves: Vec<(LeafIndex, u64)>,
    deleted: DeletedCounts,
    has_damage: bool,
}

/// Reads one space of a snapshot, for vnodes in ascending order. Small vnodes share a page.
struct VnodeEntries<'a> {
    snapshot: &'a dyn Snapshot,
    space: Space,
    read: VecDeque<(Bytes, Bytes)>,
    rest: Option<KeyRange>,
}

impl VnodeEntries<'_> {
    /// The next entries in a vnode's range; `None` after the last ones.
    async fn next(&mut self, range: &KeyRange) -> Result<Option<Vec<(Bytes, Bytes)>>, ReadError> {
        self.read.drain(..self.read.partition_point(|(key, _)| *key < range.start));
        if self.read.is_empty()
            && let Some(rest) = self.rest.take().map(|rest| rest.resume_at(range.start.clone()))
        {
            let page = self.snapshot.scan(self.space, rest.clone(), LONG_PAGE).await?;
            self.read = page.entries.into();
            self.rest = page.next.map(|it| rest.resume_at(it));
        }
        let count = self.read.partition_point(|(key, _)| range.contains(key));
        Ok((count > 0).then(|| self.read.drain(..count).collect()))
    }
}

impl Replica {
    /// Reads the trees that are in doubt. Those that are not ready will be read anyway.
    pub(crate) async fn read_doubted_trees(self: &Arc<Self>) -> Result<(), ReadError> {
        let vnodes: Vec<VnodeId> = {
            let state = self.trees.state.lock();
            state.in_doubt.iter().copied().filter(|vnode| state.is_ready(*vnode)).collect()
        };
        let mut outcome = Ok(());
        // One at a time, so that a vnode that can't be read holds up no other.
        for vnode in vnodes {
            outcome = self.read_trees(&[vnode], None).await.and(outcome);
        }
        outcome
    }

    /// Reads the trees of vnodes, which must be sorted. The trees that it does not get to are in doubt afterwards.
    pub(super) async fn read_trees(
        self: &Arc<Self>,
        vnodes: &[VnodeId],
        until: Option<Instant>,
    ) -> Result<(), ReadError> {
        let (Some(first), Some(last)) = (vnodes.first(), vnodes.last()) else { return Ok(()) };
        let all = KeyRange { start: vnode_range(*first).start, end: vnode_range(*last).end };
        let _reading = self.trees.reading.lock().await;
        let replica = Arc::clone(self);
        let vnodes = vnodes.to_vec();
        // Requests wait for the gate, so the task that closes it must not have a low priority.
        let beginning = async move {
            let _gate = replica.locks.close_gate().await;
            let snapshot = replica.disk.store.snapshot_without_records()?;
            Ok((snapshot, replica.trees.begin_reading(&vnodes)))
        };
        let (snapshot, corrections) = self.runtime.tasks.in_foreground(beginning).await?;
        let outcome = self.trees.correct(&*snapshot, all, corrections, until).await;
        let mut state = self.trees.state.lock();
        let left = std::mem::take(&mut state.being_read);
        state.in_doubt.extend(left);
        outcome
    }
}

impl Trees {
    /// Returns corrections that would empty the trees. The gate must be closed.
    fn begin_reading(&self, vnodes: &[VnodeId]) -> Vec<Correction> {
        let mut state = self.state.lock();
        let begin = |vnode: &VnodeId| {
            // A doubt that arises from now on may concern digests that were already read, so it must stay.
            state.in_doubt.remove(vnode);
            state.being_read.insert(*vnode);
            let leaves = state.trees.get(vnode).into_iter().flat_map(Tree::filled_leaves).collect();
            let mut deleted = DeletedCounts::default();
            deleted.add(state.deleted.get(vnode).copied().unwrap_or_default(), -1);
            Correction { vnode: *vnode, leaves, deleted, has_damage: false }
        };
        vnodes.iter().map(begin).collect()
    }

    /// Adds the entries of the snapshot to each correction, and applies it.
    async fn correct(
        &self,
        snapshot: &dyn Snapshot,
        all: KeyRange,
        corrections: Vec<Correction>,
        until: Option<Instant>,
    ) -> Result<(), ReadError> {
        let begun = Instant::now();
        let entries_in = |space| VnodeEntries {
            snapshot,
            space,
            read: VecDeque::new(),
            rest: Some(all.clone()),
        };
        let mut digests = entries_in(Space::Trees);
        let mut deletes = entries_in(Space::Deletes);
        let mut pace = Pace::new(&self.runtime, 0);
        let leaves = self.layout.shape().leaves();
        for mut correction in corrections {
            let range = vnode_range(correction.vnode);
            for entries in [&mut digests, &mut deletes] {
                while let Some(page) = entries.next(&range).await? {
                    match entries.space {
                        Space::Trees => correction.add_digests(&page, leaves),
                        _ => correction.add_deleted(&page),
                    }
                    if self.runtime.phase.borrow().is_over()
                        || until.is_some_and(|until| Instant::now() >= until)
                    {
                        return Ok(());
                    }
                    if entries.read.is_empty() {
                        pace.rest(0).await;
                    }
                }
            }
            self.runtime.instruments.delay_tree().await;
            self.apply(correction);
            if begun.elapsed() >= SNAPSHOT_AGE {
                break;
            }
        }
        Ok(())
    }

    fn apply(&self, Correction { vnode, leaves, deleted, has_damage }: Correction) {
        let shape = self.layout.shape();
        let mut state = self.state.lock();
        if !state.being_read.remove(&vnode) {
            return;
        }
        if self.runtime.instruments.has(PlantedBug::ChangesDuringReadLost) {
            state.trees.remove(&vnode);
        }
        leaves.into_iter().for_each(|(leaf, change)| state.tree(vnode, shape).change(leaf, change));
        if deleted != DeletedCounts::default() {
            state.deleted.entry(vnode).or_default().add(deleted, 1);
        }
        state.unread.remove(&vnode);
        if has_damage {
            state.in_doubt.insert(vnode);
        }
    }
}

impl Correction {
    fn add_digests(&mut self, entries: &[(Bytes, Bytes)], leaves: usize) {
        for (key, value) in entries {
            let Some((leaf, path)) = split_tree_key(key) else { continue };
            let Some(digest) = decode_digest(key, value).filter(|_| (leaf as usize) < leaves)
            else {
                self.has_damage = true;
                continue;
            };
            let leaf = LeafIndex(leaf);
            let hash = entry_hash(path, digest);
            match self.leaves.last_mut() {
                Some((last, sum)) if *last == leaf => *sum ^= hash,
                _ => self.leaves.push((leaf, hash)),
            }
        }
    }

    fn add_deleted(&mut self, entries: &[(Bytes, Bytes)]) {
        for (_, value) in entries {
            match Deleted::decode(value) {
                Ok(deleted) => self.deleted.count(deleted.kind, 1),
                Err(_) => self.has_damage = true,
            }
        }
    }
}
