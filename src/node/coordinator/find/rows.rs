//! Fetches index rows from all nodes, until the usable responses cover a majority of every partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::Finding;
use crate::coordinator::Reports;
use crate::layout::{Peer, ReplicaSet};
use crate::operation::FindError;
use crate::peers::calls::PeerFailure;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{Answer, IndexAnswer, IndexAsk, Request, VnodeSet};
use starling_protocol::index::{RowPage, positions_after};
use starling_protocol::operation::{OperationError, ReplicaOutcome};
use starling_protocol::quorum::{Quorum, ReplicaIndex};
use starling_types::{Level, NodeId};

/// The most rows that all nodes send together for the large page of a count.
const MAX_ROWS: usize = 30_000;

/// Each node may send at least this many rows, which fill a page of keys.
const LEAST_ROWS_OF_A_NODE: usize = 1_000;

/// The response of one node.
enum NodeRows {
    /// The node has sent rows. They may be incomplete for these vnodes.
    Sent(VnodeSet),
    Building,
    Failed(ReplicaOutcome),
}

/// The nodes that have responded.
#[derive(Default)]
struct Responses(BTreeMap<NodeId, NodeRows>);

/// The replicas of a partition, and one quorum that they must meet.
type SetQuorum = (ReplicaSet, Quorum);

impl Responses {
    fn of(&self, set: &ReplicaSet, replica: ReplicaIndex) -> Option<&NodeRows> {
        // A node that has replaced itself has the same name as its lost disk, so skip the lost one.
        Some(set.peer(replica)).filter(|peer| !peer.is_gone()).and_then(|peer| self.0.get(&peer.id))
    }

    /// Counts the replicas of a quorum that sent complete rows. `with_building` also counts those still building the
    /// index.
    fn count(&self, (set, needed): &SetQuorum, with_building: bool) -> u8 {
        let counts = |replica: &ReplicaIndex| match self.of(set, *replica) {
            Some(NodeRows::Sent(uncounted)) => !uncounted.has(set.vnode_at(*replica)),
            Some(NodeRows::Building) => with_building,
            Some(NodeRows::Failed(_)) | None => false,
        };
        set.indices().filter(|replica| needed.members.has(*replica)).filter(counts).count() as u8
    }

    /// The error for a partition that would lack a majority even if all index builds were finished.
    fn failure(&self, quorum: &SetQuorum) -> FindError {
        let (set, needed) = quorum;
        let mut reports = Reports::new(set);
        for replica in set.indices() {
            let outcome = match self.of(set, replica) {
                Some(NodeRows::Sent(uncounted)) if !uncounted.has(set.vnode_at(replica)) => {
                    ReplicaOutcome::Ok
                }
                Some(NodeRows::Sent(_) | NodeRows::Building) => ReplicaOutcome::Incomplete,
                Some(NodeRows::Failed(outcome)) => *outcome,
                None => ReplicaOutcome::Down,
            };
            reports.set(replica, outcome);
        }
        let reached = reports.reached(set, self.count(quorum, false), needed.required);
        match reached.replicas.iter().any(|it| it.outcome == ReplicaOutcome::Timeout) {
            true => OperationError::Timeout { reached, maybe_applied: false, context: None }.into(),
            false => FindError::Unavailable(reached),
        }
    }
}

impl Finding<'_> {
    /// Reads rows until the page can end at a key that has the range's key prefix. The cursor contains the page's last
    /// position. So ending at any other key would leak that key and its term to the client.
    pub(super) async fn read_own_rows(&self) -> Result<RowPage, FindError> {
        let mut range = self.range.clone();
        loop {
            let rows = Finding { range: &range, ..*self }.read_rows().await?;
            match rows.last.as_ref().filter(|last| !range.has_key_at(last)) {
                None => return Ok(rows),
                Some(last) if rows.positions.is_empty() => {
                    range.positions = positions_after(&range.positions, last, range.order)
                }
                Some(_) => return Ok(RowPage { last: rows.positions.last().cloned(), ..rows }),
            }
        }
    }

    /// Fetches the first page of index positions in the range. The page omits no position that a majority of the key's
    /// replicas stores.
    async fn read_rows(&self) -> Result<RowPage, FindError> {
        let up = self.layout.peers.iter().filter(|peer| self.layout.is_up(peer));
        let mut calls: FuturesUnordered<_> = up.map(|peer| self.ask_for_rows(peer)).collect();
        let mut responses = Responses::default();
        let mut pages = Vec::new();
        let mut open = self.quorums();
        let is_open = |responses: &Responses, quorum: &SetQuorum, with_building| {
            responses.count(quorum, with_building) < quorum.1.required
        };
        while let Some((node, answer)) = calls.next().await {
            let rows = match answer {
                Ok(IndexAnswer::Rows(page, uncounted)) => {
                    pages.push(page);
                    NodeRows::Sent(uncounted)
                }
                Ok(IndexAnswer::Building) => NodeRows::Building,
                Ok(IndexAnswer::Builds(_)) => NodeRows::Failed(ReplicaOutcome::Error),
                Err(failure) => NodeRows::Failed(failure.outcome()),
            };
            responses.0.insert(node, rows);
            // Check lazily: usually the first remaining partition already shows that more responses are needed.
            while open.pop_if(|quorum| !is_open(&responses, quorum, false)).is_some() {}
            if open.is_empty() {
                return Ok(RowPage::merge(pages, self.range.order, self.list.limit));
            }
        }
        Err(match open.iter().find(|quorum| is_open(&responses, quorum, true)) {
            Some(quorum) => responses.failure(quorum),
            None => FindError::Building(self.index.name.clone()),
        })
    }

    /// The read quorums of every partition.
    fn quorums(&self) -> Vec<SetQuorum> {
        let has = |bug| self.coordinator.runtime.instruments.has(bug);
        let level = if has(PlantedBug::OneReplicaQueried) { Level::One } else { Level::Quorum };
        let most_sets = if has(PlantedBug::OldSetQueried) { 1 } else { 2 };
        let mut quorums = Vec::with_capacity(self.layout.state.partitions.get() as usize);
        for partition in self.layout.state.partitions.iter() {
            let set = self.layout.set_in(&self.list.selection.bucket, partition);
            let of_set = self.coordinator.read_quorums(&set, level).into_iter().take(most_sets);
            quorums.extend(of_set.map(|needed| (set.clone(), needed)));
        }
        quorums
    }

    async fn ask_for_rows(&self, peer: &Arc<Peer>) -> (NodeId, Result<IndexAnswer, PeerFailure>) {
        let bucket = self.list.selection.bucket.clone();
        let terms = &self.list.terms;
        let most = (MAX_ROWS / self.layout.peers.len()).max(LEAST_ROWS_OF_A_NODE);
        let limit = self.list.limit.min(most) as u32;
        let request = Request::Index(Box::new(IndexAsk::Rows(bucket, self.range.clone(), limit)));
        let request_id = Some(terms.request_id.clone());
        let call = self.coordinator.peers.call(
            &self.layout.stamp,
            peer,
            request,
            terms.deadline,
            request_id,
        );
        let answer = call.await.and_then(|answer| match answer {
            Answer::Index(answer) => Ok(*answer),
            _ => Err(PeerFailure::WrongAnswer),
        });
        (peer.id.clone(), answer)
    }
}
