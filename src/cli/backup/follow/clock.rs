//! The clock that dates a follower's marks. It is monotonic, and anchored on the time of most nodes.

use std::cell::Cell;
use std::time::Duration;

use anyhow::Context as _;
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::time::Instant;

use crate::node_clock::NodeClock;

/// Clocks that are closer count as equal.
const MARGIN: Duration = Duration::from_millis(100);

/// The cluster notices a node's wrong clock within this time.
const NOTICED_WITHIN: Duration = Duration::from_secs(30);

/// The time in a response of `GET /v1/cluster`.
#[derive(Clone, Copy, Debug)]
pub struct ReportedTime {
    time: OffsetDateTime,
    asked: Instant,
}

impl ReportedTime {
    /// Corrects the time if the view says how far the node's clock is from the others.
    pub fn of(view: &Value, asked: Instant) -> anyhow::Result<Self> {
        let time =
            view["time"].as_str().and_then(|time| OffsetDateTime::parse(time, &Rfc3339).ok());
        let time = time.context("the node does not report its time: upgrade it")?;
        let own = view["nodes"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|node| node["id"] == view["this_node"]);
        let ahead_ms =
            own.and_then(|node| node["status"]["clock_ahead_ms"].as_i64()).unwrap_or_default();
        Ok(Self { time: time - time::Duration::milliseconds(ahead_ms), asked })
    }

    /// Whether a clock has shown this time since the request began.
    pub fn agrees_with(self, clock: NodeClock) -> bool {
        (clock.now() - self.asked.elapsed() - MARGIN..clock.now() + MARGIN).contains(&self.time)
    }

    /// Call it right after the response.
    pub fn clock(self) -> NodeClock {
        NodeClock::of_response(self.time, self.asked.elapsed())
    }
}

pub struct MarkClock {
    clock: Cell<NodeClock>,
    /// When a node last confirmed it.
    confirmed: Cell<Instant>,
}

impl MarkClock {
    pub fn new(clock: NodeClock) -> Self {
        Self { clock: Cell::new(clock), confirmed: Cell::new(Instant::now()) }
    }

    pub const fn get(&self) -> NodeClock {
        self.clock.get()
    }

    /// Adopts another time at once if this machine has it too. Otherwise one node's clock may have jumped, so it waits.
    pub fn compare(&self, reported: ReportedTime) {
        if !reported.agrees_with(self.get()) {
            if !reported.agrees_with(NodeClock::local())
                && self.confirmed.get().elapsed() < NOTICED_WITHIN
            {
                return;
            }
            self.clock.set(reported.clock());
        }
        self.confirmed.set(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn hour_ahead(noticed_ms: Option<u64>) -> ReportedTime {
        let time = (OffsetDateTime::now_utc() + time::Duration::HOUR).format(&Rfc3339).unwrap();
        let view = json!({"time": time, "this_node": "a", "nodes": [{"id": "a", "status": {"clock_ahead_ms": noticed_ms}}]});
        ReportedTime::of(&view, Instant::now()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn marks_follow_the_clocks_of_most_nodes() {
        let clock = MarkClock::new(NodeClock::local());
        for (noticed_ms, is_adopted) in [(None, false), (Some(3_600_000), false), (None, true)] {
            clock.compare(hour_ahead(noticed_ms));
            assert_eq!(
                (clock.get().now() - OffsetDateTime::now_utc()).whole_minutes() > 30,
                is_adopted
            );
            tokio::time::advance(NOTICED_WITHIN).await;
        }
    }
}
