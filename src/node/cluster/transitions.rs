//! Drives transitions to completion (correctness, section 7, rules 10 to 16). Ends each phase once its work is done.
//! Afterwards it cleans up the cluster state: it removes former holders that have dropped their data, and nodes that
//! have left.
//!
//! While any work is pending, the first voters ask the nodes that do it for their progress once a second. The very
//! first one proposes the next step. If two nodes propose, consensus (`register.rs`) picks one proposal. Other nodes ask
//! only while an operator looks at them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cluster::Register;
use crate::exact::Exact;
use crate::layout::{CurrentLayout, Layout, Peer};
use crate::parts::CoreParts;
use crate::peers::Peers;
use crate::replica::Replica;
use crate::runtime::Runtime;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_peer::messages::{Answer, Progress, Request};
use starling_protocol::cluster::{ChangeError, ClusterState, Moves, Role, TransitionPhase};
use starling_types::NodeId;

/// How often nodes are asked for their progress.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How long a node has to respond.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// How many checks a node waits at least before it completes an abandoned proposal that it has accepted. It then waits
/// a random time that grows with the number of voters, so that few of them propose at once.
const PATIENCE: u64 = 3;

/// For each so many nodes, the cleanup waits one more check for the slower former holders. Each step of the cleanup
/// is an epoch, which costs messages to all nodes.
const NODES_PER_CHECK: usize = 10;

/// The progress that nodes have reported. `None` for a node that is down, or did not respond.
pub(super) type Reported = BTreeMap<NodeId, Option<Progress>>;

/// Begins transitions, and follows their progress.
pub(crate) struct Transitions {
    pub(super) runtime: Arc<Runtime>,
    pub(super) layout: Arc<CurrentLayout>,
    pub(super) replica: Arc<Replica>,
    pub(super) peers: Arc<Peers>,
    pub(super) register: Arc<Register>,
    pub(super) exact: Arc<Exact>,
    /// The last reports, and when they came.
    reported: Mutex<Option<(Instant, Reported)>>,
}

struct TransitionRounds {
    transitions: Arc<Transitions>,
    /// How many checks in a row found an accepted state that is not decided.
    undecided: u64,
    /// How many checks in a row found some former holders done, and others still at work.
    partly_released: usize,
}

