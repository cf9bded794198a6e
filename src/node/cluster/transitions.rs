//! Drives transitions to completion (correctness, section 7, rules 10 to 16). Begins the transition that an operator
//! requests, and ends each phase once its work is done. Afterwards it cleans up the cluster state: it removes former
//! holders that have dropped their data, and nodes that have left.
//!
//! While any work is pending, every node asks all others for their progress once a second. Among the live nodes that
//! vote on the cluster state, the one whose name sorts first proposes the next step. If two nodes propose, consensus
//! (`register.rs`) picks one proposal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cluster::Register;
use crate::cluster::register::ProposeError;
use crate::exact::Exact;
use crate::layout::{CurrentLayout, Layout, Peer};
use crate::parts::CoreParts;
use crate::peers::Peers;
use crate::peers::calls::Outgoing;
use crate::replica::Replica;
use crate::runtime::Runtime;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_peer::PeerAddress;
use starling_peer::messages::{
    Answer, Candidate, Progress, Refusal, Reply, Request, UpgradeAsk, VnodeSet,
};
use starling_protocol::bearer::AdminToken;
use starling_protocol::cluster::{
    Change, ChangeError, ClusterNode, ClusterState, Moves, Role, TransitionPhase, refuse_loss,
    with_admins,
};
use starling_types::{ACCESS_SINCE, Bucket, FeatureLevel, NodeId, Weight};

/// How often nodes are asked for their progress.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How long a node has to report its progress.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a candidate is remembered after it was last heard of.
const CANDIDATE_AGE: Duration = Duration::from_secs(5);

/// How many checks a node waits before it completes an abandoned proposal that it has accepted. The actual wait is
/// random, from one to three times this number.
const PATIENCE: u64 = 3;

/// The progress of the running transition, and the nodes that want to join.
pub struct Transitions {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    replica: Arc<Replica>,
    peers: Arc<Peers>,
    register: Arc<Register>,
    exact: Arc<Exact>,
    progress: Mutex<BTreeMap<NodeId, Option<Progress>>>,
    candidates: Mutex<BTreeMap<NodeId, (Candidate, Instant)>>,
}

impl Transitions {
    pub fn new(parts: &CoreParts, register: &Arc<Register>, exact: &Arc<Exact>) -> Self {
        let CoreParts { runtime, layout, replica, peers, .. } = parts.clone();
        Self {
            runtime,
            layout,
            replica,
            peers,
            register: Arc::clone(register),
            exact: Arc::clone(exact),
            progress: Mutex::default(),
            candidates: Mutex::default(),
        }
    }

    /// Each node's last reported progress; `None` if it did not answer.
    pub fn progress(&self) -> BTreeMap<NodeId, Option<Progress>> {
        self.progress.lock().clone()
    }

    fn set_progress(&self, progress: BTreeMap<NodeId, Option<Progress>>) {
        *self.progress.lock() = progress;
    }

    /// The nodes that want to join.
    pub fn candidates(&self) -> Vec<Candidate> {
        let mut candidates = self.candidates.lock();
        candidates.retain(|_, (_, at)| at.elapsed() < CANDIDATE_AGE);
        candidates.values().map(|(candidate, _)| candidate.clone()).collect()
    }

    fn note_candidate(&self, candidate: Candidate) {
        let mut candidates = self.candidates.lock();
        candidates.insert(candidate.joiner.id.clone(), (candidate, Instant::now()));
    }
}

struct TransitionRounds {
    transitions: Arc<Transitions>,
    /// How many checks in a row found an accepted state that is not decided.
    undecided: u64,
}

impl Recurring for TransitionRounds {
    const NAME: &'static str = "transitions";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        tokio::time::sleep(LOOK_EVERY).await;
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        self.transitions.go_on(&mut self.undecided).await;
        let layout = self.transitions.layout.get().expect("a serving node has a layout");
        match &layout.state.transition {
            Some(transition) => {
                RoundOutcome::Waiting(format!("the end of {}", transition.phase.name()))
            }
            None if has_to_wait(&layout.state) => {
                RoundOutcome::Waiting("former holders to drop their data".into())
            }
            None => RoundOutcome::Done,
        }
    }
}

