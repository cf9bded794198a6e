//! The metrics of a follower, and their HTTP server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{Response, StatusCode};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::events::Side;
use starling_admin::node_clock::NodeClock;
use starling_types::Bucket;

const LONGEST_CONNECTION: Duration = Duration::from_secs(10);
const MOST_CONNECTIONS: usize = 32;

#[derive(Clone)]
pub(super) struct FollowerMetrics {
    clock: NodeClock,
    /// The latest stored moment of each bucket by that clock. Without one, the time at which the bucket was found.
    latest_ms: Arc<Mutex<BTreeMap<Bucket, u64>>>,
    buckets: Gauge,
    failures: Family<[(&'static str, &'static str); 1], Counter>,
}

impl FollowerMetrics {
    /// Creates the metrics. With an address, serves them until the process ends.
    pub(super) async fn serve(address: Option<&str>) -> anyhow::Result<Self> {
        let (latest_ms, buckets, failures) = Default::default();
        let metrics = Self { clock: NodeClock::local(), latest_ms, buckets, failures };
        // A counter has to exist before its first failure, or Prometheus sees no increase.
        drop([Side::Cluster, Side::Target].map(|side| metrics.failures_of(side)));
        if let Some(address) = address {
            let listener = TcpListener::bind(address).await;
            tokio::spawn(
                metrics.clone().accept(
                    listener.with_context(|| format!("can't listen at --metrics {address}"))?,
                ),
            );
        }
        Ok(metrics)
    }

    fn failures_of(&self, side: Side) -> Counter {
        self.failures
            .get_or_create(&[("side", if side == Side::Cluster { "cluster" } else { "target" })])
            .clone()
    }

    pub(super) fn count_failure(&self, side: Side) {
        self.failures_of(side).inc();
    }

    /// Sets the number of all buckets, and those whose histories this follower is responsible for.
    pub(super) fn set_buckets(&self, count: usize, own: &BTreeSet<&Bucket>) {
        self.buckets.set(count as i64);
        let mut latest_ms = self.latest_ms.lock();
        let now_ms = self.clock.now_ms();
        latest_ms.retain(|bucket, _| own.contains(bucket));
        for bucket in own {
            latest_ms.entry((*bucket).clone()).or_insert(now_ms);
        }
    }

    /// Notes the age of a bucket's latest moment in the target.
    pub(super) fn set_age(&self, bucket: &Bucket, age_ms: u64) {
        self.latest_ms.lock().insert(bucket.clone(), self.clock.now_ms().saturating_sub(age_ms));
    }

    pub(super) fn ages_ms(&self) -> BTreeMap<Bucket, u64> {
        let now_ms = self.clock.now_ms();
        self.latest_ms
            .lock()
            .iter()
            .map(|(bucket, ms)| (bucket.clone(), now_ms.saturating_sub(*ms)))
            .collect()
    }

    fn encode(&self) -> String {
        let behind = Family::<[(&str, String); 1], Gauge>::default();
        for (bucket, age_ms) in self.ages_ms() {
            let seconds = age_ms / 1_000;
            behind.get_or_create(&[("bucket", bucket.to_string())]).set(seconds as i64);
        }
        let mut registry = Registry::with_prefix("starling_history");
        let mut text = String::new();
        registry.register(
            "behind_seconds",
            "The age of the latest moment that can be restored",
            behind,
        );
        registry.register(
            "buckets",
            "The buckets that this recorder follows or waits for",
            self.buckets.clone(),
        );
        registry.register(
            "failures",
            "Failed attempts to read from the cluster or to use the target",
            self.failures.clone(),
        );
        encode_registry(&mut text, &registry).expect("a string takes any text");
        starling_telemetry::to_prometheus_text(&text)
    }

    fn respond(&self, path: &str) -> http::Result<Response<String>> {
        match path {
            "/metrics" => Response::builder()
                .header(CACHE_CONTROL, "no-store")
                .header(CONTENT_TYPE, starling_telemetry::metrics::CONTENT_TYPE)
                .body(self.encode()),
            _ => Response::builder()
                .status(StatusCode::NOT_FOUND)
                .body("a recorder serves only /metrics\n".into()),
        }
    }

    async fn accept(self, listener: TcpListener) {
        let mut connections = JoinSet::new();
        loop {
            if connections.len() == MOST_CONNECTIONS {
                connections.join_next().await;
            }
            let Ok((socket, _)) = listener.accept().await else {
                sleep(super::TICK).await;
                continue;
            };
            let metrics = self.clone();
            let service = service_fn(move |request| {
                std::future::ready(metrics.respond(request.uri().path()))
            });
            let connection = http1::Builder::new()
                .keep_alive(false)
                .serve_connection(TokioIo::new(socket), service);
            connections.spawn(timeout(LONGEST_CONNECTION, connection));
        }
    }
}
