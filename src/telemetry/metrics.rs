//! Counters, gauges and histograms of a node, as `GET /metrics` shows them.
//!
//! Names begin with `starling_` and end with the unit. A [`Metrics`] is a cheap handle: clones share everything.
//! Recording takes a shared lock and a hash of the labels, and allocates nothing once a series exists. The values of
//! labels must come from fixed sets (names of operations, codes of errors, ids of nodes), never from a client's input:
//! each new value creates a permanent series.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Metric, Registry};

use super::exposition::to_prometheus_text;
use super::labels::{
    BuildLabels, KindLabel, MemberLabels, NodeName, OutcomeLabel, PeerLabel, ReasonLabel,
    ReplicaCallLabels, RequestLabels, ShortText, StateLabel,
};
use super::process::ProcessCollector;
use super::samples::{Sample, SamplesCollector};
use super::timed::{Latencies, Timed};
use starling_types::NodeId;

/// The content type of [`Metrics::encode`].
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Upper bounds of latency buckets in seconds, 50 µs to 10 s.
const LATENCY_BUCKETS: [f64; 17] = [
    0.000_05, 0.000_1, 0.000_2, 0.000_4, 0.000_8, 0.001_5, 0.003, 0.006, 0.012, 0.025, 0.05, 0.1,
    0.25, 0.5, 1.0, 2.5, 10.0,
];

/// Upper bounds of the buckets for counts of siblings.
const SIBLING_BUCKETS: [f64; 8] = [1.0, 2.0, 3.0, 5.0, 10.0, 25.0, 50.0, 100.0];

const MEMBER_STATES: [&str; 3] = ["up", "suspect", "down"];

/// The metrics of one node.
#[derive(Clone, Debug)]
pub struct Metrics {
    shared: Arc<MetricFamilies>,
}

#[derive(Debug)]
struct MetricFamilies {
    registry: Mutex<Registry>,
    requests: Timed<RequestLabels>,
    connections_open: Gauge,
    connections: Counter,
    connections_refused: Counter,
    request_limit: Gauge,
    requests_in_flight: Gauge,
    replica_calls: Timed<ReplicaCallLabels>,
    siblings: Histogram,
    access_refusals: Family<OutcomeLabel, Counter>,
    read_repairs: Family<OutcomeLabel, Counter>,
    changed_keys_read: Counter,
    exact_groups: Family<StateLabel, Gauge>,
    exact_elections: Counter,
    exact_foundings: Counter,
    index_building: Gauge,
    /// The two counts that add up to `index_building`: first for ordinary buckets, then for exact buckets.
    index_building_parts: [AtomicU64; 2],
    index_skipped: Counter,
    hedged_reads: Counter,
    failed_over_reads: Counter,
    sick: Family<ReasonLabel, Gauge>,
    stepped_aside: Family<ReasonLabel, Counter>,
    actors_retired: Family<ReasonLabel, Counter>,
    alarms: Family<KindLabel, Counter>,
    clock_drift_seconds: Family<PeerLabel, Gauge<f64, AtomicU64>>,
    members: Family<MemberLabels, Gauge>,
    /// The nodes that appear in gauge labels, each with its last reported member state, if any.
    named: Mutex<BTreeMap<NodeId, Option<&'static str>>>,
    incomplete_vnodes: Gauge,
    writes_refused: Family<ReasonLabel, Counter>,
    hints: Family<OutcomeLabel, Counter>,
    repaired_records: Family<PeerLabel, Counter>,
    repair_bytes: Family<PeerLabel, Counter>,
    quarantined_keys: Gauge,
    purged_keys: Counter,
    /// The sum of `undated_tombstones` and `dated_tombstones`, which are counted by different tasks.
    tombstones: Gauge,
    undated_tombstones: AtomicI64,
    dated_tombstones: AtomicI64,
    husks: Gauge,
    scrubbed_records: Counter,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// The metrics of a node that has just started.
    pub fn new() -> Self {
        Self::with_peer_histograms(true)
    }

