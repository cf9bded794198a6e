//! One hash tree: its leaves, branches and root.

use bytes::{BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::shape::{LeafIndex, Shape};

/// A hash tree. Branches without keys take no memory for their leaves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tree {
    shape: Shape,
    root: u64,
    branches: Box<[Branch]>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Branch {
    hash: u64,
    /// `None` stands for all zeros.
    leaves: Option<Box<[u64]>>,
}

/// A record's contribution to its leaf: xxh3-64 of its path, seeded with its digest.
pub fn entry_hash(path: &[u8], digest: u64) -> u64 {
    xxh3_64_with_seed(path, digest)
}

/// The value to XOR into a leaf when a key's digest changes. `None` stands for no record.
pub fn change_hash(path: &[u8], before: Option<u64>, after: Option<u64>) -> u64 {
    let digests = before.into_iter().chain(after);
    digests.fold(0, |hash, digest| hash ^ entry_hash(path, digest))
}

/// A child's contribution to its parent's hash, or 0 if the child has no keys.
fn place_hash(place: usize, child: u64) -> u64 {
    if child == 0 {
        return 0;
    }
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&(place as u64).to_be_bytes());
    bytes[8..].copy_from_slice(&child.to_be_bytes());
    xxh3_64(&bytes)
}

impl Tree {
    /// The tree of a vnode without keys.
    pub fn empty(shape: Shape) -> Self {
        Self { shape, root: 0, branches: vec![Branch::default(); shape.branches()].into() }
    }

    /// Updates a leaf after a record was added, removed or modified. `change` comes from [`change_hash`].
    pub fn change(&mut self, leaf: LeafIndex, change: u64) {
        if change == 0 {
            return;
        }
        let width = self.shape.leaves_of_a_branch();
        let at = leaf.0 as usize / width;
        let within = leaf.0 as usize % width;
        let branch = &mut self.branches[at];
        let before = branch.hash;
        let leaves = branch.leaves.get_or_insert_with(|| vec![0; width].into());
        let old = leaves[within];
        leaves[within] = old ^ change;
        branch.hash ^= place_hash(within, old) ^ place_hash(within, old ^ change);
        self.root ^= place_hash(at, before) ^ place_hash(at, branch.hash);
    }

    /// Except for hash collisions, equal roots mean equal trees.
    pub fn root(&self) -> u64 {
        self.root
    }

    /// The hashes of all branches.
    pub fn branches(&self) -> Vec<u64> {
        self.branches.iter().map(|branch| branch.hash).collect()
    }

    /// The leaves of one branch; `None` where the tree has no such branch.
    pub fn leaves(&self, branch: u32) -> Option<Vec<u64>> {
        let leaves = &self.branches.get(branch as usize)?.leaves;
        Some(match leaves {
            Some(leaves) => leaves.to_vec(),
            None => vec![0; self.shape.leaves_of_a_branch()],
        })
    }

    /// The leaves that have keys, in ascending order.
    pub fn filled_leaves(&self) -> impl Iterator<Item = (LeafIndex, u64)> {
        let branches = (0..).zip(&self.branches);
        let leaves = branches.flat_map(move |(at, branch)| {
            let leaves = (0..).zip(branch.leaves.iter().flatten());
            leaves.map(move |(within, hash)| (self.leaf_index(at, within), *hash))
        });
        leaves.filter(|(_, hash)| *hash != 0)
    }

    /// One leaf.
    ///
    /// # Panics
    /// If the tree has no such leaf.
    pub fn leaf(&self, leaf: LeafIndex) -> u64 {
        let width = self.shape.leaves_of_a_branch();
        let leaves = &self.branches[leaf.0 as usize / width].leaves;
        leaves.as_ref().map_or(0, |leaves| leaves[leaf.0 as usize % width])
    }

    /// Converts an offset within a branch to a leaf index.
    pub fn leaf_index(&self, branch: u32, within: u32) -> LeafIndex {
        LeafIndex(branch * self.shape.leaves_of_a_branch() as u32 + within)
    }
}

