//! Statistics of a history. Attempts with a deliberately short timeout are left out.

use std::collections::BTreeMap;

use crate::history::{Attempt, History, Kind, Operation, Outcome};
use crate::report::{NodeFigures, WorkloadFigures};
use crate::workloads::{BucketKind, WORKLOADS, Workload};

impl History {
    /// The requests of the workloads, each with its operation.
    pub fn requests(&self) -> impl Iterator<Item = (&Operation, &Attempt)> {
        let load = self.operations.iter().filter(|operation| operation.is_load());
        let all =
            load.flat_map(|operation| operation.attempts.iter().map(move |it| (operation, it)));
        all.filter(|(_, attempt)| !attempt.hurried)
    }
}

impl Attempt {
    pub const fn latency_us(&self) -> u64 {
        self.ended_us.saturating_sub(self.begun_us)
    }
}

pub(crate) fn of_workload(history: &History, workload: &Workload) -> WorkloadFigures {
    let is_its = |operation: &Operation| operation.workload == workload.name && operation.is_load();
    let name = workload.name.into();
    let exact = workload.is_exact();
    let documents = workload.bucket == BucketKind::Documents;
    let mut figures = WorkloadFigures { name, exact, documents, ..WorkloadFigures::default() };
    for operation in history.operations.iter().filter(|operation| is_its(operation)) {
        *match operation.outcome {
            Outcome::Ok if operation.kind == Kind::Write => &mut figures.writes,
            Outcome::Ok => &mut figures.reads,
            Outcome::Refused => &mut figures.refused,
            Outcome::Failed => &mut figures.failed,
            Outcome::Unknown => &mut figures.unknown,
        } += 1;
    }
    let done = history.requests().filter(|(operation, it)| is_its(operation) && it.error.is_none());
    let mut latencies: Vec<u64> = done.map(|(_, attempt)| attempt.latency_us()).collect();
    latencies.sort_unstable();
    let percentile = |percent: usize| {
        latencies.get(latencies.len() * percent / 100).map_or(0.0, |us| *us as f64 / 1e3)
    };
    WorkloadFigures { p50_ms: percentile(50), p99_ms: percentile(99), ..figures }
}

pub(crate) fn of_node(history: &History, node: &str) -> NodeFigures {
    let requests: Vec<_> = history.requests().filter(|(_, attempt)| attempt.node == node).collect();
    let is_exact = |operation: &Operation| {
        WORKLOADS.iter().any(|workload| workload.is_exact() && workload.name == operation.workload)
    };
    // Measure reads and writes separately, so that successful reads don't hide a write outage. Exclude sessions, which
    // often need no quorum.
    let outage = |exact: bool| {
        let of_kind = [false, true].map(|is_write| {
            let chosen = requests.iter().filter(|(operation, _)| {
                operation.guarantee.is_none()
                    && is_exact(operation) == exact
                    && (operation.kind == Kind::Write) == is_write
            });
            longest_outage_us(chosen.map(|(_, attempt)| *attempt), history.run.duration_us)
        });
        of_kind[0].max(of_kind[1]) as f64 / 1e6
    };
    NodeFigures {
        node: node.into(),
        requests: requests.len() as u64,
        failed: requests.iter().filter(|(_, attempt)| attempt.error.is_some()).count() as u64,
        ordinary_outage_seconds: outage(false),
        exact_outage_seconds: outage(true),
    }
}

/// The longest time from the start of a request to the next success of any request. If no success follows, the outage
/// lasts until `end_us`.
fn longest_outage_us<'a>(attempts: impl Iterator<Item = &'a Attempt> + Clone, end_us: u64) -> u64 {
    let succeeded = attempts.clone().filter(|attempt| attempt.error.is_none());
    let mut successes: Vec<u64> = succeeded.map(|attempt| attempt.ended_us).collect();
    successes.sort_unstable();
    let waits = attempts.map(|attempt| {
        let next = successes.get(successes.partition_point(|ended| *ended < attempt.begun_us));
        next.copied().unwrap_or(end_us).saturating_sub(attempt.begun_us)
    });
    waits.max().unwrap_or(0)
}

pub(crate) fn errors(history: &History) -> BTreeMap<String, u64> {
    let mut errors = BTreeMap::new();
    for error in history.requests().filter_map(|(_, attempt)| attempt.error.as_ref()) {
        *errors.entry(error.clone()).or_default() += 1;
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outage(attempts: &[(u64, u64, bool)]) -> u64 {
        let attempts = attempts.iter().map(|&(begun_us, ended_us, is_done)| {
            let error = (!is_done).then(String::new);
            Attempt { node: String::new(), begun_us, ended_us, error, hurried: false }
        });
        longest_outage_us(attempts.collect::<Vec<_>>().iter(), 100)
    }

    #[test]
    fn an_outage_lasts_from_the_first_failure_to_the_next_success() {
        assert_eq!(outage(&[(0, 1, true), (10, 11, false), (20, 21, false), (30, 32, true)]), 22);
        assert_eq!(outage(&[(0, 1, true), (60, 61, false)]), 40, "until the end");
        assert_eq!(outage(&[(0, 9, true)]), 9, "a request that waits");
        assert_eq!(outage(&[(0, 1, true), (90, 91, true)]), 1, "idle time is not an outage");
    }
}
