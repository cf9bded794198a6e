//! If two processes run on copies of one data directory, the later one exits. No other process exits as a duplicate. If
//! the earlier process was unreachable at that time, it stops serving when it returns.

use crate::evidence::Violation;
use crate::observer::Observer;

pub(super) fn check(observer: &Observer, violations: &mut Vec<Violation>) {
    let broken = observer.miscounted_processes().into_iter();
    violations.extend(broken.map(|text| Violation::new("one process a directory", text)));
}
