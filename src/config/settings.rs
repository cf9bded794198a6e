//! The settings of a node, validated. Each is documented once: on its field.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::collector::CollectorUrl;
use starling_peer::PeerAddress;
use starling_protocol::causality::Resolve;
use starling_storage::Durability;
use starling_tls::{Files, PairFiles};
use starling_types::{
    AuthMode, Bucket, BucketPattern, Level, NodeId, PartitionCount, ReplicationFactor, WebOrigin,
    Weight, Zone,
};

/// All settings of a node. They come from the file, then the environment, then flags.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `id`: this node's name, unique in the cluster. Default `node-1`.
    pub id: NodeId,
    /// `http`: the address on which it listens for clients. Default `127.0.0.1:7070`.
    pub http: SocketAddr,
    /// `peer`: the address on which it listens for other nodes. Default `127.0.0.1:7071`.
    pub peer: SocketAddr,
    /// `advertise_http`: where clients reach this node, if not at `http`.
    pub advertise_http: PeerAddress,
    /// `advertise_peer`: where peers reach this node, if not at `peer`.
    pub advertise_peer: PeerAddress,
    /// `data_dir`: where data is kept; belongs to one node. Default `starling-data`.
    pub data_dir: PathBuf,
    /// `pid_file`: where the process id is written at the start. Default: nowhere.
    pub pid_file: Option<PathBuf>,
    /// `zone`: this node's zone. Replicas go into distinct zones. Default `default`.
    pub zone: Zone,
    /// `weight`: its share of the data relative to others; 0: a gateway without data. Default 1.
    pub weight: Weight,
    /// `initial_nodes`: the nodes that form the cluster; the same list on all of them. Ignored once the cluster is
    /// formed. Without this and `join`, the node forms a cluster of one.
    pub initial_nodes: Vec<InitialNode>,
    /// `join`: peers of the cluster that this node is to join.
    pub join: Vec<PeerAddress>,
    /// `auto_join`: whether the node asks to join by itself, without an operator. Default false.
    pub auto_join: bool,
    /// `expected_nodes`: if no node in `join` belongs to a cluster yet, this many empty nodes form one. Default: none,
    /// and the node waits for a cluster.
    pub expected_nodes: Option<usize>,
    /// `partitions`: equal ranges of the ring, a power of two, 64 to 65,536, fixed at formation.
    /// Default 1,024.
    pub partitions: PartitionCount,
    /// `replication_factor`: N. Default 3.
    pub replication_factor: ReplicationFactor,
    /// `cluster.secret`: 16 bytes or more, the same on all nodes. Nodes without TLS prove it to each other, and it
    /// signs context tokens. Without it the cluster id signs, which guards against accidents but not attackers. May be
    /// a list: the first secret signs, and all are accepted. `""` (here `None`) means no secret.
    pub cluster_secrets: Vec<Option<Secret>>,
    /// `auth`: whether callers need a token or a client certificate: `off`, `warn` (all are served, and violations are
    /// counted and logged) or `enforce`. Without it, the node follows its cluster. If no member has it, it is `off` on
    /// loopback, and an error beyond.
    pub auth: Option<AuthMode>,
    /// `allowed_hosts`: further names under which clients without a token may reach this node. Default: none.
    pub allowed_hosts: Vec<String>,
    /// `cors.origins`: other web origins that may use this node from a browser, such as `https://shop.example`.
    /// Default: none.
    pub cors_origins: Vec<WebOrigin>,
    /// `durability`: what an acknowledgement means. Default `sync`.
    pub durability: Durability,
    /// `read_repair`: whether reads wait until stale replicas are repaired. Default `blocking`.
    pub read_repair: ReadRepair,
    /// `max_value_bytes`: the largest value. Default 8 MiB.
    pub max_value_bytes: usize,
    /// `max_siblings`: the maximum number of versions after a PUT. Default 100. Their total size is limited too:
    /// see [`Settings::max_siblings_bytes`].
    pub max_siblings: usize,
    /// The largest record that the node's memory allows. No setting: [`Loaded::fit_into`](crate::Loaded::fit_into) lowers it.
    pub affordable_record_bytes: usize,
    /// `max_connections`: client connections at once. Default 4,096, or less with little memory. More are answered with 503, except for
    /// `/healthz`, `/readyz` and `/metrics`.
    pub max_connections: usize,
    /// `max_requests`: concurrent client requests; more get 429. The limit is lowered while all requests are slow.
    /// Default 1,024.
    pub max_requests: usize,
    /// `max_watchers`: how many requests may wait for changes at the same time; more get 429. They don't count towards
    /// `max_requests`. Default 2,048.
    pub max_watchers: usize,
    /// `max_in_flight_bytes`: the memory budget of requests and responses. A request that does not fit waits briefly,
    /// and then gets 429. At least twice `max_value_bytes`. Default 512 MiB, or less if the node has little memory.
    pub max_in_flight_bytes: usize,
    /// `max_receipt_bytes`: the size of the read results that one exact bucket keeps for retries of atomic batches.
    /// Beyond it, batches that both read and write get 429. Default 256 MiB.
    pub max_receipt_bytes: usize,
    /// `header_timeout`: the total time for receiving a request's headers. Default 10 s.
    pub header_timeout: Duration,
    /// `body_timeout`: the longest pause while a body is sent or received. Default 10 s.
    pub body_timeout: Duration,
    /// `idle_timeout`: how long a connection stays open without a request. Default and minimum 75 s.
    pub idle_timeout: Duration,
    /// `shutdown_delay`: how long the node still serves after SIGTERM, while `/readyz` returns 503. Default 0.
    pub shutdown_delay: Duration,
    /// `shutdown_keeps_quorum`: whether SIGTERM takes effect only once the other nodes have a quorum without this one.
    /// Default false.
    pub shutdown_keeps_quorum: bool,
    /// `gc_grace`: how long a deletion is kept before it is purged. At least 120 s, which is twice the longest request
    /// timeout. Default 1 h.
    pub gc_grace: Duration,
    /// `allow_short_gc_grace`: lets `gc_grace` be below its minimum, for tests. Default false.
    pub allow_short_gc_grace: bool,
    /// `clock_shift_file`: a file with milliseconds that are added to the wall clock, for tests. Default: none.
    pub clock_shift_file: Option<PathBuf>,
    /// `upgrade_hold`: how long after an upgrade nodes can be rolled back. After that the cluster uses the new
    /// release's features. Default 24 h.
    pub upgrade_hold: Duration,
    pub hints: HintSettings,
    pub repair: RepairSettings,
    pub streaming: StreamingSettings,
    pub storage: StorageSettings,
    pub membership: MembershipSettings,
    pub log: LogSettings,
    pub metrics: MetricsSettings,
    pub audit: AuditSettings,
    pub traces: TraceSettings,
    pub tls: TlsSettings,
    /// `default_bucket`: the properties of buckets that have no `buckets.<name>` section.
    pub default_bucket: BucketSettings,
    /// `buckets.<name>`: properties that override `default_bucket`.
    pub buckets: BTreeMap<Bucket, BucketSettings>,
}

