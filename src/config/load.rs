//! Reads settings from their sources.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::check::{self, LEAST_IDLE};
use super::environment;
use super::error::{Origin, Problem, SettingsErrors};
use super::file;
use super::invitation;
use super::section::{Findings, Section};
use super::settings::{
    AuditSettings, BucketSettings, HintSettings, InitialNode, LogFormat, LogSettings,
    MembershipSettings, MetricsSettings, RepairSettings, Secret, Settings, StorageSettings,
    StreamingSettings, TlsSettings, TraceSettings,
};
use super::value::{
    Count, DurationOrZero, FromValue, HostName, SecretOrNone, ServiceName, Share, Size, Sourced,
    Table, Value,
};
use starling_peer::PeerAddress;
use starling_types::{Bucket, BucketPattern, NodeId, WebOrigin};

const MIB: u64 = 1 << 20;

/// The loaded settings, with warnings for the operator.
#[derive(Clone, Debug)]
pub struct Loaded {
    pub settings: Settings,
    /// One sentence for each suspicious but valid setting.
    pub warnings: Vec<String>,
    /// The dotted keys of the settings that were set explicitly.
    pub(super) given: BTreeSet<String>,
}

/// Unchecked settings from flags. They override all other sources.
#[derive(Clone, Debug, Default)]
pub struct Overrides {
    /// `--id`.
    pub id: Option<String>,
    /// `--http`.
    pub http: Option<String>,
    /// `--peer`.
    pub peer: Option<String>,
    /// `--advertise-http`.
    pub advertise_http: Option<String>,
    /// `--advertise-peer`.
    pub advertise_peer: Option<String>,
    /// `--data-dir`.
    pub data_dir: Option<PathBuf>,
    /// `--zone`.
    pub zone: Option<String>,
    /// `--join`, with commas.
    pub join: Option<String>,
    /// `--auto-join`.
    pub auto_join: bool,
    /// The settings of an invitation that is being redeemed, as TOML. They replace those stored from an earlier
    /// invitation.
    pub invited: Option<String>,
    /// `--auth`.
    pub auth: Option<String>,
    /// `--cors-origins`, with commas.
    pub cors_origins: Option<String>,
}

impl Overrides {
    fn overlay(self, table: &mut Table) {
        let data_dir = self.data_dir.map(|dir| dir.to_string_lossy().into_owned());
        let auto_join = self.auto_join.then(|| "true".to_owned());
        let flags = [
            ("id", "--id", self.id),
            ("http", "--http", self.http),
            ("peer", "--peer", self.peer),
            ("advertise_http", "--advertise-http", self.advertise_http),
            ("advertise_peer", "--advertise-peer", self.advertise_peer),
            ("data_dir", "--data-dir", data_dir),
            ("zone", "--zone", self.zone),
            ("join", "--join", self.join),
            ("auto_join", "--auto-join", auto_join),
            ("auth", "--auth", self.auth),
            ("cors.origins", "--cors-origins", self.cors_origins),
        ];
        for (key, flag, text) in flags {
            if let Some(text) = text {
                environment::set(table, key, Origin::Flag(flag), Value::Word(text));
            }
        }
    }
}

impl Settings {
    /// Reads the file, applies the environment and then the flags, and validates the result.
    ///
    /// # Errors
    /// Everything that is wrong, at once.
    pub fn load(
        file: Option<&Path>,
        environment: impl Iterator<Item = (OsString, OsString)>,
        flags: Overrides,
    ) -> Result<Loaded, SettingsErrors> {
        let mut findings = Findings::default();
        let mut table = file.map(|p| file::read(p, &mut findings.errors)).unwrap_or_default();
        findings.errors.extend(environment::overlay(&mut table, environment));
        let invited = flags.invited.clone();
        flags.overlay(&mut table);
        invitation::underlay(&mut table, invited, &mut findings.errors);
        let origin = file.map_or(Origin::Default, |path| Origin::File(path.into(), 0));
        let root = Section::new(String::new(), origin, table, &mut findings);
        let mut settings = read(root);
        check::together(&mut settings, &mut findings);
        SettingsErrors::check(findings.errors)?;
        let warnings = check::oddities(&settings);
        Ok(Loaded { settings, warnings, given: findings.origins.into_keys().collect() })
    }
}

