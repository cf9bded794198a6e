//! Connects the HTTP API to the process's metrics, logs and checkpoints.

use std::sync::Arc;
use std::time::Duration;

use super::Controls;
use super::backup::NodeCheckpoints;
use starling_api::log::LogView;
use starling_api::top::{ManySiblingsView, RatesView, TokenRatesView, TopView};
use starling_http::{Checkpoints, Load, Observer};
use starling_node::Node;
use starling_telemetry::limited::LimitedCounts;
use starling_telemetry::usage::{KeyUse, Top, Traffic, Usage};
use starling_telemetry::{AuditLog, Metrics};
use starling_types::{Bucket, Key, Limit, NodeId};

/// Records the HTTP API's events, and gives the API access to the process's controls.
pub(super) struct ProcessObserver {
    id: NodeId,
    metrics: Arc<Metrics>,
    node: Arc<Node>,
    controls: Arc<Controls>,
    usage: Arc<Usage>,
    limited: Arc<LimitedCounts>,
    checkpoints: Arc<NodeCheckpoints>,
}

impl ProcessObserver {
    pub(super) fn new(
        id: &NodeId,
        metrics: &Arc<Metrics>,
        node: &Arc<Node>,
        controls: &Arc<Controls>,
        checkpoints: &Arc<NodeCheckpoints>,
    ) -> Self {
        let usage = Arc::new(Usage::default());
        let counted = Arc::clone(&usage);
        metrics.register_samples(move || counted.samples());
        let limited = Arc::new(LimitedCounts::default());
        let counted = Arc::clone(&limited);
        metrics.register_samples(move || counted.samples());
        let logs = Arc::clone(controls);
        metrics.register_samples(move || logs.audit.iter().flat_map(AuditLog::samples).collect());
        Self {
            usage,
            limited,
            checkpoints: Arc::clone(checkpoints),
            id: id.clone(),
            metrics: Arc::clone(metrics),
            node: Arc::clone(node),
            controls: Arc::clone(controls),
        }
    }
}

impl Observer for ProcessObserver {
    fn request_finished(
        &self,
        operation: &'static str,
        level: &'static str,
        outcome: &'static str,
        seconds: f64,
    ) {
        self.metrics.request_finished(operation, level, outcome, seconds);
        self.node.request_finished(operation, outcome, Duration::from_secs_f64(seconds));
    }

    fn connection_opened(&self) {
        self.metrics.connection_opened();
    }

    fn connection_closed(&self) {
        self.metrics.connection_closed();
    }

    fn connection_refused(&self) {
        self.metrics.connection_refused();
    }

    fn access_refused(&self, is_served: bool) {
        self.metrics.access_refused(is_served);
    }

    fn limit_reached(&self, limit: Limit, token: &str, bucket: &str) {
        self.limited.count(limit, token, bucket);
    }

    fn load(&self, Load { limit, in_flight }: Load) {
        self.metrics.load(limit, in_flight);
    }

    fn metrics_text(&self) -> String {
        self.metrics.encode()
    }

    fn key_used(&self, used: &KeyUse<'_>) {
        self.usage.count(used);
    }

    fn audit_log(&self) -> Option<&AuditLog> {
        self.controls.audit.as_ref()
    }

    fn top(&self) -> TopView {
        let Top { covers, buckets, keys, tokens, siblings } = self.usage.top();
        let rate = |count: u64| count as f64 / covers.as_secs_f64();
        let rates = |bucket: &Bucket, key: Option<&Key>, traffic: &Traffic| RatesView {
            bucket: bucket.to_string(),
            key: key.map(Key::to_string),
            reads_per_second: rate(traffic.reads),
            writes_per_second: rate(traffic.writes),
            read_bytes_per_second: rate(traffic.read_bytes),
            written_bytes_per_second: rate(traffic.written_bytes),
        };
        let tokens = tokens.into_iter().map(|(token, traffic)| TokenRatesView {
            token,
            reads_per_second: rate(traffic.reads),
            writes_per_second: rate(traffic.writes),
            read_bytes_per_second: rate(traffic.read_bytes),
            written_bytes_per_second: rate(traffic.written_bytes),
        });
        let many_siblings = siblings.iter().map(|(path, count)| ManySiblingsView {
            bucket: path.bucket.to_string(),
            key: path.key.to_string(),
            siblings: *count as u64,
        });
        TopView {
            buckets: buckets.iter().map(|(bucket, traffic)| rates(bucket, None, traffic)).collect(),
            keys: keys
                .iter()
                .map(|(path, traffic)| rates(&path.bucket, Some(&path.key), traffic))
                .collect(),
            tokens: tokens.collect(),
            many_siblings: many_siblings.collect(),
            ..TopView::default()
        }
    }

    fn checkpoints(&self) -> Option<&dyn Checkpoints> {
        Some(&*self.checkpoints)
    }

    fn is_draining(&self) -> bool {
        self.controls.is_draining()
    }

    fn log(&self) -> LogView {
        let texts = self.controls.log.as_ref().map(|log| log.texts());
        let off = || ("off".to_owned(), "off".to_owned());
        let (filter, configured) =
            texts.map_or_else(off, |texts| (texts.present, texts.configured));
        LogView { node: self.id.clone(), filter, configured }
    }

    fn set_log_filter(&self, filter: Option<&str>) -> Result<(), String> {
        let log = self.controls.log.as_ref().ok_or("this process has no log")?;
        log.set(filter).map_err(|error| error.to_string())
    }
}
