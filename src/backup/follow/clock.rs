//! The clock that dates a follower's marks. It is monotonic, and anchored on the time of most nodes.

use std::cell::Cell;
use std::time::Duration;

use anyhow::Context as _;

use chrono::{DateTime, TimeDelta, Utc};
use tokio::time::Instant;

use starling_admin::node_clock::NodeClock;
use starling_admin::progress::Progress;
use starling_api::cluster::ClusterView;
use starling_types::dates;

/// Clocks that are closer count as equal.
const MARGIN: Duration = Duration::from_millis(100);

/// The cluster notices a node's wrong clock within this time.
const NOTICED_WITHIN: Duration = Duration::from_secs(30);

/// The time in a response of `GET /v1/cluster`.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReportedTime {
    time: DateTime<Utc>,
    asked: Instant,
}

impl ReportedTime {
    /// Corrects the time if the view says how far the node's clock is from the others.
    pub(super) fn of(view: &ClusterView, asked: Instant) -> anyhow::Result<Self> {
        let time = dates::parse(&view.time).context("the node's time can't be read")?;
        let own = view.nodes.iter().find(|node| node.id == view.this_node);
        // A node that the others outvote reports their time already.
        let is_corrected = view.nodes.len() > 2;
        let ahead_ms = own
            .and_then(|node| node.status.as_ref()?.clock_ahead_ms)
            .filter(|_| !is_corrected)
            .unwrap_or_default();
        Ok(Self { time: time - TimeDelta::milliseconds(ahead_ms), asked })
    }

    /// Whether a clock has shown this time since the request began.
    pub(super) fn agrees_with(self, clock: NodeClock) -> bool {
        (clock.now() - self.asked.elapsed() - MARGIN..clock.now() + MARGIN).contains(&self.time)
    }

    /// Call it right after the response.
    pub(super) fn clock(self, progress: &Progress) -> NodeClock {
        NodeClock::of_response(self.time, self.asked.elapsed(), progress)
    }
}

pub(super) struct MarkClock {
    clock: Cell<NodeClock>,
    /// When a node last confirmed it.
    confirmed: Cell<Instant>,
    progress: Progress,
}

impl MarkClock {
    pub(super) fn new(clock: NodeClock, progress: &Progress) -> Self {
        Self {
            clock: Cell::new(clock),
            confirmed: Cell::new(Instant::now()),
            progress: progress.clone(),
        }
    }

    pub(super) const fn get(&self) -> NodeClock {
        self.clock.get()
    }

    /// Adopts another time at once if this machine has it too. Otherwise one node's clock may have jumped, so it waits.
    pub(super) fn compare(&self, reported: ReportedTime) {
        if !reported.agrees_with(self.get()) {
            if !reported.agrees_with(NodeClock::local())
                && self.confirmed.get().elapsed() < NOTICED_WITHIN
            {
                return;
            }
            self.clock.set(reported.clock(&self.progress));
        }
        self.confirmed.set(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn view_at(time: DateTime<Utc>, states: &[&str], noticed_ms: Option<i64>) -> ClusterView {
        let time = dates::shortest_rfc3339(time);
        let mut view = ClusterView { time, ..crate::tests::cluster_view(states) };
        let status = json!({
            "age_seconds": 0, "started": "", "disk_bytes": 0, "takes_writes": true, "incomplete_partitions": 0, "damaged_keys": 0,
            "alarms": [], "hints": 0, "hint_bytes": 0, "oldest_proof_seconds": 0, "overloaded": false, "latency_ms": {},
            "requests": {"reads": 0, "writes": 0, "refused": 0, "failed": 0}, "clock_ahead_ms": noticed_ms,
            "behind_in": [], "indexing": [], "unreached": [],
        });
        view.nodes[0].status = serde_json::from_value(status).unwrap();
        view
    }

    fn hour_ahead(noticed_ms: Option<i64>) -> ReportedTime {
        let view = view_at(Utc::now() + TimeDelta::hours(1), &["up"], noticed_ms);
        ReportedTime::of(&view, Instant::now()).unwrap()
    }

    #[test]
    fn the_time_of_an_outvoted_node_is_not_corrected_twice() {
        let time = DateTime::UNIX_EPOCH + TimeDelta::hours(1);
        let view = view_at(time, &["up"; 3], Some(4_000));
        assert_eq!(ReportedTime::of(&view, Instant::now()).unwrap().time, time);
    }

    #[tokio::test(start_paused = true)]
    async fn marks_follow_the_clocks_of_most_nodes() {
        let clock = MarkClock::new(
            NodeClock::local(),
            &(std::sync::Arc::new(starling_admin::progress::Unobserved) as _),
        );
        for (noticed_ms, is_adopted) in [(None, false), (Some(3_600_000), false), (None, true)] {
            clock.compare(hour_ahead(noticed_ms));
            assert_eq!((clock.get().now() - Utc::now()).num_minutes() > 30, is_adopted);
            tokio::time::advance(NOTICED_WITHIN).await;
        }
    }
}