impl LogFormat {
    /// Reads `log.format` alone, so that errors in other settings can be reported in that format.
    pub fn load(
        file: Option<&Path>,
        environment: impl Iterator<Item = (OsString, OsString)>,
    ) -> Self {
        let mut findings = Findings::default();
        let mut table = file.map(|p| file::read(p, &mut findings.errors)).unwrap_or_default();
        environment::overlay(&mut table, environment);
        let mut root = Section::new(String::new(), Origin::Default, table, &mut findings);
        root.take_section("log").take("format").unwrap_or_default()
    }
}

fn read(mut root: Section<'_>) -> Settings {
    let http = root.take_or("http", ([127, 0, 0, 1], 7070).into());
    let peer = root.take_or("peer", ([127, 0, 0, 1], 7071).into());
    let default_bucket = bucket(root.take_section("default_bucket"), BucketSettings::default());
    let settings = Settings {
        id: root.take_or("id", NodeId::new("node-1").expect("a valid name")),
        http,
        peer,
        advertise_http: advertised(&mut root, "advertise_http", http),
        advertise_peer: advertised(&mut root, "advertise_peer", peer),
        data_dir: root.take_or("data_dir", invitation::DATA_DIR.into()),
        pid_file: root.take("pid_file"),
        zone: root.take("zone").unwrap_or_default(),
        weight: root.take("weight").unwrap_or_default(),
        initial_nodes: initial_nodes(&mut root),
        join: list(&mut root, "join", "must be a list such as [\"node-1:7071\"]"),
        auto_join: root.take_or("auto_join", false),
        expected_nodes: root.take("expected_nodes").map(|Count(count)| count),
        partitions: root.take("partitions").unwrap_or_default(),
        replication_factor: root.take("replication_factor").unwrap_or_default(),
        cluster_secrets: cluster_secrets(root.take_section("cluster")),
        auth: root.take("auth"),
        allowed_hosts: allowed_hosts(&mut root),
        cors_origins: cors_origins(root.take_section("cors")),
        durability: root.take("durability").unwrap_or_default(),
        read_repair: root.take("read_repair").unwrap_or_default(),
        max_value_bytes: size(&mut root, "max_value_bytes", 8 * MIB),
        max_siblings: root.take_or("max_siblings", Count(100)).0,
        affordable_record_bytes: usize::MAX,
        max_connections: root.take_or("max_connections", Count(4_096)).0,
        max_requests: root.take_or("max_requests", Count(1_024)).0,
        max_watchers: root.take_or("max_watchers", Count(2_048)).0,
        max_in_flight_bytes: size(&mut root, "max_in_flight_bytes", 512 * MIB),
        max_receipt_bytes: size(&mut root, "max_receipt_bytes", 256 * MIB),
        header_timeout: root.take_or("header_timeout", Duration::from_secs(10)),
        body_timeout: root.take_or("body_timeout", Duration::from_secs(10)),
        idle_timeout: root.take_or("idle_timeout", LEAST_IDLE),
        shutdown_delay: root.take_or("shutdown_delay", DurationOrZero(Duration::ZERO)).0,
        shutdown_keeps_quorum: root.take_or("shutdown_keeps_quorum", false),
        gc_grace: root.take_or("gc_grace", Duration::from_hours(1)),
        clock_shift_file: root.take("clock_shift_file"),
        allow_short_gc_grace: root.take_or("allow_short_gc_grace", false),
        upgrade_hold: root.take_or("upgrade_hold", Duration::from_hours(24)),
        hints: hints(root.take_section("hints")),
        repair: repair(root.take_section("repair")),
        streaming: streaming(root.take_section("streaming")),
        storage: storage(root.take_section("storage")),
        membership: membership(root.take_section("membership")),
        log: log(root.take_section("log")),
        metrics: metrics(root.take_section("metrics")),
        audit: audit(root.take_section("audit")),
        traces: traces(root.take_section("traces")),
        tls: tls(root.take_section("tls")),
        default_bucket,
        buckets: buckets(root.take_section("buckets"), default_bucket),
    };
    root.finish();
    settings
}

