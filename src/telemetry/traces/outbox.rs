//! Spans on their way to the collector: a bounded queue, and the task that empties it.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{Protocol, RetryPolicy, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::resource::{EnvResourceDetector, TelemetryResourceDetector};
use opentelemetry_sdk::trace::{Span, SpanData, SpanExporter as _, SpanProcessor};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};

use super::Tracer;
use super::collector::{Answers, CollectorClient};
use crate::samples::Sample;
use starling_config::TraceSettings;
use starling_tls::trust;
use starling_types::NodeId;

/// How many spans may wait; more are dropped.
pub(super) const MAX_WAITING: usize = 16_384;

/// How many spans go in one request.
const MAX_AT_ONCE: usize = 512;

/// How long a span waits for others to fill its batch.
const GATHERING: Duration = Duration::from_secs(1);

/// How long the collector has to answer a request.
const ANSWERING: Duration = Duration::from_secs(10);

/// How long a failed export is retried.
const TRYING: Duration = Duration::from_secs(60);

/// How long the sender waits at most before it tries again.
const BETWEEN_TRIES: Duration = Duration::from_secs(2);

/// Why spans can't be sent to a collector.
#[derive(Debug, thiserror::Error)]
pub enum OutboxError {
    /// The settings of the exporter, some of which come from `OTEL_` variables, are wrong.
    #[error("{0}")]
    Exporter(#[from] opentelemetry_otlp::ExporterBuildError),
    /// The HTTP client could not be built.
    #[error("{0}")]
    Client(#[from] reqwest::Error),
}

#[derive(Debug)]
pub struct Outbox {
    queue: Arc<Queue>,
    sending: JoinHandle<()>,
}

/// The queue of finished spans.
struct Queue {
    /// `None` once the node stops.
    spans: ArcSwapOption<mpsc::Sender<SpanData>>,
    fates: Fates,
}

/// Counts of spans by outcome.
#[derive(Default)]
struct Fates {
    sent: AtomicU64,
    failed: AtomicU64,
    dropped: AtomicU64,
}

impl fmt::Debug for Queue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Queue")
    }
}

impl Outbox {
    /// Creates a node's tracer and the outbox for its spans, whose task runs on `runtime`. `None` if the settings name
    /// no collector.
    ///
    /// # Errors
    /// [`OutboxError`].
    pub fn open(
        settings: &TraceSettings,
        node: &NodeId,
        runtime: &Handle,
    ) -> Result<Option<(Tracer, Self)>, OutboxError> {
        let Some(endpoint) = &settings.endpoint else { return Ok(None) };
        let client = reqwest::Client::builder()
            .tls_backend_preconfigured(trust::nobody())
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .timeout(ANSWERING)
            .build()?;
        let answers = Arc::<Answers>::default();
        let tries =
            RetryPolicy::default().with_max_retries(usize::MAX).with_max_delay(BETWEEN_TRIES);
        let mut exporter = SpanExporter::builder()
            .with_http()
            .with_http_client(CollectorClient::new(client, Arc::clone(&answers)))
            .with_retry_policy(tries)
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(endpoint.as_str())
            .with_timeout(TRYING)
            .build()?;
        let resource = resource(settings, node);
        exporter.set_resource(&resource);
        let (spans, waiting) = mpsc::channel(MAX_WAITING);
        let spans = ArcSwapOption::from_pointee(spans);
        let queue = Arc::new(Queue { spans, fates: Fates::default() });
        let sender = Sender { waiting, exporter, queue: Arc::clone(&queue), answers };
        let outbox = Self { queue, sending: runtime.spawn(sender.run()) };
        Ok(Some((Tracer::new(settings, resource, node, &outbox), outbox)))
    }

    /// The span processor that queues finished spans.
    pub(super) fn entrance(&self) -> impl SpanProcessor + use<> {
        Entrance(Arc::clone(&self.queue))
    }

    /// A source of metrics with the counts of spans by outcome.
    pub fn samples(&self) -> impl Fn() -> Vec<Sample> + Send + Sync + use<> {
        let queue = Arc::clone(&self.queue);
        move || {
            let Fates { sent, failed, dropped } = &queue.fates;
            let fates = [("sent", sent), ("failed", failed), ("dropped", dropped)];
            let sample = |(outcome, count): (&str, &AtomicU64)| {
                let help = "Spans of traces, by whether the collector took them";
                Sample::counter("trace_spans", help, count.load(Ordering::Relaxed) as f64)
                    .with_label("outcome", outcome)
            };
            fates.map(sample).into()
        }
    }

    /// Stops accepting spans, and sends the queued ones for at most `within`.
    pub async fn close(mut self, within: Duration) {
        self.queue.spans.store(None);
        if timeout(within, &mut self.sending).await.is_err() {
            self.sending.abort();
            tracing::warn!("the collector has not taken the last spans, which are lost");
        }
    }
}

/// The attributes that describe this node to the collector. The service name comes from the first of these that is set:
/// `traces.service_name`, `OTEL_SERVICE_NAME`, or `service.name` in `OTEL_RESOURCE_ATTRIBUTES`.
fn resource(settings: &TraceSettings, node: &NodeId) -> Resource {
    let variable = std::env::var("OTEL_SERVICE_NAME").ok().filter(|name| !name.is_empty());
    let name = settings.service_name.clone().or(variable);
    let name = name.map(|name| KeyValue::new("service.name", name));
    Resource::builder_empty()
        .with_service_name("starling")
        .with_detectors(&[
            Box::new(TelemetryResourceDetector),
            Box::new(EnvResourceDetector::new()),
        ])
        .with_attributes(name)
        .with_attributes([
            KeyValue::new("service.instance.id", node.to_string()),
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
        ])
        .build()
}

/// Queues finished spans. Never blocks.
#[derive(Debug)]
struct Entrance(Arc<Queue>);

impl SpanProcessor for Entrance {
    fn on_start(&self, _: &mut Span, _: &Context) {}

    fn on_end(&self, span: SpanData) {
        let Queue { spans, fates } = &*self.0;
        let is_queued = spans.load().as_ref().is_some_and(|spans| spans.try_send(span).is_ok());
        if !is_queued {
            fates.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult {
        Ok(())
    }
}

/// The task that sends spans.
struct Sender {
    waiting: mpsc::Receiver<SpanData>,
    exporter: SpanExporter,
    queue: Arc<Queue>,
    answers: Arc<Answers>,
}

impl Sender {
    async fn run(mut self) {
        loop {
            let batch = self.gather().await;
            if batch.is_empty() {
                return;
            }
            self.send(batch).await;
        }
    }

    /// The next batch of spans. Empty once the queue is closed and drained.
    async fn gather(&mut self) -> Vec<SpanData> {
        let mut batch = Vec::with_capacity(MAX_AT_ONCE);
        let mut came = self.waiting.recv_many(&mut batch, MAX_AT_ONCE).await;
        let until = Instant::now() + GATHERING;
        while came > 0 && batch.len() < MAX_AT_ONCE {
            let room = MAX_AT_ONCE - batch.len();
            let more = timeout_at(until, self.waiting.recv_many(&mut batch, room)).await;
            came = more.unwrap_or_default();
        }
        batch
    }

    async fn send(&mut self, batch: Vec<SpanData>) {
        let spans = batch.len() as u64;
        let failed = match self.exporter.export(batch).await {
            Ok(()) => self.answers.take_rejected().min(spans),
            Err(_) => spans,
        };
        let fates = &self.queue.fates;
        fates.failed.fetch_add(failed, Ordering::Relaxed);
        fates.sent.fetch_add(spans - failed, Ordering::Relaxed);
    }
}
