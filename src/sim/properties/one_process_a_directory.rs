//! Of two processes on copies of one data directory, the later one ends. No other start ends for
//! that reason. If the later one could not find the earlier one, that one stops serving when it is back.

use crate::evidence::Violation;
use crate::observer::Observer;

pub(super) fn check(observer: &Observer, violations: &mut Vec<Violation>) {
    let broken = observer.miscounted_processes().into_iter();
    violations.extend(broken.map(|text| Violation::new("one process a directory", text)));
}
