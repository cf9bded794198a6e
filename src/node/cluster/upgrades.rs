//! Raises the cluster's feature level once no node needs to be able to downgrade.
//!
//! ```text
//! every node supports the level, and has proved its credentials if tokens are enforced
//!   ─▶ the hold is over, or an operator ends it
//!   ─▶ every node promises it: its directory is closed to older releases (`disk/releases.rs`)
//!   ─▶ the voters decide a state with that level
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::Register;
use super::register::ProposeError;
use crate::disk::Disk;
use crate::layout::{CurrentLayout, Layout, Peer};
use crate::parts::CoreParts;
use crate::peers::Peers;
use crate::peers::calls::PeerFailure;
use crate::runtime::Runtime;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use crate::view::UpgradeView;
use starling_peer::messages::{Abilities, Answer, Refusal, Reply, Request, UpgradeAsk};
use starling_protocol::cluster::{ChangeError, raised};
use starling_types::{AuthMode, FeatureLevel, GUARD_SINCE, NodeId};

/// How often the first voters ask all nodes what they support, while the level could be higher.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// How long a node has to answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum number of attempts in `finish` while the epoch keeps changing.
const FINISH_ATTEMPTS: usize = 8;

/// A node's response to the request for its supported level.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ReportedSupport {
    Supports(Abilities),
    /// The node's release can't work with this one.
    Old,
    /// The node enforces tokens, and has exchanged no proofs with these members.
    Unproven(Vec<NodeId>),
    /// The node did not respond.
    Nothing,
}

/// Why the feature level can't rise yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    /// A running transition may add nodes that do not support the level.
    #[error("the end of the running transition")]
    Transition,
    /// These nodes do not answer.
    #[error("an answer from {}", names(.0))]
    Silent(Vec<NodeId>),
    /// These nodes run a release that does not support the level.
    #[error("release {} or later on {}", .1.release_needed().unwrap_or("of this node"), names(.0))]
    Old(Vec<NodeId>, FeatureLevel),
    /// These nodes have not proved their credentials to a node that enforces tokens.
    #[error(
        "the credentials of {}: give all nodes the same secret, as cluster.secret = [\"\", \"SECRET\"], and restart \
         one after the other", names(.0)
    )]
    Unproven(Vec<NodeId>),
    /// The remaining time in which nodes can downgrade to the previous release.
    #[error(
        "the time in which nodes can go back to the release before: {} min are left; end it with \
         `starling cluster upgrade --finish`", .0.as_secs().div_ceil(60)
    )]
    Hold(Duration),
    /// Only the voters' decision is missing.
    #[error("the decision of the nodes that vote")]
    Decision,
}

fn names(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
}

pub(crate) struct Upgrades {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    peers: Arc<Peers>,
    register: Arc<Register>,
    reported: Mutex<BTreeMap<NodeId, ReportedSupport>>,
}

struct UpgradeRounds(Arc<Upgrades>);

impl Recurring for UpgradeRounds {
    const NAME: &'static str = "upgrades";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        sleep(LOOK_EVERY).await;
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        match self.0.go_on().await {
            Ok(()) => RoundOutcome::Done,
            Err(obstacle) => RoundOutcome::Waiting(obstacle.to_string()),
        }
    }
}

impl Upgrades {
    pub(crate) fn new(parts: &CoreParts, register: &Arc<Register>) -> Self {
        let CoreParts { runtime, layout, disk, peers, .. } = parts.clone();
        let register = Arc::clone(register);
        let reported = Mutex::default();
        Self { runtime, layout, disk, peers, register, reported }
    }

    /// Watches for the time to raise the level, until the node stops.
    pub(crate) fn start(self: &Arc<Self>) {
        self.runtime.run(UpgradeRounds(Arc::clone(self)));
    }

    /// Reports the feature level that this node supports. For `Promise`, first closes the data directory to releases
    /// below the requested level.
    pub(crate) async fn answer(&self, ask: UpgradeAsk) -> Reply {
        if ask == UpgradeAsk::Tell {
            self.refuse_unproven()?;
        }
        let directory = self.disk.directory();
        if let UpgradeAsk::Promise(level) = ask {
            if level > self.runtime.release.level {
                return Err(Refusal::NotServing);
            }
            directory.promise_level(level).await.map_err(|error| {
                tracing::error!(%error, feature_level = %level, "a feature level could not be promised");
                self.disk.check();
                Refusal::StoreFailed
            })?;
        }
        let promised = directory.promised_level().await.map_err(|_| Refusal::StoreFailed)?;
        Ok(Answer::Upgrade(Box::new(Abilities {
            release: self.runtime.release.version.into(),
            level: self.runtime.release.level,
            promised,
            upgraded_ms: self.runtime.time().age_ms(self.runtime.opened.upgraded.since_ms),
            is_first: false,
            admin: self.runtime.admin.as_ref().map(|file| file.token()),
        })))
    }

