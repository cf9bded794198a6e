//! Exchanges the leaves in which two replicas differ. A *parcel* puts several vnodes into the same messages. If few
//! keys of each vnode differ, the vnodes share the cost of a message, a wake-up and an fsync.
//!
//! A vnode that fails does not block the others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::layout::{Peer, Place};
use crate::peers::calls::PeerFailure;
use crate::reach::RecordSource;
use crate::repair::Repair;
use crate::repair::exchange::{
    CALL_TIMEOUT, Failure, LEAVES_AT_ONCE, Moved, RECORD_BYTES, call, path_bytes,
};
use crate::repair::narrowing::ListedPart;
use crate::replica::merge::Records;
use crate::replica::reading::warm;
use crate::replica::trees::LeafPage;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::pace::Pace;
use starling_peer::messages::{Answer, Carried, KeysAnswer, KeysOfVnode, Refusal, Request};
use starling_protocol::cluster::StateStamp;
use starling_protocol::merkle::{LeafIndex, LeafPart};
use starling_storage::{KeyRange, ReadError, Syncing};
use starling_types::{KeyPath, VnodeId};

/// The limit of follow-up messages per vnode in one comparison, which bounds the work that a faulty peer can cause. The
/// next comparison does the rest.
const ROUNDS: usize = 256;

/// The maximum number of attempts to send records that are refused for an outdated purge number.
const PUSHES: u32 = 3;

/// One leaf of one vnode.
pub(super) type Leaf = (VnodeId, LeafIndex);

/// The leaves that are left to compare, each with the range of its encoded paths.
type Open = VecDeque<(Leaf, KeyRange)>;

pub(super) struct Parcel<'a> {
    pub(super) repair: &'a Arc<Repair>,
    at: StateStamp,
    peer: &'a Arc<Peer>,
    pace: &'a Mutex<Pace>,
    /// Adds leaves to the progress of the comparison.
    advance: &'a (dyn Fn(usize) + Sync),
    /// The leaves that are not part of that progress yet.
    open_leaves: usize,
    pub(super) moved: Moved,
    /// The part of `moved` that is in the metrics.
    counted: Moved,
    /// The bytes of `moved` for which the parcel has rested.
    rested_bytes: u64,
    /// Why these vnodes were not made equal.
    failed: BTreeMap<VnodeId, Failure>,
    /// Vnodes for which the peer accepts no records.
    refused: BTreeSet<VnodeId>,
}

/// The result of a parcel.
pub(super) struct Delivered {
    /// The bytes of its last messages, for which nobody has rested yet.
    pub last_bytes: u64,
    pub done: Vec<VnodeId>,
    /// Why other vnodes were not made equal.
    pub failure: Option<Failure>,
}

impl<'a> Parcel<'a> {
    pub(super) fn new(
        repair: &'a Arc<Repair>,
        at: StateStamp,
        peer: &'a Arc<Peer>,
        pace: &'a Mutex<Pace>,
        advance: &'a (dyn Fn(usize) + Sync),
    ) -> Self {
        let failed = BTreeMap::new();
        let refused = BTreeSet::new();
        let moved = Moved::default();
        let counted = Moved::default();
        Self {
            repair,
            at,
            peer,
            pace,
            advance,
            open_leaves: 0,
            moved,
            counted,
            rested_bytes: 0,
            failed,
            refused,
        }
    }

