//! P10: a write that a replica did not take is kept for it. That hints drain is checked in
//! `phases.rs`, after the end of all faults.

use crate::evidence::Violation;
use crate::observer::Observer;

pub(super) const NAME: &str = "P10 hints drain";

pub(super) fn check(observer: &Observer, violations: &mut Vec<Violation>) {
    violations.extend(observer.skipped_hints().into_iter().map(|text| Violation::new(NAME, text)));
}
