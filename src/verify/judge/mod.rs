//! Judges a history by the promises of the manual. Each file checks one kind of promise.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::figures;
use crate::history::{History, Item, Kind, Operation, Outcome, RunFacts};
use crate::report::{Anomaly, Finding, NodeFigures, Report, Verdict, WorkloadFigures};
use crate::workloads::{BucketKind, SITE_WORKLOADS, WORKLOADS, Workload};

mod exact;
mod followers;
pub(crate) mod indexes;
pub(crate) mod registers;
pub(crate) mod sessions;
mod sites;
#[cfg(test)]
mod tests;
mod values;

/// The verdict "sound" requires this many successful reads, and this many acknowledged writes, in each workload.
const ENOUGH: u64 = 10;

/// How many findings of one anomaly in one workload a report shows.
const EXAMPLES: usize = 2;

/// The operations of one workload.
pub(crate) struct Evidence<'a> {
    workload: &'static Workload,
    /// In the order in which they began.
    pub operations: Vec<&'a Operation>,
    /// The operations grouped by key. Final listings, follower copies and site copies appear under every key, because
    /// omitting a key says that it has no value.
    pub keys: BTreeMap<&'a str, Vec<KeyUse<'a>>>,
}

/// An operation, with the values that it read or wrote for one key.
#[derive(Clone, Copy)]
pub(crate) struct KeyUse<'a> {
    pub operation: &'a Operation,
    pub values: &'a [String],
    pub revision: u64,
}

/// Judges a history. With `expects_fresh`, plain reads at consistency level `one` are judged like reads at `quorum`.
pub fn judge(history: &History, expects_fresh: bool) -> Report {
    let mut operations = Cow::from(&history.operations);
    if expects_fresh {
        let weak = operations.to_mut().iter_mut().filter(|it| it.is_weak_read());
        weak.for_each(|read| read.kind = Kind::Read);
    }
    let mut findings = Vec::new();
    let mut doubts = Vec::new();
    let mut workloads = Vec::new();
    for name in &history.run.workloads {
        let Some(workload) = WORKLOADS.iter().chain(SITE_WORKLOADS).find(|it| it.name == name)
        else {
            doubts.push(format!("this release does not know the workload {name}"));
            continue;
        };
        let figures = figures::of_workload(history, workload);
        let (found, doubted) = if history.run.sites.is_empty() {
            let evidence = Evidence::of(workload, &operations);
            (evidence.findings(), Vec::from_iter(evidence.doubt(&figures)))
        } else {
            sites::check(&history.run.sites, workload, &operations)
        };
        findings.extend(found);
        doubts.extend(doubted.iter().map(|doubt| format!("in the workload {name}, {doubt}")));
        workloads.push(figures);
    }
    if workloads.is_empty() {
        doubts.push("the history has no workload".into());
    }
    if history.run.unsettled_keys > 0 {
        doubts.push(
            "the replicas of some keys did not agree in time, or could not be compared".into(),
        );
    }
    let nodes: Vec<_> =
        history.run.nodes.iter().map(|node| figures::of_node(history, node)).collect();
    let (anomalies, findings) = count_and_choose(findings);
    let (verdict, summary) = summarise(&anomalies, &doubts, &workloads);
    Report {
        verdict,
        summary,
        anomalies,
        findings,
        doubts,
        notes: notes(&history.run, &operations, &nodes),
        repaired_by_reads: history.run.repaired_by_reads,
        seconds: history.run.duration_us as f64 / 1e6,
        workloads,
        nodes,
        errors: figures::errors(history),
    }
}

/// Counts the findings of each anomaly, and keeps the first few.
fn count_and_choose(mut findings: Vec<Finding>) -> (BTreeMap<Anomaly, usize>, Vec<Finding>) {
    findings.sort_by_key(|it| (it.anomaly, it.operations.first().map(|first| first.begun_us)));
    let mut counts = BTreeMap::new();
    let mut shown = BTreeMap::new();
    findings.retain(|finding| {
        *counts.entry(finding.anomaly).or_default() += 1;
        let examples = shown.entry((finding.anomaly, finding.workload.clone())).or_insert(0);
        *examples += 1;
        *examples <= EXAMPLES
    });
    (counts, findings)
}