    /// Like [`Self::new`]. With `false`, one histogram has the calls to all peers.
    pub fn with_peer_histograms(has_peers: bool) -> Self {
        let mut registry = Registry::with_prefix("starling");
        let build = Family::<BuildLabels, Gauge>::default();
        build.get_or_create(&BuildLabels { version: env!("CARGO_PKG_VERSION") }).set(1);
        registry.register("build_info", "The version that runs; always 1", build);
        registry.register_collector(Box::new(ProcessCollector));
        let mut shared = MetricFamilies::register(registry);
        if !has_peers {
            shared.replica_calls =
                shared.replica_calls.timed_as(|it| ReplicaCallLabels { peer: None, ..*it });
        }
        Self { shared: Arc::new(shared) }
    }

    /// Records a finished client request. `level` is the consistency level from the request or the bucket, or empty.
    /// `outcome` is `ok` or the error code.
    pub fn request_finished(
        &self,
        operation: &'static str,
        level: &str,
        outcome: &str,
        seconds: f64,
    ) {
        let level = ShortText::new(level);
        let outcome = ShortText::new(outcome);
        let labels = RequestLabels { operation, level, outcome };
        self.shared.requests.add(&labels, seconds);
    }

    /// A client has connected.
    pub fn connection_opened(&self) {
        self.shared.connections.inc();
        self.shared.connections_open.inc();
    }

    /// A client's connection has ended.
    pub fn connection_closed(&self) {
        self.shared.connections_open.dec();
    }

    /// A client was rejected because of `max_connections`.
    pub fn connection_refused(&self) {
        self.shared.connections_refused.inc();
    }

    /// Sets the limit of concurrent requests, and the number in flight.
    pub fn load(&self, limit: usize, in_flight: usize) {
        self.shared.request_limit.set(i64::try_from(limit).unwrap_or(i64::MAX));
        self.shared.requests_in_flight.set(i64::try_from(in_flight).unwrap_or(i64::MAX));
    }

    /// A peer has answered a message, or failed to.
    pub fn replica_call(
        &self,
        peer: &NodeId,
        message: &'static str,
        outcome: &'static str,
        seconds: f64,
    ) {
        let labels = ReplicaCallLabels { peer: Some(NodeName(peer.clone())), message, outcome };
        self.shared.replica_calls.add(&labels, seconds);
    }

    /// A write left a key with this many siblings.
    pub fn siblings_after_write(&self, count: usize) {
        self.shared.siblings.observe(count as f64);
    }

    /// A caller lacked a required permission. The request was refused, or served because `auth` is `warn`.
    pub fn access_refused(&self, is_served: bool) {
        let outcome = if is_served { "served" } else { "refused" };
        self.shared.access_refusals.get_or_create(&OutcomeLabel { outcome }).inc();
    }

    /// A read found stale replicas and repaired them, or failed to.
    pub fn read_repair(&self, outcome: &'static str) {
        self.shared.read_repairs.get_or_create(&OutcomeLabel { outcome }).inc();
    }

    /// Keys were read for the readers of a bucket's changes.
    pub fn changed_keys_read(&self, keys: u64) {
        self.shared.changed_keys_read.inc_by(keys);
    }

    /// Sets the number of Raft groups in which this node's member is in `state`.
    pub fn exact_groups(&self, state: &'static str, groups: usize) {
        self.shared.exact_groups.get_or_create(&StateLabel { state }).set(groups as i64);
    }

    /// Sets the number of indexes that this node is building, for either exact or ordinary buckets.
    pub fn indexes_building(&self, of_exact: bool, count: usize) {
        let parts = &self.shared.index_building_parts;
        parts[usize::from(of_exact)].store(count as u64, std::sync::atomic::Ordering::SeqCst);
        let sum: u64 =
            parts.iter().map(|part| part.load(std::sync::atomic::Ordering::SeqCst)).sum();
        self.shared.index_building.set(sum as i64);
    }

    /// Counts values that were partly or wholly left out of an index.
    pub fn index_skipped(&self, values: u64) {
        self.shared.index_skipped.inc_by(values);
    }

    /// This node has become the leader of an exact bucket.
    pub fn exact_election(&self) {
        self.shared.exact_elections.inc();
    }

