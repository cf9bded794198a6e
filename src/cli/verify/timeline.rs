//! The requests of a history, second by second.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;

use starling_load::report::{Latency, Point};
use starling_verify::History;
use starling_verify::history::Attempt;

/// One point for each second of the workloads. A request counts for the second in which it was sent.
pub(super) fn points(history: &History) -> anyhow::Result<Vec<Point>> {
    let mut seconds: BTreeMap<u64, Vec<&Attempt>> = BTreeMap::new();
    for (_, attempt) in history.requests() {
        seconds.entry(attempt.begun_us / 1_000_000).or_default().push(attempt);
    }
    let whole_seconds = (history.run.duration_us / 1_000_000).clamp(1, super::LONGEST.as_secs());
    let points = (0..whole_seconds).map(|second| {
        let attempts = seconds.remove(&second).unwrap_or_default();
        let mut nanoseconds = Histogram::<u64>::new(3)?;
        for attempt in &attempts {
            nanoseconds.record(attempt.latency_us().saturating_mul(1_000))?;
        }
        let failed = attempts.iter().filter(|attempt| attempt.error.is_some()).count();
        Ok(Point {
            start_seconds: second as f64,
            per_second: (attempts.len() - failed) as f64,
            failed_per_second: failed as f64,
            latency: Latency::of(&nanoseconds),
        })
    });
    points.collect()
}