fn summarise(
    anomalies: &BTreeMap<Anomaly, usize>,
    doubts: &[String],
    workloads: &[WorkloadFigures],
) -> (Verdict, String) {
    let succeeded: u64 = workloads.iter().map(|it| it.reads + it.writes + it.refused).sum();
    match (anomalies.keys().next(), doubts.first()) {
        (Some(worst), _) => {
            let count: usize = anomalies.values().sum();
            let all =
                if count == 1 { "1 finding".into() } else { format!("{count} findings in all") };
            (Verdict::Anomaly, format!("Anomaly: {} ({all}).", worst.describe()))
        }
        (None, Some(doubt)) => (Verdict::NotProved, format!("Not proved: {doubt}.")),
        (None, None) => {
            (Verdict::Sound, format!("Sound: no anomaly in {succeeded} successful operations."))
        }
    }
}

fn notes(run: &RunFacts, operations: &[Operation], nodes: &[NodeFigures]) -> Vec<String> {
    let useless = nodes.iter().filter(|node| node.failed == node.requests);
    let mut notes: Vec<String> =
        useless.map(|it| format!("No request through {} succeeded.", it.node)).collect();
    if run.resets > 0 {
        notes.push(format!("Follower resets, not counting the initial ones: {}.", run.resets));
    }
    if operations.iter().any(Operation::is_weak_read) {
        notes.push("Reads at `one` may be stale. --expect-fresh reports those that are.".into());
    }
    if !run.not_compared.is_empty() {
        let nodes = Vec::from_iter(run.not_compared.iter().map(String::as_str)).join(", ");
        notes.push(format!(
            "Replicas on {nodes} were down or incomplete, and were not all compared. Writes in doubt may still arrive there, and leave keys behind."
        ));
    }
    if run.repaired_by_reads > 0 {
        let keys = run.repaired_by_reads;
        notes.push(format!("The replicas of {keys} keys agreed only after a read at `all`."));
    }
    if let Some(reason) = &run.left_behind {
        let RunFacts { prefix, bucket, .. } = run;
        notes.push(match run.sites.is_empty() {
            true => format!(
                "Keys under {prefix} may be left in the buckets. A later run deletes them once they are a day old. The cause: {reason}."
            ),
            false => format!(
                "The buckets {bucket} and {bucket}-documents may be left. At each site, set their sites to none, and drop them. The cause: {reason}."
            ),
        });
    }
    notes
}

impl<'a> Evidence<'a> {
    fn of(workload: &'static Workload, all: &'a [Operation]) -> Self {
        let mut operations: Vec<_> = all.iter().filter(|it| it.workload == workload.name).collect();
        operations.sort_by_key(|operation| operation.begun_us);
        let items = operations.iter().flat_map(|operation| &operation.items);
        let mut keys: BTreeMap<&str, Vec<KeyUse>> =
            items.map(|item| (item.key.as_str(), Vec::new())).collect();
        for operation in operations.iter().filter(|operation| operation.kind != Kind::Replicas) {
            let items = operation
                .items
                .iter()
                .map(|item| (item.key.as_str(), (&item.values[..], item.revision)));
            let mut named: BTreeMap<&str, (&[String], u64)> = items.collect();
            if matches!(operation.kind, Kind::LastList | Kind::FollowerCopy | Kind::SiteCopy) {
                for key in keys.keys() {
                    named.entry(key).or_default();
                }
            }
            for (key, (values, revision)) in named {
                keys.entry(key).or_default().push(KeyUse { operation, values, revision });
            }
        }
        Self { workload, operations, keys }
    }