    /// This node has recreated an exact bucket's Raft group from its own copy, after the group lost its majority.
    pub fn exact_founding(&self) {
        self.shared.exact_foundings.inc();
    }

    /// A second replica was asked because the first was slow.
    pub fn hedged_read(&self) {
        self.shared.hedged_reads.inc();
    }

    /// A second replica was asked because the first failed.
    pub fn failed_over_read(&self) {
        self.shared.failed_over_reads.inc();
    }

    /// Sets whether this node has stepped aside because of this slow resource.
    pub fn sick(&self, reason: &'static str, is_sick: bool) {
        self.shared.sick.get_or_create(&ReasonLabel { reason }).set(i64::from(is_sick));
    }

    /// This node has stepped aside because of this slow resource.
    pub fn stepped_aside(&self, reason: &'static str) {
        self.shared.stepped_aside.get_or_create(&ReasonLabel { reason }).inc();
    }

    /// A vnode has retired its actor.
    pub fn actor_retired(&self, reason: &'static str) {
        self.shared.actors_retired.get_or_create(&ReasonLabel { reason }).inc();
    }

    /// Something happened that must never happen; an operator should look.
    pub fn alarm(&self, kind: &'static str) {
        self.shared.alarms.get_or_create(&KindLabel { kind }).inc();
    }

    /// How often an alarm of this kind was raised.
    pub fn alarms(&self, kind: &'static str) -> u64 {
        self.shared.alarms.get_or_create(&KindLabel { kind }).get()
    }

    /// A peer's clock is this far ahead of ours.
    pub fn clock_drift(&self, peer: &NodeId, ahead_ms: u64) {
        self.name(peer);
        let labels = PeerLabel { peer: NodeName(peer.clone()) };
        self.shared.clock_drift_seconds.get_or_create(&labels).set(ahead_ms as f64 / 1_000.0);
    }

    /// Sets a node's state according to the failure detector: `up`, `suspect` or `down`.
    pub fn member_state(&self, node: &NodeId, state: &'static str) {
        // Called several times a second for each node.
        if self.shared.named.lock().insert(node.clone(), Some(state)) == Some(Some(state)) {
            return;
        }
        for each in MEMBER_STATES {
            let labels = MemberLabels { node: NodeName(node.clone()), state: each };
            self.shared.members.get_or_create(&labels).set(i64::from(each == state));
        }
    }

    /// Removes the gauges of nodes that are no longer members. Counters stay.
    pub fn forget_nodes(&self, is_member: impl Fn(&NodeId) -> bool) {
        self.shared.named.lock().retain(|node, _| {
            let is_member = is_member(node);
            if !is_member {
                self.shared.clock_drift_seconds.remove(&PeerLabel { peer: NodeName(node.clone()) });
                for state in MEMBER_STATES {
                    let labels = MemberLabels { node: NodeName(node.clone()), state };
                    self.shared.members.remove(&labels);
                }
            }
            is_member
        });
    }

    fn name(&self, node: &NodeId) {
        let mut named = self.shared.named.lock();
        if !named.contains_key(node) {
            named.insert(node.clone(), None);
        }
    }

    /// How many vnodes of this node may lack acknowledged data.
    pub fn incomplete_vnodes(&self, count: usize) {
        self.shared.incomplete_vnodes.set(i64::try_from(count).unwrap_or(i64::MAX));
    }

    /// A write was refused because this disk, or those of too many replicas, lack the minimum of free space.
    pub fn writes_refused_disk_full(&self) {
        self.shared.writes_refused.get_or_create(&ReasonLabel { reason: "disk-full" }).inc();
    }

    /// A hint that counts towards a consistency level was stored for an unreachable node.
    pub fn hint_kept(&self) {
        self.shared.hints.get_or_create(&OutcomeLabel { outcome: "kept" }).inc();
    }

    /// This many hints were replayed to their target.
    pub fn hints_replayed(&self, count: u64) {
        self.shared.hints.get_or_create(&OutcomeLabel { outcome: "replayed" }).inc_by(count);
    }