/// A text that is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    pub const fn new(text: String) -> Self {
        Self(text)
    }

    /// The bytes, for keying a hash.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("\"***\"")
    }
}

/// One founding node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct InitialNode {
    pub id: NodeId,
    /// Where peers reach it.
    pub peer: PeerAddress,
    /// Default `default`.
    #[serde(default)]
    pub zone: Zone,
    /// Default 1.
    #[serde(default)]
    pub weight: Weight,
}

/// Whether reads wait until stale replicas are repaired (correctness, section 3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReadRepair {
    /// From `quorum` up, the response waits until a write quorum has the merged record.
    #[default]
    Blocking,
    /// Stale replicas are repaired after the response.
    Async,
    /// Reads repair nothing.
    Off,
}

/// `hints.*`: writes kept for nodes that are down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HintSettings {
    /// `hints.max_bytes`: the budget for hints. Beyond it, new hints are refused, or dropped and left to anti-entropy.
    /// 0: none are kept. Default 1 GiB.
    pub max_bytes: u64,
    /// `hints.max_age`: how long a hint is kept. A hint that counted towards a write's consistency level is kept until
    /// it is delivered. Default 3 h.
    pub max_age: Duration,
    /// `hints.max_bytes_per_second`: how fast hints are replayed to a node that is back; 0: as fast as
    /// possible. Default 64 MiB.
    pub max_bytes_per_second: u64,
}

