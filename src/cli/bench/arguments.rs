//! The arguments of `starling bench`, and the plan that they make.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs as _};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use rustls::pki_types::ServerName;

use crate::client::{AccessArgs, connect};
use crate::level;
use starling_admin::client::Client;
use starling_admin::errors::WrongUsage;
use starling_api::buckets::{BucketView, LevelView};
use starling_load::access::Access;
use starling_load::keys::{Distribution, Keys};
use starling_load::plan::{Length, Pace, Plan};
use starling_load::request::Target;
use starling_load::values::{ValueSizes, Values};
use starling_load::workload::{BATCH_KEYS, Workload};
use starling_types::{Bucket, Level, duration};

/// How much longer than a node's own deadline to wait for its response.
const GRACE: Duration = Duration::from_secs(5);
/// The default request deadline of nodes.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// Measures how many requests nodes answer, and how fast.
///
/// Without --rate, each connection sends its next request after the previous response (a closed loop). This measures
/// the cluster's capacity. With --rate, requests are due at fixed times, and latency counts from when a request was due
/// (an open loop). This measures the latency that clients see at that load. The keys are stored first, unless --no-load
/// is given.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct BenchArgs {
    /// read, write, mixed, rmw (read-modify-write), batch and batch-read (100 keys a request), list (pages
    /// of 1,000 keys), ttl (writes that live for a minute), counter (increments), ycsb-a, -b, -c, -d or -f
    #[arg(default_value = "mixed")]
    workload: String,
    /// A node to ask; several share the connections. With a token, HOST:PORT means https, except on loopback
    #[arg(
        long,
        value_name = "URL",
        env = "STARLING_NODE",
        default_value = "http://127.0.0.1:7070",
        value_delimiter = ','
    )]
    node: Vec<String>,
    /// The bucket to use [default: bench]. The workload `list` defaults to bench-list, and sets group_by. `counter`
    /// defaults to bench-counter, and sets documents unless the bucket is exact
    #[arg(long)]
    bucket: Option<String>,
    /// How many keys there are
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// The number of the first key
    #[arg(long, default_value_t = 0, value_name = "NUMBER")]
    first_key: u64,
    /// How requests are spread over the keys: uniform, zipfian[:EXPONENT], scrambled (YCSB's), latest,
    /// hot-set[:KEYS:REQUESTS] (percent) [default: the workload's]
    #[arg(long, value_name = "DISTRIBUTION")]
    distribution: Option<String>,
    /// Bytes of a value: 1024, a range (100-10000), or sizes with weights (100:9,65536:1) [default:
    /// 1024; for YCSB 1000]
    #[arg(long, value_name = "SIZES")]
    value_bytes: Option<String>,
    /// Write JSON objects with a random string in the field /term, to measure a bucket with an index
    #[arg(long, conflicts_with = "verify")]
    json_values: bool,
    /// Write values that compress to about a third, as text does. Otherwise they don't compress
    #[arg(long, conflicts_with = "json_values")]
    compressible: bool,
    /// The share of reads in the workload `mixed`
    #[arg(long, value_name = "PERCENT", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u8).range(0..=100))]
    reads: u8,
    /// How many replicas must answer
    #[arg(long, value_name = "LEVEL", value_parser = level::of_reads())]
    consistency: Option<Level>,
    /// How many replicas must answer a read; wins over --consistency
    #[arg(long, value_name = "LEVEL", value_parser = level::of_reads())]
    r: Option<Level>,
    /// How many replicas must answer a write; wins over --consistency
    #[arg(long, value_name = "LEVEL", value_parser = level::of_writes())]
    w: Option<Level>,
    /// Connections, each with one request at a time
    #[arg(long, default_value = "64", value_name = "COUNT")]
    connections: NonZeroU32,
    /// Threads of the generator, which share the connections
    #[arg(long, default_value = "1", value_name = "COUNT")]
    threads: NonZeroU32,
    /// Send at this fixed rate, even if responses are slow
    #[arg(long, value_name = "REQUESTS_PER_SECOND")]
    rate: Option<f64>,
    /// Load before the measurement begins: seconds, or a duration such as 1m30s
    #[arg(long, default_value_t = 2.0, value_name = "TIME", value_parser = parse_seconds)]
    warm_up: f64,
    /// Length of the measurement: seconds, or a duration such as 1m30s
    #[arg(long, default_value_t = 10.0, value_name = "TIME", value_parser = parse_seconds)]
    #[arg(conflicts_with = "count")]
    duration: f64,
    /// Measure this many operations in place of a time
    #[arg(long, value_name = "OPERATIONS", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Store nothing before the measurement: the keys are there already
    #[arg(long)]
    no_load: bool,
    /// Check every value that is read against what was stored, and that no key stored by this run is gone
    #[arg(long)]
    verify: bool,
    /// Seed for the random choice of keys and values
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Write the results as JSON in place of a table
    #[arg(long)]
    pub(super) json: bool,
    /// Keep the results in a file, for --compare
    #[arg(long, value_name = "FILE")]
    pub(super) save: Option<PathBuf>,
    /// Draw throughput and latencies over time, as an HTML file
    #[arg(long, value_name = "FILE")]
    pub(super) chart: Option<PathBuf>,
    /// Write the histograms of each second in the log format of HdrHistogram
    #[arg(long, value_name = "FILE")]
    pub(super) histograms: Option<PathBuf>,
    /// Compare two files written with --save; runs no benchmark
    #[arg(long, value_names = ["OLD", "NEW"], num_args = 2)]
    compare: Option<Vec<PathBuf>>,
    #[command(flatten)]
    access: AccessArgs,
}

