//! The HTTP client for the collector. It logs failed attempts and rejected spans, which the exporter does not report.

use std::error::Error;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceResponse;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::time::Instant;

use super::outbox::MAX_WAITING;

/// How many characters of a collector's message are logged.
const LONGEST_MESSAGE: usize = 500;

/// The minimum interval between logged collector messages. Skipping repeated messages is not enough, because messages
/// may differ only in a number.
const BETWEEN_MESSAGES: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub(super) struct CollectorClient {
    http: reqwest::Client,
    answers: Arc<Answers>,
}

/// Tracks the collector's responses.
#[derive(Debug, Default)]
pub(super) struct Answers {
    /// Whether the last try failed.
    is_failing: AtomicBool,
    /// The number of rejected spans that the metrics don't include yet.
    rejected: AtomicU64,
    /// The last message that was logged, and when.
    message: Mutex<Option<(String, Instant)>>,
}

impl CollectorClient {
    pub(super) fn new(http: reqwest::Client, answers: Arc<Answers>) -> Self {
        Self { http, answers }
    }
}

#[async_trait]
impl HttpClient for CollectorClient {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let outcome = self.http.send_bytes(request).await;
        match &outcome {
            Ok(response) if response.status().is_success() => self.answers.took(response.body()),
            Ok(response) => self.answers.failed(response.status()),
            Err(error) => self.answers.failed(root_cause(&**error)),
        }
        outcome
    }
}

impl Answers {
    /// How many spans of the last request were rejected.
    pub(super) fn take_rejected(&self) -> u64 {
        self.rejected.swap(0, Ordering::Relaxed)
    }

    /// Logs only the first of consecutive failures.
    fn failed(&self, reason: impl Display) {
        if !self.is_failing.swap(true, Ordering::Relaxed) {
            tracing::warn!(%reason, "the collector accepts no traces; up to {MAX_WAITING} spans wait for it");
        }
    }

    fn took(&self, body: &[u8]) {
        if self.is_failing.swap(false, Ordering::Relaxed) {
            tracing::info!("the collector accepts traces again");
        }
        let answer = ExportTraceServiceResponse::decode(body).unwrap_or_default();
        let Some(partial) = answer.partial_success else { return };
        let rejected = partial.rejected_spans.max(0).cast_unsigned();
        self.rejected.store(rejected, Ordering::Relaxed);
        let message: String = partial.error_message.chars().take(LONGEST_MESSAGE).collect();
        if self.is_news(&message) {
            tracing::warn!(said = ?message, rejected, "the collector rejected spans or sent a warning");
        }
    }

    /// Whether to log a message: it has to differ from the last logged one, and `BETWEEN_MESSAGES` must have passed.
    fn is_news(&self, message: &str) -> bool {
        let mut last = self.message.lock();
        let is_known = last
            .as_ref()
            .is_some_and(|(last, since)| last == message || since.elapsed() < BETWEEN_MESSAGES);
        if message.is_empty() || is_known {
            return false;
        }
        *last = Some((message.to_owned(), Instant::now()));
        true
    }
}

/// The innermost error: the others only say that a request failed.
fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause
}
