use std::collections::HashMap;
use std::num::NonZeroU128;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::post;
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceResponse,
};
use prost::Message as _;
use tokio::net::TcpListener;
use tokio::runtime::Handle;

use super::outbox::MAX_WAITING;
use super::{Outbox, Tracer};
use crate::Scope;
use starling_config::TraceSettings;
use starling_types::NodeId;

const CLIENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7";

/// A tracer whose collector takes connections and never answers.
async fn tracer(share: f64) -> (Tracer, Outbox, TcpListener) {
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let (tracer, outbox) = tracer_for(&silent, share);
    (tracer, outbox, silent)
}

fn tracer_for(collector: &TcpListener, share: f64) -> (Tracer, Outbox) {
    let url = format!("http://{}", collector.local_addr().expect("bound"));
    let endpoint = Some(url.parse().expect("a URL"));
    let settings = TraceSettings { endpoint, share, service_name: None };
    let node = NodeId::new("a").expect("valid");
    let opened = Outbox::open(&settings, &node, &Handle::current()).expect("no wrong settings");
    opened.expect("there is a collector")
}

fn count(outbox: &Outbox, outcome: &str) -> f64 {
    let samples = outbox.samples()();
    let sample = samples.iter().find(|sample| sample.labels[0].1 == outcome);
    sample.expect("it is counted").value
}

type Headers = HashMap<String, String>;

fn headers(flags: &str) -> Headers {
    Headers::from([("traceparent".to_owned(), format!("{CLIENT}-{flags}"))])
}

#[tokio::test]
async fn traceparent_decides_sampling_and_otherwise_the_configured_share() {
    for (share, without) in [(0.0, false), (1.0, true)] {
        let (tracer, _outbox, _silent) = tracer(share).await;
        let is_traced = |headers: &Headers| tracer.begin_request("/", headers).is_some();
        assert!(is_traced(&headers("01")), "{share}");
        assert!(!is_traced(&headers("00")), "{share}");
        assert_eq!(is_traced(&Headers::new()), without, "{share}");
        assert_eq!(is_traced(&headers("no flags")), without, "{share}");
    }
}

#[tokio::test]
async fn work_for_a_traced_request_continues_its_trace() {
    let (tracer, _outbox, _silent) = tracer(0.0).await;
    let request = tracer.begin_request("/", &headers("01")).expect("sampled");
    let peer = NodeId::new("b").expect("valid");
    let call = || Scope::begin_span(|branch| branch.call("merge", &peer)).map(|call| call.parent());
    let inside = Scope::new(None, Some(&request)).run(async { call() }).await;
    let inside = inside.flatten().expect("it is traced");
    let trace = u128::from_str_radix(&CLIENT[3..35], 16).expect("digits");
    assert_eq!(NonZeroU128::new(trace), Some(inside.trace));
    assert_ne!(Some(inside.span), request.parent().map(|parent| parent.span));
    assert_eq!(call(), None, "outside of requests");
    assert_eq!(Scope::default().run(async { call() }).await, None, "in an untraced request");
}

#[tokio::test]
async fn spans_beyond_the_queue_are_dropped_and_counted() {
    let (tracer, outbox, _silent) = tracer(1.0).await;
    // The loop never yields, so the sender task can't drain the queue.
    for _ in 0..MAX_WAITING + 7 {
        drop(tracer.begin_request("/", &Headers::new()));
    }
    assert_eq!(count(&outbox, "dropped"), 7.0);
}

#[tokio::test]
async fn spans_wait_while_the_collector_is_down_and_rejected_ones_count_as_failed() {
    /// More failures than the exporter's default retries would cover.
    const AWAY: usize = 4;
    let partial = ExportTracePartialSuccess { rejected_spans: 2, error_message: "too old".into() };
    let answer = ExportTraceServiceResponse { partial_success: Some(partial) }.encode_to_vec();
    let asked = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&asked);
    let take = post(move || async move {
        match counter.fetch_add(1, Ordering::SeqCst) {
            AWAY.. => (StatusCode::OK, answer),
            _ => (StatusCode::SERVICE_UNAVAILABLE, Vec::new()),
        }
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let (tracer, outbox) = tracer_for(&listener, 1.0);
    let collector = axum::serve(listener, Router::new().route("/v1/traces", take)).into_future();
    let collector = tokio::spawn(collector);
    for _ in 0..5 {
        drop(tracer.begin_request("/", &Headers::new()));
    }
    let counts = outbox.samples();
    outbox.close(Duration::from_secs(30)).await;
    collector.abort();
    let counts: Vec<f64> = counts().iter().map(|sample| sample.value).collect();
    assert_eq!(counts, [3.0, 2.0, 0.0], "sent, failed, dropped");
    assert_eq!(asked.load(Ordering::SeqCst), AWAY + 1);
}