    /// Holds back feature level 6 while this node enforces tokens, and a member has not proved its credentials.
    fn refuse_unproven(&self) -> Result<(), Refusal> {
        let Some(layout) = self.layout.get() else { return Ok(()) };
        if layout.state.features.level() >= GUARD_SINCE || self.layout.auth() != AuthMode::Enforce {
            return Ok(());
        }
        let unproven = self.peers.unproven(&layout);
        if unproven.is_empty() { Ok(()) } else { Err(Refusal::MembersUnproven(unproven)) }
    }

    /// Updates [`Self::view`] for an operator, on a node that does not ask regularly.
    pub(super) async fn refresh(self: &Arc<Self>, layout: &Arc<Layout>, within: Duration) {
        if !self.is_done(layout) && !layout.is_among_first_voters() {
            drop(timeout(within, self.ask_all(layout)).await);
        }
    }

    /// The pending upgrade, as far as this node knows.
    pub(crate) fn view(&self, layout: &Layout) -> Option<UpgradeView> {
        if self.is_done(layout) {
            return None;
        }
        let reported = self.reported.lock().clone();
        let level = self.next_level(&reported);
        let obstacle =
            if reported.is_empty() { None } else { self.obstacle(layout, level, &reported) };
        let has_promised = |reported: &ReportedSupport| matches!(reported, ReportedSupport::Supports(abilities) if abilities.promised >= level);
        let promised = reported.iter().filter(|(_, reported)| has_promised(reported));
        Some(UpgradeView {
            feature_level: level.get(),
            release_needed: level.release_needed().unwrap_or(self.runtime.release.version).into(),
            hold_seconds: match &obstacle {
                Some(Obstacle::Hold(left)) => Some(left.as_secs()),
                _ => None,
            },
            waiting_for: obstacle.map(|obstacle| obstacle.to_string()),
            without_way_back: promised.map(|(id, _)| id.clone()).collect(),
        })
    }

    /// Raises the level now, which rules out a downgrade.
    ///
    /// # Errors
    /// Any obstacle except `Hold`.
    pub(crate) async fn finish(self: &Arc<Self>) -> Result<(), Obstacle> {
        let present = || self.layout.get().expect("only a serving node takes requests");
        for _ in 0..FINISH_ATTEMPTS {
            let layout = present();
            let outcome = self.finish_in(&layout).await;
            // Retry if an unrelated update, such as a new token, changed the epoch and so invalidated the responses.
            if outcome.is_ok() || present().stamp == layout.stamp {
                return outcome;
            }
        }
        Err(Obstacle::Decision)
    }

    async fn finish_in(self: &Arc<Self>, layout: &Arc<Layout>) -> Result<(), Obstacle> {
        if self.is_done(layout) {
            return Ok(());
        }
        let reported = self.ask_all(layout).await;
        let level = self.next_level(&reported);
        match self.obstacle(layout, level, &reported) {
            None | Some(Obstacle::Hold(_)) => self.raise(layout, level).await,
            Some(obstacle) => Err(obstacle),
        }
    }

    /// Whether the level is as high as this release supports.
    fn is_done(&self, layout: &Layout) -> bool {
        layout.state.features.level() >= self.runtime.release.level
    }

    /// Raises the feature level if nothing prevents it and this node is the first live voter.
    async fn go_on(self: &Arc<Self>) -> Result<(), Obstacle> {
        let layout = self.layout.get().expect("a serving node has a layout");
        if self.is_done(&layout) {
            return Ok(());
        }
        if !layout.is_among_first_voters() {
            return Err(Obstacle::Decision);
        }
        let reported = self.ask_all(&layout).await;
        let level = self.next_level(&reported);
        match self.obstacle(&layout, level, &reported) {
            Some(obstacle) => Err(obstacle),
            None if layout.is_first_voter() => self.raise(&layout, level).await,
            None => Err(Obstacle::Decision),
        }
    }

    /// The next level to aim for: the highest level that all nodes support. If the cluster already has that level,
    /// returns this release's level instead.
    fn next_level(&self, reported: &BTreeMap<NodeId, ReportedSupport>) -> FeatureLevel {
        let supported = reported.values().map(|reported| match reported {
            ReportedSupport::Supports(abilities) => abilities.level,
            ReportedSupport::Unproven(_) => GUARD_SINCE,
            ReportedSupport::Old | ReportedSupport::Nothing => FeatureLevel::default(),
        });
        let all = supported.min().unwrap_or_default();
        let present = self.layout.get().map(|layout| layout.state.features.level());
        if Some(all) > present { all } else { self.runtime.release.level }
    }