impl Recurring for TransitionRounds {
    const NAME: &'static str = "transitions";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        tokio::time::sleep(LOOK_EVERY).await;
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        self.complete_undecided().await;
        self.go_on().await;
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

impl TransitionRounds {
    async fn go_on(&mut self) {
        let Transitions { layout: current, register, .. } = &*self.transitions;
        let layout = current.get().expect("a serving node has a layout");
        if !layout.is_among_first_voters() {
            return;
        }
        let progress = self.transitions.ask_how_far(&layout, ASK_TIMEOUT).await;
        let step = next_step(&layout.state, &progress).filter(|_| layout.is_first_voter());
        let waited = std::mem::take(&mut self.partly_released);
        let Some(step) = step else { return };
        if let Step::Release { dropped, gone } = &step
            && waited < layout.peers.len() / NODES_PER_CHECK
            && progress.iter().any(|(id, it)| {
                let leaves = layout.state.node(id).is_some_and(|node| node.role == Role::Leaving);
                it.is_some() && !(if leaves { gone } else { dropped }).contains(id)
            })
        {
            self.partly_released = waited + 1;
            return;
        }
        let proposed = register.propose(|state| {
            // The step follows from the reports, which hold as long as no data has to move anywhere else.
            if !current.has_ring_in(state, &layout)
                || (step == Step::Finish && !state.features.keeps_groups_of(&layout.state.features))
            {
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
    async fn complete_undecided(&mut self) {
        let Transitions { runtime, register, .. } = &*self.transitions;
        let Some(accepted) = register.accepted().await else {
            self.undecided = 0;
            return;
        };
        self.undecided += 1;
        let spread = PATIENCE.max(accepted.voters().count() as u64 / 2);
        let is_its_turn =
            runtime.random.u64().is_multiple_of(spread) || self.undecided >= 3 * spread;
        if self.undecided < PATIENCE || !is_its_turn {
            return;
        }
        self.undecided = 0;
        let proposed = register.propose(|state| {
            let is_next = state.epoch.next() == accepted.epoch;
            is_next.then(|| accepted.clone()).ok_or(ChangeError::EpochChanged)
        });
        if let Err(error) = proposed.await {
            tracing::debug!(%error, "an accepted state could not be decided yet");
        }
    }
}

impl Transitions {
    pub(crate) fn new(parts: &CoreParts, register: &Arc<Register>, exact: &Arc<Exact>) -> Self {
        let CoreParts { runtime, layout, replica, peers, .. } = parts.clone();
        let register = Arc::clone(register);
        let exact = Arc::clone(exact);
        Self { runtime, layout, replica, peers, register, exact, reported: Mutex::default() }
    }

    /// Drives transitions to completion, until the node stops.
    pub(crate) fn start(self: &Arc<Self>) {
        let transitions = Arc::clone(self);
        self.runtime.run(TransitionRounds { transitions, undecided: 0, partly_released: 0 });
    }

    /// The last reports, unless they are outdated.
    pub(super) fn progress(&self) -> Reported {
        self.reported_within(LOOK_EVERY + 2 * ASK_TIMEOUT).unwrap_or_default()
    }

    fn reported_within(&self, age: Duration) -> Option<Reported> {
        let reported = self.reported.lock();
        reported.as_ref().filter(|(at, _)| at.elapsed() < age).map(|(_, all)| all.clone())
    }

    /// Updates [`Self::progress`] for an operator, on a node that does not ask regularly.
    pub(super) async fn refresh(&self, layout: &Arc<Layout>, within: Duration) {
        if !layout.is_among_first_voters() && self.reported_within(LOOK_EVERY).is_none() {
            self.ask_how_far(layout, within).await;
        }
    }

    /// Asks the nodes that have work in a transition or its cleanup.
    async fn ask_how_far(&self, layout: &Arc<Layout>, within: Duration) -> Reported {
        let state = &layout.state;
        let deadline = Instant::now() + within;
        if !has_to_wait(state) {
            *self.reported.lock() = None;
            return Reported::new();
        }
        let leaving = state.nodes.iter().filter(|node| node.role == Role::Leaving);
        let working = Moves::of(state).receivers().chain(leaving).map(|node| &node.id);
        let working: BTreeSet<&NodeId> =
            working.chain(state.former.iter().map(|former| &former.node)).collect();
        let ask = async |peer: &Arc<Peer>| {
            let asking = self.peers.call_in_ring(layout, peer, &Request::Progress, deadline);
            match if layout.is_up(peer) { asking.await.ok() } else { None } {
                Some(Answer::Progress(progress)) => (peer.id.clone(), Some(*progress)),
                _ => (peer.id.clone(), None),
            }
        };
        let peers = layout.peers.iter().filter(|it| working.contains(&it.id) || !layout.is_up(it));
        let reported: Reported = join_all(peers.map(ask)).await.into_iter().collect();
        *self.reported.lock() = Some((Instant::now(), reported.clone()));
        reported
    }
}

/// The next step, if the reported progress allows one.
fn next_step(state: &ClusterState, progress: &Reported) -> Option<Step> {
    let of = |id: &NodeId| progress.get(id).and_then(Option::as_ref);
    if let Some(transition) = &state.transition {
        let all = |is_done: fn(&Progress) -> bool| {
            Moves::of(state).receivers().all(|node| of(&node.id).is_some_and(is_done))
        };
        return match transition.phase {
            TransitionPhase::Prepare => all(|progress| progress.has_bulk).then_some(Step::Switch),
            TransitionPhase::Switch => all(|progress| progress.has_passed).then_some(Step::Finish),
        };
    }
    let has_dropped = |id: &&NodeId| of(id).is_some_and(|progress| progress.has_dropped);
    let holders = state.former.iter().map(|former| &former.node);
    let dropped: BTreeSet<NodeId> = holders.filter(has_dropped).cloned().collect();
    let may_go = |id: &&NodeId| of(id).is_some_and(|it| it.has_dropped && !it.has_hints);
    let leaving = state.nodes.iter().filter(|node| node.role == Role::Leaving);
    let gone: BTreeSet<NodeId> = leaving.map(|node| &node.id).filter(may_go).cloned().collect();
    (!dropped.is_empty() || !gone.is_empty()).then_some(Step::Release { dropped, gone })
}

/// Whether a transition, or the cleanup after one, is still running.
fn has_to_wait(state: &ClusterState) -> bool {
    state.transition.is_some()
        || !state.former.is_empty()
        || state.nodes.iter().any(|node| node.role == Role::Leaving)
}
