//! Writes the records of another site to a quorum, unchanged.
//!
//! Uses no hints or fallbacks. Replicas accept hints without checking for a newer purge, so a hint could bring back a
//! purged record. Anti-entropy repairs the replicas that were missed.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::time::Instant;

use crate::coordinator::{Coordinator, FAIL_OVER_AFTER};
use crate::layout::{Layout, ReplicaSet};
use crate::peers::calls::{CallOptions, PeerFailure};
use crate::reach::CallAnswer;
use crate::reach::Calls;
use starling_peer::messages::KeyAnswer;
use starling_peer::messages::{Carried, KeyAsk, Part, Refusal};
use starling_protocol::quorum::{Places, Quorum, ReplicaIndex};
use starling_types::{KeyPath, Level, PurgeNumber, VnodeId};

/// The purge numbers that vnodes had reached before a fetch.
pub(crate) type PurgeNumbers = BTreeMap<VnodeId, PurgeNumber>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum PulledMergeError {
    /// These keys have to be fetched again. All others are merged.
    #[error("purges at this site keep overtaking the pull")]
    Overtaken(Vec<KeyPath>),
    #[error("too few replicas at this site take the records ({0}); see `starling cluster status`")]
    NoQuorum(String),
}

/// Tracks which replicas of one key have the record, and which have yet to respond.
struct KeyQuorum {
    path: KeyPath,
    set: ReplicaSet,
    level: Level,
    holders: Places,
    others: Places,
}

impl KeyQuorum {
    fn new(layout: &Layout, path: KeyPath, level: Level) -> Self {
        let set = layout.replica_set(&path);
        let mut others = Places::default();
        set.indices()
            .filter(|replica| !set.is_up(*replica))
            .for_each(|replica| others.insert(replica));
        Self { path, set, level, holders: Places::default(), others }
    }

    fn live(&self) -> impl Iterator<Item = ReplicaIndex> {
        self.set.indices().filter(|replica| !self.others.has(*replica))
    }

    fn is_met(&self) -> bool {
        self.set
            .write_quorums(self.level)
            .iter()
            .all(|quorum| quorum.members.among(self.holders).count() >= quorum.required)
    }

    fn is_decided(&self) -> bool {
        let is_lost = |quorum: &Quorum| {
            quorum.members.count() - quorum.members.among(self.others).count() < quorum.required
        };
        self.is_met() || self.set.write_quorums(self.level).iter().any(is_lost)
    }

    /// Counts a replica's response. Returns whether this response settled the key's outcome.
    fn count(&mut self, replica: ReplicaIndex, has_record: bool) -> bool {
        let was_decided = self.is_decided();
        if has_record {
            self.holders.insert(replica)
        } else {
            self.others.insert(replica)
        }
        !was_decided && self.is_decided()
    }
}

impl Coordinator {
    /// The keys for which no write quorum confirms a record with the given digest.
    pub(crate) async fn lacking(
        &self,
        layout: &Layout,
        terms: &CallOptions,
        expected: Vec<(KeyPath, Option<u64>)>,
    ) -> Vec<KeyPath> {
        let mut calls = Calls::new(&self.peers, terms.clone(), expected.len());
        let mut keys = Vec::with_capacity(expected.len());
        let mut open = 0;
        for (path, digest) in expected {
            let key = KeyQuorum::new(layout, path, Level::Quorum);
            if let Some(digest) = digest.filter(|_| !key.is_decided()) {
                open += 1;
                for replica in key.live() {
                    let path = key.path.clone();
                    let table = key.set.vnode_at(replica).table;
                    let request = KeyAsk::Read { path, table, part: Part::Digest };
                    calls.ask(key.set.peer(replica), (keys.len(), replica, digest), request);
                }
            }
            keys.push(key);
        }
        // Use a short timeout: fetching a record from the other site unnecessarily is faster than waiting for a silent
        // replica.
        let until = Instant::now() + 4 * FAIL_OVER_AFTER;
        while open > 0
            && let Some(((index, replica, digest), answer)) = calls.next_until(until).await
        {
            let has_record =
                matches!(answer, Ok(CallAnswer::Key(KeyAnswer::Digest(held))) if held == digest);
            open -= usize::from(keys[index].count(replica, has_record));
        }
        keys.into_iter().filter(|key| !key.is_met()).map(|key| key.path).collect()
    }

    /// Updates `numbers` with the latest purge that this node knows of for each key's vnode. This works for remote
    /// vnodes too, because a purge announces its number to every node.
    pub(crate) fn note_purge_numbers(
        &self,
        layout: &Layout,
        paths: &[KeyPath],
        numbers: &mut PurgeNumbers,
    ) {
        for vnode in paths.iter().map(|path| layout.state.vnode_of(path)) {
            raise(numbers, vnode, self.replica.vnodes.purge_number(vnode));
        }
    }

    /// Writes pulled records at a level. `numbers` has each vnode's purge number from before the fetch, and is updated
    /// if a replica reports a newer purge.
    pub(crate) async fn merge_pulled(
        &self,
        layout: &Layout,
        terms: &CallOptions,
        records: Vec<(KeyPath, Bytes)>,
        level: Level,
        numbers: &mut PurgeNumbers,
    ) -> Result<(), PulledMergeError> {
        let mut calls = Calls::new(&self.peers, terms.clone(), records.len());
        let mut keys = Vec::with_capacity(records.len());
        for (path, record) in records {
            let key = KeyQuorum::new(layout, path, level);
            let carried =
                Carried { record, purge: numbers.get(&key.set.vnode).copied().unwrap_or_default() };
            key.live().for_each(|replica| {
                calls.give(
                    (&key.set, replica),
                    (keys.len(), replica),
                    key.path.clone(),
                    carried.clone(),
                )
            });
            keys.push(key);
        }
        let mut open = keys.iter().filter(|key| !key.is_decided()).count();
        let mut is_overtaken = false;
        let mut cause = None;
        while open > 0
            && let Some(((index, replica), answer)) = calls.next_until(terms.deadline).await
        {
            let key = &mut keys[index];
            open -= usize::from(
                key.count(replica, matches!(answer, Ok(CallAnswer::Key(KeyAnswer::Merged)))),
            );
            match answer {
                Ok(_) => {}
                Err(PeerFailure::Refused(Refusal::StalePurge(number))) => {
                    raise(numbers, key.set.vnode, number);
                    is_overtaken = true;
                }
                Err(failure) => cause = Some(format!("{}: {failure}", key.set.peer(replica).id)),
            }
        }
        let unmet: Vec<KeyPath> =
            keys.into_iter().filter(|key| !key.is_met()).map(|key| key.path).collect();
        match (unmet.is_empty(), is_overtaken) {
            (true, _) => Ok(()),
            (false, true) => Err(PulledMergeError::Overtaken(unmet)),
            (false, false) => Err(PulledMergeError::NoQuorum(
                cause.unwrap_or_else(|| "nodes are down or silent".into()),
            )),
        }
    }
}

fn raise(numbers: &mut PurgeNumbers, vnode: VnodeId, number: PurgeNumber) {
    let known = numbers.entry(vnode).or_default();
    *known = number.max(*known);
}
