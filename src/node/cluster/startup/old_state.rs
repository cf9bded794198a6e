//! The start with an *old* cluster state, whose stored feature level is below 5 (correctness, section 23).
//!
//! The node applies the rules of level 5 to such a state. Earlier releases would apply those of the stored level. So the
//! node waits until the cluster has been stopped and most nodes run this release. It then closes its data directory.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::FirstState;
use crate::greeting::question;
use crate::peers::calls::PeerFailure;
use crate::runtime::STARTING;
use crate::start_error::StartError;
use starling_peer::PeerAddress;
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
    /// It runs this release, and has closed its directory.
    Closed,
    /// It runs this release, and waits until all nodes have been stopped.
    Held,
    /// It runs this release, and is looking for its peers too.
    Starting,
    /// It runs, but its TLS or its secret hides its release.
    Locked,
    Silent,
}

/// The responses to one round of questions.
#[derive(Default)]
struct Survey {
    /// The latest state that is not old.
    later: Option<ClusterState>,
    too_old: Vec<NodeId>,
    closed: Vec<NodeId>,
    locked: Vec<NodeId>,
    silent: Vec<NodeId>,
    is_any_held: bool,
}

impl Survey {
    fn has_majority(&self, stored: &ClusterState) -> bool {
        let present = stored.voters().filter(|voter| !self.silent.contains(&voter.id));
        present.count() > stored.voters().count() / 2
    }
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
        let mut logged = String::new();
        loop {
            let survey = self.survey_releases(stored).await;
            if survey.later.is_some() || is_closed {
                return Ok(self.end_wait(survey.later));
            }
            if !survey.too_old.is_empty() || !survey.locked.is_empty() || survey.is_any_held {
                self.is_held.store(true, Ordering::Relaxed);
            }
            let is_held = self.is_held.load(Ordering::Relaxed);
            let has_looked = survey.silent.is_empty() || Instant::now() >= look_until;
            let may_be_first = !is_held && has_looked && survey.has_majority(stored);
            if survey.too_old.is_empty() && (may_be_first || !survey.closed.is_empty()) {
                return Ok(self.end_wait(None));
            }
            let why = self.advice(stored, &survey);
            if !is_held && !has_looked {
                self.runtime.set_start_reason("looking for nodes that still run an old release");
            } else if why != logged {
                tracing::error!(why, "not serving");
                self.runtime.set_start_reason(&why);
                logged = why;
            }
            sleep(ASK_EVERY).await;
        }
    }

    fn end_wait(&self, later: Option<ClusterState>) -> Option<ClusterState> {
        self.is_held.store(false, Ordering::Relaxed);
        self.runtime.set_start_reason(STARTING);
        later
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

    /// Tells a peer with an old state this node's state, also before this node has begun to use it. An old state is told
    /// only once the directory is closed.
    pub(crate) fn answer_stored_state(&self) -> Reply {
        if self.layout.get().is_some() {
            return self.epochs.answer_state(None);
        }
        if self.is_held.load(Ordering::Relaxed) {
            return Err(Refusal::Later);
        }
        let opened = &self.runtime.opened;
        // Not all survivors may have stored a forced recovery yet.
        let decided = opened.state.as_ref().filter(|_| opened.recovery.is_none());
        let told = decided.filter(|state| !state.features.is_old()).ok_or(Refusal::NotServing)?;
        Ok(Answer::State(Box::new(told.clone())))
    }

    async fn survey_releases(&self, stored: &ClusterState) -> Survey {
        let own = &self.runtime.opened.identity.node;
        let others: Vec<&ClusterNode> = stored.all_nodes().filter(|it| it.id != *own).collect();
        // Nodes may have moved while all were stopped.
        let found = self.survey().await;
        let address_of = |node: &ClusterNode| {
            let moved = found.get(&node.id).filter(|it| it.cluster == Some(stored.cluster));
            let moved = moved.and_then(|it| PeerAddress::new(&it.founder.peer).ok());
            moved.or_else(|| self.peers.starts.address_of(node))
        };
        let asked = others.iter().map(|node| self.release_of(node, address_of(node), stored));
        let releases = join_all(asked).await;
        let mut survey = Survey::default();
        for (node, release) in others.into_iter().zip(releases) {
            match release {
                PeerRelease::AfterUpgrade(state) => {
                    let both = survey.later.into_iter().chain([*state]);
                    survey.later = both.max_by_key(|state| (state.recovery, state.epoch));
                }
                PeerRelease::TooOld => survey.too_old.push(node.id.clone()),
                PeerRelease::Closed => survey.closed.push(node.id.clone()),
                PeerRelease::Held => survey.is_any_held = true,
                PeerRelease::Starting => {}
                PeerRelease::Locked => survey.locked.push(node.id.clone()),
                PeerRelease::Silent => survey.silent.push(node.id.clone()),
            }
        }
        survey
    }

    async fn release_of(
        &self,
        node: &ClusterNode,
        address: Option<PeerAddress>,
        stored: &ClusterState,
    ) -> PeerRelease {
        let Some(address) = address else { return PeerRelease::Silent };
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
            Ok(_) | Err(PeerFailure::Refused(Refusal::NotServing))
                if self.peers.runs_previous_release(&address) =>
            {
                PeerRelease::TooOld
            }
            Ok(Answer::State(state)) if state.features.is_old() => PeerRelease::Closed,
            Ok(_) | Err(PeerFailure::Refused(Refusal::NotServing)) => PeerRelease::Starting,
            Err(PeerFailure::Refused(Refusal::Later)) => PeerRelease::Held,
            Err(failure) if self.peers.has_failed_for_credentials(&address, &failure) => {
                PeerRelease::Locked
            }
            Err(_) => PeerRelease::Silent,
        }
    }

    fn advice(&self, stored: &ClusterState, survey: &Survey) -> String {
        let release = self.runtime.release.version;
        let level = stored.features.stored_level();
        let too_old = names(&survey.too_old);
        let after_a_stop = format!(
            "stop all nodes, also this one. Then copy their data directories, and start all with {release}"
        );
        let advice = if !survey.closed.is_empty() {
            format!(
                "an older release still runs on {too_old}, and {} can no longer go back to it. Stop the older release, and \
                 start {release} in its place. This node then goes on by itself",
                names(&survey.closed)
            )
        } else if !survey.too_old.is_empty() {
            format!(
                "the cluster has feature level {level}, so release {release} can't work beside the older one on {too_old}. \
                 This node has changed nothing. Stop it, go back to its previous release, and finish the upgrade to 0.6.0 \
                 first. Or {after_a_stop}"
            )
        } else if !survey.locked.is_empty() {
            format!(
                "the cluster has feature level {level}, and an older release may still run on {}: its TLS settings or its \
                 secret differ from this node's. This node has changed nothing. To upgrade, {after_a_stop}, and with the \
                 same such settings",
                names(&survey.locked)
            )
        } else if self.is_held.load(Ordering::Relaxed) {
            format!(
                "the cluster has feature level {level}, and has not been stopped as a whole since an older release ran. This \
                 node has changed nothing. To upgrade, {after_a_stop}"
            )
        } else {
            format!(
                "the cluster has feature level {level}, so this node changes nothing until most nodes run {release}. Copy the \
                 data directories first, because there is then no way back. Not responding: {}. If they are gone for good, \
                 start the others with --new-cluster and --missing",
                names(&survey.silent)
            )
        };
        format!("{advice}. See docs/upgrades.md")
    }
}

fn names(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
}
