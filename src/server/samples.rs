//! The metrics of the store, the peers and repair.

use std::sync::Arc;

use starling_node::Node;
use starling_node::operation::Service as _;
use starling_node::view::RepairView;
use starling_peer::http::HttpTransport;
use starling_peer::{PeerStatistics, Transport};
use starling_rocks::RocksStore;
use starling_storage::{Health, Store};
use starling_telemetry::{Metrics, Sample};
use starling_tls::Credentials;

pub(super) fn register_samples(
    metrics: &Metrics,
    store: &Arc<RocksStore>,
    transport: &Arc<HttpTransport>,
) {
    let store = Arc::clone(store);
    let transport = Arc::clone(transport);
    metrics.register_samples(move || {
        let mut samples = storage_samples(&*store);
        samples.extend(transport.statistics().iter().flat_map(peer_samples));
        samples
    });
}

pub(super) fn register_certificate_samples(metrics: &Metrics, credentials: &Arc<Credentials>) {
    let credentials = Arc::clone(credentials);
    metrics.register_samples(move || {
        vec![Sample::gauge(
            "certificate_expiry_timestamp_seconds",
            "When the first certificate that the node needs expires, in seconds since 1970",
            credentials.expiry() as f64,
        )]
    });
}

/// Registers gauges for the node's clock, the time of the last backup, and the expiry times of tokens.
pub(super) fn register_time_samples(metrics: &Metrics, node: &Arc<Node>) {
    let node = Arc::downgrade(node);
    metrics.register_samples(move || {
        let Some(node) = node.upgrade() else { return Vec::new() };
        let now_ms = node.own_clock_ms();
        let seconds = |ms: u64| ms as f64 / 1_000.0;
        let mut samples = vec![
            Sample::gauge("clock_seconds", "The node's clock, in seconds since 1970", seconds(now_ms)),
            Sample::gauge(
                "last_backup_timestamp_seconds",
                "When the cluster's last complete backup ended, in seconds since 1970; 0 if it knows of none",
                seconds(node.last_backup_ms().unwrap_or_default()),
            ),
        ];
        for (id, token) in node.tokens() {
            let Some(expires_ms) = token.expires_ms.filter(|_| !token.is_expired(now_ms)) else {
                continue;
            };
            let of_token = [
                Sample::gauge(
                    "token_expiry_timestamp_seconds",
                    "When a token expires, in seconds since 1970",
                    seconds(expires_ms),
                ),
                Sample::gauge(
                    "token_created_timestamp_seconds",
                    "When a token that expires was created, in seconds since 1970",
                    seconds(token.created_ms),
                ),
            ];
            samples
                .extend(of_token.map(|it| {
                    it.with_label("name", token.name()).with_label("id", id.to_string())
                }));
        }
        samples
    });
}

pub(super) fn register_repair_samples(metrics: &Metrics, node: &Arc<Node>) {
    let node = Arc::downgrade(node);
    metrics.register_samples(move || {
        let view = node.upgrade().and_then(|node| node.repair().ok());
        view.map_or_else(Vec::new, |view| repair_samples(&view))
    });
}

fn repair_samples(view: &RepairView) -> Vec<Sample> {
    let mut samples = vec![Sample::gauge(
        "repair_debt_seconds",
        "Age of the oldest proof that two replicas are the same",
        view.debt_seconds,
    )];
    for hints in &view.hints {
        let labelled = |sample: Sample| sample.with_label("target", hints.target.as_str());
        samples.push(labelled(Sample::gauge(
            "hints_stored",
            "Hints that are kept for a node",
            hints.count as f64,
        )));
        samples.push(labelled(Sample::gauge(
            "hints_stored_bytes",
            "Size of the hints that are kept, with their keys",
            hints.bytes as f64,
        )));
    }
    samples
}

fn storage_samples(store: &dyn Store) -> Vec<Sample> {
    let s = store.statistics();
    let free = store.free_bytes().unwrap_or(0);
    let is_failing = matches!(store.health(), Health::Failing(_) | Health::Hanging);
    vec![
        Sample::gauge(
            "storage_failing",
            "1 while the disk rejects writes although it has free space; otherwise 0",
            f64::from(u8::from(is_failing)),
        ),
        Sample::gauge("storage_free_bytes", "Free space of the data directory's disk", free as f64),
        Sample::gauge("storage_disk_bytes", "Size of the data files", s.disk_bytes as f64),
        Sample::gauge(
            "storage_value_file_bytes",
            "Size of the files with large values",
            s.value_file_bytes as f64,
        ),
        Sample::gauge(
            "storage_dead_value_bytes",
            "Overwritten and deleted large values whose space is not free yet",
            s.dead_value_bytes as f64,
        ),
        Sample::gauge("storage_memtable_bytes", "Data not yet in files", s.memtable_bytes as f64),
        Sample::gauge(
            "storage_block_cache_bytes",
            "Memory of the block cache",
            s.block_cache_bytes as f64,
        ),
        Sample::gauge(
            "storage_pending_compaction_bytes",
            "Data that waits for compaction",
            s.pending_compaction_bytes as f64,
        ),
        Sample::gauge(
            "storage_estimated_keys",
            "About how many keys are stored",
            s.estimated_keys as f64,
        ),
        Sample::gauge(
            "storage_queued_bytes",
            "Batches that wait for the writer",
            s.queued_bytes as f64,
        ),
        Sample::counter("storage_batches", "Batches that were written", s.batches as f64),
        Sample::counter(
            "storage_groups",
            "Group commits: batches that were written together",
            s.groups as f64,
        ),
        Sample::counter(
            "storage_failed_groups",
            "Group commits that failed",
            s.failed_groups as f64,
        ),
        Sample::counter("storage_syncs", "Times the log was synced", s.syncs as f64),
        Sample::counter("storage_sync_seconds", "Time spent syncing the log", s.sync_seconds),
        Sample::counter("storage_cache_hits", "Reads answered from memory", s.cache_hits as f64),
        Sample::counter(
            "storage_cache_misses",
            "Reads that went to the disk",
            s.cache_misses as f64,
        ),
    ]
}

fn peer_samples(peer: &PeerStatistics) -> Vec<Sample> {
    let labelled = |sample: Sample| sample.with_label("address", peer.address.as_str());
    vec![
        labelled(Sample::gauge(
            "peer_calls_in_flight",
            "Calls that await a response",
            peer.in_flight as f64,
        )),
        labelled(Sample::counter(
            "peer_sent_bytes",
            "Bytes written to the peer",
            peer.bytes_sent as f64,
        )),
        labelled(Sample::counter(
            "peer_received_bytes",
            "Bytes read from the peer",
            peer.bytes_received as f64,
        )),
        labelled(Sample::counter(
            "peer_connects",
            "Connections made to the peer",
            peer.connects as f64,
        )),
        labelled(Sample::counter(
            "peer_connect_failures",
            "Attempts to connect that failed",
            peer.connect_failures as f64,
        )),
        labelled(Sample::counter(
            "peer_dropped_messages",
            "One-way messages that were dropped",
            peer.dropped as f64,
        )),
    ]
}

pub(super) fn register_memory_samples(metrics: &Metrics, node: &Arc<Node>) {
    let node = Arc::downgrade(node);
    let held = move || {
        let held = node.upgrade().map_or(0, |node| node.memory().held_bytes());
        vec![Sample::gauge(
            "in_flight_bytes",
            "Memory that large requests and responses hold",
            held as f64,
        )]
    };
    metrics.register_samples(held);
}
