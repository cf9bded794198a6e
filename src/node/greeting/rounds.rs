//! Schedules greetings. A node greets all peers at startup, and later the peers that are down, have moved, have
//! restarted, or reject its messages. It also stores its peers' disk positions once a second.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::GreetingEnd;
use super::Greetings;
use super::too_many_behind::{TOO_MANY_BEHIND, are_too_many_behind, voting_peers};
use crate::layout::{Layout, Peer};
use crate::runtime::Phase;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use crate::start_error::StartError;
use starling_peer::PeerAddress;
use starling_storage::CommitError;
use starling_types::{ClusterId, NodeId};

/// How long a starting node waits for its peers to confirm that its last stop was clean.
const CONFIRM_WITHIN: Duration = Duration::from_secs(5);

/// How often a starting node repeats its greeting to nodes that did not answer.
const GREET_AGAIN: Duration = Duration::from_millis(200);

/// How often a serving node greets its peers and stores their disk positions.
const EVERY: Duration = Duration::from_secs(1);

/// The shortest pause between two rounds, however many messages are refused.
const LEAST_PAUSE: Duration = Duration::from_millis(20);

/// Addresses to greet, each with the peer that is believed to be there.
type GreetingTargets = BTreeMap<PeerAddress, Option<Arc<Peer>>>;

/// The result of the greetings at a start.
#[derive(Clone, Debug, Default)]
pub(crate) struct Greeted {
    /// Peers with a later cluster state.
    ahead: BTreeSet<PeerAddress>,
    /// The nodes of this cluster that answered, and whether each confirms the previous start as the last one.
    answers: BTreeMap<NodeId, bool>,
}

impl Greeted {
    /// Whether a majority of the peers confirms that this node has not run since the previous boot that its directory
    /// records.
    pub(crate) fn is_confirmed(&self, others: usize) -> bool {
        self.answers.values().filter(|confirms| **confirms).count() > others / 2
    }

    fn could_be_confirmed(&self, others: usize) -> bool {
        let denials = self.answers.values().filter(|confirms| !**confirms).count();
        others.saturating_sub(denials) > others / 2
    }

    /// The addresses of peers with a later cluster state.
    pub(crate) fn ahead(&self) -> &BTreeSet<PeerAddress> {
        &self.ahead
    }
}

impl Greetings {
    /// Greets all other nodes. After a clean stop, keeps retrying the silent ones for up to 5 s, as long as their
    /// responses could still confirm that stop.
    pub(crate) async fn greet_all(&self) -> Result<Greeted, StartError> {
        let layout = self.layout.get().expect("the layout is set before greetings begin");
        let others = layout.others().count();
        let deadline = Instant::now() + CONFIRM_WITHIN;
        let mut greeted = Greeted::default();
        let mut foreign = None;
        loop {
            let mut targets = self.targets(&layout, |peer| !greeted.answers.contains_key(&peer.id));
            self.add_named(&layout, &mut targets).await;
            for (place, end) in self.greet_each(&targets).await {
                match end? {
                    GreetingEnd::Answered { node, confirms, is_ahead } => {
                        greeted.ahead.extend(is_ahead.then(|| place.clone()));
                        greeted.answers.insert(node, confirms);
                    }
                    GreetingEnd::Foreign { node, cluster }
                        if self.is_meant_for_a_peer(place, &targets) =>
                    {
                        foreign = Some((node, cluster));
                    }
                    GreetingEnd::Foreign { .. } | GreetingEnd::Silent => {}
                }
            }
            self.past.check()?;
            let is_open = !greeted.is_confirmed(others) && greeted.could_be_confirmed(others);
            if !(self.runtime.opened.is_clean && is_open) || Instant::now() >= deadline {
                self.refuse_foreign(foreign, &greeted)?;
                self.has_begun.store(true, Ordering::Relaxed);
                return Ok(greeted);
            }
            sleep(GREET_AGAIN).await;
        }
    }

    /// Spawns the tasks that greet peers and store their disk positions.
    pub(crate) fn start(self: &Arc<Self>) {
        self.runtime.run(GreetingRounds { greetings: Arc::clone(self), has_suspended: false });
        let awaits_majority = self.runtime.opened.last_accepted.is_some();
        self.runtime.run(PositionRounds { greetings: Arc::clone(self), awaits_majority });
    }

    /// Whether this node serves, and a majority of the voters has accepted its start.
    fn is_accepted(&self) -> bool {
        let layout = self.layout.get().expect("the layout is set before greetings begin");
        let accepts = |peer: &&Arc<Peer>| {
            Arc::ptr_eq(peer, layout.this())
                || self.has_greeted(&peer.id) && !self.peers.starts.is_behind(peer)
        };
        let accepting = voting_peers(&layout).filter(accepts).count();
        accepting > layout.state.voters().count() / 2
            && *self.runtime.phase.borrow() == Phase::Serving
    }

    /// The addresses of the selected peers, and any new addresses that peers have announced.
    fn targets(&self, layout: &Layout, is_wanted: impl Fn(&Peer) -> bool) -> GreetingTargets {
        let starts = &self.peers.starts;
        let mut targets = GreetingTargets::new();
        for peer in layout.others() {
            let gossiped = self
                .peers
                .membership
                .announcement_of(&peer.id)
                .map(|announcement| announcement.address);
            let gossiped = gossiped.filter(|address| *address != peer.address());
            for place in gossiped.into_iter().chain(starts.claimed_address(peer)) {
                targets.entry(place).or_insert(None);
            }
            if is_wanted(peer) {
                targets.insert(peer.address(), Some(Arc::clone(peer)));
            }
        }
        targets
    }