    /// Exchanges what differs in these leaves. The leaves of one vnode have to be next to one
    /// another.
    ///
    /// # Errors
    /// The peer can't be asked.
    pub(super) async fn exchange(mut self, leaves: Vec<Leaf>) -> Result<Delivered, Failure> {
        let vnodes: BTreeSet<VnodeId> = leaves.iter().map(|(vnode, _)| *vnode).collect();
        let mut left: Open = leaves.into_iter().map(|leaf| (leaf, KeyRange::all())).collect();
        self.open_leaves = left.len();
        let mut rounds = 0;
        while !left.is_empty() {
            let before = self.moved;
            let (listed, paths) = self.list(&mut left).await;
            let differing = self.narrow(listed, &paths).await?;
            let again = self.exchange_leaves(lists_of(differing), &paths, left.len()).await?;
            rounds += usize::from(!again.is_empty());
            if rounds <= ROUNDS * vnodes.len() {
                again.into_iter().rev().for_each(|leaf| left.push_front((leaf, paths.clone())));
            } else {
                let why = match self.moved.records > before.records {
                    true => PeerFailure::Refused(Refusal::Later),
                    false => PeerFailure::WrongAnswer,
                };
                again.iter().for_each(|(vnode, _)| self.fail(*vnode, why.clone()));
            }
            left.retain(|((vnode, _), _)| !self.failed.contains_key(vnode));
            self.count_moved();
            if !left.is_empty() {
                self.rest().await;
            }
            self.report(left.len());
        }
        let is_done = |vnode: &VnodeId| !self.failed.contains_key(vnode);
        let done = vnodes.into_iter().filter(is_done).collect();
        let last_bytes = self.moved.bytes - self.rested_bytes;
        Ok(Delivered { last_bytes, done, failure: self.failed.into_values().next() })
    }

    fn count_moved(&mut self) {
        self.repair.count_moved(&self.peer.id, self.moved.since(self.counted));
        self.counted = self.moved;
    }

    /// Reports how many leaves are left. Call this after the rest, which is part of the time that the others took.
    fn report(&mut self, left: usize) {
        let done = self.open_leaves.saturating_sub(left);
        self.open_leaves -= done;
        (self.advance)(done);
    }

    /// Rests between two messages. A vnode may have gigabytes, so a rest after the parcel would come too late.
    async fn rest(&mut self) {
        let before = std::mem::replace(&mut self.rested_bytes, self.moved.bytes);
        self.pace.lock().await.rest(self.moved.bytes - before).await;
    }

    /// Takes the next leaves, and lists this node's keys in them until they fill a message. Also returns the range of paths
    /// that the list covers: a leaf that is too large for a message is listed alone, page by page.
    async fn list(&mut self, left: &mut Open) -> (Vec<ListedPart>, KeyRange) {
        let (first, mut paths) = left[0].clone();
        let alike = left.iter().take_while(|(_, it)| *it == paths).take(LEAVES_AT_ONCE);
        let leaves: Vec<Leaf> = alike.map(|(leaf, _)| *leaf).collect();
        let Ok(LeafPage { whole: mut read, cut }) = self.read(&leaves, &paths).await else {
            self.fail(first.0, PeerFailure::Refused(Refusal::StoreFailed));
            return (Vec::new(), paths);
        };
        left.drain(..read.len().max(1));
        if let Some((begin, next)) = cut.filter(|_| read.is_empty()) {
            if !self.repair.runtime.instruments.has(PlantedBug::FirstPageOnly) {
                left.push_front((first, paths.resume_at(next.clone())));
            }
            paths.end = Some(next);
            read.push(begin);
        }
        let whole = |((vnode, leaf), entries): (Leaf, _)| ListedPart {
            vnode,
            part: LeafPart::whole(leaf),
            entries,
        };
        (leaves.into_iter().zip(read).map(whole).collect(), paths)
    }

    async fn read(&self, leaves: &[Leaf], paths: &KeyRange) -> Result<LeafPage, ReadError> {
        let Repair { replica, runtime, .. } = &**self.repair;
        let limit = runtime.instruments.listed_page();
        match replica.trees.entries_of(leaves, paths, limit).await {
            // Some vnode can't be read, so the first one is read by itself.
            Err(_) => {
                let of_first = leaves.iter().take_while(|(vnode, _)| *vnode == leaves[0].0);
                replica.trees.entries_of(&leaves[..of_first.count()], paths, limit).await
            }
            page => page,
        }
    }

    pub(super) async fn call(&self, request: Request) -> Result<Answer, Failure> {
        call(self.repair, &self.at, self.peer, request).await
    }

