//! Drops buckets (correctness, section 14; `protocol/cluster/drops.rs` has the states).
//!
//! While a drop runs, each node removes the bucket, and then confirms. The first voters collect the confirmations of all
//! nodes, and propose the next state. So a drop finishes even if its initiator dies or a link fails. Other nodes collect
//! them only while an operator looks at the bucket.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::cluster::{Epochs, ProposeError, Register};
use crate::exact::Exact;
use crate::layout::{Layout, Peer};
use crate::operation::TopologyError;
use crate::parts::CoreParts;
use crate::replica::HintStore;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use crate::runtime::watched::Watched;
use crate::start_error::StartError;
use starling_peer::messages::{Answer, Reply, Request};
use starling_protocol::cluster::drops::{abandoned, begun, confirmed};
use starling_protocol::cluster::{ChangeError, StateStamp};
use starling_protocol::operation::OperationError;
use starling_storage::{KeyRange, ScanLimit, Space};
use starling_types::{Bucket, NodeId};

/// The name of the task that removes a bucket from this node.
pub(crate) const REMOVAL_TASK: &str = "drop-removal";

/// How long a request waits for the end of a drop.
const REQUEST_WAITS: Duration = Duration::from_secs(5);

/// The timeout of a request for confirmation. The receiver delays its response by up to [`ANSWER_WAITS`] if it can't
/// confirm yet.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_WAITS: Duration = Duration::from_millis(500);

/// The pause between the rounds of both tasks, and after a round that has failed.
const LOOK_EVERY: Duration = Duration::from_millis(100);
const AFTER_FAILURE: Duration = Duration::from_secs(1);

/// How long the other nodes wait for the first live voter to propose the next state, before they propose it themselves.
/// The delay keeps proposals from colliding often.
const FIRST_VOTERS_TURN: Duration = Duration::from_secs(2);

/// For how long a node collects confirmations after an operator has looked at the bucket.
const LOOKED_AT_FOR: Duration = Duration::from_secs(5);

/// An upper bound on the unapplied writes in the log of an exact bucket.
const UNAPPLIED_WRITES: u64 = 1 << 24;

/// Confirms that this node holds no data of the bucket that is being dropped in the ring of layout `at`.
#[derive(Clone)]
struct Confirmation {
    at: Arc<Layout>,
    /// The greatest revision that the bucket may have given out.
    revision: u64,
}

pub(crate) struct BucketDrops {
    parts: CoreParts,
    register: Arc<Register>,
    epochs: Arc<Epochs>,
    exact: Arc<Exact>,
    confirmation: Watched<Option<Confirmation>>,
    /// The number of the running drop, and the nodes that had confirmed it when they were last asked.
    heard: Mutex<(u64, BTreeSet<NodeId>)>,
    looked_at: Mutex<Option<Instant>>,
}

impl BucketDrops {
    pub(crate) fn new(
        parts: &CoreParts,
        register: &Arc<Register>,
        epochs: &Arc<Epochs>,
        exact: &Arc<Exact>,
    ) -> Self {
        Self {
            parts: parts.clone(),
            register: Arc::clone(register),
            epochs: Arc::clone(epochs),
            exact: Arc::clone(exact),
            confirmation: Watched::new(None),
            heard: Mutex::default(),
            looked_at: Mutex::default(),
        }
    }

    /// Carries out drops until the node stops.
    pub(crate) fn start(self: &Arc<Self>) {
        self.parts.runtime.run(Emptying { drops: Arc::clone(self), pause: Duration::ZERO });
        self.parts.runtime.run(DropRounds { drops: Arc::clone(self), ready: None });
        let replica = Arc::clone(&self.parts.replica);
        if let Some(layout) = self.parts.layout.get()
            && layout.state.features.drops().finished() > 0
        {
            let freeing = async move { replica.free_last_drops(&layout.state).await };
            self.parts.runtime.tasks.spawn(freeing);
        }
    }

    /// Drops a bucket, or joins its running drop. Returns when the drop has finished, or after [`REQUEST_WAITS`].
    pub(crate) async fn drop_bucket(
        self: &Arc<Self>,
        bucket: &Bucket,
    ) -> Result<(), TopologyError> {
        let until = Instant::now() + REQUEST_WAITS;
        let number = loop {
            let layout = self.parts.layout.coordinating()?;
            match self.begin(&layout, bucket).await? {
                Some(number) => break number,
                None if self.wait_for(number_of(&layout), until).await => {}
                None => {
                    let why = "another bucket is being dropped; retry when that has ended";
                    return Err(OperationError::NotReady(why.into()).into());
                }
            }
        };
        // The response may have to name the nodes that have not confirmed.
        *self.looked_at.lock() = Some(Instant::now());
        if self.wait_for(number, until).await {
            // Wait until all nodes have the new cluster state. A node without it would reject the client's next
            // request.
            drop(self.register.confirm(&self.parts.layout.serving()?.state).await);
        }
        Ok(())
    }

