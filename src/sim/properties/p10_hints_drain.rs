//! P10: a hint is stored for each write that a replica missed. `phases.rs` checks that the hints are delivered after
//! the faults end.

use crate::evidence::Violation;
use crate::observer::Observer;

pub(super) const NAME: &str = "P10 hints drain";

pub(super) fn check(observer: &Observer, violations: &mut Vec<Violation>) {
    violations.extend(observer.skipped_hints().into_iter().map(|text| Violation::new(NAME, text)));
}