/// `repair.*`: anti-entropy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepairSettings {
    /// `repair.interval`: how often a node compares its replicas with each peer that shares them. Default 60 s.
    pub interval: Duration,
    /// `repair.max_bytes_per_second`: the rate limit of anti-entropy; 0: no limit. Default 64 MiB.
    pub max_bytes_per_second: u64,
    /// `repair.scrub_interval`: every record is checked against its checksum and its hash tree within this time.
    /// Default 7 days.
    pub scrub_interval: Duration,
}

/// `streaming.*`: moving vnodes while the ring changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamingSettings {
    /// `streaming.max_bytes_per_second`: the rate limit of each vnode that is being received; 0: no limit. Default 64
    /// MiB.
    pub max_bytes_per_second: u64,
    /// `streaming.min_bytes_per_second`: streaming slows down in favour of client requests, but not below this rate, as
    /// far as disk and network allow. The rate is the total over all receiving nodes. Default 1 MiB.
    pub min_bytes_per_second: u64,
}

/// `storage.*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageSettings {
    /// `storage.min_free_bytes`: with less free disk space, writes are refused with 507. Default 256 MiB.
    pub min_free_bytes: u64,
    /// `storage.block_cache_bytes`: memory for caching blocks of the store's files. An eighth of it caches single
    /// records instead. The default follows the node's memory: 256 MiB with 2 GiB.
    pub block_cache_bytes: usize,
    /// `storage.memtable_bytes`: memory for data not yet written to files. Default 64 MiB, or less
    /// where the node has little memory.
    pub memtable_bytes: usize,
    /// `storage.max_open_files`: how many data files stay open. By default it follows the limit of the process.
    pub max_open_files: Option<u32>,
    /// `storage.compaction_threads`: how many compactions run at once. By default it follows the processors.
    pub compaction_threads: Option<u32>,
}

/// `membership.*`: SWIM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipSettings {
    /// `membership.probe_period`: each node probes one other this often. Default 500 ms.
    pub probe_period: Duration,
    /// `membership.probe_timeout`: how long a probe waits before others are asked to probe.
    /// Default 200 ms.
    pub probe_timeout: Duration,
    /// `membership.suspicion`: how long a suspected node has to refute the suspicion. Default 2.5 s.
    pub suspicion: Duration,
}

/// `log.*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSettings {
    /// `log.format`: `text` or `json`. Default `text`.
    pub format: LogFormat,
    /// `log.filter`: what is logged, as in `info` or `info,starling=debug`. Default `info`.
    pub filter: String,
    /// `log.slow_requests`: requests for keys that take this long are logged; 0: none are. Default 1 s.
    pub slow_requests: Duration,
}

/// `metrics.*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetricsSettings {
    /// `metrics.peer_histograms`: whether histograms have the label `peer`. Default true.
    pub peer_histograms: bool,
}

/// `audit.*`: the log of writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditSettings {
    /// `audit.buckets`: the buckets whose writes are logged. Default: all if `audit.file` is set, otherwise none.
    pub buckets: Vec<BucketPattern>,
    /// `audit.file`: the file that the lines are appended to. Default: stderr.
    pub file: Option<PathBuf>,
}

/// How log lines look.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// For machines: one object per line.
    Json,
}

