//! Checks that every value read comes from a write, and that this write was not reported as refused or not applied.

use super::{Evidence, writes_by_value};
use crate::history::Kind;
use crate::report::{Anomaly, Finding};

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let found = evidence.keys.iter().filter_map(|(key, uses)| {
        let writes = writes_by_value(uses);
        let reads = uses.iter().filter(|it| it.operation.kind != Kind::Write);
        let mut shown =
            reads.flat_map(|read| read.values.iter().map(|value| (read.operation, value)));
        shown.find_map(|(read, value)| match writes.get(value).map(|write| write.operation) {
            None => Some(evidence.finding(Anomaly::UnknownValue, Some(key), [read])),
            Some(write) if write.begun_us > read.ended_us => {
                Some(evidence.finding(Anomaly::UnknownValue, Some(key), [read, write]))
            }
            Some(write) if write.may_have_written() => None,
            Some(write) => {
                Some(evidence.finding(Anomaly::FailedWriteShown, Some(key), [write, read]))
            }
        })
    });
    found.collect()
}
