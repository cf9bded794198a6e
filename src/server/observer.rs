//! The process around the node, as the HTTP API sees it.

use std::sync::Arc;
use std::time::Duration;

use super::Controls;
use crate::api::log::LogView;
use crate::http::{Load, Observer};
use crate::node::Node;
use crate::telemetry::Metrics;
use crate::types::NodeId;

/// Records what the HTTP API reports, and gives it access to the process's controls.
pub(super) struct ProcessObserver {
    id: NodeId,
    metrics: Arc<Metrics>,
    node: Arc<Node>,
    controls: Arc<Controls>,
}

impl ProcessObserver {
    pub(super) fn new(
        id: &NodeId,
        metrics: &Arc<Metrics>,
        node: &Arc<Node>,
        controls: &Arc<Controls>,
    ) -> Self {
        Self {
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

    fn load(&self, Load { limit, in_flight }: Load) {
        self.metrics.load(limit, in_flight);
    }

    fn metrics_text(&self) -> String {
        self.metrics.encode()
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
