//! A node's health, as that node has last stated it (correctness, section 21, rule 1).

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use starling_peer::messages::{HealthNotice, Resource};

#[derive(Debug, Default)]
pub struct StatedHealth {
    notice: Mutex<HealthNotice>,
    /// Follows `notice`, so that requests take no lock in a healthy cluster.
    is_sick: AtomicBool,
}

impl StatedHealth {
    #[inline]
    pub fn is_sick(&self) -> bool {
        self.is_sick.load(Ordering::SeqCst)
    }

    /// The resource that makes the node sick.
    #[inline]
    pub fn slow(&self) -> Option<Resource> {
        if self.is_sick() { self.notice().slow } else { None }
    }

    pub fn notice(&self) -> HealthNotice {
        *self.notice.lock()
    }

    /// Keeps a notice, unless a later one is known. True if the node has thereby stepped aside or returned.
    pub fn adopt(&self, notice: HealthNotice) -> bool {
        let mut known = self.notice.lock();
        if notice.start == known.start && notice.number <= known.number {
            return false;
        }
        *known = notice;
        let is_sick = notice.slow.is_some();
        self.is_sick.swap(is_sick, Ordering::SeqCst) != is_sick
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_notice_does_not_undo_a_return_and_a_restart_counts_from_zero() {
        let health = StatedHealth::default();
        let sick = HealthNotice { start: 7, number: 1, slow: Some(Resource::Network) };
        assert!(health.adopt(sick));
        assert!(health.adopt(HealthNotice { number: 2, slow: None, ..sick }));
        assert!(!health.adopt(sick) && !health.is_sick());
        assert!(health.adopt(HealthNotice { start: 3, ..sick }) && health.is_sick());
    }
}