    /// The last operation of a kind.
    fn last(&self, kind: Kind) -> Option<&'a Operation> {
        self.operations.iter().rev().copied().find(|operation| operation.kind == kind)
    }

    fn findings(&self) -> Vec<Finding> {
        let replicas = self.operations.iter().filter(|operation| operation.kind == Kind::Replicas);
        let replicas = replicas.map(|operation| {
            let key = operation.items.first().map(|item| item.key.as_str());
            self.finding(Anomaly::ReplicasDiffer, key, [*operation])
        });
        let mut findings: Vec<Finding> = replicas.collect();
        // Skip this check for documents: their values result from merged edits, so no single write matches them.
        if self.workload.bucket != BucketKind::Documents {
            findings.extend(values::check(self));
        }
        findings.extend(followers::check(self));
        if self.workload.is_exact() {
            findings.extend(exact::check(self));
        }
        findings.extend((self.workload.check)(self));
        findings
    }

    /// Returns a reason for the verdict "not proved", if the workload produced too little evidence.
    fn doubt(&self, figures: &WorkloadFigures) -> Option<String> {
        let WorkloadFigures { reads, writes, unknown, .. } = figures;
        if *reads.min(writes) < ENOUGH {
            Some(format!(
                "too few operations succeeded (reads: {reads}, writes: {writes}, needed: {ENOUGH} of each)"
            ))
        } else if self.workload.is_exact() && *unknown > 0 {
            Some(format!("writes still had an unknown outcome at the end ({unknown})"))
        } else if self.last(Kind::LastList).is_none() {
            Some("the keys could not be listed at the end".into())
        } else if self.last(Kind::FollowerCopy).is_none() {
            Some("the follower did not catch up".into())
        } else if self.workload.has_sessions() {
            sessions::doubt(self)
        } else {
            self.workload.bucket.has_indexes().then(|| indexes::doubt(self)).flatten()
        }
    }

    /// Creates a finding in this workload. If `key` is given, other keys are removed from the operations.
    pub(crate) fn finding(
        &self,
        anomaly: Anomaly,
        key: Option<&str>,
        operations: impl IntoIterator<Item = &'a Operation>,
    ) -> Finding {
        let narrowed = operations.into_iter().map(|operation| {
            let is_shown = |item: &&Item| key.is_none_or(|key| item.key == key);
            let mut items: Vec<Item> = operation.items.iter().filter(is_shown).cloned().collect();
            if items.is_empty() {
                items = match (key, operation.kind) {
                    (Some(key), Kind::LastList | Kind::FollowerCopy | Kind::SiteCopy) => {
                        vec![Item { key: key.into(), ..Item::default() }]
                    }
                    _ => operation.items.clone(),
                };
            }
            let workload = operation.workload.clone();
            let attempts = operation.attempts.clone();
            Operation { workload, items, attempts, page: operation.page.clone(), ..*operation }
        });
        let mut operations: Vec<Operation> = narrowed.collect();
        operations.sort_by_key(|operation| operation.begun_us);
        Finding {
            anomaly,
            workload: self.workload.name.into(),
            key: key.map(str::to_owned),
            detail: None,
            operations,
        }
    }
}

impl KeyUse<'_> {
    pub(crate) fn is_acknowledged(&self) -> bool {
        self.operation.kind == Kind::Write && self.operation.outcome == Outcome::Ok
    }

    /// Whether it is a write that names this value as replaced.
    pub(crate) fn replaces(&self, value: &String) -> bool {
        self.operation.items.iter().any(|item| item.replaces.contains(value))
    }

    /// Whether this operation ended before `other` began.
    pub(crate) const fn precedes(&self, other: &Self) -> bool {
        self.operation.ended_us < other.operation.begun_us
    }
}

/// Maps each written value of a key to the write that produced it.
fn writes_by_value<'a>(uses: &[KeyUse<'a>]) -> BTreeMap<&'a String, KeyUse<'a>> {
    let writes = uses.iter().filter(|it| it.operation.kind == Kind::Write);
    writes.filter_map(|write| Some((write.values.first()?, *write))).collect()
}