    /// Adds the configured addresses at which no peer is expected: a peer may have moved there.
    async fn add_named(&self, layout: &Layout, targets: &mut GreetingTargets) {
        for place in self.peers.named_places().await {
            if layout.others().all(|peer| peer.address() != place) {
                targets.entry(place).or_insert(None);
            }
        }
    }

    async fn greet_each<'a>(
        &self,
        targets: &'a GreetingTargets,
    ) -> Vec<(&'a PeerAddress, Result<GreetingEnd, StartError>)> {
        let mut greetings = Vec::with_capacity(targets.len());
        for (place, peer) in targets {
            greetings.push(async move { (place, self.greet(place, peer.as_deref()).await) });
        }
        join_all(greetings).await
    }

    /// Whether a node of this cluster is expected at an address. Addresses from the `join` setting don't count, because
    /// they may belong to a cluster that this node never joined.
    fn is_meant_for_a_peer(&self, place: &PeerAddress, targets: &GreetingTargets) -> bool {
        let mut initial = self.runtime.settings.initial_nodes.iter();
        targets[place].is_some() || initial.any(|node| node.peer == *place)
    }

    /// Handles a response from another cluster's node. If no node of this cluster responded, this directory is in the
    /// wrong cluster, and the start fails. Otherwise the foreign node only raises an alarm.
    fn refuse_foreign(
        &self,
        foreign: Option<(NodeId, ClusterId)>,
        greeted: &Greeted,
    ) -> Result<(), StartError> {
        let Some((node, theirs)) = foreign else { return Ok(()) };
        if !greeted.answers.is_empty() {
            tracing::error!(%node, cluster = %theirs, "a node of another cluster answers at a peer's address");
            self.runtime.metrics.alarm("foreign-node");
            return Ok(());
        }
        let mine =
            self.layout.get().expect("the layout is set before greetings begin").state.cluster;
        Err(StartError::OtherCluster { mine, node, theirs })
    }

    /// One round of greetings after startup.
    async fn greet_where_needed(&self) {
        let layout = self.layout.get().expect("the layout is set before greetings begin");
        self.peers.starts.follow(&layout);
        let is_behind = self.past.behind().is_some();
        let mut targets = self.targets(&layout, |peer| {
            self.peers.starts.take_doubt(peer)
                || is_behind
                || !peer.is_up()
                || !self.is_acquainted(peer)
        });
        for peer in layout.others().filter(|peer| !peer.is_up()) {
            // Reset the reconnect backoff. A peer that restarts with an empty directory listens for its cluster for
            // only two seconds, and a single backoff could last that long.
            self.peers.transport.heard_from(&peer.address());
        }
        if layout.others().any(|peer| !peer.is_up() || !self.has_greeted(&peer.id)) {
            self.add_named(&layout, &mut targets).await;
        }
        self.greet_each(&targets).await;
    }
}

struct GreetingRounds {
    greetings: Arc<Greetings>,
    /// The node does not serve because too many nodes are behind.
    has_suspended: bool,
}

impl Recurring for GreetingRounds {
    const NAME: &'static str = "greetings";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        sleep(LEAST_PAUSE).await;
        drop(timeout(EVERY, self.greetings.peers.starts.greeting_due.notified()).await);
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        let greetings = &self.greetings;
        let runtime = &self.greetings.runtime;
        let stopping = runtime.phase.wait_for(|phase| *phase == Phase::Stopping);
        tokio::select! {
            biased;
            () = stopping => return RoundOutcome::Done,
            () = greetings.greet_where_needed() => {}
        }
        if are_too_many_behind(greetings) {
            if *runtime.phase.borrow() == Phase::Serving {
                tracing::error!(why = TOO_MANY_BEHIND, "not serving");
                runtime.suspend(TOO_MANY_BEHIND);
                self.has_suspended = true;
            }
        } else if std::mem::take(&mut self.has_suspended) {
            runtime.resume();
        }
        RoundOutcome::Done
    }
}

struct PositionRounds {
    greetings: Arc<Greetings>,
    /// The directory still counts as it was before this start.
    awaits_majority: bool,
}

impl PositionRounds {
    async fn store(&mut self) -> Result<RoundOutcome, CommitError> {
        let disk = &self.greetings.disk;
        if self.awaits_majority && disk.failure().is_none() && self.greetings.is_accepted() {
            disk.directory().note_accepted().await?;
            self.awaits_majority = false;
        }
        // The notes date the directory, so they go on while a full disk still takes deletions.
        if !disk.has_reserve() {
            return Ok(RoundOutcome::Waiting("the disk".into()));
        }
        self.greetings.keep_notes().await?;
        Ok(RoundOutcome::Done)
    }
}

impl Recurring for PositionRounds {
    const NAME: &'static str = "positions";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        sleep(EVERY).await;
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        self.greetings.peers.starts.age_positions();
        self.store().await.unwrap_or_else(|error| RoundOutcome::Failed(error.to_string()))
    }
}
