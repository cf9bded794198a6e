//! Settings from environment variables. A variable's name is `STARLING_` and the setting's key in capitals, with
//! underscores for dots.

use std::ffi::{OsStr, OsString};

use super::error::{Origin, Problem, SettingError, nearest};
use super::value::{Sourced, Table, Value};

const PREFIX: &str = "STARLING_";

/// The dotted keys of all single-valued settings. Per-bucket settings can be set only in the file, because bucket names
/// are not valid in variable names.
pub(super) const KEYS: [&str; 73] = [
    "id",
    "http",
    "peer",
    "advertise_http",
    "advertise_peer",
    "data_dir",
    "pid_file",
    "zone",
    "weight",
    "initial_nodes",
    "join",
    "auto_join",
    "expected_nodes",
    "partitions",
    "replication_factor",
    "cluster.secret",
    "auth",
    "allowed_hosts",
    "cors.origins",
    "durability",
    "read_repair",
    "max_value_bytes",
    "max_siblings",
    "max_connections",
    "max_requests",
    "max_watchers",
    "max_in_flight_bytes",
    "max_receipt_bytes",
    "header_timeout",
    "body_timeout",
    "idle_timeout",
    "shutdown_delay",
    "shutdown_keeps_quorum",
    "gc_grace",
    "allow_short_gc_grace",
    "clock_shift_file",
    "upgrade_hold",
    "hints.max_bytes",
    "hints.max_age",
    "hints.max_bytes_per_second",
    "repair.interval",
    "repair.max_bytes_per_second",
    "repair.scrub_interval",
    "streaming.max_bytes_per_second",
    "streaming.min_bytes_per_second",
    "storage.min_free_bytes",
    "storage.block_cache_bytes",
    "storage.memtable_bytes",
    "storage.max_open_files",
    "storage.compaction_threads",
    "membership.probe_period",
    "membership.probe_timeout",
    "membership.suspicion",
    "log.format",
    "log.filter",
    "log.slow_requests",
    "metrics.peer_histograms",
    "audit.buckets",
    "audit.file",
    "traces.endpoint",
    "traces.share",
    "traces.service_name",
    "tls.certificate",
    "tls.key",
    "tls.authority",
    "tls.authority_key",
    "tls.peer.certificate",
    "tls.peer.key",
    "tls.plain",
    "default_bucket.r",
    "default_bucket.w",
    "default_bucket.resolve",
    "default_bucket.sloppy",
];

/// `STARLING_` variables that are not settings.
const OTHERS: [&str; 10] = [
    "STARLING_BINARY",
    "STARLING_CLAIMS",
    "STARLING_HISTORY_OPTIONS",
    "STARLING_HISTORY_TARGET",
    "STARLING_NODE",
    "STARLING_TOKEN",
    "STARLING_TOKEN_FILE",
    "STARLING_CA",
    "STARLING_CLIENT_CERTIFICATE",
    "STARLING_CLIENT_KEY",
];

/// The variable that holds the setting with this key.
pub(super) fn variable_of(key: &str) -> String {
    format!("{PREFIX}{}", key.replace('.', "_").to_uppercase())
}

/// Overrides the settings in `table` with the environment. Returns an error for each unknown `STARLING_` variable.
pub(super) fn overlay(
    table: &mut Table,
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Vec<SettingError> {
    let mut errors = Vec::new();
    for (name, value) in variables {
        let Some(name) = name.to_str().filter(|name| name.starts_with(PREFIX)) else {
            continue;
        };
        match KEYS.iter().find(|key| variable_of(key) == name) {
            Some(key) => set(table, key, Origin::Variable(name.into()), word(value)),
            None if OTHERS.contains(&name) || is_of_service(name, &value) => {}
            None => errors.push(unknown(name)),
        }
    }
    errors
}

/// Whether Kubernetes has made this variable, for a service whose name begins with `starling`.
fn is_of_service(name: &str, value: &OsStr) -> bool {
    let is_protocol = |word: &str| ["TCP", "UDP", "SCTP"].contains(&&*word.to_uppercase());
    let scheme = value.to_str().and_then(|value| value.split_once("://")).map(|(scheme, _)| scheme);
    let words: Vec<&str> = name.split('_').collect();
    let is_of_port = |[port, number, protocol]: &[&str; 3]| {
        *port == "PORT" && number.parse::<u16>().is_ok() && is_protocol(protocol)
    };
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || (name.ends_with("_PORT") && scheme.is_some_and(is_protocol))
        || words.array_windows().any(is_of_port)
}

/// Converts an environment variable's value. Non-UTF-8 text becomes `Value::Other`, which every setting rejects and
/// shows in its error.
fn word(value: OsString) -> Value {
    value.into_string().map_or_else(|raw| Value::Other(format!("{raw:?}")), Value::Word)
}

/// Sets the value of a dotted key, replacing any earlier value.
pub(super) fn set(table: &mut Table, key: &str, origin: Origin, value: Value) {
    let Some((section, rest)) = key.split_once('.') else {
        table.insert(key.into(), Sourced { value, origin });
        return;
    };
    let empty = || Sourced { value: Value::Table(Table::new()), origin: origin.clone() };
    let entry = table.entry(section.into()).or_insert_with(empty);
    // If the file has a non-table value here, keep it, so that it is reported.
    if let Value::Table(inner) = &mut entry.value {
        set(inner, rest, origin, value);
    }
}

fn unknown(name: &str) -> SettingError {
    let known: Vec<String> =
        KEYS.iter().map(|key| variable_of(key)).chain(OTHERS.map(String::from)).collect();
    // With the prefix, all short names would look alike.
    let short: Vec<&str> = known.iter().map(|known| known.trim_prefix(PREFIX)).collect();
    let wrong = name.trim_prefix(PREFIX);
    let shares_words = |known: &&&str| {
        known.ends_with(&format!("_{wrong}")) || wrong.starts_with(&format!("{known}_"))
    };
    let near =
        nearest(wrong, &short).or_else(|| short.iter().find(shares_words).map(|it| (*it).into()));
    let problem = Problem::Unknown { nearest: near.map(|near| format!("{PREFIX}{near}")) };
    SettingError { origin: Origin::Variable(name.into()), key: String::new(), problem }
}
