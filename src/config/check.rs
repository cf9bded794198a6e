//! Checks settings against one another, and fills in defaults that depend on others.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tracing_subscriber::EnvFilter;

use super::collector::CollectorUrl;
use super::section::Findings;
use super::settings::{BucketSettings, Settings};
use super::value::MIN_SECRET_BYTES;
use starling_peer::PeerAddress;

/// The upper bound of `max_value_bytes`. A whole value is held in memory, once for each replica.
const MAX_VALUE_BYTES: usize = 256 << 20;
/// With a smaller block cache, every read would go to the disk.
const MIN_BLOCK_CACHE_BYTES: usize = 1 << 20;
/// With smaller memtables, a file would be written after every few writes.
const MIN_MEMTABLE_BYTES: usize = 1 << 20;
/// A single read may need a file of each level, and many of level 0.
const MIN_OPEN_FILES: u32 = 64;
const MAX_THREADS: u32 = 256;

/// The minimum `idle_timeout`. Clients keep their idle connections for nearly this long.
pub(super) const LEAST_IDLE: Duration = Duration::from_secs(75);

/// Twice the longest request timeout.
const MIN_GC_GRACE: Duration = Duration::from_secs(120);

/// Checks settings against one another, and fills in those that follow from others.
pub(super) fn together(settings: &mut Settings, findings: &mut Findings) {
    ports(settings, findings);
    formation(settings, findings);
    // Must run after `formation`, which may take this node's advertised address from `initial_nodes`.
    advertised(settings, findings);
    limits(settings, findings);
    membership(settings, findings);
    grace(settings, findings);
    buckets(settings, findings);
    log_filter(settings, findings);
    tls(settings, findings);
}

/// Warnings about settings that are allowed, but probably not meant.
pub(super) fn oddities(settings: &Settings) -> Vec<String> {
    let mut warnings: Vec<String> = settings.placeholder().map(Into::into).into_iter().collect();
    if settings.auto_join && settings.named_peers().is_empty() {
        warnings.push("auto_join does nothing without join or initial_nodes".to_owned());
    }
    if let [Some(secret)] = &settings.cluster_secrets[..]
        && secret.as_bytes().contains(&b',')
        && secret.as_bytes().split(|byte| *byte == b',').all(|part| part.len() >= MIN_SECRET_BYTES)
    {
        let warning = "cluster.secret is one secret with a comma in it; several must be given as a list: \
        [\"OLD\", \"NEW\"]";
        warnings.push(warning.to_owned());
    }
    if let Some(elsewhere) = heard_only_here(settings) {
        warnings.push(format!(
            "this node advertises {elsewhere}, but peer = {} is reachable only from this machine; use an \
             address of its network, or \"0.0.0.0:{}\"",
            settings.peer,
            settings.peer.port()
        ));
    }
    let listed = settings.initial_nodes.len();
    let n = usize::from(settings.replication_factor.get());
    if (1..n).contains(&listed) {
        warnings.push(format!(
            "initial_nodes lists {listed} nodes, fewer than replication_factor = {n}: keys have \
             {listed} replicas until more nodes join"
        ));
    }
    if settings.traces.endpoint.as_ref().is_some_and(CollectorUrl::is_for_grpc) {
        let warning = "traces.endpoint names port 4317, where collectors speak gRPC; for HTTP it is \
                       usually 4318";
        warnings.push(warning.to_owned());
    }
    let endpoint = settings.traces.endpoint.as_ref();
    if let Some(url) = endpoint.filter(|url| !url.is_for_traces()) {
        let url = url.as_str();
        warnings.push(format!(
            "traces are sent to {url}, as traces.endpoint says; most collectors take them only at a path that ends in \
             /v1/traces"
        ));
    }
    let tls = &settings.tls;
    if tls.certificate.is_none() && (tls.plain || tls.authority.is_some()) {
        warnings.push("without tls.certificate neither port speaks TLS".to_owned());
    }
    warnings
}

/// Detects a node that listens for peers only on loopback, but advertises a non-local address. Returns that unreachable
/// address.
fn heard_only_here(settings: &Settings) -> Option<&str> {
    let advertised = settings.advertise_peer.as_str();
    let host = advertised.rsplit_once(':').map_or(advertised, |(host, _)| host);
    let is_here = match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => address.is_loopback(),
        Err(_) => host == "localhost" || host.ends_with(".localhost"),
    };
    (settings.peer.ip().is_loopback() && !is_here).then_some(advertised)
}