    /// Exchanges the differences in the leaves of one message. Returns the leaves that still differ, starting with
    /// those that got no space in the response. `later` is the number of leaves that are left for other messages.
    async fn exchange_leaves(
        &mut self,
        mut lists: Vec<(KeysOfVnode, Vec<LeafPart>)>,
        paths: &KeyRange,
        later: usize,
    ) -> Result<VecDeque<Leaf>, Failure> {
        lists.retain(|(list, _)| !self.failed.contains_key(&list.vnode));
        if lists.is_empty() {
            return Ok(VecDeque::new());
        }
        let entries = lists.iter().flat_map(|(list, _)| &list.entries);
        self.moved.bytes += entries.map(|(path, _)| path_bytes(path) + 8).sum::<u64>();
        let asked: Vec<(VnodeId, Vec<LeafIndex>)> =
            lists.iter().map(|(list, _)| (list.vnode, list.leaves.clone())).collect();
        let request =
            match *paths == KeyRange::all() && lists.iter().all(|(_, parts)| parts.is_empty()) {
                true => Request::Keys(lists.into_iter().map(|(list, _)| list).collect()),
                false => Request::KeysOfParts(lists, paths.clone()),
            };
        let answers = match self.call(request).await? {
            Answer::Keys(answers) if answers.len() == asked.len() => answers,
            _ => return Err(PeerFailure::WrongAnswer),
        };
        let mut parts = Vec::new();
        let mut again = VecDeque::new();
        for ((vnode, leaves), answer) in asked.into_iter().zip(answers) {
            match answer {
                Ok(answer) => {
                    let more = leaves.into_iter().map(|leaf| (vnode, leaf));
                    match (answer.has_more, answer.records.is_empty()) {
                        (false, _) => {}
                        (true, false) => again.extend(more),
                        (true, true) => more.rev().for_each(|leaf| again.push_front(leaf)),
                    }
                    parts.push((vnode, answer));
                }
                Err(refusal) => self.fail(vnode, PeerFailure::Refused(refusal)),
            }
        }
        self.take_and_give(parts, later + again.len()).await?;
        Ok(again)
    }

    fn fail(&mut self, vnode: VnodeId, why: Failure) {
        self.failed.entry(vnode).or_insert(why);
    }

    /// Merges the records that the peer sends, and sends those that it wants. After that, `later` leaves are left.
    async fn take_and_give(
        &mut self,
        parts: Vec<(VnodeId, KeysAnswer)>,
        later: usize,
    ) -> Result<(), Failure> {
        let mut given = Vec::new();
        let mut wanted = BTreeSet::new();
        for (vnode, answer) in parts {
            self.moved.records += answer.records.len() as u64;
            self.moved.bytes +=
                answer.records.iter().map(|(_, c)| c.record.len() as u64).sum::<u64>();
            wanted.extend(answer.wanted.into_iter().map(|path| (vnode, path)));
            given.push((vnode, answer.records));
        }
        for (vnode, path) in self.merge(given).await {
            // The merge result differs from the peer's record, so send it back.
            wanted.insert((vnode, path));
        }
        let places: Vec<Place> =
            wanted.into_iter().map(|(vnode, path)| Place::new(vnode, path)).collect();
        let places = self.repair.disposal.without_leftovers(places).await;
        warm(&self.repair.replica, places.iter()).await;
        let mut batch = BTreeMap::<VnodeId, Records>::new();
        let mut size = 0;
        let all = places.len();
        let leaves = self.open_leaves.saturating_sub(later);
        for (unsent, place) in (0..all).rev().zip(places) {
            let carried = match self.repair.replica.carried(&place).await {
                Ok(Some(carried)) => carried,
                // Gone, or damaged here: it has to come from other replicas.
                Ok(None) | Err(Refusal::Quarantined) => continue,
                Err(refusal) => {
                    self.fail(place.vnode, PeerFailure::Refused(refusal));
                    continue;
                }
            };
            size += carried.record.len();
            batch.entry(place.vnode).or_default().push((place.path, carried));
            if size >= RECORD_BYTES {
                self.give(std::mem::take(&mut batch)).await?;
                self.count_moved();
                self.rest().await;
                self.report(later + (leaves * unsent).div_ceil(all));
                size = 0;
            }
        }
        self.give(batch).await
    }