    fn obstacle(
        &self,
        layout: &Layout,
        level: FeatureLevel,
        reported: &BTreeMap<NodeId, ReportedSupport>,
    ) -> Option<Obstacle> {
        if layout.state.transition.is_some() {
            return Some(Obstacle::Transition);
        }
        if self.runtime.instruments.has(PlantedBug::LevelRaisedTooEarly) {
            return None;
        }
        let those = |is_it: &dyn Fn(&ReportedSupport) -> bool| -> Vec<NodeId> {
            reported
                .iter()
                .filter(|(_, reported)| is_it(reported))
                .map(|(id, _)| id.clone())
                .collect()
        };
        let old = those(&|reported| match reported {
            ReportedSupport::Supports(abilities) => abilities.level < level,
            ReportedSupport::Old => true,
            ReportedSupport::Unproven(_) | ReportedSupport::Nothing => false,
        });
        if !old.is_empty() {
            return Some(Obstacle::Old(old, level));
        }
        let silent = those(&|reported| *reported == ReportedSupport::Nothing);
        if !silent.is_empty() {
            return Some(Obstacle::Silent(silent));
        }
        let unproven = reported.values().flat_map(|reported| match reported {
            ReportedSupport::Unproven(members) => &members[..],
            _ => &[],
        });
        let unproven: BTreeSet<NodeId> = unproven.cloned().collect();
        if !unproven.is_empty() {
            return Some(Obstacle::Unproven(unproven.into_iter().collect()));
        }
        let left = self.hold_left(level, reported);
        (!left.is_zero()).then_some(Obstacle::Hold(left))
    }

    /// The remaining time in which nodes can downgrade. Zero once any node has closed its directory to older releases.
    fn hold_left(
        &self,
        level: FeatureLevel,
        reported: &BTreeMap<NodeId, ReportedSupport>,
    ) -> Duration {
        let abilities = reported.values().filter_map(|reported| match reported {
            ReportedSupport::Supports(abilities) => Some(abilities),
            _ => None,
        });
        let mut latest = Duration::MAX;
        let mut is_promised = false;
        for abilities in abilities {
            latest = latest.min(Duration::from_millis(abilities.upgraded_ms));
            is_promised |= abilities.promised >= level;
        }
        if is_promised {
            return Duration::ZERO;
        }
        self.runtime.settings.upgrade_hold.saturating_sub(latest)
    }

    async fn ask_all(self: &Arc<Self>, layout: &Arc<Layout>) -> BTreeMap<NodeId, ReportedSupport> {
        let reported = self.ask_each(layout, UpgradeAsk::Tell).await;
        *self.reported.lock() = reported.clone();
        reported
    }

    async fn ask_each(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        ask: UpgradeAsk,
    ) -> BTreeMap<NodeId, ReportedSupport> {
        let asked = layout
            .peers
            .iter()
            .map(|peer| async move { (peer.id.clone(), self.ask(layout, peer, ask).await) });
        join_all(asked).await.into_iter().collect()
    }

    async fn ask(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        peer: &Arc<Peer>,
        ask: UpgradeAsk,
    ) -> ReportedSupport {
        let deadline = Instant::now() + ASK_TIMEOUT;
        match self.peers.call(&layout.stamp, peer, Request::Upgrade(ask), deadline, None).await {
            Ok(Answer::Upgrade(abilities)) => ReportedSupport::Supports(*abilities),
            Err(PeerFailure::Refused(Refusal::MembersUnproven(members))) => {
                ReportedSupport::Unproven(members)
            }
            Err(failure) if failure.is_for_version() => ReportedSupport::Old,
            _ => ReportedSupport::Nothing,
        }
    }

    /// Asks all nodes to promise a level, and then proposes a cluster state with that level.
    async fn raise(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        level: FeatureLevel,
    ) -> Result<(), Obstacle> {
        let reported = self.ask_each(layout, UpgradeAsk::Promise(level)).await;
        let has_promised = |reported: &ReportedSupport| matches!(reported, ReportedSupport::Supports(abilities) if abilities.promised >= level);
        let others = reported.iter().filter(|(_, reported)| !has_promised(reported));
        let others: Vec<NodeId> = others.map(|(id, _)| id.clone()).collect();
        let is_hasty = self.runtime.instruments.has(PlantedBug::LevelRaisedTooEarly);
        if !others.is_empty() && !is_hasty {
            return Err(Obstacle::Silent(others));
        }
        let at = layout.stamp;
        let proposed = self.register.propose(|state| {
            // Another node may have joined since the promises were collected.
            if state.stamp() != at {
                return Err(ChangeError::EpochChanged);
            }
            let mut next = raised(state, level)?;
            // In the same epoch, so that no new node finds the level without the `auth` that it has to inherit.
            next.features.set_guard(self.peers.tightened_guard(layout));
            Ok(next)
        });
        match proposed.await {
            Ok(state) => {
                tracing::info!(feature_level = %level, epoch = %state.epoch, "the cluster's feature level was raised");
                Ok(())
            }
            Err(ProposeError::Change(_) | ProposeError::NoMajority) => Err(Obstacle::Decision),
        }
    }
}
