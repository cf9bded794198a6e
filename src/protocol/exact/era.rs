//! Eras keep a restored bucket from giving out a revision or an ETag twice (correctness, section 12, rule 13).
//!
//! A rollback of all disks can't be detected, so every leader assumes that one happened. Before its first command it
//! begins an *era*, with a random salt for ETags and with revisions derived from its clock.

use serde::{Deserialize, Serialize};

/// No era begins above this revision, so revisions stay below 2^53 whatever a clock says.
pub const MOST_FIRST_REVISION: u64 = (1 << 53) - (1 << 50);

/// The time by which a [`ReceiptClock`] advances, in ms.
pub const CLOCK_STEP_MS: u64 = 10 * 60 * 1_000;

/// How many past eras are remembered while all members are in contact with the leader.
const REMEMBERED_ERAS: usize = 8;

/// How many past eras are remembered while a member is out of contact. When that member returns, a divergence between
/// it and the leader can be detected only if both remember a common era.
const MAX_ERAS: usize = 1_000;

/// The command that begins an era.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct NewEra {
    /// A random number from the leader. Never 0, which stands for the time before the first era.
    pub salt: u64,
    /// Later writes get revisions above both this number and the leader's time in µs.
    pub least_revision: u64,
    /// The leader's setting `max_receipt_bytes`.
    pub most_receipt_bytes: u64,
    /// Every member has accepted entries from this leader.
    pub has_all_members: bool,
}

/// The fields that a `StateHead` gains when the bucket's first era begins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraHead {
    /// The generation of the group that the state belongs to.
    pub generation: u32,
    /// The salt of the present era.
    pub salt: u64,
    /// The most recent earlier eras, oldest first: each salt, with the era's final revision.
    pub ended: Vec<(u64, u64)>,
    /// Dates the receipts.
    pub clock: ReceiptClock,
    /// The size of the large receipts of `Idempotency-Key`s.
    pub receipt_bytes: u64,
    /// Once `receipt_bytes` reaches this limit, no further large receipt is stored.
    pub most_receipt_bytes: u64,
    /// Whether the bucket has ever had an index. If not, commands skip reading the row with the index declarations.
    pub has_indexes: bool,
}

impl EraHead {
    /// Ends the present era at a revision, and begins the next one.
    pub(super) fn begin(&mut self, era: NewEra, revision: u64) {
        self.ended.push((self.salt, revision));
        let kept = if era.has_all_members { REMEMBERED_ERAS } else { MAX_ERAS };
        self.ended.drain(..self.ended.len().saturating_sub(kept));
        self.salt = era.salt;
        self.most_receipt_bytes = era.most_receipt_bytes;
    }
}

/// The clock by which receipts expire. Jumps of wall time do not affect it: a leader advances it by `CLOCK_STEP_MS`
/// only after measuring that much elapsed time, so it never runs faster than real time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiptClock {
    /// The current time. It starts at the wall time of the first era.
    pub ms: u64,
    /// The leader's wall time when it last advanced this clock.
    pub wall_ms: u64,
}

impl ReceiptClock {
    /// The date for a receipt written at `wall_ms`: this clock's time, plus the wall time since it last advanced,
    /// capped at `CLOCK_STEP_MS`.
    pub(super) fn date_ms(self, wall_ms: u64) -> u64 {
        self.ms + wall_ms.saturating_sub(self.wall_ms).min(CLOCK_STEP_MS)
    }

    /// A lower bound on the age of a receipt with this date.
    pub const fn least_age_ms(self, date_ms: u64) -> u64 {
        self.ms.saturating_sub(date_ms).saturating_sub(CLOCK_STEP_MS)
    }
}

/// A state's recent eras, oldest first: each salt, with the state's last revision in that era.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EraTrail(pub(super) Vec<(u64, u64)>);

impl EraTrail {
    /// Whether two states have diverged, so that neither is a continuation of the other. False if they remember no
    /// common era.
    pub fn contradicts(&self, other: &Self) -> bool {
        (0..self.0.len()).any(|place| {
            let mine = &self.0[place..];
            let Some(theirs) = other.0.iter().position(|era| era.0 == mine[0].0) else {
                return false;
            };
            match (mine, &other.0[theirs..]) {
                ([ended, next, ..], [other, other_next, ..]) => {
                    ended != other || next.0 != other_next.0
                }
                ([ended, _, ..], [running]) | ([running], [ended, _, ..]) => running.1 > ended.1,
                _ => false,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eras_are_remembered_until_all_members_are_back() {
        let mut head = EraHead::default();
        let era = |salt, has_all_members| NewEra {
            salt,
            least_revision: 0,
            most_receipt_bytes: 0,
            has_all_members,
        };
        (1..=50).for_each(|salt| head.begin(era(salt, false), salt));
        assert!(EraTrail(head.ended.clone()).contradicts(&EraTrail(vec![(1, 99)])));
        head.begin(era(51, true), 51);
        assert_eq!(head.ended.len(), REMEMBERED_ERAS);
    }

    #[test]
    fn trails_contradict_only_if_neither_follows_from_the_other() {
        let trail = EraTrail(vec![(1, 10), (2, 20), (3, 30)]);
        for (other, contradicts) in [
            (vec![(1, 7)], false),
            (vec![(1, 10), (2, 20)], false),
            (vec![(2, 20), (3, 35), (4, 40)], false),
            (vec![(8, 80), (9, 90)], false),
            (vec![(1, 11)], true),
            (vec![(1, 10), (7, 20)], true),
            (vec![(2, 21), (3, 30)], true),
        ] {
            let other = EraTrail(other);
            assert_eq!(trail.contradicts(&other), contradicts, "{other:?}");
            assert_eq!(other.contradicts(&trail), contradicts, "{other:?}");
        }
    }
}