/// The advertised address, which defaults to the listen address. It is validated once all settings are known.
fn advertised(
    root: &mut Section<'_>,
    name: &'static str,
    listen: std::net::SocketAddr,
) -> PeerAddress {
    let unreachable = || PeerAddress::new("127.0.0.1:1").expect("a valid address");
    root.take(name)
        .unwrap_or_else(|| PeerAddress::try_from(listen).unwrap_or_else(|_| unreachable()))
}

fn size(section: &mut Section<'_>, name: &'static str, default: u64) -> usize {
    usize::try_from(section.take_or(name, Size(default)).0).unwrap_or(usize::MAX)
}

fn cluster_secrets(mut section: Section<'_>) -> Vec<Option<Secret>> {
    let secrets = section.take_some("secret");
    section.finish();
    secrets.into_iter().map(|SecretOrNone(secret)| secret).collect()
}

fn allowed_hosts(root: &mut Section<'_>) -> Vec<String> {
    let hosts = list(root, "allowed_hosts", "must be a list such as [\"db.example.com\"]");
    hosts.into_iter().map(|HostName(name)| name).collect()
}

fn cors_origins(mut section: Section<'_>) -> Vec<WebOrigin> {
    let expected = "must be a list such as [\"https://shop.example\"]";
    let origins = list(&mut section, "origins", expected);
    section.finish();
    origins
}

fn hints(mut section: Section<'_>) -> HintSettings {
    let hints = HintSettings {
        max_bytes: section.take_or("max_bytes", Size(1_024 * MIB)).0,
        max_age: section.take_or("max_age", Duration::from_hours(3)),
        max_bytes_per_second: section.take_or("max_bytes_per_second", Size(64 * MIB)).0,
    };
    section.finish();
    hints
}

fn repair(mut section: Section<'_>) -> RepairSettings {
    let repair = RepairSettings {
        interval: section.take_or("interval", Duration::from_secs(60)),
        max_bytes_per_second: section.take_or("max_bytes_per_second", Size(64 * MIB)).0,
        scrub_interval: section.take_or("scrub_interval", Duration::from_hours(7 * 24)),
    };
    section.finish();
    repair
}

fn streaming(mut section: Section<'_>) -> StreamingSettings {
    let streaming = StreamingSettings {
        max_bytes_per_second: section.take_or("max_bytes_per_second", Size(64 * MIB)).0,
        min_bytes_per_second: section.take_or("min_bytes_per_second", Size(MIB)).0,
    };
    section.finish();
    streaming
}

fn storage(mut section: Section<'_>) -> StorageSettings {
    let small = |Count(count)| u32::try_from(count).unwrap_or(u32::MAX);
    let storage = StorageSettings {
        min_free_bytes: section.take_or("min_free_bytes", Size(256 * MIB)).0,
        block_cache_bytes: size(&mut section, "block_cache_bytes", 256 * MIB),
        memtable_bytes: size(&mut section, "memtable_bytes", 64 * MIB),
        max_open_files: section.take("max_open_files").map(small),
        compaction_threads: section.take("compaction_threads").map(small),
    };
    section.finish();
    storage
}

fn membership(mut section: Section<'_>) -> MembershipSettings {
    let membership = MembershipSettings {
        probe_period: section.take_or("probe_period", Duration::from_millis(500)),
        probe_timeout: section.take_or("probe_timeout", Duration::from_millis(200)),
        suspicion: section.take_or("suspicion", Duration::from_millis(2_500)),
    };
    section.finish();
    membership
}

fn log(mut section: Section<'_>) -> LogSettings {
    let log = LogSettings {
        format: section.take("format").unwrap_or_default(),
        filter: section.take_or("filter", "info".into()),
        slow_requests: section.take_or("slow_requests", DurationOrZero(Duration::from_secs(1))).0,
    };
    section.finish();
    log
}

fn metrics(mut section: Section<'_>) -> MetricsSettings {
    let metrics = MetricsSettings { peer_histograms: section.take_or("peer_histograms", true) };
    section.finish();
    metrics
}

