//! Hinted handoff: finds hints whose targets are back (Dynamo, section 4.6; correctness, section 4), and drops those
//! that are too old. The `deliver` module sends them.

mod deliver;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::disk::Disk;
use crate::layout::{CurrentLayout, ReplicaSet};
use crate::parts::CoreParts;
use crate::peers::Peers;
use crate::reach::Reach;
use crate::replica::HintStore;
use crate::replica::Replica;
use crate::replica::hints::{PAGE, Target};
use crate::replica::{KeptHint, Unchanged};
use crate::runtime::Runtime;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::pace::Pace;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_storage::schema::{hints_for, hints_for_vnode, parse_hint_key};
use starling_storage::{KeyRange, ReadError, ScanLimit, Space};
use starling_types::NodeId;

/// How many hints are delivered between two pauses while clients are being served.
const BESIDE_CLIENTS: RangeInclusive<usize> = 8..=256;

/// Under full client load, a pause lasts this many times as long as the work before it. Clients come first: hints are
/// stored safely, and quorum reads show the writes.
const RESTS: u32 = 8;

/// How often to check whether a target is back.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How often to sweep for hints that are too old, or more often if hints expire sooner. A sweep reads all
/// hints.
const SWEEP_EVERY: Duration = Duration::from_secs(60);

/// Delivers hints to their targets.
pub(crate) struct Handoff {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    replica: Arc<Replica>,
    hint_store: HintStore,
    peers: Arc<Peers>,
    reach: Reach,
    /// The bytes of records sent since the last throttling pause.
    sent_bytes: AtomicU64,
    /// The epoch in which the present round began.
    epoch_seen: AtomicU64,
}

struct HandoffRounds {
    handoff: Arc<Handoff>,
    /// When the last sweep for old hints began.
    swept: Option<Instant>,
}

impl Recurring for HandoffRounds {
    const NAME: &'static str = "handoff";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        let woken = self.handoff.runtime.due.handing_off.notified();
        drop(tokio::time::timeout(LOOK_EVERY, woken).await);
    }

    async fn round(&mut self, report: &Report) -> RoundOutcome {
        let every = SWEEP_EVERY.min(self.handoff.runtime.settings.hints.max_age / 4);
        let is_sweep = self.swept.is_none_or(|at| at.elapsed() >= every);
        if is_sweep {
            self.swept = Some(Instant::now());
        }
        self.handoff.hand_off(is_sweep, report).await;
        let waiting = self.handoff.replica.hints.targets();
        let names =
            waiting.iter().map(|target| target.as_ref().map_or("any replica", NodeId::as_str));
        match waiting.is_empty() {
            true => RoundOutcome::Done,
            false => RoundOutcome::Waiting(names.collect::<Vec<_>>().join(", ")),
        }
    }
}

impl Handoff {
    pub(crate) fn new(parts: &CoreParts) -> Self {
        let CoreParts { runtime, layout, disk, replica, peers } = parts.clone();
        let hint_store = HintStore::new(&replica);
        let sent_bytes = AtomicU64::default();
        Self {
            hint_store,
            runtime,
            layout,
            disk,
            replica,
            peers,
            sent_bytes,
            epoch_seen: AtomicU64::default(),
            reach: Reach::new(parts),
        }
    }

    /// Delivers hints as their targets come back, until the node stops.
    pub(crate) fn start(self: &Arc<Self>) {
        self.runtime.run(HandoffRounds { handoff: Arc::clone(self), swept: None });
    }

    /// Delivers the hints that can be delivered now. A sweep also drops old hints whose targets are down.
    async fn hand_off(self: &Arc<Self>, is_sweep: bool, report: &Report) {
        if is_sweep {
            self.doubt_counts_without_hints().await;
        }
        if let Err(error) = self.replica.hints.count_if_in_doubt().await {
            tracing::error!(%error, "hints can't be read");
        }
        // Remove the hints of a dropped bucket here, between deliveries. Otherwise a delivery that had already read a
        // hint could send it after the drop.
        let layout = self.layout.get().expect("the layout is set before handoff begins");
        if let Some(bucket) = layout.state.features.drops().running()
            && let Err(error) = self.hint_store.remove_all_of(bucket).await
        {
            tracing::error!(%bucket, %error, "the hints of a dropped bucket can't be removed");
        }
        self.epoch_seen.store(layout.state.epoch.get(), Ordering::Relaxed);
        for target in self.targets().await {
            if self.runtime.phase.borrow().is_over() {
                return;
            }
            report.at(target.as_ref().map_or("to any replica".into(), |node| format!("to {node}")));
            if let Err(error) = self.replay(&target, is_sweep).await {
                tracing::error!(%error, "hints can't be read");
            }
        }
    }

