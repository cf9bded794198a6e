//! Queries all nodes about one bucket, and decides how long to wait for slow nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Changes;
use crate::layout::{Layout, Peer, ReplicaSet};
use crate::peers::calls::CallOptions;
use crate::reach::CallAnswer;
use crate::reach::Calls;
use starling_peer::messages::{Answer, ChangesAnswer, ChangesAsk, Request};
use starling_protocol::changes::{Coverage, DiskId, Holders, ListedChanges, RoundKey};
use starling_protocol::cluster::RingVersion;
use starling_protocol::quorum::majority;
use starling_types::{Bucket, Key, KeyPath, ReplicationFactor};

/// How long to wait for the remaining nodes, provided that a majority of each partition's replicas has responded.
const SILENCE: Duration = Duration::from_millis(250);

/// Converts a replica set to the form that rounds use.
fn holders_of(set: &ReplicaSet) -> Holders {
    let place = |replica| (set.peer(replica).incarnation.into(), set.vnode_at(replica));
    Holders {
        places: set.indices().map(place).collect(),
        present: set.n().into(),
        majority: majority(set.n()).into(),
    }
}

/// The replicas of all partitions. Buckets with the same `n` share them, for as long as the ring stays.
#[derive(Default)]
pub(crate) struct KnownHolders {
    ring: Option<RingVersion>,
    /// By the present `n` and the next one.
    tables: BTreeMap<[ReplicationFactor; 2], Arc<[Holders]>>,
}

impl KnownHolders {
    pub(crate) fn of(&mut self, layout: &Layout, bucket: &Bucket) -> Arc<[Holders]> {
        let state = &layout.state;
        let ring = layout.state.ring_version();
        if self.ring.replace(ring) != Some(ring) {
            self.tables.clear();
        }
        let holders = |partition| holders_of(&layout.set_in(bucket, partition));
        let known = self.tables.entry([state.factor_of(bucket), state.next_factor_of(bucket)]);
        Arc::clone(known.or_insert_with(|| state.partitions.iter().map(holders).collect()))
    }
}

/// The context for peer calls about one bucket in one cluster state.
pub(super) struct Asking<'a> {
    pub changes: &'a Changes,
    pub layout: &'a Layout,
    pub bucket: &'a Bucket,
    /// The replicas of each partition.
    pub partitions: Arc<[Holders]>,
    pub terms: CallOptions,
}

impl Asking<'_> {
    pub(super) fn path(&self, key: &Key) -> KeyPath {
        KeyPath { bucket: self.bucket.clone(), key: key.clone() }
    }

    /// The initial state of a key, before any replica has reported on it.
    pub(super) fn round_key(&self, key: &Key) -> RoundKey {
        RoundKey::new(holders_of(&self.layout.replica_set(&self.path(key))))
    }

    /// The nodes that are up.
    pub(super) fn nodes(&self) -> impl Iterator<Item = (DiskId, &Arc<Peer>)> {
        let up = self.layout.peers.iter().filter(|peer| self.layout.is_up(peer));
        up.map(|peer| (peer.incarnation.into(), peer))
    }

    /// Fetches the change lists of all nodes that respond.
    pub(super) async fn lists(
        &self,
        ask: impl Fn(DiskId) -> ChangesAsk,
    ) -> BTreeMap<DiskId, ListedChanges> {
        let mut calls = self.calls(self.nodes().map(|(disk, peer)| (peer, ask(disk))));
        let mut lists = BTreeMap::new();
        let silent_at = Instant::now() + SILENCE;
        loop {
            let is_enough =
                || Coverage { partitions: &self.partitions, lists: &lists }.has_majority(|_| true);
            match self.next(&mut calls, silent_at, is_enough).await {
                Some((disk, Some(ChangesAnswer::Listed(listed)))) => {
                    drop(lists.insert(disk, listed))
                }
                Some(_) => {}
                None => return lists,
            }
        }
    }

    /// Fetches the state of these keys from each replica that `is_asked` selects.
    pub(super) async fn look(
        &self,
        keys: &mut BTreeMap<Key, RoundKey>,
        is_asked: impl Fn(DiskId) -> bool,
    ) {
        let mut asked: BTreeMap<DiskId, Vec<_>> = BTreeMap::new();
        for (key, RoundKey { holders, .. }) in keys.iter() {
            for (place, (disk, vnode)) in holders.places.iter().enumerate() {
                asked.entry(*disk).or_default().push((place, (*vnode, key.clone())));
            }
        }
        let ask = |(disk, peer)| {
            let keys =
                asked.get(&disk).filter(|_| is_asked(disk))?.iter().map(|(_, key)| key.clone());
            Some((peer, ChangesAsk::Look(self.bucket.clone(), keys.collect())))
        };
        let mut calls = self.calls(self.nodes().filter_map(ask));
        let mut answered = BTreeSet::new();
        let silent_at = Instant::now() + SILENCE;
        loop {
            let has_majority = |RoundKey { holders, .. }: &RoundKey| {
                let present = holders.places[..holders.present].iter();
                present.filter(|(disk, _)| answered.contains(disk)).count() >= holders.majority
            };
            let is_enough = || keys.values().all(has_majority);
            let Some((disk, answer)) = self.next(&mut calls, silent_at, is_enough).await else {
                return;
            };
            let Some(ChangesAnswer::Held(all)) = answer else { continue };
            answered.insert(disk);
            for ((place, (_, key)), held) in asked[&disk].iter().zip(all) {
                keys.get_mut(key).expect("it was asked for").replicas[*place].held = held;
            }
        }
    }

    fn calls<'p>(&self, asks: impl Iterator<Item = (&'p Arc<Peer>, ChangesAsk)>) -> Calls<DiskId> {
        let mut calls = Calls::new(&self.changes.peers, self.terms.clone(), 1);
        for (peer, ask) in asks {
            calls.ask_alone(peer, peer.incarnation.into(), Request::Changes(Box::new(ask)));
        }
        calls
    }

    /// Waits for the next node's response, which is `None` if the call failed. Gives up at `silent_at` if `is_enough`
    /// says that the responses so far suffice, and otherwise at the deadline.
    async fn next(
        &self,
        calls: &mut Calls<DiskId>,
        silent_at: Instant,
        is_enough: impl FnOnce() -> bool,
    ) -> Option<(DiskId, Option<ChangesAnswer>)> {
        let mut next = calls.next_until(silent_at.min(self.terms.deadline)).await;
        if next.is_none() && !calls.is_empty() && !is_enough() {
            next = calls.next_until(self.terms.deadline).await;
        }
        next.map(|(disk, answer)| match answer {
            Ok(CallAnswer::Other(Answer::Changes(answer))) => (disk, Some(*answer)),
            _ => (disk, None),
        })
    }
}