    /// Merges records. Returns the keys whose merged record differs from the received one.
    async fn merge(&mut self, records: Vec<(VnodeId, Records)>) -> Vec<(VnodeId, KeyPath)> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        let from = (&self.peer.id, Syncing::AsConfigured);
        let mut differing = Vec::new();
        for (vnode, merged) in
            self.repair.replica.merge_vnodes(&self.at, records, from, deadline).await
        {
            for (path, merged) in merged {
                match merged {
                    Ok(Some(_)) => differing.push((vnode, path)),
                    Ok(None) => {}
                    Err(refusal) => self.fail(vnode, PeerFailure::Refused(refusal)),
                }
            }
        }
        differing
    }

    /// Sends records, and merges any differing records in the peer's response.
    async fn give(&mut self, mut batch: BTreeMap<VnodeId, Records>) -> Result<(), Failure> {
        batch.retain(|vnode, _| !self.refused.contains(vnode));
        let records = batch.values().flatten();
        let bytes = records.map(|(path, c)| path_bytes(path) + c.record.len() as u64);
        self.moved.bytes += bytes.sum::<u64>();
        self.moved.records += batch.values().map(|records| records.len() as u64).sum::<u64>();
        for _ in 0..PUSHES {
            if batch.is_empty() {
                return Ok(());
            }
            let sent: Vec<(VnodeId, Records)> = std::mem::take(&mut batch).into_iter().collect();
            let request = Request::Deliver(sent.clone());
            let answers = match self.call(request).await? {
                Answer::Delivered(answers) if answers.len() == sent.len() => answers,
                _ => return Err(PeerFailure::WrongAnswer),
            };
            let mut met = Vec::new();
            for ((vnode, records), answer) in sent.into_iter().zip(answers) {
                match answer {
                    Ok(answer) => met.push((vnode, different(records, answer))),
                    Err(Refusal::StalePurge(number)) => {
                        let source = RecordSource::Replica(vnode);
                        match self.repair.reach.read_again(source, vnode, records, number).await {
                            Ok(again) => drop(batch.insert(vnode, again)),
                            Err(refusal) => self.fail(vnode, PeerFailure::Refused(refusal)),
                        }
                    }
                    Err(refusal) => {
                        self.refused.insert(vnode);
                        self.fail(vnode, PeerFailure::Refused(refusal));
                    }
                }
            }
            self.merge(met).await;
        }
        batch.keys().for_each(|vnode| {
            self.failed.entry(*vnode).or_insert(PeerFailure::Refused(Refusal::TooLate));
        });
        Ok(())
    }
}

/// Gathers sorted parts into one list for each vnode. A list names the parts that are no whole leaves.
fn lists_of(parts: Vec<ListedPart>) -> Vec<(KeysOfVnode, Vec<LeafPart>)> {
    let mut lists: Vec<(KeysOfVnode, Vec<LeafPart>)> = Vec::new();
    for ListedPart { vnode, part, mut entries } in parts {
        if lists.last().is_none_or(|(list, _)| list.vnode != vnode) {
            lists
                .push((KeysOfVnode { vnode, leaves: Vec::new(), entries: Vec::new() }, Vec::new()));
        }
        let (list, named) = lists.last_mut().expect("one was just added");
        if list.leaves.last() != Some(&part.leaf) {
            list.leaves.push(part.leaf);
        }
        list.entries.append(&mut entries);
        named.extend((part != LeafPart::whole(part.leaf)).then_some(part));
    }
    lists
}

/// Pairs the differing records in the peer's response with their keys.
fn different(sent: Records, met: Vec<Option<Carried>>) -> Records {
    sent.into_iter().zip(met).filter_map(|((path, _), met)| Some((path, met?))).collect()
}