    /// Requests a recount if a target has a count, but no stored hint. A write counts its hints before its batch is
    /// queued, and may then be refused. The status would otherwise show the target as catching up for ever.
    async fn doubt_counts_without_hints(&self) {
        for target in self.replica.hints.targets() {
            let range = hints_for(target.as_ref());
            let found = self.disk.store.scan(Space::Hints, range, ScanLimit::ONE).await;
            if found.is_ok_and(|page| page.entries.is_empty()) {
                self.replica.hints.doubt();
            }
        }
    }

    /// The targets of all hints. If the in-memory counter shows no hints for a node, checks the disk too, so that a
    /// wrong counter can't leave hints undelivered.
    pub(crate) async fn targets(self: &Arc<Self>) -> Vec<Target> {
        let layout = self.layout.get().expect("the layout is set before handoff begins");
        let mut targets = self.replica.hints.targets();
        for target in layout.others().map(|peer| Some(peer.id.clone())).chain([None]) {
            if targets.contains(&target) {
                continue;
            }
            let found = self
                .disk
                .store
                .scan(Space::Hints, hints_for(target.as_ref()), ScanLimit::ONE)
                .await;
            if found.is_ok_and(|page| !page.entries.is_empty()) {
                self.replica.hints.doubt();
                targets.push(target);
            }
        }
        // A sick target would hold up the others. So would hints without a target, which every replica may reject.
        targets.sort_by_cached_key(|target| {
            let peer = target.as_ref().and_then(|id| layout.peer(id));
            (peer.is_some_and(|peer| peer.health.is_sick()), target.is_none())
        });
        targets
    }

    /// Delivers the hints of one target. If they can't be delivered, a sweep drops those that are too old.
    async fn replay(self: &Arc<Self>, target: &Target, is_sweep: bool) -> Result<(), ReadError> {
        let layout = self.layout.get().expect("the layout is set before handoff begins");
        let mut pace = Pace::new(&self.runtime, self.runtime.settings.hints.max_bytes_per_second)
            .resting(RESTS);
        if let Some(peer) = target.as_ref().and_then(|id| layout.peer(id)) {
            let range = hints_for(target.as_ref());
            let is_back = || peer.is_up();

            let are_brought =
                self.replay_range(range, peer.is_up(), is_sweep, is_back, &mut pace).await?;
            // A delivery may have failed because the target no longer holds the key. Only a sweep goes on to redirect
            // such hints, vnode by vnode.
            if are_brought || !peer.is_up() || !is_sweep {
                return Ok(());
            }
        }
        self.replay_by_vnode(target, is_sweep, &mut pace).await
    }

    /// Delivers hints vnode by vnode, so that one vnode's unavailable replicas don't block the rest. A hint without a
    /// target goes to one current replica of its key. A hint whose target no longer holds the key goes to all current
    /// replicas.
    async fn replay_by_vnode(
        self: &Arc<Self>,
        target: &Target,
        is_sweep: bool,
        pace: &mut Pace,
    ) -> Result<(), ReadError> {
        let mut left = hints_for(target.as_ref());
        // A node that has rejected one hint is not asked again in this round.
        let mut refusing: BTreeSet<NodeId> = BTreeSet::new();
        while !self.runtime.phase.borrow().is_over() {
            let next = self.disk.store.scan(Space::Hints, left.clone(), ScanLimit::ONE).await?;
            let Some((key, _)) = next.entries.first() else { break };
            let (range, receivers) = match parse_hint_key(key) {
                Ok((_, vnode, path)) => {
                    let layout =
                        self.layout.get().expect("the layout is set before handoff begins");
                    let receivers = receivers_of(&layout.replica_set(&path), target);
                    (hints_for_vnode(target.as_ref(), vnode), receivers)
                }
                Err(_) => (KeyRange::only(key.clone()), Vec::new()),
            };
            let end = range.end.clone();
            let mut takes =
                receivers.iter().map(|(node, is_up)| *is_up && !refusing.contains(node));
            let are_up = match target {
                // The hint is damaged. Attempt the delivery anyway, because that raises the alarm.
                _ if receivers.is_empty() => true,
                Some(_) => takes.all(|it| it),
                None => takes.any(|it| it),
            };
            let are_brought = self.replay_range(range, are_up, is_sweep, || false, pace).await?;
            if are_up && !are_brought {
                // Mark the receivers as refusing only if each is known to have failed: there is only one, or the hint
                // has no target and so was offered to all. If a hint had to reach several receivers, it is unknown
                // which one failed.
                if target.is_none() || receivers.len() == 1 {
                    refusing.extend(receivers.into_iter().map(|(node, _)| node));
                } else if !is_sweep {
                    // Stop here. A hint stays until all its receivers have it, so the healthy receivers would otherwise
                    // get the remaining hints again in every round.
                    break;
                }
            }
            pace.rest(0).await;
            let Some(end) = end else { break };
            left = left.resume_at(end);
        }
        Ok(())
    }

