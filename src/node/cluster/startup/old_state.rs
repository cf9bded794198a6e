//! The start with an *old* cluster state, whose stored feature level is below 5 (correctness, section 23).
//!
//! The node applies the rules of level 5 to such a state. Earlier releases would apply those of the stored level. So the
//! node waits while one of them runs, and then closes its data directory to them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::FirstState;
use crate::greeting::question;
use crate::peers::calls::PeerFailure;
use crate::runtime::STARTING;
use crate::start_error::StartError;
use starling_peer::messages::{Answer, Refusal, Reply, Request};
use starling_protocol::cluster::{ClusterNode, ClusterState, Standing};
use starling_types::NodeId;

const ASK_EVERY: Duration = Duration::from_millis(500);

const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node looks for silent peers, before it takes them for stopped.
const LOOK_FOR: Duration = Duration::from_secs(10);

/// The release of a peer, as its response shows it.
enum PeerRelease {
    /// It has a later state that is not old. So this node has only missed the end of an upgrade.
    AfterUpgrade(Box<ClusterState>),
    TooOld,
    /// It runs this release, and waits because it has met an older one.
    Waiting,
    This,
    Unknown,
}

/// The responses to one round of questions.
#[derive(Default)]
struct Survey {
    /// The latest state that is not old.
    later: Option<ClusterState>,
    too_old: Vec<NodeId>,
    is_any_waiting: bool,
    /// Most voters run this release, and have not met an older one.
    has_majority: bool,
    /// The same holds for all nodes.
    has_all: bool,
}

