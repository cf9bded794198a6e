//! Decides the next state with the other voters. This file makes the calls, writes to disk and waits. The consensus
//! logic is in [`protocol::cluster::register`](starling_protocol::cluster::register).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::cluster::Register;
use crate::disk::directory::Directory;
use crate::layout::{Layout, Peer};
use crate::peers::calls::{Outgoing, PeerFailure};
use crate::runtime::opened::Behind;
use starling_peer::PeerAddress;
use starling_peer::messages::{Answer, Refusal, Reply, Request};
use starling_protocol::cluster::register::{Acceptor, Ask, Ballot, Proposal, Proposed, Vote};
use starling_protocol::cluster::{ChangeError, ClusterState, Standing, StateStamp};
use starling_types::NodeId;

/// The timeout of one request to the voters.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for the nodes to store a decided state. After it, they are told to adopt the state anyway.
const KEEP_TIMEOUT: Duration = Duration::from_millis(500);

/// A proposal is abandoned after this many attempts in a row without a decision. The count restarts when a competing
/// proposal is decided.
const ATTEMPTS: u32 = 6;

/// How long an outbid proposer waits before it bids again, at least and at most.
const BACK_OFF_MS: std::ops::Range<u64> = 50..400;

/// Why this node's proposal failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The current state does not allow the update.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// Too few voters answer.
    #[error(
        "a majority of the nodes that vote does not answer, so nothing can be decided; see GET \
         /v1/cluster for who is down. It may still be decided"
    )]
    NoMajority,
}

impl Register {
    /// Votes. The vote is on disk before it is sent.
    pub async fn answer_vote(self: &Arc<Self>, base: &StateStamp, ask: Ask) -> Reply {
        let layout = self.layout.get().ok_or(Refusal::NotServing)?;
        let identity = &self.runtime.opened.identity;
        let is_voter = layout
            .state
            .voters()
            .any(|voter| voter.id == identity.node && voter.incarnation == identity.incarnation);
        if !is_voter {
            return Err(Refusal::NoReplica);
        }
        if !self.greetings.is_known_to_a_majority(&layout)
            || abstains(self.greetings.past.behind(), &layout.stamp)
        {
            return Err(Refusal::NotServing);
        }
        let mut slot = self.acceptor.lock().await;
        self.layout.refuse_stale(base)?;
        let mut acceptor = match slot.take().filter(|acceptor| acceptor.base == *base) {
            Some(acceptor) => acceptor,
            None => self.kept_acceptor(base).await?,
        };
        let vote = acceptor.vote(ask);
        let kept = Directory::new(&*self.disk.store).keep_register(&acceptor).await;
        // After a failed write, the disk is authoritative, so the acceptor is loaded again.
        kept.map_err(|_| {
            self.disk.check();
            Refusal::StoreFailed
        })?;
        *slot = Some(acceptor);
        Ok(Answer::Vote(Box::new(vote)))
    }

    async fn kept_acceptor(&self, base: &StateStamp) -> Result<Acceptor, Refusal> {
        let kept = Directory::new(&*self.disk.store).register().await;
        let kept = kept.map_err(|_| Refusal::StoreFailed)?;
        Ok(kept.filter(|acceptor| acceptor.base == *base).unwrap_or_else(|| Acceptor::new(*base)))
    }

    /// The state that this node has accepted for the next epoch.
    pub(super) async fn accepted(&self) -> Option<ClusterState> {
        let layout = self.layout.get()?;
        let mut slot = self.acceptor.lock().await;
        if slot.as_ref().is_none_or(|acceptor| acceptor.base != layout.stamp) {
            *slot = Some(self.kept_acceptor(&layout.stamp).await.ok()?);
        }
        slot.as_ref().and_then(Acceptor::accepted).cloned()
    }

    /// Proposes the state that `derive` computes from the current one. If the voters decide another state first, this
    /// node adopts it and calls `derive` again.
    pub async fn propose(
        self: &Arc<Self>,
        derive: impl Fn(&ClusterState) -> Result<ClusterState, ChangeError>,
    ) -> Result<ClusterState, ProposeError> {
        let mut round = 1;
        let mut tried = None;
        let mut in_vain = 0;
        while in_vain < ATTEMPTS {
            in_vain += 1;
            let layout = self.layout.get().expect("only a node in a layout proposes");
            // Another proposer may have completed this node's accepted proposal.
            if tried.as_ref() == Some(&layout.state) {
                return Ok(layout.state.clone());
            }
            let value = derive(&layout.state)?;
            tried = Some(value.clone());
            match self.propose_once(&layout, round, value.clone()).await {
                Ok(decided) => {
                    let is_mine = *decided == value;
                    let register = Arc::clone(self);
                    let spreading = async move { register.spread(&layout, *decided).await };
                    // Spawned, so that it finishes even if the caller is cancelled.
                    if let Err(error) = self.runtime.tasks.spawn(spreading).await {
                        tracing::error!(%error, "a decided state was not sent to all nodes");
                    }
                    if is_mine {
                        return Ok(value);
                    }
                    (round, in_vain) = (1, 0);
                }
                Err(_) if self.layout.is_past(&layout.stamp) => (round, in_vain) = (1, 0),
                Err(highest) => round = highest + 1,
            }
            let spread = BACK_OFF_MS.end - BACK_OFF_MS.start;
            let wait = BACK_OFF_MS.start + self.runtime.random.u64() % spread;
            tokio::time::sleep(Duration::from_millis(wait)).await;
        }
        Err(ProposeError::NoMajority)
    }

