//! Decides `GET /readyz?caught_up=true`. An orchestrator takes a ready node as the permission to stop another one.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use starling_api::cluster::{ClusterView, NodeState};

/// If all nodes are behind for this long, the probe passes. Otherwise a service would have no node, although most requests
/// may work. An election makes all nodes behind only for a moment.
const ALL_BEHIND_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct CatchingUp(Mutex<Progress>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Progress {
    #[default]
    Behind,
    AllBehindSince(Instant),
    /// Lasts until the process ends, so that a new index or bucket can't take all nodes out of a service at once.
    CaughtUp,
}

impl CatchingUp {
    pub(crate) fn has_ended(&self) -> bool {
        *self.0.lock() == Progress::CaughtUp
    }

    /// Notes the present state of the cluster, and returns whether the probe passes.
    pub(crate) fn passes_in(&self, cluster: &ClusterView) -> bool {
        let this = cluster.own_entry();
        let mut up = cluster.nodes.iter().filter(|node| node.state == NodeState::Up);
        let has_caught_up = this.is_some_and(|it| it.status.is_some() && it.why_behind().is_none());
        self.note(has_caught_up, up.all(|node| node.why_behind().is_some()))
    }

    fn note(&self, has_caught_up: bool, are_all_behind: bool) -> bool {
        let mut progress = self.0.lock();
        *progress = match *progress {
            Progress::CaughtUp => Progress::CaughtUp,
            _ if has_caught_up => Progress::CaughtUp,
            _ if !are_all_behind => Progress::Behind,
            Progress::Behind => Progress::AllBehindSince(Instant::now()),
            Progress::AllBehindSince(since) => Progress::AllBehindSince(since),
        };
        match *progress {
            Progress::Behind => false,
            Progress::AllBehindSince(since) => since.elapsed() >= ALL_BEHIND_TIMEOUT,
            Progress::CaughtUp => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_is_behind_passes_only_while_all_nodes_have_long_been_behind() {
        let probe = CatchingUp::default();
        assert!(!probe.note(false, true));
        tokio::time::advance(ALL_BEHIND_TIMEOUT).await;
        assert!(probe.note(false, true));
        assert!(!probe.note(false, false), "another node has caught up");
        assert!(!probe.note(false, true), "the time begins again");
        assert!(probe.note(true, false) && probe.has_ended());
        assert!(probe.note(false, false), "it has caught up once");
    }
}
