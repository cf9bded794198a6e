//! The alarms that this node has raised lately.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::disk::alarms::LASTING_ALARMS;
use crate::disk::files::{LOST_FILE, STANDING_ALARMS};
use starling_telemetry::Metrics;

/// Every kind of alarm, except the [`STANDING_ALARMS`].
const KINDS: [&str; 18] = [
    "corrupt-hint",
    "corrupt-record",
    "failed-batch",
    "foreign-node",
    "forked-state",
    "keys-set-aside",
    "lost-deletions",
    LOST_FILE,
    "lost-hints",
    "lost-history",
    "malformed-record",
    "members-differ",
    "no-common-version",
    "one-dot-two-values",
    "read-failed",
    "sole-copy-restored",
    "task-panicked",
    "wrong-tree",
];

/// How long an alarm stays in the status. The period starts when a status request first sees the alarm, so that it
/// can't expire unseen.
const REPORTED_FOR: Duration = Duration::from_hours(1);

type Reported = BTreeMap<&'static str, (u64, Option<Instant>)>;

#[derive(Debug, Default)]
pub(super) struct Alarms {
    /// How often each kind was raised, and until when that is reported. `None` means no end.
    reported: Mutex<Reported>,
}

impl Alarms {
    /// Registers every kind in the metrics at startup: an alert rule can't see an increase of a series that did not
    /// exist.
    pub(super) fn new(metrics: &Metrics) -> Self {
        for kind in KINDS.into_iter().chain(STANDING_ALARMS) {
            metrics.alarms(kind);
        }
        Self::default()
    }

    /// The kinds that were raised lately.
    pub(super) fn lately(&self, metrics: &Metrics) -> Vec<String> {
        still_reported(&mut self.reported.lock(), metrics)
    }

    /// Returns the kinds that were raised lately. They are no longer reported, until they are raised again.
    pub(super) fn acknowledge(&self, metrics: &Metrics) -> Vec<String> {
        let mut reported = self.reported.lock();
        let kinds = still_reported(&mut reported, metrics);
        reported.values_mut().for_each(|(_, until)| *until = Some(Instant::now()));
        kinds
    }
}

fn still_reported(reported: &mut Reported, metrics: &Metrics) -> Vec<String> {
    let now = Instant::now();
    for kind in KINDS {
        let count = metrics.alarms(kind);
        if count > reported.get(kind).map_or(0, |(before, _)| *before) {
            reported.insert(
                kind,
                (count, (!LASTING_ALARMS.contains(&kind)).then(|| now + REPORTED_FOR)),
            );
        }
    }
    let recent = reported.iter().filter(|(_, (_, until))| until.is_none_or(|until| now < until));
    recent.map(|(kind, _)| (*kind).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_alarm_is_reported_for_an_hour_each_time_it_is_raised() {
        let metrics = Metrics::new();
        let alarms = Alarms::new(&metrics);
        assert!(metrics.encode().contains(r#"starling_alarms_total{kind="wrong-tree"} 0"#));
        assert!(alarms.lately(&metrics).is_empty());
        for _ in 0..2 {
            metrics.alarm("wrong-tree");
            assert_eq!(alarms.lately(&metrics), ["wrong-tree"]);
            tokio::time::advance(REPORTED_FOR).await;
            assert!(alarms.lately(&metrics).is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_acknowledged_alarm_returns_only_if_it_is_raised_again() {
        let metrics = Metrics::new();
        let alarms = Alarms::new(&metrics);
        for _ in 0..2 {
            metrics.alarm("read-failed");
            assert_eq!(alarms.acknowledge(&metrics), ["read-failed"]);
            assert!(alarms.lately(&metrics).is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lost_deletions_are_reported_until_they_are_acknowledged() {
        let metrics = Metrics::new();
        let alarms = Alarms::new(&metrics);
        metrics.alarm("lost-deletions");
        assert_eq!(alarms.lately(&metrics), ["lost-deletions"]);
        tokio::time::advance(24 * REPORTED_FOR).await;
        assert_eq!(alarms.acknowledge(&metrics), ["lost-deletions"]);
        assert!(alarms.lately(&metrics).is_empty());
    }

    /// Collects the alarm kinds that the source files in a folder raise.
    fn raised(folder: &Path, found: &mut Vec<String>) {
        for entry in fs::read_dir(folder).expect("readable") {
            let path = entry.expect("readable").path();
            if path.is_dir() {
                raised(&path, found);
            } else {
                let text = fs::read_to_string(&path).expect("readable");
                let calls = [".metrics.alarm(\"", ".lasting_alarm(\""];
                let kinds = calls.into_iter().flat_map(|call| text.split(call).skip(1));
                found.extend(kinds.filter_map(|rest| rest.split('"').next()).map(str::to_owned));
            }
        }
    }

    #[test]
    fn all_kinds_are_known() {
        let mut found = vec![LOST_FILE.to_owned()];
        raised(Path::new(env!("CARGO_MANIFEST_DIR")), &mut found);
        found.sort();
        found.dedup();
        assert_eq!(found, KINDS);
    }
}