    /// A hint was too old, or there was no room for it: the repair is left to anti-entropy.
    pub fn hint_dropped(&self) {
        self.shared.hints.get_or_create(&OutcomeLabel { outcome: "dropped" }).inc();
    }

    /// Counts the records that anti-entropy has exchanged with a peer, and the bytes that the exchange moved.
    pub fn repaired(&self, peer: &NodeId, records: u64, bytes: u64) {
        let labels = PeerLabel { peer: NodeName(peer.clone()) };
        self.shared.repaired_records.get_or_create(&labels).inc_by(records);
        self.shared.repair_bytes.get_or_create(&labels).inc_by(bytes);
    }

    /// How many keys have no undamaged record here.
    pub fn quarantined_keys(&self, count: usize) {
        self.shared.quarantined_keys.set(i64::try_from(count).unwrap_or(i64::MAX));
    }

    /// This many deleted keys were purged.
    pub fn purged(&self, keys: u64) {
        self.shared.purged_keys.inc_by(keys);
    }

    /// Sets this node's numbers of tombstones and husks. `tombstones` excludes the keys that [`Self::dated_tombstones`]
    /// counts.
    pub fn deleted_keys(&self, tombstones: i64, husks: i64) {
        self.set_part_of_tombstones(&self.shared.undated_tombstones, tombstones);
        self.shared.husks.set(husks);
    }

    /// Sets the number of this node's keys that have no value, but have a purge date. That date is the expiry of a
    /// value or of an idempotency receipt.
    pub fn dated_tombstones(&self, keys: i64) {
        self.set_part_of_tombstones(&self.shared.dated_tombstones, keys);
    }

    fn set_part_of_tombstones(&self, part: &AtomicI64, keys: i64) {
        self.shared.tombstones.inc_by(keys - part.swap(keys, Ordering::Relaxed));
    }

    /// The scrub has read records.
    pub fn scrubbed(&self, records: u64) {
        self.shared.scrubbed_records.inc_by(records);
    }

    /// Adds a source of statistics that are kept elsewhere; it is asked at each scrape.
    pub fn register_samples(&self, source: impl Fn() -> Vec<Sample> + Send + Sync + 'static) {
        let collector = Box::new(SamplesCollector::new(source));
        self.shared.registry.lock().register_collector(collector);
    }

    /// Encodes all metrics in Prometheus' text format 0.0.4; see [`CONTENT_TYPE`].
    pub fn encode(&self) -> String {
        let mut text = String::with_capacity(16 << 10);
        encode_registry(&mut text, &self.shared.registry.lock()).expect("a String takes any text");
        to_prometheus_text(&text)
    }
}

fn latencies() -> Histogram {
    Histogram::new(LATENCY_BUCKETS)
}

fn latency_family<L: Clone + Eq + std::hash::Hash + EncodeLabelSet>() -> Latencies<L> {
    Family::new_with_constructor(latencies as fn() -> Histogram)
}

/// Registers a metric and returns it. The registry ends the help text with a full stop itself.
fn add<M: Metric + Clone>(registry: &mut Registry, name: &str, help: &str, metric: M) -> M {
    registry.register(name, help, metric.clone());
    metric
}

