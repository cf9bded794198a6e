//! Judges each site as a cluster of its own, and compares the sites.
//!
//! When judging one site, each write at another site is treated as a slow local write that ends when this site has
//! caught up. This lets the single-cluster checks run unchanged.

use super::Evidence;
use crate::figures;
use crate::history::{History, Kind, Operation, SiteFacts};
use crate::report::{Anomaly, Finding};
use crate::workloads::Workload;

/// Returns the findings of one workload, and any reasons for the verdict "not proved".
pub(super) fn check(
    sites: &[SiteFacts],
    workload: &'static Workload,
    operations: &[Operation],
) -> (Vec<Finding>, Vec<String>) {
    let all = Evidence::of(workload, operations);
    let mut findings = differences(&all);
    let mut doubts = Vec::new();
    for (site, facts) in (1..).zip(sites) {
        let (own, foreign): (Vec<&Operation>, Vec<_>) =
            all.operations.iter().partition(|it| it.site == Some(site));
        let mut view =
            History { operations: own.into_iter().cloned().collect(), ..History::default() };
        let figures = figures::of_workload(&view, workload);
        let ended_us = facts.caught_up_us.unwrap_or(u64::MAX);
        let writes = foreign.into_iter().filter(|it| it.kind == Kind::Write);
        view.operations.extend(writes.map(|write| Operation { ended_us, ..write.clone() }));

        let evidence = Evidence::of(workload, &view.operations);
        findings.extend(evidence.findings().into_iter().map(with_true_ends));
        let doubt = if facts.caught_up_us.is_none() {
            Some("the writes of the other sites did not arrive in time".into())
        } else if evidence.last(Kind::SiteCopy).is_none() {
            Some("the keys could not be compared with those of the other sites".into())
        } else {
            evidence.doubt(&figures)
        };
        doubts.extend(doubt.map(|doubt| format!("at site {site}, {doubt}")));
    }
    (findings, doubts)
}

fn with_true_ends(mut finding: Finding) -> Finding {
    for operation in &mut finding.operations {
        operation.ended_us = operation.attempts.last().map_or(operation.ended_us, |it| it.ended_us);
    }
    finding
}

fn differences(all: &Evidence<'_>) -> Vec<Finding> {
    let found = all.keys.iter().filter_map(|(key, uses)| {
        let mut copies = uses.iter().filter(|it| it.operation.kind == Kind::SiteCopy);
        let first = copies.next()?;
        let other = copies.find(|it| it.values != first.values)?;
        Some(all.finding(Anomaly::SitesDiffer, Some(key), [first.operation, other.operation]))
    });
    found.collect()
}