    /// One attempt. If it fails, returns the highest round that was seen.
    async fn propose_once(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        round: u64,
        value: ClusterState,
    ) -> Result<Box<ClusterState>, u64> {
        let voters: BTreeSet<NodeId> = layout.state.voters().map(|node| node.id.clone()).collect();
        let (proposer, attempt) = (self.runtime.settings.id.clone(), self.runtime.random.u64());
        let ballot = Ballot { round, proposer, attempt };
        let mut proposal = Proposal::new(ballot, voters.clone(), value);
        let mut ask = proposal.prepare();
        loop {
            let mut answers: FuturesUnordered<_> = voters
                .iter()
                .map(|voter| async { (voter.clone(), self.ask_voter(layout, voter, &ask).await) })
                .collect();
            let mut outcome = Proposed::Waiting;
            while let Some((voter, vote)) = answers.next().await {
                outcome = match vote {
                    Ok(vote) => proposal.take(&voter, vote),
                    Err(_) => proposal.failed(&voter),
                };
                if outcome != Proposed::Waiting {
                    break;
                }
            }
            drop(answers);
            match outcome {
                Proposed::Accept(_) => ask = proposal.accept(),
                Proposed::Decided(state) => return Ok(state),
                Proposed::Lost(highest) => return Err(highest),
                Proposed::Waiting => return Err(round),
            }
        }
    }

    async fn ask_voter(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        voter: &NodeId,
        ask: &Ask,
    ) -> Result<Vote, PeerFailure> {
        let node = layout.state.node(voter).expect("voters are nodes of the state");
        let deadline = Instant::now() + ASK_TIMEOUT;
        let peer = Self::voting_peer(layout, node)?;
        let request = Request::Vote(Box::new(ask.clone()));
        match self.peers.call(&layout.stamp, &peer, request, deadline, None).await? {
            Answer::Vote(vote) => Ok(*vote),
            _ => Err(PeerFailure::WrongAnswer),
        }
    }

    /// The peer that votes, if it has the data directory that the state lists.
    fn voting_peer(
        layout: &Layout,
        node: &starling_protocol::cluster::ClusterNode,
    ) -> Result<Arc<Peer>, PeerFailure> {
        let peer = layout.peer(&node.id).filter(|peer| peer.incarnation == node.incarnation);
        peer.cloned().ok_or(PeerFailure::Refused(Refusal::OtherIncarnation))
    }

    /// Has all nodes adopt a decided state.
    async fn spread(self: &Arc<Self>, before: &Layout, decided: ClusterState) {
        self.have_all_keep(before, &decided).await;
        self.send_to_all(before, &decided);
        if let Err(error) = self.epochs.adopt(decided).await {
            tracing::error!(%error, "a decided state could not be adopted");
        }
    }

    /// Has all nodes store a decided state, so that they can adopt it at almost the same time. Client requests wait
    /// while the nodes that they need are in different epochs.
    async fn have_all_keep(self: &Arc<Self>, before: &Layout, decided: &ClusterState) {
        let deadline = Instant::now() + KEEP_TIMEOUT;
        let kept = self.others(before, decided).into_iter().map(|address| async move {
            let keep = Outgoing::control(Request::Keep(Box::new(decided.clone())), deadline);
            // A node that misses this saves the state when it adopts it.
            drop(self.peers.call_address(&address, keep).await);
        });
        let (_, kept) = tokio::join!(join_all(kept), self.epochs.answer_keep(decided));
        if let Err(refusal) = kept {
            tracing::debug!(%refusal, "a decided state is not on disk yet");
        }
    }

    /// Sends a decided state to all nodes of the previous state and of this one.
    fn send_to_all(self: &Arc<Self>, before: &Layout, decided: &ClusterState) {
        for address in self.others(before, decided) {
            let (register, state) = (Arc::clone(self), decided.clone());
            self.runtime.tasks.spawn_untracked(async move {
                let deadline = Instant::now() + ASK_TIMEOUT;
                let learn = Outgoing::control(Request::Learn(Box::new(state)), deadline);
                // A node that misses this learns the state with the next message.
                drop(register.peers.call_address(&address, learn).await);
            });
        }
    }

    /// The addresses of the other nodes in two states.
    pub fn others(&self, before: &Layout, decided: &ClusterState) -> BTreeSet<PeerAddress> {
        let all = before.state.all_nodes().chain(decided.all_nodes());
        let others = all.filter(|node| node.id != self.runtime.opened.identity.node);
        others.filter_map(|node| self.peers.starts.address_of(node)).collect()
    }
}

/// Whether this node must abstain from voting on the successor of `state`. A rolled-back directory may have forgotten a
/// consensus promise or an accepted proposal.
pub(super) fn abstains(behind: Option<Behind>, state: &StateStamp) -> bool {
    match behind {
        None => false,
        Some(Behind::Found(_)) => true,
        Some(Behind::Sorted(at)) => at.standing_of(state) != Standing::Ahead,
    }
}
