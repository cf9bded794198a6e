use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use super::exposition::to_prometheus_text;
use super::tracing::subscriber;
use super::{Metrics, Sample, Scope};
use starling_config::{LogFormat, LogSettings};
use starling_types::{NodeId, RequestId};

fn node(id: &str) -> NodeId {
    NodeId::new(id).expect("a valid name")
}

#[test]
fn requests_are_counted_and_timed_by_operation_level_and_outcome() {
    let metrics = Metrics::new();
    metrics.request_finished("get", "quorum", "ok", 0.000_3);
    metrics.request_finished("get", "quorum", "ok", 4.0);
    metrics.request_finished("put", "", "level-not-reached", 0.1);

    let text = metrics.encode();

    let series = r#"{operation="get",level="quorum",outcome="ok"}"#;
    assert!(text.contains(&format!("starling_requests_total{series} 2\n")), "{text}");
    assert!(text.contains(&format!("starling_request_seconds_count{series} 2\n")), "{text}");
    let bucket = r#"bucket{le="0.0004",operation="get",level="quorum",outcome="ok"} 1"#;
    assert!(text.contains(bucket), "{text}");
    assert!(text.contains(r#"outcome="level-not-reached"} 1"#), "{text}");
}

#[test]
fn a_member_is_in_exactly_one_state() {
    let metrics = Metrics::new();
    metrics.member_state(&node("b"), "up");
    metrics.member_state(&node("b"), "down");

    let text = metrics.encode();

    assert!(text.contains(r#"starling_member_state{node="b",state="down"} 1"#), "{text}");
    assert!(text.contains(r#"starling_member_state{node="b",state="up"} 0"#), "{text}");
}

#[test]
fn gauges_of_former_members_are_removed() {
    let metrics = Metrics::new();
    for id in ["b", "c"] {
        metrics.member_state(&node(id), "up");
        metrics.clock_drift(&node(id), 700);
        metrics.repaired(&node(id), 1, 10);
    }

    metrics.forget_nodes(|id| id.as_str() == "b");

    let text = metrics.encode();
    let named = |series: &str| text.lines().any(|line| line.starts_with(series));
    assert!(named(r#"starling_member_state{node="b""#), "{text}");
    assert!(named(r#"starling_clock_drift_seconds{peer="b""#), "{text}");
    assert!(!named(r#"starling_member_state{node="c""#), "{text}");
    assert!(!named(r#"starling_clock_drift_seconds{peer="c""#), "{text}");
    assert!(named(r#"starling_repaired_records_total{peer="c""#), "a count does not fall: {text}");
}

#[test]
fn counters_carry_their_full_name_in_help_and_type() {
    let openmetrics = "# HELP a_calls Calls.\n# TYPE a_calls counter\na_calls_total 1\n\
                       # HELP b Open.\n# TYPE b gauge\nb 2\n";
    let expected = "# HELP a_calls_total Calls.\n# TYPE a_calls_total counter\na_calls_total 1\n\
                    # HELP b Open.\n# TYPE b gauge\nb 2\n";
    assert_eq!(to_prometheus_text(openmetrics), expected);
}

#[test]
fn registered_samples_are_asked_at_each_scrape_and_grouped_by_name() {
    let metrics = Metrics::new();
    metrics.register_samples(|| {
        vec![
            Sample::gauge("peer_queue_bytes", "Waiting", 1.0).with_label("peer", "a"),
            Sample::counter("storage_commits", "Commits", 7.0),
            Sample::gauge("peer_queue_bytes", "Waiting", 2.5).with_label("peer", "b"),
        ]
    });

    let text = metrics.encode();

    assert_eq!(text.matches("# TYPE starling_peer_queue_bytes gauge").count(), 1, "{text}");
    assert!(text.contains("starling_peer_queue_bytes{peer=\"b\"} 2.5"), "{text}");
    assert!(text.contains("# TYPE starling_storage_commits_total counter"), "{text}");
    assert!(text.contains("starling_storage_commits_total 7"), "{text}");
}

#[test]
fn every_sample_belongs_to_a_declared_metric_of_ours() {
    let metrics = Metrics::new();
    metrics.connection_opened();
    metrics.replica_call(&node("b"), "read", "ok", 0.001);
    metrics.siblings_after_write(2);
    metrics.alarm("same-dot");
    metrics.clock_drift(&node("b"), 1_500);

    let text = metrics.encode();

    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let name = line.split(['{', ' ']).next().expect("a name");
        let stem = ["_bucket", "_sum", "_count"].iter().find_map(|end| name.strip_suffix(end));
        let declared = |name: &str| text.contains(&format!("# TYPE {name} "));
        assert!(name.starts_with("starling_"), "{line}");
        assert!(declared(name) || stem.is_some_and(declared), "{line}");
    }
    for name in [
        "cpu_seconds_total",
        "open_fds",
        "max_fds",
        "virtual_memory_bytes",
        "resident_memory_bytes",
        "start_time_seconds",
    ] {
        let name_there = format!("starling_process_{name} ");
        let value = text.lines().find_map(|line| line.strip_prefix(&name_there));
        let value: f64 =
            value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("{name}: {text}"));
        assert!(value > 0.0 || name == "cpu_seconds_total", "{name}: {value}");
    }
}

#[test]
fn the_output_has_no_openmetrics_unit_or_eof_lines() {
    let text = Metrics::new().encode();
    assert!(!text.contains("# UNIT"), "{text}");
    assert!(!text.contains("# EOF"), "{text}");
}

/// A log in memory.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns three log lines: two in a request's scope, one of them with an explicit id field, and one outside the scope.
async fn lines(format: LogFormat) -> Vec<String> {
    let log = Log::default();
    let writer = log.clone();
    let settings = LogSettings { format, filter: "info".into(), slow_requests: Default::default() };
    let (subscriber, _) =
        subscriber(&settings, move || writer.clone(), false).expect("a right filter");
    let _logging = ::tracing::dispatcher::set_default(&subscriber);
    let request_id = RequestId::parse("order-17").expect("valid");
    let work = async {
        ::tracing::info!(key = "k", "reading failed");
        ::tracing::info!(request_id = "told", "reading failed");
    };
    Scope::new(Some(request_id), None).run(work).await;
    ::tracing::info!("stopping");
    let scopes = ["a", "b"].map(|id| Scope::new(RequestId::parse(id).ok(), None));
    let shared = async {
        ::tracing::info!("a batch failed");
        ::tracing::info!(key = "k", "reading failed");
    };
    Scope::shared(scopes.iter()).run(shared).await;
    let text = String::from_utf8(log.0.lock().clone()).expect("UTF-8");
    text.lines().map(str::to_owned).collect()
}

#[tokio::test]
async fn each_line_about_a_request_has_its_id_once() {
    let text = lines(LogFormat::Text).await;
    assert!(text[0].ends_with("reading failed key=\"k\" request_id=order-17"), "{text:?}");
    assert!(text[1].ends_with("reading failed request_id=\"told\""), "{text:?}");
    assert!(text[2].ends_with("stopping"), "{text:?}");
    let json = lines(LogFormat::Json).await;
    let json: Vec<Value> =
        json.iter().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    let ids: Vec<&Value> = json.iter().map(|line| &line["request_id"]).collect();
    assert_eq!(ids[..3], [&Value::from("order-17"), &Value::from("told"), &Value::Null]);
    // A line of shared work is written for each request, unless it is about one key.
    assert_eq!(ids[3..], [&Value::from("a"), &Value::from("b"), &Value::Null]);
    assert_eq!(json[5]["one_of_requests"], "a,b");
    assert_eq!(json[0]["message"], "reading failed");
    assert_eq!(json[0]["key"], "k");
}

#[test]
fn the_filter_changes_while_the_process_runs_and_a_misspelt_level_changes_nothing() {
    let log = Log::default();
    let writer = log.clone();
    let settings = LogSettings {
        format: LogFormat::Text,
        filter: "info".into(),
        slow_requests: Default::default(),
    };
    let (subscriber, filter) =
        subscriber(&settings, move || writer.clone(), false).expect("a right filter");
    let _logging = ::tracing::dispatcher::set_default(&subscriber);
    filter.set(Some("warn,starling=debug")).expect("a right filter");
    for wrong in ["dbug", "", "info,", "starling=loud"] {
        assert!(filter.set(Some(wrong)).is_err(), "{wrong:?}");
    }
    assert_eq!(filter.texts().present, "warn,starling=debug");
    filter.set(None).expect("it was right before");
    assert_eq!(filter.texts().present, "info");
    filter.configure("error").expect("a right filter");
    assert_eq!((&*filter.texts().present, &*filter.texts().configured), ("error", "error"));
}

/// Logs one debug event from each of several modules, and returns the lines that pass the filter.
fn filtered(format: LogFormat, filter: &str) -> Vec<String> {
    let log = Log::default();
    let writer = log.clone();
    let settings = LogSettings { format, filter: filter.into(), slow_requests: Default::default() };
    let (subscriber, _) =
        subscriber(&settings, move || writer.clone(), false).expect("a right filter");
    let _logging = ::tracing::dispatcher::set_default(&subscriber);
    ::tracing::debug!(target: "starling_peer::http", "from starling_peer::http");
    ::tracing::debug!(target: "starling_server", "started");
    ::tracing::debug!(target: "starling_storage::priority", "lowered");
    ::tracing::debug!(target: "starling_rocks::tidy", "compacted");
    ::tracing::debug!(target: "starling::slow", "slow");
    ::tracing::debug!(target: "foca", "probed");
    let text = String::from_utf8(log.0.lock().clone()).expect("UTF-8");
    text.lines().map(str::to_owned).collect()
}

#[test]
fn filters_name_the_public_paths_of_modules() {
    let peer = "starling::peer::http";
    let server = "starling::server";
    let slow = "starling::slow";
    let storage = "starling::storage::priority";
    let rocks = "starling::storage::rocks::tidy";
    for (filter, expected) in [
        ("debug", &[peer, server, storage, rocks, slow, "foca"][..]),
        ("starling=debug", &[peer, server, storage, rocks, slow]),
        ("info,starling::peer=debug", &[peer]),
        ("starling::peer::http", &[peer]),
        ("starling::peer::loopback=debug", &[]),
        ("starling::slow=debug", &[slow]),
        ("starling::s=debug", &[server, storage, rocks, slow]),
        ("starling::storage=debug", &[storage, rocks]),
        ("starling::storage::rocks=debug,starling::storage=warn", &[rocks]),
        ("starling::storage::rocks::tidy=off,starling::storage=debug", &[storage]),
        ("starling::server=warn,starling::storage=off,starling=debug", &[peer, slow]),
    ] {
        let parse = |line: &String| serde_json::from_str::<Value>(line).expect("JSON");
        let lines = filtered(LogFormat::Json, filter);
        let targets: Vec<Value> = lines.iter().map(|line| parse(line)["target"].clone()).collect();
        assert_eq!(targets, expected, "{filter}");
    }
}

#[test]
fn a_line_has_the_public_target_and_its_message_is_unchanged() {
    let text = filtered(LogFormat::Text, "starling::peer=debug");
    assert!(text[0].ends_with("DEBUG starling::peer::http: from starling_peer::http"), "{text:?}");
    let json = filtered(LogFormat::Json, "starling::peer=debug");
    let json: Value = serde_json::from_str(&json[0]).expect("JSON");
    assert_eq!(json["target"], "starling::peer::http");
    assert_eq!(json["message"], "from starling_peer::http");
}

#[test]
fn histograms_can_do_without_the_label_peer_and_counters_keep_it() {
    for (has_peers, labels) in [
        (true, r#"{peer="b",message="read",outcome="ok"} 1"#),
        (false, r#"{message="read",outcome="ok"} 2"#),
    ] {
        let metrics = Metrics::with_peer_histograms(has_peers);
        ["b", "c"].iter().for_each(|peer| metrics.replica_call(&node(peer), "read", "ok", 0.1));
        let text = metrics.encode();
        assert!(text.contains(&format!("starling_replica_call_seconds_count{labels}")), "{text}");
        assert!(
            text.contains(
                r#"starling_replica_calls_total{peer="c",message="read",outcome="ok"} 1"#
            ),
            "{text}"
        );
    }
}
