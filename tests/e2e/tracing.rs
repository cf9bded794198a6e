//! One request, seen from end to end: its trace, and its id in the logs of all nodes that took part.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;

use tokio::net::TcpListener;

use crate::cluster::Cluster;
use crate::collector::{Collector, Received, hex};
use crate::http::Request;

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const CLIENT: &str = "00f067aa0ba902b7";

fn named<'a>(trace: &'a [Received], name: &str) -> Vec<&'a Received> {
    trace.iter().filter(|received| received.span.name == name).collect()
}

fn nodes(spans: &[&Received]) -> BTreeSet<String> {
    spans.iter().map(|received| received.attributes["service.instance.id"].clone()).collect()
}

/// Checks that the spans form one tree, whose root is a child of the client's span.
fn assert_one_tree(trace: &[Received]) {
    let ids: BTreeSet<&[u8]> = trace.iter().map(|received| &*received.span.span_id).collect();
    assert_eq!(ids.len(), trace.len(), "each span has an id of its own");
    for Received { span, .. } in trace {
        let is_root = hex(&span.parent_span_id) == CLIENT;
        assert_eq!(is_root, span.name.starts_with("PUT "), "{}", span.name);
        assert!(is_root || ids.contains(&*span.parent_span_id), "{} has no parent span", span.name);
        assert!(span.end_time_unix_nano >= span.start_time_unix_nano, "{}", span.name);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_put_is_one_trace_with_the_coordinator_and_all_replicas() {
    let collector = Collector::start().await;
    let cluster = Cluster::with(3, &collector.settings()).await;
    let put = |flag: &str, trace: &str| {
        Request::put("/v1/kv/traces/key?consistency=all", "value")
            .header("traceparent", format!("00-{trace}-{CLIENT}-{flag}"))
            .header("Starling-Request-Id", "order-17")
    };
    let not_sampled = TRACE.replace('4', "5");
    cluster.ask(0, put("00", &not_sampled)).await.expect(204);
    cluster.ask(0, put("01", TRACE)).await.expect(204);

    let trace = collector
        .wait(TRACE, |trace| {
            let is_root = |received: &Received| received.span.name.starts_with("PUT ");
            named(trace, "commit").len() == 3
                && named(trace, "merge").len() == 2
                && named(trace, "call merge").len() == 2
                && trace.iter().any(is_root)
        })
        .await;

    assert_one_tree(&trace);
    let [root] = named(&trace, "PUT /v1/kv/{bucket}/{key}")[..] else { panic!("{trace:#?}") };
    for (name, value) in [
        ("service.name", "starling"),
        ("service.instance.id", "node-1"),
        ("starling.node", "node-1"),
        ("starling.request_id", "order-17"),
        ("http.request.method", "PUT"),
        ("http.route", "/v1/kv/{bucket}/{key}"),
        ("http.response.status_code", "204"),
    ] {
        assert_eq!(root.attributes.get(name).map(String::as_str), Some(value), "{name}");
    }
    let merges = named(&trace, "merge");
    assert_eq!(nodes(&merges), BTreeSet::from(["node-2".to_owned(), "node-3".to_owned()]));
    assert!(merges.iter().all(|merge| merge.attributes["starling.request_id"] == "order-17"));
    assert_eq!(nodes(&named(&trace, "commit")).len(), 3);
    assert!(collector.trace(&not_sampled).is_empty(), "the client's flag says not to");
    assert!(!format!("{trace:?}").contains("traces/key"), "traces hold no keys");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarded_write_is_in_the_trace_of_its_request() {
    let collector = Collector::start().await;
    let settings = collector.settings() + "replication_factor = 1\n";
    let cluster = Cluster::with(2, &settings).await;
    // One of the two nodes holds the key, so the other one forwards.
    let mut forwards = 0;
    for node in 0..2 {
        let trace = format!("{}{node}", &TRACE[1..]);
        let put = Request::put("/v1/kv/traces/key", "value")
            .header("traceparent", format!("00-{trace}-{CLIENT}-01"));
        cluster.ask(node, put).await.expect(204);
        let is_whole = |trace: &[Received]| {
            let is_root = |received: &Received| received.span.name.starts_with("PUT ");
            let [calls, writes] = ["call write", "write"].map(|name| named(trace, name).len());
            !named(trace, "commit").is_empty() && trace.iter().any(is_root) && calls == writes
        };
        let trace = collector.wait(&trace, is_whole).await;
        assert_one_tree(&trace);
        let writes = named(&trace, "write");
        let commits = named(&trace, "commit");
        forwards += writes.len();
        assert!(nodes(&writes).is_subset(&nodes(&commits)), "the forwarding target commits");
    }
    assert_eq!(forwards, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_collector_that_does_not_answer_harms_nothing() {
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
    let address = silent.local_addr().expect("bound");
    let mut cluster = Cluster::with(1, &format!("traces.endpoint = \"http://{address}\"\n")).await;
    for i in 0..200 {
        cluster.ask(0, Request::put(format!("/v1/kv/traces/{i}"), "value")).await.expect(204);
    }
    // The collector accepts the connection, and never responds.
    let (_asked, _) = silent.accept().await.expect("a connection");
    cluster.ask(0, Request::get("/v1/kv/traces/199")).await.expect(200);
    let metrics = cluster.ask(0, Request::get("/metrics")).await.expect(200).text();
    let sent = "starling_trace_spans_total{outcome=\"sent\"} ";
    let sent = metrics.lines().find_map(|line| line.strip_prefix(sent)).expect("it is counted");
    assert_eq!(sent.parse(), Ok(0.0));
    assert!(cluster.sigterm(0).await.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_spans_are_sent_unless_the_settings_name_a_collector() {
    let other = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    other.set_nonblocking(true).expect("a socket");
    let url = format!("http://{}", other.local_addr().expect("bound"));
    let mut cluster = Cluster::planned(1, "");
    cluster.launch_under(0, &[("OTEL_EXPORTER_OTLP_ENDPOINT", Path::new(&url))]);
    cluster.wait_ready().await;
    let put = Request::put("/v1/kv/traces/key", "value")
        .header("traceparent", format!("00-{TRACE}-{CLIENT}-01"));
    cluster.ask(0, put).await.expect(204);
    assert!(!cluster.ask(0, Request::get("/metrics")).await.text().contains("trace_spans"));
    // A shutdown would flush any pending spans.
    assert!(cluster.sigterm(0).await.success());
    let asked = other.accept().map_err(|error| error.kind());
    assert_eq!(asked.map(drop), Err(std::io::ErrorKind::WouldBlock));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_service_has_the_name_that_opentelemetry_gives_it() {
    let collector = Collector::start().await;
    let mut cluster = Cluster::planned(1, &collector.settings());
    cluster.launch_under(0, &[("OTEL_SERVICE_NAME", Path::new("carts"))]);
    cluster.wait_ready().await;
    let put = Request::put("/v1/kv/traces/key", "value")
        .header("traceparent", format!("00-{TRACE}-{CLIENT}-01"));
    cluster.ask(0, put).await.expect(204);
    let trace = collector.wait(TRACE, |trace| !trace.is_empty()).await;
    assert_eq!(trace[0].attributes["service.name"], "carts");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_request_id_is_in_the_lines_of_the_coordinator_and_the_replicas() {
    for format in ["text", "json"] {
        let settings = format!("log.format = {format:?}\nlog.filter = \"info,starling=debug\"\n");
        let cluster = Cluster::with(3, &settings).await;
        let put = Request::put("/v1/kv/logs/key?consistency=all", "value")
            .header("Starling-Request-Id", "order-17");
        cluster.ask(0, put).await.expect(204);
        for node in &cluster.nodes {
            let log = node.log();
            let about = |line: &&str| match format {
                "json" => serde_json::from_str::<serde_json::Value>(line)
                    .is_ok_and(|line| line["request_id"] == "order-17"),
                _ => line.split(' ').any(|word| word == "request_id=order-17"),
            };
            let lines: Vec<&str> = log.lines().filter(about).collect();
            let expected = match node.id.as_str() {
                "node-1" => "answered",
                _ => "handling a peer's request",
            };
            assert!(lines.iter().any(|line| line.contains(expected)), "{}: {log}", node.id);
        }
    }
}