    /// Returns the number of the bucket's drop, or `None` while another bucket is being dropped.
    async fn begin(&self, layout: &Layout, bucket: &Bucket) -> Result<Option<u64>, TopologyError> {
        let begun = match begun(&layout.state, bucket) {
            Ok(_) => {
                self.refuse_unless_all_respond(bucket).await?;
                self.register.propose(|state| begun(state, bucket)).await
            }
            Err(error) => Err(error.into()),
        };
        match begun {
            Ok(state) => Ok(Some(state.features.drops().finished() + 1)),
            // Read the layout again: the conflicting drop may have begun or ended since `layout` was read.
            Err(ProposeError::Change(ChangeError::Dropping(other))) => {
                let present = self.parts.layout.serving()?;
                let drops = present.state.features.drops();
                let number = drops.finished() + u64::from(drops.running() == Some(bucket));
                Ok((other == *bucket).then_some(number))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Fails unless every node responds. A drop waits for all nodes and keeps its bucket closed meanwhile, so it must
    /// not begin while a node is unreachable.
    async fn refuse_unless_all_respond(&self, bucket: &Bucket) -> Result<(), TopologyError> {
        loop {
            let layout = self.parts.layout.serving()?;
            let mut answers = self.ask_all(&layout).await.into_iter();
            match answers.find(|(_, answer)| answer.is_none()) {
                None => return Ok(()),
                Some(_) if self.parts.layout.is_past(&layout.stamp) => {}
                Some((node, _)) => {
                    return Err(TopologyError::Silent(format!(
                        "{node} does not respond, and every node has to remove bucket {bucket}. Nothing has changed; \
                         retry when the node is back, or has been removed"
                    )));
                }
            }
        }
    }

    /// Waits until the drop with this number has finished. False if the time is up first.
    async fn wait_for(&self, number: u64, until: Instant) -> bool {
        let layout = &self.parts.layout;
        let is_done = |_: &Option<StateStamp>| {
            layout.get().is_some_and(|it| it.state.features.drops().finished() >= number)
        };
        timeout_at(until, layout.present.wait_for(is_done)).await.is_ok()
    }

    /// The nodes that have not confirmed the running drop, for an operator.
    pub(crate) fn waiting_for(&self, layout: &Layout) -> Vec<NodeId> {
        *self.looked_at.lock() = Some(Instant::now());
        self.unconfirmed(layout)
    }

    fn unconfirmed(&self, layout: &Layout) -> Vec<NodeId> {
        let heard = self.heard.lock();
        let has_confirmed = |id: &NodeId| heard.0 == number_of(layout) && heard.1.contains(id);
        layout.peers.iter().map(|peer| peer.id.clone()).filter(|id| !has_confirmed(id)).collect()
    }

    /// Tells a peer whether this node has confirmed the drop in cluster state `at`. Waits up to [`ANSWER_WAITS`] for
    /// the confirmation.
    pub(crate) async fn answer(&self, at: &StateStamp) -> Reply {
        let layout = self.parts.layout.serving_at(at)?;
        let revision = |it: &Option<Confirmation>| {
            Some(it.as_ref().filter(|it| it.at.has_ring_of(&layout))?.revision)
        };
        if layout.state.features.drops().running().is_some() {
            drop(
                timeout(ANSWER_WAITS, self.confirmation.wait_for(|it| revision(it).is_some()))
                    .await,
            );
        }
        Ok(Answer::Dropped(revision(&self.confirmation.borrow())))
    }

    /// Asks each node for its confirmation. The outer `Option` is `None` if the node did not respond. The inner one has
    /// the node's [`Confirmation::revision`] once the node has confirmed.
    async fn ask_all(&self, layout: &Arc<Layout>) -> Vec<(NodeId, Option<Option<u64>>)> {
        let deadline = Instant::now() + ASK_TIMEOUT;
        let ask = async |peer: &Arc<Peer>| {
            let call = self.parts.peers.call_in_ring(layout, peer, &Request::Dropped, deadline);
            match if layout.is_up(peer) { call.await.ok() } else { None } {
                Some(Answer::Dropped(revision)) => (peer.id.clone(), Some(revision)),
                _ => (peer.id.clone(), None),
            }
        };
        join_all(layout.peers.iter().map(ask)).await
    }

    /// Waits until a drop runs.
    async fn until_running(&self) {
        let layout = &self.parts.layout;
        let runs = |_: &Option<StateStamp>| {
            layout.get().is_some_and(|it| it.state.features.drops().running().is_some())
        };
        layout.present.wait_for(runs).await;
    }

    /// Removes the bucket's records. Confirms the drop once the bucket has no writes in flight and no hints. Until
    /// then, returns `RoundOutcome::Waiting` with the reason.
    async fn empty(
        &self,
        layout: &Arc<Layout>,
        bucket: &Bucket,
        report: &Report,
    ) -> anyhow::Result<RoundOutcome> {
        let CoreParts { runtime, replica, .. } = &self.parts;
        let has = |bug| runtime.instruments.has(bug);
        let progress = |done, all| report.progress(&format!("removing bucket {bucket}"), done, all);
        replica.remove_records_of(layout, bucket, progress).await?;
        if has(PlantedBug::HintsDeletedAside) {
            HintStore::new(replica).remove_all_of(bucket).await?;
        }
        // A write that is still being sent may leave hints, so check for such writes before checking the hints.
        if replica.sending.has_key_of(bucket) && !has(PlantedBug::SendsNotAwaited) {
            return Ok(RoundOutcome::Waiting(format!("writes of bucket {bucket} to end")));
        }
        let holdings =
            |layout: Arc<Layout>| async move { replica.holdings(&layout.stamp, bucket).await };
        let held = self.parts.layout.in_ring_of(layout, holdings).await?;
        if held.is_some() && !has(PlantedBug::HintsNotAwaited) {
            runtime.due.hand_off();
            return Ok(RoundOutcome::Waiting(format!(
                "the removal of the hints of bucket {bucket}"
            )));
        }
        let applied = self.exact.last_revision(layout, bucket).await?;
        // Compute an upper bound on the revisions that an exact bucket has issued. A log entry that is not applied yet
        // may raise the revision counter to the current time in µs. So take the greater of the applied revision and
        // the clock, and add a margin for unapplied writes.
        let revision = applied.map_or(0, |applied| {
            applied.max(runtime.shared_ms().saturating_mul(1_000)).saturating_add(UNAPPLIED_WRITES)
        });
        replica.note_drop(number_of(layout)).await?;
        let confirmation = Confirmation { at: Arc::clone(layout), revision };
        self.confirmation.change(|it| {
            *it = Some(confirmation);
            true
        });
        Ok(RoundOutcome::Done)
    }

    /// Asks all nodes for their confirmations, and proposes the next state once it has them all.
    async fn go_on(
        &self,
        layout: &Arc<Layout>,
        bucket: &Bucket,
        ready: &mut Option<(Arc<Layout>, Instant)>,
    ) -> RoundOutcome {
        let answers = self.ask_all(layout).await;
        let revisions = || answers.iter().filter_map(|(node, it)| Some((node, it.flatten()?)));
        *self.heard.lock() =
            (number_of(layout), revisions().map(|(node, _)| node.clone()).collect());
        let has = |bug| self.parts.runtime.instruments.has(bug);
        let count = revisions().count();
        let all = answers.len();
        if count < all && !(has(PlantedBug::MajorityDrops) && 2 * count > all) {
            if has(PlantedBug::DropReopened) && answers.iter().any(|(_, it)| it.is_none()) {
                drop(self.register.propose(|state| Ok(abandoned(state))).await);
            }
            let nodes: Vec<String> =
                self.unconfirmed(layout).iter().map(NodeId::to_string).collect();
            return RoundOutcome::Waiting(format!(
                "{} to remove bucket {bucket}",
                nodes.join(", ")
            ));
        }
        let revision = revisions().map(|(_, revision)| revision).max().unwrap_or_default();
        ready.take_if(|(known, _)| !known.has_ring_of(layout));
        let since = ready.get_or_insert_with(|| (Arc::clone(layout), Instant::now())).1;
        match confirmed(&layout.state, revision) {
            Ok(_) if layout.is_first_voter() || since.elapsed() >= FIRST_VOTERS_TURN => {}
            Ok(_) => {
                return RoundOutcome::Waiting(format!("the end of the drop of bucket {bucket}"));
            }
            Err(error) => return RoundOutcome::Waiting(format!("bucket {bucket}: {error}")),
        }
        let decided =
            self.register.propose(|state| match self.parts.layout.has_ring_in(state, layout) {
                true => confirmed(state, revision),
                false => Err(ChangeError::EpochChanged),
            });
        match decided.await {
            Ok(state) if !state.features.is_dropping(bucket) => {
                tracing::info!(%bucket, "a bucket was dropped");
                RoundOutcome::Done
            }
            Ok(_) => RoundOutcome::Waiting(format!("the transition of bucket {bucket}")),
            Err(error) => RoundOutcome::Failed(error.to_string()),
        }
    }

    /// Removes the buckets whose drop this data directory has missed, and then calls `serve`. Blocks the adoption of
    /// cluster states until then, so that no further drop is missed.
    ///
    /// # Errors
    /// [`StartError::ForgottenDrops`], or the disk fails.
    pub(crate) async fn catch_up(&self, serve: impl FnOnce()) -> Result<(), StartError> {
        let CoreParts { runtime, replica, .. } = &self.parts;
        let _no_adoption = self.epochs.kept.lock().await;
        let layout = self.parts.layout.get().expect("a node starts in a layout");
        if replica.lacks_a_drop(&layout.state) {
            let drops = layout.state.features.drops();
            let buckets = match drops.since(replica.last_drop()) {
                _ if self.is_empty().await => Vec::new(),
                buckets => buckets.ok_or(StartError::ForgottenDrops)?,
            };
            for bucket in buckets {
                let reason =
                    format!("removing bucket {bucket}, which was dropped after this copy was made");
                runtime.set_start_reason(&reason);
                let progress = |done, all| {
                    runtime
                        .set_start_progress(&reason, &format!("{reason}: {} %", 100 * done / all))
                };
                let removed = async {
                    replica.set_aside(&layout, bucket).await?;
                    replica.remove_records_of(&layout, bucket, progress).await?;
                    anyhow::Ok(HintStore::new(replica).remove_all_of(bucket).await?)
                };
                match removed.await.with_context(|| format!("bucket {bucket}")) {
                    Err(_) if runtime.phase.borrow().is_over() => return Ok(()),
                    removed => removed.map_err(|error| StartError::Drop(format!("{error:#}")))?,
                }
            }
            replica.note_drop(drops.finished()).await?;
        }
        replica.report_set_aside().await;
        serve();
        Ok(())
    }

    /// Whether the directory has no record, hint or damaged key. A new directory has missed all drops, but has nothing
    /// to remove.
    async fn is_empty(&self) -> bool {
        for space in [Space::Records, Space::Hints, Space::Quarantine] {
            let first = self.parts.disk.store.scan(space, KeyRange::all(), ScanLimit::ONE).await;
            if !first.is_ok_and(|page| page.entries.is_empty()) {
                return false;
            }
        }
        true
    }
}

/// The number of the drop that runs in a layout, or of the next one.
fn number_of(layout: &Layout) -> u64 {
    layout.state.features.drops().finished() + 1
}

/// Removes the dropped bucket from this node, once for each ring in which a drop runs.
struct Emptying {
    drops: Arc<BucketDrops>,
    pause: Duration,
}

impl Recurring for Emptying {
    const NAME: &'static str = REMOVAL_TASK;
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        let current = &self.drops.parts.layout;
        let confirmed = self.drops.confirmation.borrow().clone();
        let is_outdated =
            |_: &_| confirmed.as_ref().is_none_or(|it| current.with_ring_of(&it.at).is_err());
        current.present.wait_for(is_outdated).await;
        self.drops.until_running().await;
        sleep(self.pause).await;
    }

    async fn round(&mut self, report: &Report) -> RoundOutcome {
        let layout = self.drops.parts.layout.get().expect("only a serving node drops");
        let Some(bucket) = layout.state.features.drops().running() else {
            return RoundOutcome::Done;
        };
        let outcome;
        (outcome, self.pause) = match self.drops.empty(&layout, bucket, report).await {
            Ok(RoundOutcome::Done) => (RoundOutcome::Done, Duration::ZERO),
            Ok(waiting) => (waiting, LOOK_EVERY),
            Err(_) if self.drops.parts.layout.is_past(&layout.stamp) => {
                (RoundOutcome::Done, Duration::ZERO)
            }
            Err(error) => {
                (RoundOutcome::Failed(format!("bucket {bucket}: {error:#}")), AFTER_FAILURE)
            }
        };
        outcome
    }
}

/// Drives the running drop to completion.
struct DropRounds {
    drops: Arc<BucketDrops>,
    /// The last layout in whose ring all nodes had confirmed, and since when this node has known that.
    ready: Option<(Arc<Layout>, Instant)>,
}

impl Recurring for DropRounds {
    const NAME: &'static str = "drops";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        self.drops.until_running().await;
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        let current = &self.drops.parts.layout;
        let layout = current.get().expect("only a serving node drops");
        let Some(bucket) = layout.state.features.drops().running() else {
            return RoundOutcome::Done;
        };
        let is_looked_at =
            self.drops.looked_at.lock().is_some_and(|at| at.elapsed() < LOOKED_AT_FOR);
        let outcome = match is_looked_at || layout.is_among_first_voters() {
            true => self.drops.go_on(&layout, bucket, &mut self.ready).await,
            false => RoundOutcome::Waiting(format!("the end of the drop of bucket {bucket}")),
        };
        let changed = current.present.wait_for(|_| current.with_ring_of(&layout).is_err());
        drop(timeout(ANSWER_WAITS, changed).await);
        let runs = current.get().is_some_and(|it| it.state.features.drops().running().is_some());
        if runs { outcome } else { RoundOutcome::Done }
    }
}
