//! Finds the differing parts of leaves that have many keys, so that only those parts are listed. Without this, the
//! traffic for each repaired key would grow with the data (correctness, section 5).

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::peers::calls::PeerFailure;
use crate::repair::Repair;
use crate::repair::exchange::Failure;
use crate::repair::parcel::{Leaf, Parcel};
use crate::replica::trees::Digests;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{Answer, Refusal, Reply, Request};
use starling_protocol::merkle::{LeafPart, PARTS, differing, packed, unpacked};
use starling_types::{KeyRange, VnodeId};

/// A part with at most this many keys is listed. Its list is then about as long as the hashes of a split.
const LISTED_KEYS: usize = 6;

/// This node's keys and digests in a part of a leaf.
pub(super) struct ListedPart {
    pub vnode: VnodeId,
    pub part: LeafPart,
    pub entries: Digests,
}

impl ListedPart {
    /// The parts with these places.
    fn split(mut self, places: Vec<u32>) -> impl Iterator<Item = Self> {
        places.into_iter().map(move |place| {
            let part = self.part.part(place);
            let entries = self.entries.extract_if(.., |(path, _)| part.has(path)).collect();
            Self { vnode: self.vnode, part, entries }
        })
    }
}

impl Parcel<'_> {
    /// Replaces large parts by those of their parts that differ. The result is sorted by vnode and leaf.
    pub(super) async fn narrow(
        &mut self,
        mut open: Vec<ListedPart>,
        paths: &KeyRange,
    ) -> Result<Vec<ListedPart>, Failure> {
        let instruments = &self.repair.runtime.instruments;
        let is_large = |it: &mut ListedPart| {
            it.part.can_split() && it.entries.len() > instruments.listed_keys(LISTED_KEYS)
        };
        let mut listed = Vec::new();
        loop {
            let large: Vec<ListedPart> = open.extract_if(.., is_large).collect();
            listed.append(&mut open);
            if large.is_empty() {
                listed.sort_by_key(|it| (it.vnode, it.part.leaf));
                return Ok(listed);
            }
            let hashes =
                |it: &ListedPart| (it.vnode, it.part, packed(&it.part.hashes(&it.entries)));
            self.moved.bytes += (large.len() * (size_of::<LeafPart>() + 8 * PARTS)) as u64;
            let request = Request::Parts(large.iter().map(hashes).collect(), paths.clone());
            let places = match self.call(request).await {
                Ok(Answer::Differing(places)) if places.len() == large.len() => places,
                // The lists find out which vnode the peer refuses.
                Err(PeerFailure::Refused(_)) => vec![(0..PARTS as u32).collect(); large.len()],
                Ok(_) => return Err(PeerFailure::WrongAnswer),
                Err(failure) => return Err(failure),
            };
            for (part, mut places) in large.into_iter().zip(places) {
                if instruments.has(PlantedBug::FirstPartOnly) {
                    places.truncate(1);
                }
                match places.len() < PARTS && places.iter().all(|place| (*place as usize) < PARTS) {
                    true => open.extend(part.split(places)),
                    // So many keys differ that further splits would save little.
                    false => listed.push(part),
                }
            }
        }
    }
}

impl Repair {
    /// Tells a peer which parts of each part differ from its own. If this node has far more keys than the peer, it
    /// names all parts of the leaves that it has not read.
    pub(super) async fn answer_parts(
        &self,
        parts: Vec<(VnodeId, LeafPart, Bytes)>,
        paths: &KeyRange,
    ) -> Reply {
        let mut asked: BTreeMap<Leaf, Vec<usize>> = BTreeMap::new();
        for (place, (vnode, part, _)) in parts.iter().enumerate() {
            self.refuse_uncomparable(*vnode)?;
            asked.entry((*vnode, part.leaf)).or_default().push(place);
        }
        let leaves: Vec<Leaf> = asked.keys().copied().collect();
        let read = self.replica.trees.entries_of(&leaves, paths, self.page_beyond(&[])).await;
        let read = read.map_err(|_| Refusal::StoreFailed)?;
        let mut differences = vec![Vec::from_iter(0..PARTS as u32); parts.len()];
        for (leaf, entries) in leaves.iter().zip(&read.whole) {
            for place in &asked[leaf] {
                let (_, part, theirs) = &parts[*place];
                let places = differing(&part.hashes(entries), &unpacked(theirs));
                differences[*place] = places.ok_or(Refusal::Malformed)?;
            }
        }
        Ok(Answer::Differing(differences))
    }
}
