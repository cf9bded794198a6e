//! An exact bucket has one history.

use std::collections::HashMap;

use starling_checkers::exact::{
    Contradiction, Deed, ExactCall, ExactFault, ExactResponse, ExactStep, SeenKey, one_history,
};

use super::Evidence;
use crate::history::{Item, Kind, Operation, Outcome};
use crate::report::{Anomaly, Finding};

/// Returns the first contradiction. Without the outcome of every write, nothing can be checked.
pub(super) fn check(evidence: &Evidence<'_>) -> Option<Finding> {
    let load = evidence.operations.iter().copied().filter(|operation| operation.is_load());
    let mut operations: Vec<&Operation> = load.filter(|it| it.outcome != Outcome::Failed).collect();
    if operations.iter().any(|operation| operation.outcome == Outcome::Unknown) {
        return None;
    }
    operations.push(evidence.last(Kind::LastList)?);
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

/// Gives each value a number, as the checker needs it.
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
