//! Decides the next state with the other voters. This file makes the calls, writes to disk and waits. The consensus
//! logic is in [`protocol::cluster::register`](starling_protocol::cluster::register).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};

use crate::cluster::Register;
use crate::layout::{Layout, Peer};
use crate::peers::calls::{PeerFailure, StateOrder};
use crate::runtime::opened::Behind;
use starling_peer::PeerAddress;
use starling_peer::messages::{Answer, Refusal, Reply, Request};
use starling_protocol::cluster::register::{Acceptor, Ask, Ballot, Proposal, Proposed, Vote};
use starling_protocol::cluster::{
    ChangeError, ClusterState, StampedState, Standing, StateDelta, StateStamp,
};
use starling_types::NodeId;

/// The timeout of one request to the voters.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for the nodes to store a decided state. After it, they are told to adopt the state anyway.
const KEEP_TIMEOUT: Duration = Duration::from_millis(500);

/// A proposal is abandoned after this many attempts in a row without a decision. The count restarts when a competing
/// proposal is decided.
const ATTEMPTS: u32 = 6;

/// How long a proposal waits for the earlier proposals of this node, which it would otherwise outbid.
const TURN_TIMEOUT: Duration = Duration::from_secs(2);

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
         /v1/cluster for who is down. It may still be decided. A node that is being added or rebuilt has no vote yet. \
         Only if the others are gone for good, see `starling cluster recover --help`"
    )]
    NoMajority,
}

impl Register {
    /// Votes. The vote is on disk before it is sent.
    pub(crate) async fn answer_vote(self: &Arc<Self>, base: &StateStamp, ask: Ask) -> Reply {
        self.vote(base, ask, None).await
    }

    /// Votes on the result of a delta.
    pub(crate) async fn answer_accept_delta(
        self: &Arc<Self>,
        base: &StateStamp,
        ballot: Ballot,
        delta: &StateDelta,
    ) -> Reply {
        self.layout.refuse_stale(base)?;
        let next = self.epochs.resolve(delta).filter(|_| delta.base == *base);
        let next = Box::new(ClusterState::clone(&next.ok_or(Refusal::Malformed)?.state));
        self.vote(base, Ask::Accept(ballot.clone(), next), Some((&ballot, delta))).await
    }

    async fn vote(
        &self,
        base: &StateStamp,
        ask: Ask,
        as_delta: Option<(&Ballot, &StateDelta)>,
    ) -> Reply {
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
        let layout = self.layout.get().filter(|it| it.stamp == *base).ok_or(Refusal::StaleEpoch)?;
        let mut acceptor = match slot.take().filter(|acceptor| acceptor.base == *base) {
            Some(acceptor) => acceptor,
            None => self.kept_acceptor(&layout).await?,
        };
        let vote = acceptor.vote(ask);
        let directory = self.disk.directory();
        let kept = match (&vote, as_delta) {
            (Vote::Outbid(_), _) => Ok(()),
            (Vote::Accepted, Some(delta)) => directory.keep_accepted_delta(&acceptor, delta).await,
            _ => directory.keep_register(&acceptor).await,
        };
        // After a failed write, the disk is authoritative, so the acceptor is loaded again.
        kept.map_err(|_| {
            self.disk.check();
            Refusal::StoreFailed
        })?;
        *slot = Some(acceptor);
        Ok(Answer::Vote(Box::new(vote)))
    }

    async fn kept_acceptor(&self, layout: &Layout) -> Result<Acceptor, Refusal> {
        self.disk.directory().register(&layout.stamped()).await.map_err(|_| Refusal::StoreFailed)
    }

    /// The state that this node has accepted for the next epoch.
    pub(super) async fn accepted(&self) -> Option<ClusterState> {
        let mut slot = self.acceptor.lock().await;
        let layout = self.layout.get()?;
        if slot.as_ref().is_none_or(|acceptor| acceptor.base != layout.stamp) {
            *slot = Some(self.kept_acceptor(&layout).await.ok()?);
        }
        slot.as_ref().and_then(Acceptor::accepted).cloned()
    }

    /// Proposes the state that `derive` computes from the current one. If the voters decide another state first, this
    /// node adopts it and calls `derive` again.
    pub(crate) async fn propose(
        self: &Arc<Self>,
        derive: impl Fn(&ClusterState) -> Result<ClusterState, ChangeError> + Sync,
    ) -> Result<Arc<ClusterState>, ProposeError> {
        self.propose_until_decided(&derive).await
    }

