//! Orders the stops of nodes with `shutdown_keeps_quorum`. `needed.rs` decides whether a node may stop.
//!
//! A node announces that it is stopping, and only then reads the statuses of the others. So of two nodes that try at the
//! same time, at least one sees the other, and withdraws.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Overview, ReportedStatus};
use crate::view::{ClusterView, NodeState};
use starling_peer::messages::StopStage;
use starling_types::NodeId;

/// The longest wait for the status of a peer that the stop's rule counts on. That peer may have announced its own stop.
/// The wait is limited, because the silence may be due to this node or its link.
const SILENCE_PATIENCE: Duration = Duration::from_secs(10);

/// The longest random pause after a withdrawal. Without it, two nodes could withdraw for each other in every attempt.
const MAX_BACKOFF_MS: u64 = 500;

#[derive(Clone, Copy)]
pub(super) struct RequestedStop {
    at: Instant,
    stage: StopStage,
}

impl Overview {
    /// Announces this node's stop. If the stop has to wait, withdraws the announcement and returns the reason.
    pub(crate) async fn claim_stop(&self, unready: Option<String>) -> Option<String> {
        let requested_at = self.announce_stop(StopStage::Stopping);
        let reason = self.why_stop_waits(unready, requested_at).await?;
        self.announce_stop(StopStage::Waiting);
        sleep(Duration::from_millis(self.runtime.random.u64() % MAX_BACKOFF_MS)).await;
        Some(reason)
    }

    /// Sets the stage that peers see. Returns the time when the stop was first requested.
    pub(crate) fn announce_stop(&self, stage: StopStage) -> Instant {
        let mut stop = self.stop.lock();
        let at = stop.map_or_else(Instant::now, |stop| stop.at);
        *stop = Some(RequestedStop { at, stage });
        at
    }

    /// The stage for this node's status.
    pub(super) fn stop_stage(&self) -> Option<StopStage> {
        self.stop.lock().map(|stop| stop.stage)
    }

    async fn why_stop_waits(
        &self,
        unready: Option<String>,
        requested_at: Instant,
    ) -> Option<String> {
        // A status from before the announcement proves nothing.
        *self.asked.lock().await = None;
        let asked_at = Instant::now();
        let view = self.cluster_view(unready).await.ok()?;
        let own = view.own_entry()?;
        let layout = self.layout.get()?;
        let reported = self.all_reported(&layout);
        let stage_of = |id: &NodeId| reported.get(id)?.status.stop;
        let is_cluster_stopping = running_peers(&view).all(|id| stage_of(id).is_some());
        if is_cluster_stopping {
            return None;
        }
        if let Some(reason) = view.why_needed(own) {
            return Some(reason);
        }
        if requested_at.elapsed() >= SILENCE_PATIENCE {
            return None;
        }
        let silent = running_peers(&view).find(|id| !has_responded(&reported, id, asked_at))?;
        Some(format!("{} can't stop while {silent} does not respond", own.id))
    }
}

/// The other members that are not known to be down.
fn running_peers(view: &ClusterView) -> impl Iterator<Item = &NodeId> {
    let running = view.members().filter(|node| node.state != NodeState::Down);
    running.map(|node| &node.id).filter(|id| **id != view.this_node)
}

fn has_responded(reported: &BTreeMap<NodeId, ReportedStatus>, id: &NodeId, since: Instant) -> bool {
    reported.get(id).is_some_and(|status| status.at >= since)
}
