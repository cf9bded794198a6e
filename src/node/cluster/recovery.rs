//! Forced recovery: a majority of the voters is gone for good, and an operator names the survivors
//! and the lost nodes (correctness, section 7, rule 9).
//!
//! The survivors' new state has a higher recovery number, which takes precedence over the epoch. Each survivor stores
//! the state and stops serving. It serves again once all survivors have confirmed that they store it too. So no two
//! survivors serve with diverging states. A survivor that has resumed keeps confirming this recovery until it knows of
//! a later one, because another survivor may have been down meanwhile.
//!
//! Survivors are asked one at a time in name order, each after the previous one has stored the state. If two operators
//! name different nodes as lost, their recoveries race to the first survivor that is on both lists. That survivor
//! stores the recovery that arrives earlier. The other recovery stops there.
//!
//! A node that is still starting does not begin a recovery. A node resumes serving when its recovery ends, so it could
//! otherwise serve before its startup is complete.
//!
//! If a survivor is lost before it has confirmed, an operator names it as lost in another recovery. The new recovery
//! builds on the pending state, has the next recovery number, and replaces the pending one on each survivor.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::cluster::ForcedRecovery;
use crate::disk::directory::Directory;
use crate::peers::calls::{Outgoing, PeerFailure};
use crate::runtime::Phase;
use crate::runtime::opened::Opened;
use starling_peer::messages::{Answer, Recovery, Refusal, Reply, Request};
use starling_protocol::cluster::{
    ClusterNode, ClusterState, Role, StampedState, Standing, StateStamp,
};
use starling_types::NodeId;

/// The reason for not serving during a recovery.
pub(crate) const RECOVERING: &str = "a forced recovery is under way: waiting for all survivors to store it. If one of them is lost \
                           too, run `starling cluster recover` again, and name it as lost";

/// The reason for not serving if the nodes that were declared lost are back.
const REFUTED: &str = "a forced recovery is under way, but a majority of the nodes answers, including nodes declared \
                       lost. To go on with them, keep a copy of this node's data directory, and start it with --rebuild; \
                       to give them up, stop them for good";

/// How long a survivor has to answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// How long an operator's request waits for this node to serve again.
const SERVES_WITHIN: Duration = Duration::from_secs(10);

/// How often survivors that have not confirmed are asked again.
const ASK_EVERY: Duration = Duration::from_millis(500);

/// Why a forced recovery was not begun.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    #[error("{0} is named neither as a survivor nor as lost; name every node of the cluster once")]
    Unnamed(NodeId),
    #[error("the cluster has no node {0}")]
    Unknown(NodeId),
    #[error(
        "{0} is still being added, and a recovery aborts that. Leave it out of both lists, and add it again afterwards"
    )]
    Joining(NodeId),
    #[error("{0} is named both as a survivor and as lost")]
    Both(NodeId),
    #[error("this node is not among the survivors; ask one that is")]
    NotHere,
    #[error(
        "a majority of the nodes that vote answers: nothing has to be forced. Replace or remove the \
         lost nodes with `starling cluster apply`. If that finds no majority, a node may be waiting on an older \
         copy of its data: it responds, but has no vote. Stop that node, and name it as lost"
    )]
    HasMajority,
    #[error("{0} was declared lost in an earlier recovery; name it as lost")]
    GivenUp(NodeId),
    #[error(
        "{0} is being rebuilt, so it has no vote and no complete data yet. Name it as lost, and ask another node. \
         Afterwards start it with --rebuild again"
    )]
    Rebuilding(NodeId),
    #[error(
        "{0} answers, and the recovery that is under way waits for it. To declare it lost, stop its process for \
         good first"
    )]
    Alive(NodeId),
    #[error("{0} knows a later cluster state than this node: ask it to recover")]
    IsAhead(NodeId),
    #[error("{0} did not store the new state: {1}. Ask again: survivors wait for all of them")]
    NotKept(NodeId, String),
}

/// The forced recoveries that a node knows of.
#[derive(Debug)]
pub(crate) struct Recoveries {
    /// A recovery that is stored here and that not all survivors have confirmed yet.
    pending: Option<Recovery>,
    /// The last recovery that all survivors have confirmed.
    confirmed: Option<StateStamp>,
}

/// The result of asking a node for its cluster state.
enum Seen {
    /// The node does not respond.
    Nothing,
    /// The node is starting, is waiting in a recovery, or was removed.
    NotServing,
    /// The node is running, but its release is incompatible.
    OtherRelease,
    /// The node uses this state.
    At(Box<ClusterState>),
}

impl Recoveries {
    pub(crate) fn new(opened: &Opened) -> Self {
        Self { pending: opened.recovery.clone(), confirmed: opened.recovered }
    }

