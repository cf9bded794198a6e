//! Answers a peer that compares its hash trees with this node's.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use crate::layout::Place;
use crate::repair::Repair;
use crate::repair::exchange::{KEYS_AT_ONCE, RECORD_BYTES, path_bytes};
use crate::repair::parcel::Leaf;
use crate::repair::turns;
use crate::replica::merge::{Merged, Records};
use crate::replica::reading::warm;
use crate::replica::tree_entry::leaf_of;
use crate::replica::trees::LeafPage;
use starling_peer::messages::{Answer, KeysAnswer, KeysOfVnode, Refusal, Reply, Request};
use starling_protocol::cluster::StateStamp;
use starling_protocol::merkle::{Comparison, LeafPart, compare, differing, unpacked};
use starling_storage::{KeyRange, ScanLimit, Syncing};
use starling_types::{KeyPath, NodeId, VnodeId};

/// The number of records in the first prefetch. Each further prefetch doubles it. So small records are read in large
/// batches, while a response that fills up with large records wastes few reads.
const LOADED_FIRST: usize = 8;

/// The stored entry of a digest is at most this much longer than its path.
const BYTES_BESIDE_A_PATH: usize = 40;

impl Repair {
    /// Handles a peer's anti-entropy request.
    pub(crate) async fn answer_exchange(
        self: &Arc<Self>,
        at: &StateStamp,
        request: Request,
        from: &NodeId,
        deadline: Instant,
    ) -> Reply {
        if let Request::Push { vnode, records } = request {
            return self.replica.answer_push(at, vnode, records, from, deadline).await;
        }
        let comparison = turns::Comparison::BegunBy(from.clone());
        let asked_bytes = self.turns.admit(&comparison, &request)?;
        let answer = self.answer_in_turn(at, request, from, deadline).await?;
        self.turns.count(&comparison, asked_bytes, &answer);
        Ok(answer)
    }

    async fn answer_in_turn(
        self: &Arc<Self>,
        at: &StateStamp,
        request: Request,
        from: &NodeId,
        deadline: Instant,
    ) -> Reply {
        match request {
            Request::Roots(theirs) => self.answer_roots(&theirs, from),
            Request::Branches(lists) => {
                let mine = |vnode| {
                    self.replica.trees.with(vnode, self.layout.shape(), |tree| tree.branches())
                };
                let places = lists.iter().map(|(vnode, theirs)| {
                    self.refuse_uncomparable(*vnode)?;
                    differing(&mine(*vnode), &unpacked(theirs)).ok_or(Refusal::Malformed)
                });
                Ok(Answer::Differing(places.collect::<Result<_, _>>()?))
            }
            Request::Leaves(lists) => {
                let places = lists.iter().map(|(vnode, branch, theirs)| {
                    self.refuse_uncomparable(*vnode)?;
                    let mine = self
                        .replica
                        .trees
                        .with(*vnode, self.layout.shape(), |tree| tree.leaves(*branch));
                    let mine = mine.ok_or(Refusal::Malformed)?;
                    differing(&mine, &unpacked(theirs)).ok_or(Refusal::Malformed)
                });
                Ok(Answer::Differing(places.collect::<Result<_, _>>()?))
            }
            Request::Parts(parts, paths) => self.answer_parts(parts, &paths).await,
            Request::Keys(lists) => {
                let lists = lists.into_iter().map(|list| (list, Vec::new()));
                self.answer_keys(lists.collect(), &KeyRange::all()).await
            }
            Request::KeysOfParts(lists, paths) => self.answer_keys(lists, &paths).await,
            Request::Deliver(parts) => self.answer_deliver(at, parts, from, deadline).await,
            _ => Err(Refusal::Malformed),
        }
    }

    fn answer_roots(&self, theirs: &Bytes, from: &NodeId) -> Reply {
        let layout = self.layout.get().ok_or(Refusal::NotServing)?;
        // If two nodes compare with each other at once, the one whose name sorts first continues.
        let is_doing_it = self.proofs.is_comparing_with(from) && self.runtime.settings.id < *from;
        if is_doing_it || self.is_receiving_hints(from) {
            return Err(Refusal::Later);
        }
        let shared = layout.shared_vnodes(from);
        let now = Instant::now();
        let trees = &self.replica.trees;
        let theirs = unpacked(theirs);
        if theirs.len() != shared.len() {
            return Err(Refusal::Malformed);
        }
        let mut places = Vec::new();
        let mut equal = Vec::new();
        for ((place, vnode), root) in (0..).zip(shared).zip(theirs) {
            if !trees.is_ready(vnode) || trees.roots(&[vnode]) != [root] {
                places.push(place);
            } else if trees.known_root(vnode).is_some() {
                // Equal roots prove nothing if the local tree may be wrong.
                equal.push(vnode);
            }
        }
        self.proofs.proven(from, &equal, now);
        Ok(Answer::Differing(vec![places]))
    }

    pub(super) fn refuse_uncomparable(&self, vnode: VnodeId) -> Result<(), Refusal> {
        self.layout.owned(vnode).and_then(|()| self.replica.trees.refuse_unready(vnode))
    }