const EXAMPLES: &str = "Examples:
  starling bench                                          half reads, half writes
  starling bench write --connections 16 --duration 30
  starling bench batch --keys 100000 --connections 4      each request writes 100 keys
  starling bench list --keys 100000 --connections 4       each request lists 1,000 keys
  starling bench counter --keys 1                         all connections increment one counter
  starling bench ycsb-b --keys 1000000 --rate 5000 --chart report.html
  starling bench read --consistency one --node http://a:7070,http://b:7070
  starling bench mixed --verify --save after.json
  starling bench --compare before.json after.json

Exit codes: 0 measured; 1 no request was answered, no node answers, or --verify found a wrong value or a lost key;
2 wrong usage; 130 stopped before anything was measured";

impl BenchArgs {
    /// The two files of `--compare`, if it was given.
    pub(super) fn compared(&self) -> Option<[&Path; 2]> {
        match self.compare.as_deref() {
            Some([old, new]) => Some([old, new]),
            _ => None,
        }
    }

    /// Builds the plan of the measurement.
    pub(super) fn plan(&self) -> anyhow::Result<Plan> {
        let workload = Workload::named(&self.workload, self.reads).map_err(wrong)?;
        let sizes = match &self.value_bytes {
            Some(text) => text.parse::<ValueSizes>().map_err(wrong)?,
            None => ValueSizes::fixed(workload.value_bytes),
        };
        let distribution = match &self.distribution {
            Some(text) => text.parse::<Distribution>().map_err(wrong)?,
            None => workload.distribution,
        };
        if workload.needs_edits() && self.value_bytes.is_some() {
            return Err(
                WrongUsage("--value-bytes: counter sends no values; leave it out".into()).into()
            );
        }
        let default = match (workload.needs_a_group(), workload.needs_edits()) {
            (true, _) => "bench-list",
            (_, true) => "bench-counter",
            _ => "bench",
        };
        let bucket = Bucket::new(self.bucket.as_deref().unwrap_or(default)).map_err(wrong)?;
        if self.keys < BATCH_KEYS && workload.name == "batch-read" {
            return Err(
                WrongUsage(format!("--keys: batch-read needs at least {BATCH_KEYS}")).into()
            );
        }
        let places = self.places()?;
        Ok(Plan {
            nodes: places.iter().map(|place| place.address).collect(),
            target: Target {
                access: self.access(&places)?,
                ..self.target(bucket, workload.write_query())
            },
            keys: Keys::new(self.first_key, self.keys),
            distribution,
            values: Arc::new(if self.json_values {
                Values::json(sizes)
            } else if self.compressible {
                Values::compressible(sizes)
            } else {
                Values::new(sizes)
            }),
            is_verifying: self.verify,
            connections: self.connections,
            threads: self.threads,
            pace: self.pace()?,
            warm_up: seconds("--warm-up", self.warm_up)?,
            length: match self.count {
                Some(count) => Length::Count(count),
                None if self.duration == 0.0 => {
                    return Err(WrongUsage("--duration 0: must be above 0".into()).into());
                }
                None => Length::For(seconds("--duration", self.duration)?),
            },
            patience: NODE_TIMEOUT + GRACE,
            persistence: Duration::ZERO,
            seed: self.seed,
            workload,
        })
    }