    /// Takes a trait object, so that it is compiled once for all proposals.
    async fn propose_until_decided(
        self: &Arc<Self>,
        derive: &(dyn Fn(&ClusterState) -> Result<ClusterState, ChangeError> + Sync),
    ) -> Result<Arc<ClusterState>, ProposeError> {
        let _turn = timeout(TURN_TIMEOUT, self.proposing.lock()).await;
        let mut round = 1;
        let mut in_vain = 0;
        let mut tried = None;
        while in_vain < ATTEMPTS {
            in_vain += 1;
            let layout = self.layout.get().expect("only a node in a layout proposes");
            // Another proposer may have completed this node's accepted proposal.
            if tried == Some(layout.stamp) {
                return Ok(Arc::clone(&layout.state));
            }
            let value = derive(&layout.state)?.with_lost_names(&layout.state);
            let value = layout.stamped().followed_by(value);
            tried = Some(value.stamp);
            match self.propose_once(&layout, round, &value).await {
                Ok(decided) => {
                    let is_mine = decided.stamp == value.stamp;
                    let register = Arc::clone(self);
                    let spreading = async move { register.spread(&layout, decided).await };
                    // Spawned, so that it finishes even if the caller is cancelled.
                    if let Err(error) = self.runtime.tasks.spawn(spreading).await {
                        tracing::error!(%error, "a decided state was not sent to all nodes");
                    }
                    if is_mine {
                        return Ok(value.state);
                    }
                    in_vain = 0;
                }
                Err(_) if self.layout.is_past(&layout.stamp) => in_vain = 0,
                Err(highest) => round = highest,
            }
            // The round rises across epochs too, so that a stream of new proposals can't starve an older one.
            round += 1;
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
        own: &StampedState,
    ) -> Result<StampedState, u64> {
        let voters: BTreeSet<NodeId> = layout.state.voters().map(|node| node.id.clone()).collect();
        let proposer = self.runtime.settings.id.clone();
        let attempt = self.runtime.random.u64();
        let ballot = Ballot { round, proposer, attempt };
        let state = ClusterState::clone(&own.state);
        let mut proposal = Proposal::new(ballot.clone(), voters.clone(), state);
        let mut to_accept: Option<StampedState> = None;
        loop {
            let ask = async |voter: &NodeId| {
                (voter.clone(), self.ask_voter(layout, voter, &ballot, to_accept.as_ref()).await)
            };
            let mut answers: FuturesUnordered<_> = voters.iter().map(ask).collect();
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
            let next = match outcome {
                Proposed::Accept(state) if *state == *own.state => own.clone(),
                Proposed::Accept(state) => layout.stamped().followed_by(*state),
                Proposed::Decided(_) => return to_accept.ok_or(round),
                Proposed::Lost(highest) => return Err(highest),
                Proposed::Waiting => return Err(round),
            };
            self.epochs.remember(&next);
            to_accept = Some(next);
        }
    }

    /// Asks a voter to accept a state. Without one, asks for its promise.
    async fn ask_voter(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        voter: &NodeId,
        ballot: &Ballot,
        to_accept: Option<&StampedState>,
    ) -> Result<Vote, PeerFailure> {
        let node = layout.state.node(voter).expect("voters are nodes of the state");
        let deadline = Instant::now() + ASK_TIMEOUT;
        let peer = Self::voting_peer(layout, node)?;
        let ask = async |request| match self
            .peers
            .call(&layout.stamp, &peer, request, deadline, None)
            .await?
        {
            Answer::Vote(vote) => Ok(*vote),
            _ => Err(PeerFailure::WrongAnswer),
        };
        let Some(next) = to_accept else {
            return ask(Request::Vote(Box::new(Ask::Prepare(ballot.clone())))).await;
        };
        if let Some(delta) = next.delta.as_deref() {
            let vote = ask(Request::AcceptDelta(Box::new((ballot.clone(), delta.clone())))).await;
            if vote != Err(PeerFailure::Refused(Refusal::Malformed)) {
                return vote;
            }
        }
        let whole = Box::new(ClusterState::clone(&next.state));
        ask(Request::Vote(Box::new(Ask::Accept(ballot.clone(), whole)))).await
    }

    /// The peer that votes, if it has the data directory that the state lists.
    fn voting_peer(
        layout: &Layout,
        node: &starling_protocol::cluster::ClusterNode,
    ) -> Result<Arc<Peer>, PeerFailure> {
        let peer = layout.peer(&node.id).filter(|peer| peer.incarnation == node.incarnation);
        peer.cloned().ok_or(PeerFailure::Refused(Refusal::OtherIncarnation))
    }

    /// Has all nodes adopt a decided state. All store it first, so that they can adopt it at almost the same time:
    /// client requests wait while the nodes that they need are in different epochs.
    async fn spread(self: &Arc<Self>, before: &Layout, decided: StampedState) {
        let others = self.others(before, &decided.state);
        let deadline = Instant::now() + KEEP_TIMEOUT;
        // A node that misses this saves the state when it adopts it. So nobody waits for a node that is down.
        let down: BTreeSet<_> =
            before.others().filter(|it| !it.is_up()).map(|it| it.address()).collect();
        let keep = |address| self.peers.tell(address, &decided, StateOrder::Keep, deadline);
        let kept = join_all(others.difference(&down).map(keep));
        if let (_, Err(refusal)) = tokio::join!(kept, self.epochs.answer_keep(&decided)) {
            tracing::debug!(%refusal, "a decided state is not on disk yet");
        }
        for address in others {
            let peers = Arc::clone(&self.peers);
            let decided = decided.clone();
            // A node that misses this learns the state with the next message.
            self.runtime.tasks.spawn_untracked(async move {
                let deadline = Instant::now() + ASK_TIMEOUT;
                peers.tell(&address, &decided, StateOrder::Learn, deadline).await;
            });
        }
        if let Err(error) = self.epochs.adopt(decided).await {
            tracing::error!(%error, "a decided state could not be adopted");
        }
    }

    /// The addresses of the other nodes in two states.
    pub(crate) fn others(&self, before: &Layout, decided: &ClusterState) -> BTreeSet<PeerAddress> {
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
