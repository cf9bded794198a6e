//! Saves the trees at a clean stop, so that the next start need not read all digests (correctness, section 5).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{DeletedCounts, Trees};
use crate::replica::locks::ClosedGate;
use crate::runtime::instruments::PlantedBug;
use starling_protocol::merkle::{LeafIndex, Shape, Tree};
use starling_storage::schema::MetaKey;
use starling_storage::{Batch, CommitError, Space, Syncing, frame};
use starling_types::{BootNumber, VnodeId};

const FORMAT: u8 = 1;

/// A part ends once it has this many leaves, which take about 1 MiB.
const LEAVES_IN_A_PART: usize = 100_000;

/// The value of a [`MetaKey::SavedTrees`].
#[derive(Serialize, Deserialize)]
struct SavedPart {
    /// The start whose stop has saved the part. Parts of earlier stops stay until they are overwritten.
    boot: BootNumber,
    trees: Vec<SavedTree>,
    is_last: bool,
}

#[derive(Serialize, Deserialize)]
struct SavedTree {
    vnode: VnodeId,
    /// `None` if the tree has to be read from its digests.
    leaves: Option<Vec<(LeafIndex, [u8; 8])>>,
    deleted: DeletedCounts,
}

impl Trees {
    /// Stores all trees. No record may change between this call and the mark of the clean stop, whose fsync covers them.
    pub(crate) async fn save(&self, _gate: &ClosedGate) -> Result<(), CommitError> {
        // A failed batch may have appeared after its trees were settled.
        let is_sound = self.disk.refusal().is_none() && self.disk.failed_batches() == 0;
        if !is_sound {
            return Ok(());
        }
        let boot = self.runtime.opened.boot.this.number;
        let mut left = self.known();
        for number in 0.. {
            let trees = self.next_part(&mut left);
            let part = SavedPart { boot, trees, is_last: left.is_empty() };
            let mut batch = Batch::default();
            batch.put(Space::Meta, MetaKey::SavedTrees(number), frame::encode(FORMAT, &part));
            self.disk.commit(batch, Syncing::Later).await?;
            if part.is_last {
                break;
            }
        }
        Ok(())
    }

    fn next_part(&self, left: &mut BTreeSet<VnodeId>) -> Vec<SavedTree> {
        let state = self.state.lock();
        let mut trees = Vec::new();
        let mut count = 0;
        while count < LEAVES_IN_A_PART
            && let Some(vnode) = left.pop_first()
        {
            let leaves = state.trees.get(&vnode).into_iter().flat_map(Tree::filled_leaves);
            let leaves = leaves.map(|(leaf, hash)| (leaf, hash.to_le_bytes()));
            let leaves: Option<Vec<_>> = state.is_right(vnode).then(|| leaves.collect());
            count += leaves.as_ref().map_or(1, Vec::len);
            let deleted = state.deleted.get(&vnode).copied().unwrap_or_default();
            trees.push(SavedTree { vnode, leaves, deleted });
        }
        trees
    }

    /// Loads the trees that the last stop has saved, if they still match the digests. Returns whether it did. Call this
    /// before any record changes. `is_whole` says that the store has lost nothing since that stop.
    pub(crate) async fn load_saved(&self, shape: Shape, is_whole: bool) -> bool {
        let opened = &self.runtime.opened;
        let is_trusted = self.runtime.instruments.has(PlantedBug::OldSavedTreesUsed);
        let Some(stopped) = opened.previous.as_ref().map(|boot| boot.this.number) else {
            return false;
        };
        if !(opened.is_clean && is_whole || is_trusted) {
            return false;
        }
        for number in 0.. {
            let stored = self.disk.store.get(Space::Meta, MetaKey::SavedTrees(number).into()).await;
            let part = stored.ok().flatten().and_then(|it| frame::decode(&it, FORMAT).ok());
            let Some(SavedPart { trees, is_last, .. }) =
                part.filter(|part: &SavedPart| part.boot == stopped || is_trusted)
            else {
                // The parts that were loaded do no harm: reading corrects any tree.
                return false;
            };
            self.load_part(trees, shape);
            if is_last {
                break;
            }
        }
        true
    }

    fn load_part(&self, trees: Vec<SavedTree>, shape: Shape) {
        let mut state = self.state.lock();
        for SavedTree { vnode, leaves, deleted } in trees {
            let Some(leaves) = leaves else {
                state.unread.insert(vnode);
                continue;
            };
            state.deleted.insert(vnode, deleted);
            let tree = state.tree(vnode, shape);
            leaves.into_iter().for_each(|(leaf, hash)| tree.change(leaf, u64::from_le_bytes(hash)));
        }
    }
}