impl FirstState {
    /// Waits until the node may use or replace its old state. Returns the state that replaces it, if a peer has one.
    /// Writes nothing.
    ///
    /// # Errors
    /// [`StartError::Directory`].
    pub(crate) async fn wait_with_old_state(
        &self,
        stored: &ClusterState,
    ) -> Result<Option<ClusterState>, StartError> {
        let promised = self.disk.directory().promised_level().await?;
        let is_closed = promised >= stored.features.needed_level();
        let look_until = Instant::now() + LOOK_FOR;
        // Where old nodes have run, the operator may be stopping them to copy all directories.
        let mut needs_majority = false;
        let mut logged: Option<Vec<NodeId>> = None;
        loop {
            let survey = self.survey_releases(stored).await;
            let Survey { later, too_old, is_any_waiting, has_majority, has_all } = survey;
            if !too_old.is_empty() {
                self.has_met_old_release.store(true, Ordering::Relaxed);
            }
            needs_majority |= is_any_waiting || !too_old.is_empty();
            let has_looked = has_all || Instant::now() >= look_until;
            let may_close = too_old.is_empty() && has_looked && (has_majority || !needs_majority);
            if later.is_some() || is_closed || may_close {
                self.has_met_old_release.store(false, Ordering::Relaxed);
                self.runtime.set_start_reason(STARTING);
                return Ok(later);
            }
            if !needs_majority {
                self.runtime.set_start_reason("looking for nodes that still run an old release");
            } else if logged.as_ref() != Some(&too_old) {
                let why = self.advice(stored, &too_old);
                tracing::error!(why, "not serving");
                self.runtime.set_start_reason(&why);
                logged = Some(too_old);
            }
            sleep(ASK_EVERY).await;
            if self.runtime.phase.borrow().is_over() {
                // The process is ending. Returning would close the directory.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Stores the state that replaces the old one. Without one, locks out all earlier releases.
    ///
    /// # Errors
    /// [`StartError`] if the data directory can't be written.
    pub(crate) async fn leave_old_release(
        &self,
        stored: ClusterState,
        later: Option<ClusterState>,
    ) -> Result<ClusterState, StartError> {
        let directory = self.disk.directory();
        if let Some(later) = later {
            directory.adopt(&later).await?;
            tracing::info!(epoch = %later.epoch, "received the cluster state of a finished upgrade");
            return Ok(later);
        }
        let needed = stored.features.needed_level();
        let was_open = directory.promised_level().await? < needed;
        directory.promise_level(needed).await?;
        if was_open {
            tracing::warn!(
                feature_level = %stored.features.stored_level(),
                "the data directory is of an old feature level. From now on, only this release and later ones can open it"
            );
        }
        Ok(stored)
    }

    /// Tells a peer with an old state this node's state, also before this node has begun to use it.
    pub(crate) fn answer_stored_state(&self) -> Reply {
        if self.layout.get().is_some() {
            return self.epochs.answer_state(None);
        }
        // Nodes that only wait must not form a majority when the operator stops the last old node.
        if self.has_met_old_release.load(Ordering::Relaxed) {
            return Err(Refusal::Later);
        }
        let opened = &self.runtime.opened;
        // Not all survivors may have stored a forced recovery yet.
        let decided = opened.state.clone().filter(|_| opened.recovery.is_none());
        Ok(Answer::State(Box::new(decided.ok_or(Refusal::NotServing)?)))
    }

    async fn survey_releases(&self, stored: &ClusterState) -> Survey {
        let own = &self.runtime.opened.identity.node;
        let others: Vec<&ClusterNode> = stored.all_nodes().filter(|it| it.id != *own).collect();
        let releases = join_all(others.iter().map(|node| self.release_of(node, stored))).await;
        let mut survey = Survey::default();
        let is_waiting = self.has_met_old_release.load(Ordering::Relaxed);
        let mut upgraded = if is_waiting { Vec::new() } else { vec![own] };
        for (node, release) in others.into_iter().zip(releases) {
            match release {
                PeerRelease::AfterUpgrade(state) => {
                    let both = survey.later.into_iter().chain([*state]);
                    survey.later = both.max_by_key(|state| (state.recovery, state.epoch));
                }
                PeerRelease::TooOld => survey.too_old.push(node.id.clone()),
                PeerRelease::Waiting => survey.is_any_waiting = true,
                PeerRelease::This => upgraded.push(&node.id),
                PeerRelease::Unknown => {}
            }
        }
        let upgraded_voters = stored.voters().filter(|voter| upgraded.contains(&&voter.id));
        survey.has_majority = upgraded_voters.count() > stored.voters().count() / 2;
        survey.has_all = stored.all_nodes().all(|node| upgraded.contains(&&node.id));
        survey
    }

    async fn release_of(&self, node: &ClusterNode, stored: &ClusterState) -> PeerRelease {
        let Some(address) = self.peers.starts.address_of(node) else { return PeerRelease::Unknown };
        let ask = |deadline| question(node.incarnation, Request::State, deadline);
        match self.peers.call_once_found(&address, ASK_TIMEOUT, ask).await {
            Ok(Answer::State(state))
                if !state.features.is_old()
                    && stored.stamp().standing_of(&state.stamp()) == Standing::Ahead =>
            {
                PeerRelease::AfterUpgrade(state)
            }
            Err(failure) if self.peers.has_failed_for_age(&address, &failure) => {
                PeerRelease::TooOld
            }
            Err(PeerFailure::Refused(Refusal::Later)) => PeerRelease::Waiting,
            Ok(_) | Err(PeerFailure::Refused(Refusal::NotServing)) => {
                if self.peers.runs_previous_release(&address) {
                    PeerRelease::TooOld
                } else {
                    PeerRelease::This
                }
            }
            Err(_) => PeerRelease::Unknown,
        }
    }

    fn advice(&self, stored: &ClusterState, too_old: &[NodeId]) -> String {
        let release = self.runtime.release.version;
        let after_a_stop =
            format!("stop all nodes, copy their data directories, and start all with {release}");
        if too_old.is_empty() {
            return format!(
                "the nodes with an old release have stopped, and this node has changed nothing. After the next start of \
                 any node with {release}, there may be no way back. So first {after_a_stop}"
            );
        }
        let names: Vec<&str> = too_old.iter().map(NodeId::as_str).collect();
        format!(
            "the cluster has feature level {}, so release {release} can't work beside the older one on {}. This node has \
             changed nothing. Stop it, go back to its previous release, and finish the upgrade to 0.6.0 first. Or \
             {after_a_stop}. See docs/upgrades.md",
            stored.features.stored_level(),
            names.join(", ")
        )
    }
}