/// Reports TLS settings that are missing although another setting requires them. The files are checked later, when they
/// are loaded.
fn tls(settings: &Settings, findings: &mut Findings) {
    let tls = &settings.tls;
    let mut need = |key: &str, is_given: bool, why: &str| {
        // Skip a setting that was already reported as invalid.
        if !is_given && !findings.errors.iter().any(|error| error.key == key) {
            findings.clash(key, format!("must be set too: {why}"));
        }
    };
    let pairs = [
        ("tls.certificate", &tls.certificate, "tls.key", &tls.key),
        ("tls.peer.certificate", &tls.peer_certificate, "tls.peer.key", &tls.peer_key),
    ];
    for (certificate_key, certificate, key_key, key) in pairs {
        if certificate.is_some() != key.is_some() {
            need(
                certificate_key,
                certificate.is_some(),
                "a key is of no use without its certificate",
            );
            need(key_key, key.is_some(), "a certificate is of no use without its key");
        }
    }
    if tls.peer_certificate.is_some() {
        let why = "both ports speak TLS, or neither does";
        need("tls.certificate", tls.certificate.is_some(), why);
    }
    if tls.authority_key.is_some() {
        let why = "it has the certificate that tls.authority_key belongs to";
        need("tls.authority", tls.authority.is_some(), why);
    }
    let has_others = settings.initial_nodes.len() > 1 || !settings.join.is_empty();
    if tls.certificate.is_some() && has_others {
        let why =
            "nodes prove themselves to one another by certificates of the cluster's authority";
        need("tls.authority", tls.authority.is_some(), why);
    }
}

/// A tombstone has to outlive every request that may still carry the deleted value.
fn grace(settings: &Settings, findings: &mut Findings) {
    if settings.gc_grace < MIN_GC_GRACE && !settings.allow_short_gc_grace {
        let message = format!(
            "must be at least {} s, twice the longest request timeout; allow_short_gc_grace = true \
             lets tests go below",
            MIN_GC_GRACE.as_secs()
        );
        findings.clash("gc_grace", message);
    }
}

fn ports(settings: &Settings, findings: &mut Findings) {
    for (key, address) in [("http", settings.http), ("peer", settings.peer)] {
        if PeerAddress::try_from(address).is_err() {
            let message = format!("others can't reach {address}; name a port, and no IPv6 scope");
            findings.clash(key, message);
        }
    }
    let http = settings.http;
    let peer = settings.peer;
    let same_host =
        http.ip() == peer.ip() || http.ip().is_unspecified() || peer.ip().is_unspecified();
    if same_host && http.port() == peer.port() && http.port() != 0 {
        let message =
            format!("clients (http) and nodes (peer) need ports of their own; both are {peer}");
        findings.clash("peer", message);
    }
}

fn formation(settings: &mut Settings, findings: &mut Findings) {
    if settings.expected_nodes.is_some() && settings.join.is_empty() {
        let message = "needs `join` in place of `initial_nodes`: a name that leads to all nodes, or their addresses";
        findings.clash("expected_nodes", message.into());
    }
    if settings.initial_nodes.is_empty() {
        return;
    }
    if !settings.join.is_empty() {
        let message =
            "conflicts with initial_nodes: a founding node does not join; keep one of them";
        findings.clash("join", message.into());
    }
    duplicates(settings, findings);
    own_entry(settings, findings);
}

fn duplicates(settings: &Settings, findings: &mut Findings) {
    let mut ids = BTreeSet::new();
    let mut peers = BTreeSet::new();
    for node in &settings.initial_nodes {
        if !ids.insert(&node.id) {
            let message = format!("lists the id {} twice; each node needs its own", node.id);
            findings.clash("initial_nodes", message);
        }
        if !peers.insert(&node.peer) {
            let message = format!("lists the address {} twice; each node needs its own", node.peer);
            findings.clash("initial_nodes", message);
        }
    }
}

/// Checks this node's settings against its entry in `initial_nodes`, which is the same on all nodes. Fills in missing
/// settings from that entry.
fn own_entry(settings: &mut Settings, findings: &mut Findings) {
    let Some(own) = settings.initial_nodes.iter().find(|node| node.id == settings.id).cloned()
    else {
        // Skip this error if `id` or an entry of `initial_nodes` was already reported as invalid, because that may be
        // the real cause.
        if findings.errors.iter().all(|e| e.key != "id" && !e.key.starts_with("initial_nodes[")) {
            let message = format!("must list this node, whose id is {}", settings.id);
            findings.clash("initial_nodes", message);
        }
        return;
    };
    if findings.is_given("zone") && own.zone != settings.zone {
        let message = format!("is {}, but initial_nodes says {}", settings.zone, own.zone);
        let correct = "; they must agree. Once the cluster is formed, initial_nodes may be corrected on this \
                       node alone";
        findings.clash("zone", message + correct);
    }
    if findings.is_given("weight") && own.weight != settings.weight {
        let message = "is not what initial_nodes says of this node; they must agree";
        findings.clash("weight", message.into());
    }
    settings.zone = own.zone;
    settings.weight = own.weight;
    own_address(settings, &own.peer, findings);
}

