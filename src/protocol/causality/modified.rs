//! A key's last-modified date, in whole seconds as in HTTP.
//!
//! A client may make a write conditional on the date that it read (`If-Unmodified-Since`). So no later update may have
//! that date, even within the same second. A version that replaces one from the same second is therefore dated a second
//! later. Readers see that date only once its second has begun. Until then they see the actual second of the write. A
//! write that is conditional on this earlier date fails, even if nothing has changed.

use super::version::VersionHead;
use starling_types::HlcStamp;

/// The date of a key's last change, in seconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Modified {
    /// The date shown to readers. Every later update has a greater `dated_s`.
    pub shown_s: u64,
    /// The date that conditions are compared with.
    pub dated_s: u64,
}

impl Modified {
    /// The latest of the given dates.
    pub(super) fn latest(changes: impl Iterator<Item = Self>) -> Option<Self> {
        changes.reduce(|one, other| Self {
            shown_s: one.shown_s.max(other.shown_s),
            dated_s: one.dated_s.max(other.dated_s),
        })
    }

    /// This date, some seconds later. Readers see the later date once its second has begun.
    pub(super) fn postponed(self, by_s: u64, now_ms: u64) -> Self {
        let dated_s = self.dated_s + by_s;
        let has_begun = dated_s <= now_ms / 1_000;
        Self { shown_s: if has_begun { dated_s } else { self.shown_s }, dated_s }
    }
}

impl VersionHead {
    /// This version's date as seen at `now_ms`, in ms since 1970.
    pub fn modified(&self, now_ms: u64) -> Modified {
        if (self.has_expired(now_ms) || self.is_expired_value()) && !self.is_deletion() {
            let dated_s = self.expires_ms / 1_000 + 1;
            return Modified { shown_s: dated_s, dated_s };
        }
        let second = self.stamp.wall_ms() / 1_000;
        let dated_s = dated_s(self.stamp);
        let has_begun = dated_s <= now_ms / 1_000;
        Modified { shown_s: if has_begun { dated_s } else { second }, dated_s }
    }
}

/// The last-modified date of a version with this stamp. An odd logical counter is a flag that adds one second.
fn dated_s(stamp: HlcStamp) -> u64 {
    stamp.wall_ms() / 1_000 + u64::from(stamp.logical() % 2)
}

/// Whether a version with this stamp must be dated a second later, given the previous date `before_s`.
pub(super) fn is_dated_later(stamp: HlcStamp, before_s: u64) -> bool {
    before_s >= stamp.wall_ms() / 1_000
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{any, proptest};

    use super::*;
    use crate::causality::{Content, Context, Hlc, Liveness, New, Record, Value};
    use starling_types::ActorId;

    proptest! {
        /// Writes and reads a key at random times. A write conditional on any date that was shown must fail after the
        /// next update.
        #[test]
        fn no_later_change_has_a_date_that_was_shown(
            steps in vec((any::<bool>(), 0u64..1_500, 0u64..2_000), 1..40),
        ) {
            let mut clock = Hlc::default();
            let mut record = Record::default();
            let mut now_ms = 5_000;
            let mut shown_s = 0;
            for (is_write, wait_ms, life_ms) in steps {
                now_ms += wait_ms;
                if is_write {
                    let before_s = record.modified(now_ms).map(|modified| modified.dated_s);
                    let content = Content::Value(Value::default());
                    // Some values expire.
                    let expires_ms = if life_ms < 500 { now_ms + life_ms + 1 } else { 0 };
                    let new = New { expires_ms, ..New::from(content) };
                    let seen = record.context().clone();
                    let stamp = clock.tick_after(now_ms, before_s);
                    record.update(&seen, new, stamp, ActorId::new(1), 0);
                    let dated_s = record.modified(now_ms).expect("it was written").dated_s;
                    assert!(dated_s > shown_s, "{dated_s} is not after {shown_s}");
                } else if let Some(modified) = record.modified(now_ms) {
                    if record.heads().any(|head| head.has_expired(now_ms)) {
                        assert!(modified.dated_s > shown_s, "expiry is a change, too");
                    } else {
                        assert!(modified.shown_s <= now_ms / 1_000);
                        shown_s = modified.shown_s;
                    }
                }
            }
        }
    }

    #[test]
    fn an_earlier_write_that_wins_over_a_touch_changes_the_date() {
        let at = |second: u64| HlcStamp::new(second * 1_000, 0);
        let mut record = Record::default();
        let touch = New { value_stamp: Some(at(1)), ..New::from(Content::Value(Value::default())) };
        record.update(&Context::empty(), touch, at(5), ActorId::new(1), 0);
        assert_eq!(record.modified(9_000), Some(Modified { shown_s: 5, dated_s: 5 }));
        record.update(&Context::empty(), Content::Tombstone, at(2), ActorId::new(2), 0);
        assert_eq!(record.modified(5_500), Some(Modified { shown_s: 5, dated_s: 6 }));
        assert_eq!(record.modified(9_000), Some(Modified { shown_s: 6, dated_s: 6 }));
    }

    #[test]
    fn a_value_that_was_written_once_in_its_second_keeps_its_date() {
        let mut record = Record::default();
        let stamp = Hlc::default().tick_after(7_200, None);
        record.update(&Context::empty(), Content::Tombstone, stamp, ActorId::new(1), 0);
        for now_ms in [7_300, 9_000] {
            assert_eq!(record.modified(now_ms), Some(Modified { shown_s: 7, dated_s: 7 }));
        }
        assert_eq!(Record::default().modified(9_000), None);
    }
}