/// The next step to propose.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Switch,
    Finish,
    Release { dropped: BTreeSet<NodeId>, gone: BTreeSet<NodeId> },
}

impl Transitions {
    /// Drives transitions to completion, until the node stops.
    pub fn start(self: &Arc<Self>) {
        self.runtime.run(TransitionRounds { transitions: Arc::clone(self), undecided: 0 });
    }

    pub(super) async fn go_on(self: &Arc<Self>, undecided: &mut u64) {
        self.complete_undecided(undecided).await;
        let layout = self.layout.get().expect("a serving node has a layout");
        if !has_to_wait(&layout.state) {
            self.set_progress(BTreeMap::new());
            return;
        }
        let progress = self.ask_all_how_far(&layout).await;
        self.set_progress(progress.clone());
        if self.layout.is_past(&layout.stamp) || !is_first_voter(&layout) {
            return;
        }
        let Some(step) = Self::next_step(&layout.state, &progress) else { return };
        let at = layout.stamp;
        let proposed = self.register.propose(|state| {
            // The step follows from this state, and may be wrong for a later one.
            if state.stamp() != at {
                return Err(ChangeError::EpochChanged);
            }
            match &step {
                Step::Switch => state.switched(),
                Step::Finish => state.finished(),
                Step::Release { dropped, gone } => state.released(dropped, gone),
            }
        });
        match proposed.await {
            Ok(state) => tracing::info!(?step, epoch = %state.epoch, "the transition advanced"),
            Err(error) => tracing::debug!(%error, ?step, "the transition did not advance"),
        }
    }

    /// Completes a proposal that this node has accepted, if its proposer seems to have abandoned it.
    async fn complete_undecided(self: &Arc<Self>, undecided: &mut u64) {
        let Some(accepted) = self.register.accepted().await else {
            *undecided = 0;
            return;
        };
        *undecided += 1;
        let is_its_turn =
            self.runtime.random.u64().is_multiple_of(PATIENCE) || *undecided >= 3 * PATIENCE;
        if *undecided < PATIENCE || !is_its_turn {
            return;
        }
        *undecided = 0;
        let epoch = accepted.epoch;
        let proposed = self.register.propose(|state| {
            let is_next = state.epoch.next() == epoch;
            is_next.then(|| accepted.clone()).ok_or(ChangeError::EpochChanged)
        });
        if let Err(error) = proposed.await {
            tracing::debug!(%error, "an accepted state could not be decided yet");
        }
    }

    async fn ask_all_how_far(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
    ) -> BTreeMap<NodeId, Option<Progress>> {
        let deadline = Instant::now() + ASK_TIMEOUT;
        let asked = layout.peers.iter().map(|peer| async {
            let asking = self.peers.call(&layout.stamp, peer, Request::Progress, deadline, None);
            let answer = if layout.is_up(peer) { asking.await.ok() } else { None };
            match answer {
                Some(Answer::Progress(progress)) => (peer.id.clone(), Some(*progress)),
                _ => (peer.id.clone(), None),
            }
        });
        join_all(asked).await.into_iter().collect()
    }

    /// The next step, if the reported progress allows one.
    fn next_step(
        state: &ClusterState,
        progress: &BTreeMap<NodeId, Option<Progress>>,
    ) -> Option<Step> {
        let of = |id: &NodeId| progress.get(id).and_then(Option::as_ref);
        if let Some(transition) = &state.transition {
            let all = |is_done: fn(&Progress) -> bool| {
                Moves::of(state).receivers().all(|node| of(&node.id).is_some_and(is_done))
            };
            return match transition.phase {
                TransitionPhase::Prepare => {
                    all(|progress| progress.has_bulk).then_some(Step::Switch)
                }
                TransitionPhase::Switch => {
                    all(|progress| progress.has_passed).then_some(Step::Finish)
                }
            };
        }
        let has_dropped = |id: &&NodeId| of(id).is_some_and(|progress| progress.has_dropped);
        let holders: BTreeSet<&NodeId> = state.former.iter().map(|former| &former.node).collect();
        let dropped = holders.into_iter().filter(has_dropped).cloned().collect();
        let may_go = |id: &NodeId| of(id).is_some_and(|p| p.has_dropped && !p.has_hints);
        let leaving = state.nodes.iter().filter(|node| node.role == Role::Leaving);
        let gone = leaving.filter(|node| may_go(&node.id)).map(|node| node.id.clone()).collect();
        let step = Step::Release { dropped, gone };
        let Step::Release { dropped, gone } = &step else { return None };
        state.released(dropped, gone).is_ok().then_some(step)
    }