    /// The keys to store before the measurement: the first one and how many.
    pub(super) fn keys_to_load(&self, plan: &Plan) -> Option<(u64, u64)> {
        let is_needed = !self.no_load && plan.workload.needs_keys();
        is_needed.then_some((self.first_key, self.keys))
    }

    /// The settings that must match for two runs to be comparable.
    pub(super) fn settings(&self, plan: &Plan) -> BTreeMap<String, String> {
        let mut settings = BTreeMap::new();
        let mut set = |name: &str, value: String| settings.insert(name.to_owned(), value);
        set("workload", plan.workload.name.clone());
        if plan.workload.name == "mixed" {
            set("reads", format!("{} %", self.reads));
        }
        set("nodes", plan.nodes.len().to_string());
        set("keys", self.keys.to_string());
        set("distribution", plan.distribution.to_string());
        if !plan.workload.needs_edits() {
            set("value bytes", plan.values.sizes().to_string());
        }
        if self.compressible {
            set("values", "compressible".into());
        }
        set("connections", self.connections.to_string());
        set("threads", self.threads.to_string());
        if let Some(rate) = self.rate {
            set("rate", format!("{rate}/s"));
        }
        for (name, query) in
            [("read", &plan.target.read_query), ("write", &plan.target.write_query)]
        {
            if !query.is_empty() {
                set(name, query.clone());
            }
        }
        settings
    }

    /// A client of the first node, for requests that the load generator can't send.
    pub(super) fn client(&self) -> anyhow::Result<Client> {
        connect(self.node.first().map_or("", String::as_str), &self.access.files())
    }

    /// A client that tries all nodes.
    pub(super) fn client_of_all(&self) -> anyhow::Result<Client> {
        connect(&self.node.join(","), &self.access.files())
    }

    /// Whether the reads, and whether the writes, reach a majority of a key's replicas in this bucket.
    pub(super) fn reaches_majorities(&self, bucket: &BucketView<String>) -> (bool, bool) {
        let is_majority = |own: Option<Level>, default: &LevelView| {
            let default = match default {
                LevelView::Name(name) => {
                    Level::parse_name(name).map_or(1, |it| it.clamped(bucket.n))
                }
                LevelView::Count(count) => *count,
            };
            let replicas =
                own.or(self.consistency).map_or(default, |level| level.clamped(bucket.n));
            !bucket.sloppy && replicas > bucket.n / 2
        };
        (is_majority(self.r, &bucket.r), bucket.exact || is_majority(self.w, &bucket.w))
    }

    fn target(&self, bucket: Bucket, of_workload: &str) -> Target {
        let query = |name: &str, own: Option<Level>| match (own, self.consistency) {
            (Some(level), _) => format!("{name}={level}"),
            (None, Some(level)) => format!("consistency={level}"),
            (None, None) => String::new(),
        };
        let parts = [query("w", self.w), of_workload.to_owned()];
        let write_query =
            parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("&");
        Target { read_query: query("r", self.r), write_query, ..Target::with_defaults(bucket) }
    }

