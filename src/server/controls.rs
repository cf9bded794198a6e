//! The process state that signals and operators change at runtime. It survives when a node's store is reopened.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use starling_config::Settings;
use starling_node::{Node, Phase};
use starling_telemetry::AuditLog;
use starling_telemetry::tracing::LogFilter;

const QUORUM_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct Controls {
    is_draining: AtomicBool,
    node: Mutex<Weak<Node>>,
    /// `None` in a process that has no log.
    pub(super) log: Option<LogFilter>,
    /// `None`: writes are not logged.
    pub(super) audit: Option<AuditLog>,
}

impl Controls {
    /// The controls of a process with these logs.
    pub fn new(log: LogFilter, audit: Option<AuditLog>) -> Self {
        Self { log: Some(log), audit, ..Self::default() }
    }

    pub(super) fn attach(&self, node: &Arc<Node>) {
        *self.node.lock() = Arc::downgrade(node);
    }

    /// Waits while a stop of the node would cost a quorum.
    pub async fn until_node_may_stop(&self) {
        let mut logged = String::new();
        while let Some(reason) = self.claim_stop().await {
            if reason != logged {
                // Our image has `kill` only in the shell.
                let pid = std::process::id();
                tracing::warn!(
                    reason,
                    "the stop waits, because shutdown_keeps_quorum is on; to stop the node now, run \
                     `sh -c 'kill -INT {pid}'` on its machine or in its container"
                );
                logged = reason;
            }
            sleep(QUORUM_CHECK_INTERVAL).await;
        }
    }

    /// Does not hold the node between attempts, so that its store can be reopened.
    async fn claim_stop(&self) -> Option<String> {
        let node = self.node.lock().upgrade()?;
        node.claim_stop().await
    }

    /// Whether the node has yet to serve its first request since its store was opened.
    pub fn is_starting(&self) -> bool {
        let node = self.node.lock().upgrade();
        node.is_none_or(|node| matches!(*node.phase().borrow(), Phase::Starting(_)))
    }

    /// From now on `/readyz` returns 503. Requests are still served.
    pub fn begin_draining(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Relaxed)
    }

    /// Reopens the audit log, and applies `log.filter`. `None`: the settings could not be read.
    pub fn reload(&self, settings: Option<&Settings>) {
        self.audit.iter().for_each(AuditLog::reopen);
        let Some((log, settings)) = self.log.as_ref().zip(settings) else { return };
        let filter = &settings.log.filter;
        match log.configure(filter) {
            Ok(()) => tracing::info!(filter, "reloaded log.filter"),
            Err(error) => {
                tracing::error!(%error, "could not reload log.filter; keeping the current filter")
            }
        }
    }
}