    /// Whether this state was stored in a recovery that not all survivors have confirmed yet.
    pub(crate) fn is_pending(&self, stamp: &StateStamp) -> bool {
        self.pending.as_ref().is_some_and(|recovery| recovery.state.stamp() == *stamp)
    }

    /// Whether a pending recovery takes precedence over a state: adopting that state would undo it.
    pub(crate) fn overrule(&self, stamp: &StateStamp) -> bool {
        self.pending.as_ref().is_some_and(|recovery| stamp.recovery < recovery.state.recovery)
    }
}

impl ForcedRecovery {
    /// Makes the survivors continue without the lost nodes.
    pub(super) async fn force_recovery(
        self: &Arc<Self>,
        survivors: &BTreeSet<NodeId>,
        lost: &BTreeSet<NodeId>,
    ) -> Result<ClusterState, RecoverError> {
        let layout = self.layout.get().ok_or(RecoverError::NotHere)?;
        let pending = self.epochs.recoveries.lock().await.pending.clone();
        let state = pending.as_ref().map_or(&*layout.state, |pending| &pending.state);
        self.check_names(state, survivors, lost)?;
        if self.is_refuted(state, pending.is_some()).await {
            return Err(RecoverError::HasMajority);
        }
        let recovery = match &pending {
            Some(pending) if !self.gives_up_more(state, lost).await? => pending.clone(),
            _ => Recovery {
                state: state.recovered(lost),
                survivors: survivors.iter().cloned().collect(),
            },
        };
        // First check that all survivors respond, because a node that stores a recovery stops serving until all
        // survivors have stored it.
        let is_other = |node: &&ClusterNode| survivors.contains(&node.id) && !self.is_own(node);
        for node in state.nodes.iter().filter(is_other) {
            match self.look_at(node).await {
                Seen::Nothing if has_new_disk(state, node) => {
                    return Err(RecoverError::Rebuilding(node.id.clone()));
                }
                Seen::Nothing => {
                    let why = "it does not answer".to_owned();
                    return Err(RecoverError::NotKept(node.id.clone(), why));
                }
                Seen::At(theirs)
                    if state.stamp().standing_of(&theirs.stamp()) == Standing::Ahead =>
                {
                    return Err(RecoverError::IsAhead(node.id.clone()));
                }
                _ => {}
            }
        }
        for id in survivors {
            let kept = match *id == self.runtime.settings.id {
                true => self.keep_recovery(recovery.clone()).await,
                false => self.have_kept(state, id, &recovery).await,
            };
            kept.map_err(|why| RecoverError::NotKept(id.clone(), why))?;
        }
        // All survivors have stored the recovery, so this node will serve in a moment.
        let serving = self.runtime.phase.wait_for(|phase| *phase == Phase::Serving);
        drop(tokio::time::timeout(SERVES_WITHIN, serving).await);
        Ok(recovery.state)
    }

    /// Checks that each node of the cluster is named either as a survivor or as lost.
    fn check_names(
        &self,
        state: &ClusterState,
        survivors: &BTreeSet<NodeId>,
        lost: &BTreeSet<NodeId>,
    ) -> Result<(), RecoverError> {
        if !survivors.contains(&self.runtime.settings.id) {
            return Err(RecoverError::NotHere);
        }
        if let Some(both) = survivors.intersection(lost).next() {
            return Err(RecoverError::Both(both.clone()));
        }
        for id in survivors.iter().chain(lost) {
            match state.nodes.iter().find(|node| node.id == *id) {
                None if state.all_nodes().any(|node| node.id == *id) => {
                    return Err(RecoverError::Joining(id.clone()));
                }
                None => return Err(RecoverError::Unknown(id.clone())),
                Some(node) if node.role == Role::Lost && survivors.contains(id) => {
                    return Err(RecoverError::GivenUp(id.clone()));
                }
                Some(_) => {}
            }
        }
        let unnamed =
            |node: &&ClusterNode| !survivors.contains(&node.id) && !lost.contains(&node.id);
        match state.nodes.iter().find(unnamed) {
            Some(node) => Err(RecoverError::Unnamed(node.id.clone())),
            None => Ok(()),
        }
    }

    /// Whether `lost` includes survivors of the pending recovery. Fails if one of them responds.
    async fn gives_up_more(
        &self,
        state: &ClusterState,
        lost: &BTreeSet<NodeId>,
    ) -> Result<bool, RecoverError> {
        let is_new = |node: &&ClusterNode| node.role != Role::Lost && lost.contains(&node.id);
        let more: Vec<&ClusterNode> = state.nodes.iter().filter(is_new).collect();
        let seen = join_all(more.iter().map(|node| self.look_at(node))).await;
        match more.iter().zip(seen).find(|(_, seen)| !matches!(seen, Seen::Nothing)) {
            Some((node, _)) => Err(RecoverError::Alive(node.id.clone())),
            None => Ok(!more.is_empty()),
        }
    }

