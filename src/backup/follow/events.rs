//! The log of a follower.

use std::time::Duration;

use tokio::time::Instant;

use super::metrics::FollowerMetrics;

use starling_admin::errors::in_one_line;

use starling_types::Bucket;

/// How often a lasting failure is logged.
const REPEAT_EVERY: Duration = Duration::from_secs(300);

/// A shorter failure of the cluster is not logged: another node usually responds.
const FAILOVER: Duration = Duration::from_secs(3);

/// One line of the log.
pub struct Event<'a> {
    /// A name for programs, such as `gap`.
    pub name: &'a str,
    pub bucket: Option<&'a Bucket>,
    pub message: &'a str,
}

pub type EventLog = Box<dyn Fn(Event<'_>)>;

pub(super) struct Events {
    pub log: EventLog,
    pub metrics: FollowerMetrics,
}

impl Events {
    pub(super) fn tell(&self, name: &str, bucket: Option<&Bucket>, message: &str) {
        (self.log)(Event { name, bucket, message });
    }
}

/// The place of a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Cluster,
    Target,
}

/// Counts the failures of a step that is repeated, and logs when they begin and end.
pub(super) struct Trouble<'a> {
    events: &'a Events,
    side: Side,
    bucket: Option<&'a Bucket>,
    /// When a failure is logged next; `None` while the step works.
    due: Option<Instant>,
    has_told: bool,
}

impl<'a> Trouble<'a> {
    pub(super) const fn new(events: &'a Events, side: Side, bucket: Option<&'a Bucket>) -> Self {
        Self { events, side, bucket, due: None, has_told: false }
    }

    pub(super) const fn is_failing(&self) -> bool {
        self.due.is_some()
    }

    pub(super) fn check<T>(&mut self, outcome: anyhow::Result<T>) -> Option<T> {
        if let Err(error) = &outcome {
            self.events.metrics.count_failure(self.side);
            let now = Instant::now();
            let grace = if self.side == Side::Cluster { FAILOVER } else { Duration::ZERO };
            if now >= *self.due.get_or_insert(now + grace) {
                self.events.tell(
                    "failing",
                    self.bucket,
                    &format!("{}; still trying", in_one_line(error)),
                );
                self.due = Some(now + REPEAT_EVERY);
                self.has_told = true;
            }
        } else if self.due.take().is_some() && std::mem::take(&mut self.has_told) {
            let news = if self.side == Side::Cluster {
                "the nodes respond again"
            } else {
                "the target works again"
            };
            self.events.tell("recovered", self.bucket, news);
        }
        outcome.ok()
    }
}