fn own_address(settings: &mut Settings, listed: &PeerAddress, findings: &mut Findings) {
    if findings.is_given("advertise_peer") {
        if settings.advertise_peer != *listed {
            let message = format!(
                "is {}, but initial_nodes says {listed}; they must agree",
                settings.advertise_peer
            );
            findings.clash("advertise_peer", message);
        }
        return;
    }
    let elsewhere =
        |listed: SocketAddr| !settings.peer.ip().is_unspecified() && listed != settings.peer;
    if listed.as_str().parse().is_ok_and(elsewhere) {
        let message = format!(
            "is {}, but initial_nodes says that this node is reached at {listed}; make them agree, \
             or set advertise_peer",
            settings.peer
        );
        findings.clash("peer", message);
    }
    settings.advertise_peer = listed.clone();
}

fn advertised(settings: &Settings, findings: &mut Findings) {
    let listed = !settings.initial_nodes.is_empty();
    let pairs = [
        ("http", "advertise_http", settings.http, false),
        ("peer", "advertise_peer", settings.peer, listed),
    ];
    for (key, advertise, address, known_otherwise) in pairs {
        let given = findings.origins.contains_key(advertise) || known_otherwise;
        if address.ip().is_unspecified() && !given {
            let message = format!(
                "{address} is a wildcard address, which others can't connect to; set \
                 {advertise} to a reachable address, such as \"{}:{}\"",
                settings.id,
                address.port()
            );
            findings.clash(key, message);
        }
    }
}

fn limits(settings: &Settings, findings: &mut Findings) {
    if settings.idle_timeout < LEAST_IDLE {
        findings.clash("idle_timeout", format!("must be at least {} s", LEAST_IDLE.as_secs()));
    }
    if !(1..=MAX_VALUE_BYTES).contains(&settings.max_value_bytes) {
        let message = "must be from 1 byte to 256MiB: values pass through memory whole";
        findings.clash("max_value_bytes", message.into());
    }
    // Client requests may use half of `max_in_flight_bytes`, and the largest value must fit into that half.
    let least = 2 * settings.max_value_bytes.min(MAX_VALUE_BYTES);
    if settings.max_in_flight_bytes < least {
        let message = format!(
            "must be at least {least} bytes, twice max_value_bytes: otherwise the largest value would never fit"
        );
        findings.clash("max_in_flight_bytes", message);
    }
    if settings.storage.block_cache_bytes < MIN_BLOCK_CACHE_BYTES {
        findings.clash("storage.block_cache_bytes", "must be 1MiB or more".into());
    }
    if settings.storage.memtable_bytes < MIN_MEMTABLE_BYTES {
        findings.clash("storage.memtable_bytes", "must be 1MiB or more".into());
    }
    if settings.storage.max_open_files.is_some_and(|files| files < MIN_OPEN_FILES) {
        findings.clash("storage.max_open_files", format!("must be {MIN_OPEN_FILES} or more"));
    }
    if settings.storage.compaction_threads.is_some_and(|threads| threads > MAX_THREADS) {
        findings.clash("storage.compaction_threads", format!("must be from 1 to {MAX_THREADS}"));
    }
}

fn membership(settings: &Settings, findings: &mut Findings) {
    let swim = &settings.membership;
    if swim.probe_timeout >= swim.probe_period {
        let message = "must be shorter than membership.probe_period: other nodes are asked to \
                       probe in what remains of it";
        findings.clash("membership.probe_timeout", message.into());
    }
    if swim.suspicion < swim.probe_period {
        let message = "must be at least membership.probe_period: a suspect hears of it with the \
                       next probe at the earliest";
        findings.clash("membership.suspicion", message.into());
    }
    if swim.probe_period < Duration::from_millis(10) {
        let message = "must be 10ms or more: probes would crowd out everything else";
        findings.clash("membership.probe_period", message.into());
    }
}

fn buckets(settings: &Settings, findings: &mut Findings) {
    levels("default_bucket", settings.default_bucket, settings, findings);
    for (name, bucket) in &settings.buckets {
        levels(&format!("buckets.{name}"), *bucket, settings, findings);
    }
}

/// Reports consistency levels that the replication factor can't satisfy, because every request would fail.
fn levels(path: &str, bucket: BucketSettings, settings: &Settings, findings: &mut Findings) {
    let n = settings.replication_factor.get();
    let wrong = [("r", bucket.r.for_read(n).err()), ("w", bucket.w.for_write(n).err())];
    for (name, error) in wrong {
        let key = format!("{path}.{name}");
        // Report an invalid level only where it was set, not in the buckets that inherit it.
        if let Some(error) = error.filter(|_| findings.origins.contains_key(&key)) {
            findings.clash(&key, error.to_string());
        }
    }
}

fn log_filter(settings: &Settings, findings: &mut Findings) {
    if let Err(error) = EnvFilter::try_new(&settings.log.filter) {
        let message = format!(
            "{:?} is wrong ({error}); must be a level (error, warn, info, debug, trace), or such \
             as \"info,starling=debug\"",
            settings.log.filter
        );
        findings.clash("log.filter", message);
    }
}