impl MetricFamilies {
    #[expect(clippy::too_many_lines, reason = "a list of all metrics")]
    fn register(mut registry: Registry) -> Self {
        let r = &mut registry;
        let siblings = Histogram::new(SIBLING_BUCKETS);
        Self {
            requests: Timed::new(
                add(r, "requests", "Requests of clients that were answered", <_>::default()),
                add(
                    r,
                    "request_seconds",
                    "Seconds from a client's request to its answer",
                    latency_family(),
                ),
            ),
            connections_open: add(r, "connections_open", "Clients connected", <_>::default()),
            connections: add(r, "connections", "Clients that have connected", <_>::default()),
            connections_refused: add(
                r,
                "connections_refused",
                "Clients rejected because of max_connections",
                <_>::default(),
            ),
            request_limit: add(
                r,
                "request_limit",
                "Limit of concurrent client requests; further requests get 429",
                <_>::default(),
            ),
            requests_in_flight: add(
                r,
                "requests_in_flight",
                "Requests of clients that are being answered",
                <_>::default(),
            ),
            replica_calls: Timed::new(
                add(r, "replica_calls", "Messages sent to peers", <_>::default()),
                add(r, "replica_call_seconds", "How long peers took to answer", latency_family()),
            ),
            siblings: add(r, "siblings", "Siblings of a key after a write", siblings),
            access_refusals: add(
                r,
                "access_refusals",
                "Requests without the required permission, by whether they were refused or served",
                <_>::default(),
            ),
            read_repairs: add(
                r,
                "read_repairs",
                "Reads that found stale replicas, by the outcome of the read repair",
                <_>::default(),
            ),
            changed_keys_read: add(
                r,
                "changed_keys_read",
                "Keys read at quorum for clients that follow changes",
                <_>::default(),
            ),
            exact_groups: add(
                r,
                "exact_groups",
                "Exact buckets that this node holds, by the state of its Raft member",
                <_>::default(),
            ),
            index_building: add(
                r,
                "index_building",
                "Indexes that this node is building",
                <_>::default(),
            ),
            index_building_parts: <_>::default(),
            index_skipped: add(
                r,
                "index_skipped",
                "Values in indexed buckets that are not JSON, or whose array has more than 256 elements",
                <_>::default(),
            ),
            exact_elections: add(
                r,
                "exact_elections",
                "Times that this node became the leader of an exact bucket",
                <_>::default(),
            ),
            exact_foundings: add(
                r,
                "exact_foundings",
                "Times that an exact bucket was recovered from this node's copy after it had lost its majority",
                <_>::default(),
            ),
            hedged_reads: add(
                r,
                "hedged_reads",
                "Replicas asked in addition because another was slow",
                <_>::default(),
            ),
            failed_over_reads: add(
                r,
                "failed_over_reads",
                "Replicas asked in addition because another failed",
                <_>::default(),
            ),
            sick: add(
                r,
                "sick",
                "1 while this node has stepped aside, by what is slow",
                <_>::default(),
            ),
            stepped_aside: add(
                r,
                "stepped_aside",
                "Times that this node stepped aside, by what was slow",
                <_>::default(),
            ),
            actors_retired: add(r, "actors_retired", "Actors that were retired", <_>::default()),
            alarms: add(
                r,
                "alarms",
                "Things that must never happen, and an operator should look into",
                <_>::default(),
            ),
            clock_drift_seconds: add(
                r,
                "clock_drift_seconds",
                "How far a peer's clock was ahead when it was last seen ahead",
                <_>::default(),
            ),
            members: add(
                r,
                "member_state",
                "State of a node according to the failure detector; 1 for the current state",
                <_>::default(),
            ),
            incomplete_vnodes: add(
                r,
                "incomplete_vnodes",
                "Vnodes here that may lack acknowledged data",
                <_>::default(),
            ),
            writes_refused: add(r, "writes_refused", "Writes refused", <_>::default()),
            hints: add(
                r,
                "hints",
                "Hints that were kept by a fallback, replayed, or dropped",
                <_>::default(),
            ),
            repaired_records: add(
                r,
                "repaired_records",
                "Records that anti-entropy has exchanged",
                <_>::default(),
            ),
            repair_bytes: add(
                r,
                "repair_moved_bytes",
                "Bytes that anti-entropy has moved: hashes, keys, records",
                <_>::default(),
            ),
            quarantined_keys: add(
                r,
                "quarantined_keys",
                "Keys of which this node has no undamaged record",
                <_>::default(),
            ),
            purged_keys: add(
                r,
                "purged_keys",
                "Deleted keys that are gone for good",
                <_>::default(),
            ),
            tombstones: add(r, "tombstones", "Deleted or expired keys here", <_>::default()),
            undated_tombstones: AtomicI64::default(),
            dated_tombstones: AtomicI64::default(),
            husks: add(r, "husks", "Deleted keys here that are about to be purged", <_>::default()),
            scrubbed_records: add(
                r,
                "scrubbed_records",
                "Records that the scrub has read",
                <_>::default(),
            ),
            named: Mutex::default(),
            registry: Mutex::new(registry),
        }
    }
}