/// `traces.*`: traces of requests, for a collector that speaks OTLP.
#[derive(Clone, Debug, PartialEq)]
pub struct TraceSettings {
    /// `traces.endpoint`: the collector, as in `http://127.0.0.1:4318`. Default: none, and nothing is traced.
    pub endpoint: Option<CollectorUrl>,
    /// `traces.share`: the fraction of requests that is traced, 0 to 1. Default 1. A client's `traceparent` header
    /// overrides it.
    pub share: f64,
    /// `traces.service_name`: the cluster's name in the collector. Default: `OTEL_SERVICE_NAME`, otherwise `starling`.
    pub service_name: Option<String>,
}

/// `tls.*`: certificates. Changed files are reloaded within seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    /// `tls.certificate`: the node's certificate, in PEM. With it both ports speak TLS. Default: none, and
    /// neither does.
    pub certificate: Option<PathBuf>,
    /// `tls.key`: its private key.
    pub key: Option<PathBuf>,
    /// `tls.authority`: the certificates of the cluster's certificate authority; several during a rotation. Only node
    /// and client certificates that it has signed are accepted.
    pub authority: Option<PathBuf>,
    /// `tls.authority_key`: the certificate authority's private key. Set on nodes that issue certificates to invited
    /// nodes.
    pub authority_key: Option<PathBuf>,
    /// `tls.peer.certificate`: a separate certificate for the peer port.
    pub peer_certificate: Option<PathBuf>,
    /// `tls.peer.key`: its private key.
    pub peer_key: Option<PathBuf>,
    /// `tls.plain`: whether both ports also accept plain connections, and the node connects to peers without TLS. Meant
    /// for moving a running cluster to TLS. Default false.
    pub plain: bool,
}

impl TlsSettings {
    /// The TLS files of this node; `None` without TLS.
    pub fn files(&self, node: &NodeId) -> Option<Files> {
        let pair = |certificate: &Option<PathBuf>, key: &Option<PathBuf>| {
            let certificate = certificate.clone()?;
            let key = key.clone()?;
            Some(PairFiles { certificate, key })
        };
        let clients = pair(&self.certificate, &self.key)?;
        Some(Files {
            node: node.clone(),
            peers: pair(&self.peer_certificate, &self.peer_key).unwrap_or_else(|| clients.clone()),
            clients,
            authority: self.authority.clone(),
            authority_key: self.authority_key.clone(),
            plain: self.plain,
        })
    }
}

/// Properties of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketSettings {
    /// `r`: the default consistency level of reads, as a name or a number. Default `quorum`.
    pub r: Level,
    /// `w`: the default consistency level of writes, as a name or a number. Default `quorum`.
    pub w: Level,
    /// `resolve`: `siblings` or `lww`. Default `siblings`.
    pub resolve: Resolve,
    /// `sloppy`: whether fallbacks may stand in for down replicas. Default false.
    pub sloppy: bool,
}

impl Default for BucketSettings {
    fn default() -> Self {
        Self { r: Level::Quorum, w: Level::Quorum, resolve: Resolve::Siblings, sloppy: false }
    }
}

impl Settings {
    /// The addresses of other nodes that the settings name.
    pub fn named_peers(&self) -> BTreeSet<PeerAddress> {
        let initial = self.initial_nodes.iter().map(|node| &node.peer);
        let named = initial.chain(&self.join).filter(|peer| **peer != self.advertise_peer);
        named.cloned().collect()
    }

    /// How many bytes the siblings of a key may have together: two to eight times `max_value_bytes`.
    pub fn max_siblings_bytes(&self) -> usize {
        self.affordable_record_bytes.clamp(2 * self.max_value_bytes, 8 * self.max_value_bytes)
    }

    /// The properties of a bucket: its own, or the default.
    pub fn bucket(&self, bucket: &Bucket) -> BucketSettings {
        self.buckets.get(bucket).copied().unwrap_or(self.default_bucket)
    }
}
