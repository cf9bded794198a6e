//! Builds this node's own status report.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::{MEMORY, Overview};
use crate::disk::alarms::LASTING_ALARMS;
use crate::layout::{Layout, Peer};
use crate::runtime::Phase;
use crate::view::{HintsView, PairView, TaskView};
use starling_peer::Condition;
use starling_peer::messages::{
    Comparison, Envelope, KeptHints, Refusal, Request, StartStage, Status, Task, VnodeSet,
};
use starling_types::{NodeId, SHARED_SETTINGS_SINCE};

/// The maximum number of lost keys whose hashes are listed.
const MAX_NAMED: usize = 100;

/// A link counts as dead after this time without a response.
const DEAD_LINK_AFTER: Duration = Duration::from_secs(3);

impl Overview {
    /// This node's status. Computed at most once a second.
    pub(crate) fn own_status(&self) -> Result<Status, Refusal> {
        let layout = self.layout.get().ok_or(Refusal::NotServing)?;
        let cached = self.own.lock().clone().filter(|(at, _)| at.elapsed() < MEMORY);
        let (_, status) = cached.unwrap_or_else(|| {
            let mut status = self.build_status(&layout);
            self.add_files(&mut status);
            let fresh = (Instant::now(), status);
            *self.own.lock() = Some(fresh.clone());
            fresh
        });
        let now_ms = Some(self.runtime.clock.wall_ms());
        Ok(Status { now_ms, stop: self.stop_stage(), ..status })
    }

    /// Responds to a peer's status request, if this node is still starting.
    pub(crate) fn status_while_starting(&self, envelope: &Envelope) -> Option<Box<Status>> {
        let is_meant = || envelope.to == Some(self.runtime.opened.identity.incarnation);
        if !matches!(envelope.request, Request::Status) || !is_meant() {
            return None;
        }
        match &*self.runtime.phase.borrow() {
            Phase::Starting(why) => Some(Status::of_start(StartStage::Waiting(why.clone()))),
            _ => None,
        }
    }

    /// Stops reporting the alarms that were raised so far, and returns their kinds.
    pub(crate) fn acknowledge_alarms(&self) -> Vec<String> {
        let kinds = self.alarms.acknowledge(&self.runtime.metrics);
        *self.own.lock() = None;
        if kinds.iter().any(|kind| LASTING_ALARMS.contains(&kind.as_str())) {
            let disk = Arc::clone(&self.disk);
            self.runtime.tasks.spawn(async move {
                if let Err(error) = disk.forget_alarms().await {
                    tracing::warn!(%error, "the next start raises the acknowledged alarm again");
                }
            });
        }
        kinds
    }

    fn build_status(&self, layout: &Layout) -> Status {
        let store = &self.disk.store;
        let metrics = &self.runtime.metrics;
        let damaged = self.transfer.refill.unrepaired();
        let lost: Vec<_> = damaged.iter().filter(|unrepaired| unrepaired.is_lost).collect();
        let named = lost.iter().take(MAX_NAMED);
        let lately = self.runtime.tally.lately();
        let statistics = store.statistics();
        let tells_settings = layout.state.features.level() >= SHARED_SETTINGS_SINCE;
        Status {
            started_ms: self.started_ms,
            disk_bytes: statistics.disk_bytes,
            free_bytes: store.free_bytes().ok(),
            refuses_writes: self.disk.refusal(),
            incomplete: VnodeSet::new(self.replica.vnodes.incomplete()),
            damaged_keys: self.replica.quarantine.count() as u64,
            lost_keys: lost.len() as u64,
            lost: named.map(|unrepaired| xxh3_64(unrepaired.place.key())).collect(),
            alarms: self.alarms.lately(metrics),
            requests: self.runtime.tally.totals(),
            is_overloaded: lately.is_overloaded,
            latencies_us: lately.latencies_us,
            hints: self.replica.hints.hints_view().into_iter().map(kept).collect(),
            comparisons: self.repair.proofs.pairs(layout).into_iter().map(compared).collect(),
            tasks: self.runtime.reports.view().into_iter().map(task).collect(),
            tls: Some(self.runtime.settings.tls.certificate.is_some()),
            auth: self.layout.auth().name().into(),
            is_open: self.layout.is_open(),
            lacks_credentials: !self.runtime.settings.has_credentials(),
            secrets: self.layout.secret_marks(),
            certificates_end: self.peers.transport.certificates_end(),
            now_ms: None,
            sync_ms: statistics.usual_sync.as_millis() as u64,
            starting: None,
            exact: self.exact.troubles(layout),
            members: self.exact.member_reports(layout),
            unreached: self.unreached(layout),
            limits: if tells_settings { Vec::new() } else { self.limits() },
            builds: self.buckets.own_builds(layout),
            files: Vec::new(),
            symptom: *self.runtime.symptom.lock(),
            expired: self.replica.most_expired(),
            history_ages_ms: self.histories.ages_ms(),
            stop: None,
            settings: if tells_settings { self.runtime.settings.shared() } else { Vec::new() },
        }
    }

    fn limits(&self) -> Vec<(String, u64)> {
        let settings = &self.runtime.settings;
        let limits = [
            ("max_value_bytes", settings.max_value_bytes),
            ("max_siblings", settings.max_siblings),
        ];
        limits.map(|(name, value)| (name.into(), value as u64)).into()
    }

    /// The nodes that the failure detector considers up, but that this node's calls don't reach.
    fn unreached(&self, layout: &Layout) -> Vec<NodeId> {
        let is_unreached = |peer: &&Arc<Peer>| {
            peer.is_up()
                && self.peers.transport.condition(&peer.address()) != Condition::Good
                && !peer.latency.has_responded_within(DEAD_LINK_AFTER)
                && self.in_its_state(peer) > DEAD_LINK_AFTER
        };
        layout.others().filter(is_unreached).map(|peer| peer.id.clone()).collect()
    }
}

fn kept(HintsView { target, count, bytes, oldest_seconds }: HintsView) -> KeptHints {
    KeptHints { target, count, bytes, oldest_seconds }
}

fn compared(pair: PairView) -> Comparison {
    let PairView { node, vnodes, oldest_proof_seconds, records_repaired, bytes_moved } = pair;
    Comparison {
        node,
        vnodes: vnodes as u64,
        oldest_proof: oldest_proof_seconds,
        records: records_repaired,
        bytes: bytes_moved,
    }
}

fn task(TaskView { name, state, since_seconds, detail }: TaskView) -> Task {
    Task { name: name.into(), state: state.to_string(), since: since_seconds, detail }
}