    /// Whether a majority of the voters responds, which makes a forced recovery unnecessary. The nodes that a pending
    /// recovery removes still count, unless they know of their removal.
    async fn is_refuted(&self, state: &ClusterState, is_under_way: bool) -> bool {
        let voters: Vec<&ClusterNode> = match is_under_way {
            true => state.nodes.iter().collect(),
            false => state.voters().collect(),
        };
        let asked = voters.iter().map(async |voter| {
            self.is_own(voter)
                || match self.look_at(voter).await {
                    Seen::At(theirs) => !is_under_way || theirs.recovery < state.recovery,
                    Seen::OtherRelease => true,
                    Seen::Nothing | Seen::NotServing => false,
                }
        });
        let answering = join_all(asked).await.into_iter().filter(|answers| *answers).count();
        answering > voters.len() / 2
    }

    /// Whether the entry names this data directory. A rebuilt node also finds its lost disk under its name.
    fn is_own(&self, node: &ClusterNode) -> bool {
        node.incarnation == self.runtime.opened.identity.incarnation
    }

    async fn look_at(&self, node: &ClusterNode) -> Seen {
        let Some(address) = self.peers.starts.address_of(node) else { return Seen::Nothing };
        let outgoing = Outgoing {
            to: Some(node.incarnation),
            ..Outgoing::control(Request::State, Instant::now() + ASK_TIMEOUT)
        };
        match self.peers.call_address(&address, outgoing).await {
            Ok(Answer::State(state)) => Seen::At(state),
            Ok(_) | Err(PeerFailure::Refused(Refusal::NotServing)) => Seen::NotServing,
            Err(failure) if failure.is_for_version() => Seen::OtherRelease,
            Err(_) => Seen::Nothing,
        }
    }

    async fn have_kept(
        self: &Arc<Self>,
        state: &ClusterState,
        survivor: &NodeId,
        recovery: &Recovery,
    ) -> Result<(), String> {
        let request = Request::Recover(Box::new(recovery.clone()));
        match self.ask_survivor(state, survivor, request).await? {
            Answer::Recovering(kept) => kept,
            _ => Err("its response does not match the request".into()),
        }
    }

    async fn ask_survivor(
        self: &Arc<Self>,
        state: &ClusterState,
        survivor: &NodeId,
        request: Request,
    ) -> Result<Answer, String> {
        let node = state.node(survivor).ok_or("it is not in the cluster")?;
        let address = self.peers.starts.address_of(node).ok_or("it has no usable address")?;
        let outgoing = Outgoing {
            to: Some(node.incarnation),
            ..Outgoing::control(request, Instant::now() + ASK_TIMEOUT)
        };
        self.peers.call_address(&address, outgoing).await.map_err(|failure| failure.to_string())
    }

    /// Handles a peer's request to store a recovery. Also reports success if the recovery is already stored.
    pub(crate) async fn answer_recover(self: &Arc<Self>, recovery: Recovery) -> Reply {
        if self.layout.get().is_none() || *self.runtime.phase.borrow() == Phase::Stopping {
            return Err(Refusal::NotServing);
        }
        Ok(Answer::Recovering(self.keep_recovery(recovery).await))
    }

    /// Stores a recovery, and adopts its state once all survivors have stored it.
    async fn keep_recovery(self: &Arc<Self>, recovery: Recovery) -> Result<(), String> {
        // No other state gets to the disk meanwhile.
        let mut on_disk = self.epochs.kept.lock().await;
        let layout = self.layout.get().ok_or("it has no layout")?;
        let stamp = recovery.state.stamp();
        let mut known = self.epochs.recoveries.lock().await;
        let is_pending = known.pending.as_ref().is_some_and(|it| it.state.stamp() == stamp);
        if is_pending || known.confirmed == Some(stamp) {
            return Ok(());
        }
        let is_earlier = |pending: &Recovery| pending.state.recovery < stamp.recovery;
        match layout.stamp.standing_of(&stamp) {
            Standing::Same => return Ok(()),
            Standing::Ahead if known.pending.as_ref().is_none_or(is_earlier) => {}
            Standing::Ahead => return Err("it has already stored another recovery".into()),
            _ => return Err("it knows a later cluster state; ask it for that first".into()),
        }
        let is_waiting = known.pending.is_some();
        if !is_waiting && matches!(*self.runtime.phase.borrow(), Phase::Starting(_)) {
            return Err("it is starting; retry once it has started".into());
        }
        let kept = self.disk.directory().keep_recovery(&mut on_disk, &recovery).await;
        kept.map_err(|error| error.to_string())?;
        known.pending = Some(recovery);
        drop((known, on_disk));
        tracing::warn!(recovery = %stamp.recovery, "a forced recovery was begun: waiting for all survivors");
        // If an earlier recovery was pending, its task takes over this one.
        if !is_waiting {
            self.runtime.suspend(RECOVERING);
            let this = Arc::clone(self);
            self.runtime.tasks.spawn_untracked(async move {
                if this.complete_recovery().await {
                    this.runtime.resume();
                }
            });
        }
        Ok(())
    }