    /// Compares a peer's key lists with the local ones. Returns the keys that this node needs, and the records that the
    /// peer may lack, as many as fit into one response.
    async fn answer_keys(
        self: &Arc<Self>,
        lists: Vec<(KeysOfVnode, Vec<LeafPart>)>,
        paths: &KeyRange,
    ) -> Reply {
        let mut answers = Vec::with_capacity(lists.len());
        let mut bytes = 0;
        for (list, parts) in lists {
            let vnode = list.vnode;
            answers.push(match self.compare_list(list, &parts, paths).await {
                Ok((comparison, is_whole)) => {
                    let answer = self.send_some(vnode, comparison, &mut bytes).await;
                    Ok(KeysAnswer { has_more: answer.has_more || !is_whole, ..answer })
                }
                Err(refusal) => Err(refusal),
            });
        }
        Ok(Answer::Keys(answers))
    }

    /// Compares the leaves of a list, and returns whether it has got to their end. It stops once this node has many more keys
    /// than the peer, which may have none. The peer then gets some of those keys, so its next list leads further.
    async fn compare_list(
        &self,
        KeysOfVnode { vnode, leaves, entries: mut theirs }: KeysOfVnode,
        parts: &[LeafPart],
        paths: &KeyRange,
    ) -> Result<(Comparison, bool), Refusal> {
        self.refuse_uncomparable(vnode)?;
        let leaves: Vec<Leaf> = leaves.into_iter().map(|leaf| (vnode, leaf)).collect();
        let read = self.replica.trees.entries_of(&leaves, paths, self.page_beyond(&theirs)).await;
        let LeafPage { whole: mut read, cut } = read.map_err(|_| Refusal::StoreFailed)?;
        let is_whole = cut.is_none();
        if let Some((begin, next)) = cut {
            let unread = &leaves[read.len()..];
            let shape = self.layout.shape();
            let later = BTreeSet::from_iter(&unread[1..]);
            theirs.retain(|(path, _)| match (vnode, leaf_of(shape, path)) {
                leaf if leaf == unread[0] => path.to_bytes() < next,
                leaf => !later.contains(&leaf),
            });
            read.push(begin);
        }
        let mut mine = Vec::new();
        for ((_, leaf), mut entries) in leaves.iter().zip(read) {
            let named: Vec<&LeafPart> = parts.iter().filter(|it| it.leaf == *leaf).collect();
            entries.retain(|(path, _)| named.is_empty() || named.iter().any(|it| it.has(path)));
            mine.append(&mut entries);
        }
        Ok((compare(&mine, &theirs), is_whole))
    }

    /// The most that this node reads for one list of a peer. It exceeds what the peer has read by a page at least, so a
    /// full page has keys that the peer lacks.
    pub(super) fn page_beyond(&self, theirs: &[(KeyPath, u64)]) -> ScanLimit {
        let page = self.runtime.instruments.listed_page();
        let bytes = theirs.iter().map(|(path, _)| path_bytes(path) as usize + BYTES_BESIDE_A_PATH);
        ScanLimit {
            entries: theirs.len() + 2 * page.entries,
            bytes: bytes.sum::<usize>() + 2 * page.bytes,
        }
    }

    /// The answer for one vnode. `bytes` counts the records of all vnodes in the message.
    async fn send_some(
        self: &Arc<Self>,
        vnode: VnodeId,
        comparison: Comparison,
        bytes: &mut usize,
    ) -> KeysAnswer {
        let Comparison { mut wanted, given } = comparison;
        let mut answer = KeysAnswer::default();
        let mut sent = 0;
        let mut together = LOADED_FIRST;
        while sent < given.len() && *bytes < RECORD_BYTES {
            let next = given[sent..].iter().take(together);
            let next: Vec<Place> = next.map(|path| Place::new(vnode, path.clone())).collect();
            warm(&self.replica, next.iter()).await;
            for place in next {
                if *bytes >= RECORD_BYTES {
                    break;
                }
                sent += 1;
                // Skip a record that was removed or damaged since it was listed.
                if let Ok(Some(carried)) = self.replica.carried(&place).await {
                    *bytes += carried.record.len();
                    answer.records.push((place.path, carried));
                }
            }
            together *= 2;
        }
        let later = &given[sent..];
        if !later.is_empty() {
            answer.has_more = true;
            // Postpone requesting a key whose local record did not fit into this response. Otherwise the peer would
            // send its record, and get the merged one back in a response that has no size limit.
            wanted.retain(|path| later.binary_search(path).is_err());
        }
        answer.has_more |= wanted.len() > KEYS_AT_ONCE;
        wanted.truncate(KEYS_AT_ONCE);
        answer.wanted = wanted;
        answer
    }

    /// Merges a peer's records of several vnodes.
    async fn answer_deliver(
        self: &Arc<Self>,
        at: &StateStamp,
        parts: Vec<(VnodeId, Records)>,
        from: &NodeId,
        deadline: Instant,
    ) -> Reply {
        let vnodes: Vec<VnodeId> = parts.iter().map(|(vnode, _)| *vnode).collect();
        let owned =
            parts.into_iter().filter(|(vnode, _)| self.layout.owned(*vnode).is_ok()).collect();
        let from = (from, Syncing::AsConfigured);
        let mut merged: BTreeMap<VnodeId, Merged> =
            self.replica.merge_vnodes(at, owned, from, deadline).await.into_iter().collect();
        let answers = vnodes.into_iter().map(|vnode| {
            let merged = merged.remove(&vnode).ok_or(Refusal::NoReplica)?;
            merged.into_iter().map(|(_, merged)| merged).collect()
        });
        Ok(Answer::Delivered(answers.collect()))
    }
}