    /// Begins a transition that an operator or a candidate has requested.
    pub(super) async fn begin_change(
        self: &Arc<Self>,
        change: &Change,
        only_at: Option<starling_types::Epoch>,
    ) -> Result<ClusterState, ProposeError> {
        let (admins, now_ms) = (self.admins_of(change).await, self.runtime.clock.wall_ms());
        self.register
            .propose(|state| {
                if only_at.is_some_and(|epoch| epoch != state.epoch) {
                    return Err(ChangeError::EpochChanged);
                }
                Ok(with_admins(change.begin(state)?, &admins, now_ms))
            })
            .await
    }

    /// Fetches the admin tokens of the joining nodes. A node that does not respond adds its token itself later.
    async fn admins_of(&self, change: &Change) -> BTreeMap<NodeId, AdminToken> {
        let level = self.layout.get().map(|layout| layout.state.features.level());
        if self.runtime.admin.is_none() || level < Some(ACCESS_SINCE) {
            return BTreeMap::new();
        }
        let deadline = Instant::now() + ASK_TIMEOUT;
        let joiners = change.join.iter().chain(change.replace.values());
        let asked = joiners.map(|joiner| async move {
            let address = PeerAddress::new(&joiner.peer).ok()?;
            let introduce = Request::Upgrade(UpgradeAsk::Introduce);
            let outgoing =
                Outgoing { to: Some(joiner.incarnation), ..Outgoing::control(introduce, deadline) };
            match self.peers.call_address(&address, outgoing).await {
                Ok(Answer::Upgrade(abilities)) => Some((joiner.id.clone(), abilities.admin?)),
                _ => None,
            }
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Begins a transition that a candidate requests. Refuses if the transition would have to wait for a node that is
    /// down, because an operator could not replace that node while the transition runs.
    pub async fn answer_apply(self: &Arc<Self>, change: Change) -> Reply {
        let layout = self.layout.serving().map_err(|_| Refusal::NotServing)?;
        let holds = |peer: &&Arc<Peer>| {
            let node = layout.state.node(&peer.id);
            let is_holder =
                node.is_some_and(|it| it.role == Role::Member && it.weight != Weight::ZERO);
            is_holder && !change.replace.contains_key(&peer.id)
        };
        // Ask the peer directly, because `is_up` can be out of date. After this node starts, all peers count as up for
        // a grace period. Gossip also needs seconds to notice a failure, for example if both the candidate and this
        // peer have just lost their disks.
        let silent = async |peer: &Arc<Peer>| {
            let is_up = peer.is_up() && self.peers.membership.announcement_of(&peer.id).is_some();
            (!is_up || !self.responds(peer).await).then(|| peer.id.clone())
        };
        let silent = join_all(layout.others().filter(holds).map(silent)).await;
        if let Some(silent) = silent.into_iter().flatten().next() {
            return Ok(Answer::Applied(Err(format!(
                "{silent} does not answer, and would hold up the change: `starling cluster status` says what to do"
            ))));
        }
        let applied = match self.check_change(&change).await {
            Ok(()) => self.begin_change(&change, None).await.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        Ok(Answer::Applied(applied.map(drop)))
    }

    /// Runs the checks that need the network: every joiner is reachable, is empty and has the named data directory, and
    /// no node that is declared dead responds.
    pub(super) async fn check_change(self: &Arc<Self>, change: &Change) -> Result<(), Unfit> {
        let layout = self.layout.get().expect("only a serving node takes changes");
        for joiner in change.join.iter().chain(change.replace.values()) {
            let candidate = self.describe(&joiner.peer, Instant::now() + ASK_TIMEOUT).await;
            let candidate = candidate.ok_or_else(|| Unfit::NotReached(joiner.id.clone()))?;
            if candidate.joiner.id != joiner.id
                || candidate.joiner.incarnation != joiner.incarnation
            {
                return Err(Unfit::SomebodyElse(joiner.id.clone()));
            }
            if !candidate.is_empty {
                return Err(Unfit::NotEmpty(joiner.id.clone()));
            }
            let level = layout.state.features.level();
            let speaks = PeerAddress::new(&joiner.peer).map(|at| self.peers.transport.version(&at));
            if speaks.is_ok_and(|version| version < level.message_version()) {
                let (node, runs) = (joiner.id.clone(), candidate.software);
                return Err(Unfit::OldRelease { node, runs, level });
            }
        }
        let replaced = change.replace.iter().filter(|(old, new)| **old == new.id);
        for id in change.dead.iter().chain(replaced.map(|(old, _)| old)) {
            let Some(peer) = layout.peer(id) else { continue };
            if Arc::ptr_eq(peer, layout.this()) || self.responds(peer).await {
                return Err(Unfit::Alive(id.clone()));
            }
        }
        self.refuse_loss(&layout, change).await
    }

    /// Whether a peer responds now, with the data directory that the layout names.
    async fn responds(&self, peer: &Peer) -> bool {
        let (hello, deadline) = (Request::Hello(self.peers.hello()), Instant::now() + ASK_TIMEOUT);
        let outgoing =
            Outgoing { to: Some(peer.incarnation), ..Outgoing::control(hello, deadline) };
        match self.peers.call_address(&peer.address(), outgoing).await {
            Ok(Answer::Hello(answer)) => answer.incarnation == peer.incarnation,
            Ok(_) => false,
            Err(failure) => failure.is_for_version(),
        }
    }

    /// Rejects a transition that declares nodes dead while too few other replicas are complete. An incomplete replica
    /// may still need data that only those nodes have. The cluster state does not show which replicas are incomplete,
    /// so this asks the remaining nodes.
    async fn refuse_loss(&self, layout: &Layout, change: &Change) -> Result<(), Unfit> {
        // `change.dead` is empty if a node only rejoins with a new disk. Always allow that: its replicas can't be
        // repaired until it has rejoined.
        if change.dead.is_empty() || change.accept_loss {
            return Ok(());
        }
        let dead = change.dead(&layout.state)?;
        let deadline = Instant::now() + ASK_TIMEOUT;
        let left = layout.others().filter(|peer| !dead.contains(&peer.id));
        let asked = left.map(|peer| async move {
            let status = self.peers.call(&layout.stamp, peer, Request::Status, deadline, None);
            match status.await {
                Ok(Answer::Status(status)) => Some((&peer.id, status.incomplete)),
                _ => None,
            }
        });
        let mut incomplete: BTreeMap<&NodeId, VnodeSet> =
            join_all(asked).await.into_iter().flatten().collect();
        let own = VnodeSet::new(self.replica.vnodes.incomplete());
        incomplete.insert(&layout.this().id, own);
        let is_whole = |node: &NodeId, vnode| !incomplete.get(node).is_some_and(|of| of.has(vnode));
        match refuse_loss(&layout.state, &dead, is_whole) {
            Err(ChangeError::MayLose { partitions, .. }) => Err(Unfit::MayLose(partitions)),
            checked => Ok(checked?),
        }?;
        self.refuse_loss_of_voters(layout, &dead).await
    }

    /// Refuses to declare most voters of an exact bucket dead. The voters are not always the ring's replicas: after a
    /// transition, the former replicas vote until the new ones have taken over.
    async fn refuse_loss_of_voters(
        &self,
        layout: &Layout,
        dead: &BTreeSet<NodeId>,
    ) -> Result<(), Unfit> {
        if self.runtime.instruments.has(PlantedBug::ConsentAssumed) {
            return Ok(());
        }
        let nodes = dead.iter().filter_map(|id| layout.state.node(id));
        let disks = nodes.map(|node| node.incarnation.into()).collect();
        let buckets = || layout.state.features.exact_buckets().map(|(bucket, _)| bucket);
        let surveys = join_all(buckets().map(|bucket| self.exact.survey(layout, bucket))).await;
        for (bucket, survey) in buckets().zip(surveys) {
            if survey.is_some_and(|survey| survey.loses_writes_without(&disks)) {
                return Err(Unfit::MayLoseVoters(bucket.clone()));
            }
        }
        Ok(())
    }

    /// Asks a candidate at an address who it is.
    pub(super) async fn describe(&self, peer: &str, deadline: Instant) -> Option<Candidate> {
        let address = PeerAddress::new(peer).ok()?;
        let within = deadline.saturating_duration_since(Instant::now());
        let asked = |deadline| Outgoing::control(Request::Describe, deadline);
        match self.peers.call_once_found(&address, within, asked).await {
            Ok(Answer::Candidate(candidate)) => Some(*candidate),
            _ => None,
        }
    }

    /// Notes a node that wants to join, and tells it the state.
    pub fn answer_join(&self, candidate: Candidate) -> Reply {
        let layout = self.layout.get().ok_or(Refusal::NotServing)?;
        let joiner = &candidate.joiner;
        if !layout.state.lists(&joiner.id, joiner.incarnation) {
            self.note_candidate(candidate);
        }
        Ok(Answer::State(Box::new(layout.state.clone())))
    }
}

/// Why the nodes that a transition names are unsuitable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    #[error(
        "{0} does not answer as a node that wants to join; start it with --join and an empty data \
         directory, and see that its peer address can be reached"
    )]
    NotReached(NodeId),
    #[error("another node, or another data directory, answers at the peer address of {0}")]
    SomebodyElse(NodeId),
    #[error("{0} holds data already; start it with an empty data directory")]
    NotEmpty(NodeId),
    #[error(
        "{node} runs release {runs}, and this cluster has feature level {level}; start it with release {} or later",
        .level.release_needed().unwrap_or("of this node")
    )]
    OldRelease { node: NodeId, runs: String, level: FeatureLevel },
    #[error("{0} answers: it is not dead. Stop its process for good first")]
    Alive(NodeId),
    #[error(
        "{0} partitions have too few other replicas that are complete: some still lack data, and perhaps only the nodes \
         declared dead have it. Bring those nodes back, or accept that acknowledged writes may be lost, with \
         --accept-loss (\"accept_loss\": true)"
    )]
    MayLose(usize),
    #[error(
        "exact bucket {0} would lose most of its voters, and its last acknowledged writes may be only there. Bring the \
         nodes back, or stop their machines and accept the loss with --accept-loss (\"accept_loss\": true)"
    )]
    MayLoseVoters(Bucket),
    #[error(transparent)]
    State(#[from] ChangeError),
}

/// Whether this node is the first live voter, and so should propose.
pub fn is_first_voter(layout: &Layout) -> bool {
    let me = layout.this();
    // Compare the incarnations (data directories) too. A node that reuses a voter's name with a new data directory is
    // not that voter. The real voter may be gone.
    let peer_of = |voter: &ClusterNode| {
        layout.peer(&voter.id).filter(|peer| peer.incarnation == voter.incarnation)
    };
    let mut voters = layout.state.voters().filter_map(peer_of);
    let first = voters.find(|peer| Arc::ptr_eq(peer, me) || peer.is_up());
    first.is_some_and(|first| Arc::ptr_eq(first, me))
}

/// Whether a transition, or the cleanup after one, is still running.
fn has_to_wait(state: &ClusterState) -> bool {
    state.transition.is_some()
        || !state.former.is_empty()
        || state.nodes.iter().any(|node| node.role == Role::Leaving)
}
