//! Only one process may serve as a given node:
//!
//! - If a second process starts on a copy of the data directory, the second process exits.
//! - If the first process is unreachable at that time, the second one takes over. The first process then stops serving
//!   when it returns.
//! - No other process exits as a duplicate.

use crate::evidence::Violation;
use crate::observer::Observer;

pub(super) fn check(observer: &Observer, violations: &mut Vec<Violation>) {
    let broken = observer.miscounted_processes().into_iter();
    violations.extend(broken.map(|text| Violation::new("one process a directory", text)));
}
