//! Checks that one order of the writes explains all responses of an exact bucket.

use std::collections::HashMap;

use starling_checkers::exact::{
    Contradiction, Deed, ExactCall, ExactFault, ExactResponse, ExactStep, SeenKey, one_history,
};

use super::{Evidence, KeyUse};
use crate::history::{Item, Kind, Operation, Outcome};
use crate::report::{Anomaly, Finding};

/// Runs the full linearizability check if every write's outcome is known and the keys were listed at the end. Otherwise
/// only checks that no read has an older revision than a preceding write.
pub(super) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let has_doubts = evidence.operations.iter().any(|it| it.outcome == Outcome::Unknown);
    if has_doubts || evidence.last(Kind::LastList).is_none() {
        return evidence
            .keys
            .iter()
            .filter_map(|(key, uses)| missed_write(evidence, key, uses))
            .collect();
    }
    first_contradiction(evidence).into_iter().collect()
}

/// Finds the last read of `key` that returned an older revision than a write acknowledged before the read began.
fn missed_write<'a>(evidence: &Evidence<'a>, key: &str, uses: &[KeyUse<'a>]) -> Option<Finding> {
    let may_be_deleted =
        uses.iter().any(|it| it.operation.may_have_written() && it.values.is_empty());
    let mut writes: Vec<&KeyUse> = uses.iter().filter(|it| it.is_acknowledged()).collect();
    writes.sort_by_key(|write| write.operation.ended_us);
    let mut reads = uses.iter().rev().filter(|it| it.operation.is_fresh_read());
    reads.find_map(|read| {
        let write = writes[..writes.partition_point(|write| write.precedes(read))].last()?;
        let is_explained =
            read.revision >= write.revision || (read.values.is_empty() && may_be_deleted);
        let anomaly = if read.operation.kind == Kind::LastList {
            Anomaly::LostWrite
        } else {
            Anomaly::StaleRead
        };
        (!is_explained)
            .then(|| evidence.finding(anomaly, Some(key), [write.operation, read.operation]))
    })
}

fn first_contradiction(evidence: &Evidence<'_>) -> Option<Finding> {
    let all = || evidence.operations.iter().copied().filter(|it| it.outcome != Outcome::Failed);
    let lists = all().filter(|operation| operation.kind == Kind::LastList);
    let operations: Vec<&Operation> = all().filter(|it| it.is_load()).chain(lists).collect();
    let mut numbers = Numbers::default();
    let calls: Vec<ExactCall> =
        operations.iter().map(|operation| numbers.call(operation)).collect();
    let Contradiction { fault, key, calls } = one_history(&calls, |_| false).err()?;

    let found: Vec<&Operation> = calls.iter().map(|at| operations[*at]).collect();
    let anomaly = match (fault, &found[..]) {
        (ExactFault::MissedWrite, [.., read]) if read.kind == Kind::LastList => Anomaly::LostWrite,
        (ExactFault::MissedWrite, [_, _]) => Anomaly::StaleRead,
        (ExactFault::MissedWrite, _) => Anomaly::WentBack,
        _ => Anomaly::WrongOrder,
    };
    Some(evidence.finding(anomaly, key.as_deref(), found))
}

/// Maps each distinct value to an integer, because the checker works on integers.
#[derive(Default)]
struct Numbers<'a>(HashMap<&'a [String], u64>);

impl<'a> Numbers<'a> {
    fn seen(&mut self, item: &'a Item) -> SeenKey {
        let next = self.0.len() as u64;
        let value = (!item.values.is_empty()).then(|| *self.0.entry(&item.values).or_insert(next));
        SeenKey { revision: item.revision, value }
    }

    fn call(&mut self, operation: &'a Operation) -> ExactCall {
        let items = &operation.items;
        let seen: Vec<SeenKey> = items.iter().map(|item| self.seen(item)).collect();
        let steps = items.iter().zip(&seen).map(|(item, seen)| ExactStep {
            key: item.key.clone(),
            deed: match operation.kind {
                Kind::Write => seen.value.map_or(Deed::Delete, Deed::Put),
                _ => Deed::Get,
            },
            condition: item.if_revision.map(|revision| (revision > 0).then_some(revision)),
        });
        let steps: Vec<ExactStep> = steps.collect();
        let response = match (operation.kind, operation.outcome) {
            (Kind::LastList, _) => {
                ExactResponse::Listed("", items.iter().map(|it| it.key.clone()).zip(seen).collect())
            }
            (Kind::ReadAtOne, _) => ExactResponse::Stale(seen.first().copied().unwrap_or_default()),
            (_, Outcome::Refused) => {
                ExactResponse::Refused((0..items.len()).filter(|at| items[*at].refused).collect())
            }
            _ => ExactResponse::Done(seen),
        };
        let begun = operation.begun_us;
        ExactCall { begun, ended: operation.ended_us.max(begun.saturating_add(1)), steps, response }
    }
}