    /// Waits until all survivors have stored the recovery, and adopts its state. False if the node stops or is removed
    /// meanwhile.
    pub(crate) async fn complete_recovery(self: &Arc<Self>) -> bool {
        let Some(state) = self.confirm_recovery().await else { return false };
        while !self.runtime.phase.borrow().is_over() {
            match self.epochs.adopt(StampedState::new(state.clone())).await {
                Ok(()) => return true,
                Err(error) => tracing::error!(%error, "a recovered state could not be adopted yet"),
            }
            tokio::time::sleep(ASK_EVERY).await;
        }
        false
    }

    /// Waits until all survivors have stored the recovery, and notes that on disk. Returns its state, or a later one.
    async fn confirm_recovery(self: &Arc<Self>) -> Option<ClusterState> {
        let mut asked_for = None;
        let mut confirmed = BTreeSet::new();
        // A recovery loaded at startup may be outdated.
        let mut has_waited = self.runtime.opened.recovery.is_some();
        while !self.runtime.phase.borrow().is_over() {
            let recovery = self.epochs.recoveries.lock().await.pending.clone()?;
            let stamp = recovery.state.stamp();
            // Another recovery may have replaced the pending one.
            if asked_for.replace(stamp) != Some(stamp) {
                confirmed = BTreeSet::from([self.runtime.settings.id.clone()]);
            }
            if has_waited {
                if let Some(later) = self.find_later_state(&recovery).await
                    && self.note_end(&stamp).await
                {
                    return Some(later);
                }
                // The nodes that were declared lost may be back and accepting writes. Completing the recovery would
                // discard those writes, so keep waiting even if all survivors are now up.
                if self.is_refuted(&recovery.state, true).await {
                    self.runtime.set_start_reason(REFUTED);
                    tokio::time::sleep(ASK_EVERY).await;
                    continue;
                }
                self.runtime.set_start_reason(RECOVERING);
            }
            match recovery.survivors.iter().find(|id| !confirmed.contains(*id)) {
                Some(next) if self.have_kept(&recovery.state, next, &recovery).await.is_ok() => {
                    confirmed.insert(next.clone());
                    continue;
                }
                None if self.note_end(&stamp).await => return Some(recovery.state),
                _ => {}
            }
            has_waited = true;
            tokio::time::sleep(ASK_EVERY).await;
        }
        None
    }

    /// Checks whether another survivor has a later state. If it has a later epoch of this recovery, the recovery is
    /// over, and that state is returned. If a later recovery has removed this node, adopts that state, which makes this
    /// node stop serving.
    async fn find_later_state(self: &Arc<Self>, recovery: &Recovery) -> Option<ClusterState> {
        let kept = &recovery.state;
        let own = &self.runtime.opened.identity;
        let is_other =
            |node: &&ClusterNode| recovery.survivors.contains(&node.id) && node.id != own.node;
        let others = kept.nodes.iter().filter(is_other);
        for seen in join_all(others.map(|node| self.look_at(node))).await {
            let Seen::At(state) = seen else { continue };
            // A later epoch shows that the recovery is complete: no state is decided until all survivors have
            // confirmed.
            if state.recovery == kept.recovery && state.epoch > kept.epoch {
                return Some(*state);
            }
            if state.recovery > kept.recovery
                && !state.lists(&own.node, own.incarnation)
                && let Err(error) = self.epochs.adopt(StampedState::new(*state)).await
            {
                tracing::error!(%error, "the other survivors have gone on without this node");
                return None;
            }
        }
        None
    }

    /// Records on disk that all survivors have stored the recovery with this state. False if the write fails, or
    /// another recovery has replaced this one.
    async fn note_end(&self, stamp: &StateStamp) -> bool {
        let mut known = self.epochs.recoveries.lock().await;
        if known.pending.as_ref().is_none_or(|pending| pending.state.stamp() != *stamp) {
            return false;
        }
        match Directory::new(&*self.disk.store).confirm_recovery(stamp).await {
            Ok(()) => {
                *known = Recoveries { pending: None, confirmed: Some(*stamp) };
                true
            }
            Err(error) => {
                tracing::error!(%error, "the end of a forced recovery could not be stored yet");
                false
            }
        }
    }
}

/// Whether the running transition gives the node's place to another data directory with the same name.
fn has_new_disk(state: &ClusterState, node: &ClusterNode) -> bool {
    let mut next = state.transition.iter().flat_map(|transition| &transition.nodes);
    next.any(|next| next.id == node.id && next.incarnation != node.incarnation)
}