    /// Delivers a range of hints with the same receivers, and stops at the first failure. Returns whether all were
    /// delivered.
    ///
    /// If the receivers are down, a sweep drops expired hints instead. It stops early once `is_back` reports that they
    /// are up again.
    async fn replay_range(
        self: &Arc<Self>,
        range: KeyRange,
        is_up: bool,
        is_sweep: bool,
        is_back: impl Fn() -> bool,
        pace: &mut Pace,
    ) -> Result<bool, ReadError> {
        if !is_up && !is_sweep {
            return Ok(false);
        }
        let mut cursor = self.disk.store.cursor(Space::Hints, range);
        while let Some(entries) = cursor.next_page(PAGE).await? {
            if !is_up || !self.replay_page(&entries, pace).await {
                let bytes = entries.iter().map(|(key, value)| (key.len() + value.len()) as u64);
                let bytes = bytes.sum();
                self.drop_old_hints(entries).await;
                if is_up {
                    return Ok(false);
                }
                pace.rest(bytes).await;
            }
            if self.runtime.phase.borrow().is_over() || !is_up && is_back() {
                break;
            }
        }
        Ok(is_up)
    }

    /// Delivers a page of hints; false if a delivery failed.
    async fn replay_page(
        self: &Arc<Self>,
        mut entries: &[(Bytes, Bytes)],
        pace: &mut Pace,
    ) -> bool {
        while !entries.is_empty() {
            if self.runtime.phase.borrow().is_over() || self.has_drop_begun() {
                return false;
            }
            let most =
                if pace.are_clients_served() { pace.piece(BESIDE_CLIENTS) } else { entries.len() };
            let (piece, rest) = entries.split_at(most.min(entries.len()));
            entries = rest;
            let is_brought = self.deliver_piece(piece).await;
            pace.rest(self.sent_bytes.swap(0, Ordering::Relaxed)).await;
            if !is_brought {
                return false;
            }
        }
        true
    }

    /// Whether a bucket drop has begun during this delivery round. The round must then end early: it could take hours,
    /// and only the next round removes the bucket's hints.
    fn has_drop_begun(&self) -> bool {
        self.layout.get().is_some_and(|layout| {
            layout.state.features.drops().running().is_some()
                && layout.state.epoch.get() != self.epoch_seen.load(Ordering::Relaxed)
        })
    }

    /// Drops expired hints, all in one batch. Keeps hints that counted towards a write's consistency level. A hint with
    /// an implausible date (see `local_time`) gets a new date, because it would not age otherwise.
    async fn drop_old_hints(self: &Arc<Self>, entries: Vec<(Bytes, Bytes)>) {
        let max_age_ms = self.runtime.settings.hints.max_age.as_millis() as u64;
        let mut old = Vec::new();
        for (key, value) in entries {
            let Some((kept, hint)) = KeptHint::parse(key, value) else { continue };
            let may_go =
                !hint.is_counted || self.runtime.instruments.has(PlantedBug::CountedHintDropped);
            if !may_go || self.runtime.time().age_ms(hint.since_ms) <= max_age_ms {
                self.hint_store.replace_date(&kept, hint).await;
                continue;
            }
            old.push(kept);
        }
        let gone: Vec<_> = old.iter().map(|kept| (kept, Unchanged::Hint)).collect();
        self.hint_store.remove_all(&gone).await;
        old.iter().filter_map(|kept| kept.target.as_ref()).for_each(|target| {
            self.replica.hints.drop_hint(target);
        });
    }
}

/// The receivers of a target's hints for a key, and whether each is up: the target itself while it holds the key,
/// otherwise the current replicas.
fn receivers_of(set: &ReplicaSet, target: &Target) -> Vec<(NodeId, bool)> {
    // A hint without a target must not go to a replica that is only in the next set.
    let holders = set.indices().filter(|replica| target.is_some() || replica.0 < set.n());
    let holders = holders.filter(|replica| !set.peer(*replica).is_gone());
    let holders: Vec<(NodeId, bool)> =
        holders.map(|replica| (set.peer(replica).id.clone(), set.is_up(replica))).collect();
    match holders.iter().find(|(holder, _)| Some(holder) == target.as_ref()) {
        Some(itself) => vec![itself.clone()],
        None => holders,
    }
}
