//! A node's health, as that node has last stated it (correctness, section 21, rule 1).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use starling_peer::messages::{DiskRoom, HealthNotice, Resource};

/// How long a disk counts as full after its node has said so. A full node says so once a second.
const FULL_FOR: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct StatedHealth {
    notice: Mutex<HealthNotice>,
    /// Follows `notice`, so that requests take no lock in a healthy cluster.
    is_sick: AtomicBool,
    /// The last statement of a full disk, with its time.
    full: Mutex<Option<(DiskRoom, Instant)>>,
    /// Follows `full`, as `is_sick` follows `notice`.
    may_be_full: AtomicBool,
}

impl StatedHealth {
    #[inline]
    pub(crate) fn is_sick(&self) -> bool {
        self.is_sick.load(Ordering::SeqCst)
    }

    /// The resource that makes the node sick.
    #[inline]
    pub(crate) fn slow(&self) -> Option<Resource> {
        if self.is_sick() { self.notice().slow } else { None }
    }

    pub(crate) fn notice(&self) -> HealthNotice {
        *self.notice.lock()
    }

    /// The free space that the node has last announced.
    #[inline]
    pub(crate) fn room(&self) -> DiskRoom {
        let full = self.may_be_full.load(Ordering::Relaxed).then(|| *self.full.lock()).flatten();
        full.filter(|(_, at)| at.elapsed() < FULL_FOR).map_or(DiskRoom::ForValues, |(room, _)| room)
    }

    pub(crate) fn note_room(&self, room: DiskRoom) {
        let mut full = self.full.lock();
        *full = (room != DiskRoom::ForValues).then(|| (room, Instant::now()));
        self.may_be_full.store(full.is_some(), Ordering::Relaxed);
    }

    /// Keeps a notice, unless a later one is known. True if the node has thereby stepped aside or returned.
    pub(crate) fn adopt(&self, notice: HealthNotice) -> bool {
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