fn audit(mut section: Section<'_>) -> AuditSettings {
    let file: Option<PathBuf> = section.take("file");
    let mut buckets = list(
        &mut section,
        "buckets",
        "must be a list such as [\"orders\", \"logs-*\"], or [\"*\"]",
    );
    if buckets.is_empty() && file.is_some() {
        buckets.push(BucketPattern::all());
    }
    section.finish();
    AuditSettings { buckets, file }
}

fn traces(mut section: Section<'_>) -> TraceSettings {
    let traces = TraceSettings {
        endpoint: section.take("endpoint"),
        share: section.take_or("share", Share(1.0)).0,
        service_name: section.take("service_name").map(|ServiceName(name)| name),
    };
    section.finish();
    traces
}

fn tls(mut section: Section<'_>) -> TlsSettings {
    let mut peer = section.take_section("peer");
    let peer_certificate = peer.take("certificate");
    let peer_key = peer.take("key");
    peer.finish();
    let tls = TlsSettings {
        certificate: section.take("certificate"),
        key: section.take("key"),
        authority: section.take("authority"),
        authority_key: section.take("authority_key"),
        peer_certificate,
        peer_key,
        plain: section.take_or("plain", false),
    };
    section.finish();
    tls
}

fn bucket(mut section: Section<'_>, default: BucketSettings) -> BucketSettings {
    let bucket = BucketSettings {
        r: section.take_or("r", default.r),
        w: section.take_or("w", default.w),
        resolve: section.take_or("resolve", default.resolve),
        sloppy: section.take_or("sloppy", default.sloppy),
    };
    section.finish();
    bucket
}

fn buckets(mut section: Section<'_>, default: BucketSettings) -> BTreeMap<Bucket, BucketSettings> {
    let mut buckets = BTreeMap::new();
    for (name, sourced) in section.take_all() {
        let key = format!("buckets.{name}");
        match Bucket::new(&name) {
            Ok(name) => {
                buckets.insert(name, bucket(section.section_of(key, sourced), default));
            }
            Err(error) => {
                let problem = Problem::Clash(error.to_string());
                section.report_at(key, sourced.origin, problem);
            }
        }
    }
    buckets
}

const INITIAL_NODES: &str = "must be a list such as [{ id = \"node-1\", peer = \"127.0.0.1:7071\" }, ...], as text \
     node-1=127.0.0.1:7071,node-2=...";

fn initial_nodes(root: &mut Section<'_>) -> Vec<InitialNode> {
    let items = root.take_list("initial_nodes", INITIAL_NODES);
    items.into_iter().filter_map(|(key, item)| initial_node(root, key, item)).collect()
}

fn initial_node(root: &mut Section<'_>, key: String, item: Sourced) -> Option<InitialNode> {
    if let Value::Word(word) = &item.value {
        let node = initial_node_of_text(word);
        if node.is_none() {
            let expected = "must be ID=HOST:PORT, such as node-1=127.0.0.1:7071".into();
            let problem = Problem::Value { found: item.value.to_string(), expected };
            root.report_at("initial_nodes".into(), item.origin, problem);
        }
        return node;
    }
    let mut section = root.section_of(key, item);
    let id = section.take_required("id");
    let peer = section.take_required("peer");
    let zone = section.take("zone").unwrap_or_default();
    let weight = section.take("weight").unwrap_or_default();
    section.finish();
    Some(InitialNode { id: id?, peer: peer?, zone, weight })
}

fn initial_node_of_text(text: &str) -> Option<InitialNode> {
    let (id, peer) = text.split_once('=')?;
    let id = id.trim().parse().ok()?;
    let peer = peer.trim().parse().ok()?;
    Some(InitialNode { id, peer, zone: Default::default(), weight: Default::default() })
}

/// Removes a list setting from `section` and parses its items. Reports each invalid item.
fn list<T: FromValue>(section: &mut Section<'_>, name: &'static str, expected: &str) -> Vec<T> {
    let items = section.take_list(name, expected);
    let mut values = Vec::with_capacity(items.len());
    for (key, Sourced { value, origin }) in items {
        match T::from_value(&value) {
            Some(value) => values.push(value),
            None => {
                let problem =
                    Problem::Value { found: value.to_string(), expected: T::EXPECTED.into() };
                section.report_at(key, origin, problem);
            }
        }
    }
    values
}