    fn pace(&self) -> anyhow::Result<Pace> {
        let Some(rate) = self.rate else { return Ok(Pace::Closed) };
        if rate.is_finite() && rate > 0.0 {
            return Ok(Pace::Open(rate));
        }
        Err(WrongUsage(format!("--rate {rate}: must be above 0")).into())
    }

    fn places(&self) -> anyhow::Result<Vec<Place>> {
        let places: Vec<Place> = self
            .node
            .iter()
            .map(|node| Place::of(&self.access.files().url(node)))
            .collect::<Result<_, _>>()?;
        let has_tls = |place: &Place| place.name.is_some();
        if places.iter().any(has_tls) && !places.iter().all(has_tls) {
            let why = "--node: either all nodes are named as https://, or none is";
            return Err(WrongUsage(why.into()).into());
        }
        Ok(places)
    }

    fn access(&self, places: &[Place]) -> anyhow::Result<Access> {
        let authorization = self.access.files().token()?.map(|token| format!("Bearer {token}"));
        let names = places.iter().filter_map(|place| Some((place.address, place.name.clone()?)));
        let names: BTreeMap<_, _> = names.collect();
        let tls = if names.is_empty() { None } else { Some(Arc::new(self.access.files().tls()?)) };
        Ok(Access { tls, names, authorization })
    }
}

fn wrong(error: impl ToString) -> WrongUsage {
    WrongUsage(error.to_string())
}

fn parse_seconds(text: &str) -> Result<f64, &'static str> {
    let with_unit = duration::parse_ms(text).map(|ms| Duration::from_millis(ms).as_secs_f64());
    with_unit.or_else(|| text.parse().ok()).ok_or("use seconds, or a duration such as 1m30s")
}

fn seconds(name: &str, seconds: f64) -> anyhow::Result<Duration> {
    let duration = Duration::try_from_secs_f64(seconds);
    Ok(duration.map_err(|error| WrongUsage(format!("{name} {seconds}: {error}")))?)
}

/// The connect timeout for each address, if a name resolves to several.
const TRIED_FOR: Duration = Duration::from_secs(1);

/// A node's resolved address.
struct Place {
    address: SocketAddr,
    /// The name in its certificate; `None`: it is reached without TLS.
    name: Option<ServerName<'static>>,
}

impl Place {
    /// Reads `http://HOST:PORT` or `https://HOST:PORT`.
    fn of(node: &str) -> Result<Self, WrongUsage> {
        let wrong = |why: &str| WrongUsage(format!("--node {node}: {why}"));
        let (scheme, place) = node.split_once("://").unwrap_or(("http", node));
        let place = place.trim_end_matches('/');
        if !["http", "https"].contains(&scheme) || place.contains('/') {
            return Err(wrong("must be http://HOST:PORT or https://HOST:PORT"));
        }
        let found = place.to_socket_addrs().map_err(|error| wrong(&error.to_string()))?;
        let found: Vec<SocketAddr> = found.collect();
        let first = *found.first().ok_or_else(|| wrong("no address"))?;
        // A name may stand for an address that the node does not listen on, as `localhost` often does.
        let listens = |address: &SocketAddr| TcpStream::connect_timeout(address, TRIED_FOR).is_ok();
        let address = match found.len() {
            1 => first,
            _ => found.into_iter().find(listens).unwrap_or(first),
        };
        let host = place.rsplit_once(':').map_or(place, |(host, _)| host).trim_matches(['[', ']']);
        let name = (scheme == "https").then(|| ServerName::try_from(host.to_owned()));
        let name = name.transpose().map_err(|_| wrong("not a valid name for a certificate"))?;
        Ok(Self { address, name })
    }
}
