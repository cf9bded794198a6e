//! Parts of a leaf. A tree has a fixed number of leaves, so the leaves of a large vnode have many keys. Two replicas
//! split such a leaf until its differing parts are small. The hashes of parts are not stored: each side computes them.

use serde::{Deserialize, Serialize};

use super::shape::LeafIndex;
use super::tree::entry_hash;
use crate::ring::token_of_bytes;
use starling_types::KeyPath;

/// Each split uses this many further bits of the token.
const SPLIT_BITS: u8 = 4;

/// How many parts a split makes.
pub const PARTS: usize = 1 << SPLIT_BITS;

/// The most bits that name a part. They are the token's lowest, and its highest name the partition and the leaf.
const MOST_BITS: u8 = 24;

/// The keys of a leaf whose tokens end with certain bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeafPart {
    pub leaf: LeafIndex,
    bits: u8,
    ending: u32,
}

impl LeafPart {
    pub const fn whole(leaf: LeafIndex) -> Self {
        Self { leaf, bits: 0, ending: 0 }
    }

    pub const fn can_split(self) -> bool {
        self.bits < MOST_BITS
    }

    /// One of the [`PARTS`] parts of this one.
    pub const fn part(self, place: u32) -> Self {
        Self { bits: self.bits + SPLIT_BITS, ending: self.ending | place << self.bits, ..self }
    }

    /// Whether a key of the leaf is in this part.
    pub fn has(self, path: &KeyPath) -> bool {
        self.bits == 0 || self.place_of(&path.to_bytes()).is_some()
    }

    /// The hashes of this part's parts, from the keys and digests of the leaf.
    pub fn hashes(self, entries: &[(KeyPath, u64)]) -> [u64; PARTS] {
        let mut hashes = [0; PARTS];
        for (path, digest) in entries {
            let path = path.to_bytes();
            if let Some(place) = self.place_of(&path) {
                hashes[place] ^= entry_hash(&path, *digest);
            }
        }
        hashes
    }

    /// The part of this part that has a key.
    fn place_of(self, path: &[u8]) -> Option<usize> {
        let token = token_of_bytes(path).get();
        let bits = self.bits.min(MOST_BITS);
        let is_here = token & ((1 << bits) - 1) == u64::from(self.ending);
        is_here.then_some((token >> bits) as usize % PARTS)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert_eq, proptest};

    use super::super::differing;
    use super::*;
    use starling_types::{Bucket, Key};

    fn entry(key: u16) -> (KeyPath, u64) {
        let key = Key::new(key.to_string().into_bytes()).expect("valid");
        (KeyPath { bucket: Bucket::new("b").expect("valid"), key }, 1)
    }

    proptest! {
        #[test]
        fn splitting_leads_to_the_one_part_with_the_changed_key(
            keys in proptest::collection::btree_set(any::<u16>(), 1..100),
        ) {
            let mine: Vec<_> = keys.into_iter().map(entry).collect();
            let mut theirs = mine.clone();
            theirs[0].1 = 2;
            let mut part = LeafPart::whole(LeafIndex(0));
            while part.can_split() {
                let places = differing(&part.hashes(&mine), &part.hashes(&theirs));
                let having = (0..PARTS as u32).filter(|place| part.part(*place).has(&mine[0].0));
                let having: Vec<u32> = having.collect();
                prop_assert_eq!((places.as_ref(), having.len()), (Some(&having), 1));
                part = part.part(having[0]);
            }
        }
    }
}