/// The indexes at which two lists of hashes differ. `None` if their lengths differ.
pub fn differing(mine: &[u64], theirs: &[u64]) -> Option<Vec<u32>> {
    let places = || (0..).zip(mine.iter().zip(theirs));
    (mine.len() == theirs.len())
        .then(|| places().filter(|(_, (a, b))| a != b).map(|(place, _)| place).collect())
}

/// Encodes hashes for a message.
pub fn packed(hashes: &[u64]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(8 * hashes.len());
    hashes.iter().for_each(|hash| bytes.put_u64(*hash));
    bytes.freeze()
}

/// The reverse of [`packed`]. Trailing bytes are dropped, which shows up as a length mismatch.
pub fn unpacked(bytes: &Bytes) -> Vec<u64> {
    bytes.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

    use super::*;
    use starling_types::PartitionCount;

    fn shape() -> Shape {
        Shape::of(PartitionCount::new(65_536).expect("a power of two"))
    }

    /// Builds a tree from scratch.
    fn naive(entries: &BTreeMap<(u32, u8), u64>) -> Tree {
        let mut tree = Tree::empty(shape());
        for ((leaf, _), hash) in entries {
            tree.change(LeafIndex(*leaf), *hash);
        }
        tree
    }

    proptest! {
        #[test]
        fn incremental_updates_match_a_rebuilt_tree(
            changes in proptest::collection::vec((0..16_u32, 0..4_u8, any::<u64>(), any::<bool>()), 0..60),
        ) {
            let mut entries = BTreeMap::new();
            let mut tree = Tree::empty(shape());
            for (leaf, key, hash, goes) in changes {
                let before = if goes {
                    entries.remove(&(leaf, key))
                } else {
                    entries.insert((leaf, key), hash)
                };
                let now = if goes { 0 } else { hash };
                tree.change(LeafIndex(leaf), before.unwrap_or(0) ^ now);
            }
            let other = naive(&entries);
            prop_assert_eq!(tree.root(), other.root());
            prop_assert_eq!(tree.branches(), other.branches());
            for branch in 0..4 {
                prop_assert_eq!(tree.leaves(branch), other.leaves(branch));
            }
            prop_assert_eq!(tree.leaves(4), None);
        }

        #[test]
        fn adding_a_key_changes_only_its_path_to_the_root(
            entries in proptest::collection::btree_map((0..16_u32, 0..4_u8), any::<u64>(), 0..40),
            leaf in 0..16_u32,
            hash in 1..u64::MAX,
        ) {
            let tree = naive(&entries);
            let mut other = tree.clone();
            other.change(LeafIndex(leaf), hash);
            prop_assert!(tree.root() != other.root());
            let branches = differing(&tree.branches(), &other.branches()).expect("one shape");
            prop_assert_eq!(&branches, &[leaf / 4]);
            let leaves = [&tree, &other].map(|tree| tree.leaves(branches[0]).expect("it is there"));
            let leaves = differing(&leaves[0], &leaves[1]).expect("one shape");
            prop_assert_eq!(tree.leaf_index(branches[0], leaves[0]), LeafIndex(leaf));
            prop_assert_eq!(leaves.len(), 1);
            prop_assert_eq!(tree.leaf(LeafIndex(leaf)) ^ hash, other.leaf(LeafIndex(leaf)));
        }
    }

    #[test]
    fn the_root_depends_on_the_index_of_a_leaf() {
        let [mut a, mut b] = [0, 1].map(|_| Tree::empty(shape()));
        a.change(LeafIndex(1), 7);
        b.change(LeafIndex(2), 7);
        assert_ne!(a.root(), b.root());
        b.change(LeafIndex(2), 7);
        assert_eq!(b.root(), 0);
    }

    #[test]
    fn lists_of_different_lengths_are_not_compared() {
        assert_eq!(differing(&[1], &[1, 2]), None);
    }
}
