//! Keeps a retried write from reappearing after it was overwritten or deleted (correctness, section 2, "Writes that are
//! sent again").
//!
//! A retry gets a second dot if none of the replicas that it reads has the first attempt. A later write replaces only
//! the attempt that it has seen. The other attempt, called *late*, survives every merge, so it is hidden from readers
//! instead.

use super::dot::Dot;
use super::receipts::{REMEMBERED_MS, Receipt};
use super::survivors::{Entry, Survivors};
use super::version::{Origin, VersionHead};

#[cfg(test)]
mod tests;

/// A surviving attempt of a retried write. Another attempt of the same write was already replaced.
struct LateAttempt {
    head: VersionHead,
    receipt: Receipt,
    /// The index of this attempt in the record's receipts. The next two fields are the indexes of the same write's
    /// first and last replaced attempts.
    place: usize,
    first_replaced: usize,
    last_replaced: usize,
}

impl LateAttempt {
    /// Whether this version may itself have replaced an attempt. Hiding it would then lose a write.
    fn may_have_replaced_one_of(&self, all: &[Self]) -> bool {
        // A client may retry a write with the context of its own failed attempt, and so replace that attempt.
        // `knew_replaced` rules this out: the minter would have found the attempt's receipt.
        if self.head.origin != Origin::Plain && !self.head.knew_replaced {
            return true;
        }
        // A client wrote X then Y, and retried Y then X. Each write now has a replaced attempt, so both would be
        // hidden. Keep the last attempt visible.
        let is_replaced_earlier = |other: &Self| {
            other.receipt.intent != self.receipt.intent && other.first_replaced < self.place
        };
        self.last_replaced < self.place && all.iter().any(is_replaced_earlier)
    }
}

impl<E: Entry> Survivors<E> {
    /// The surviving versions that are hidden from readers. At least one version stays visible.
    pub(super) fn hidden_attempts(&self) -> Vec<Dot> {
        if self.versions.len() < 2 || self.receipts.all().len() < 2 {
            return Vec::new();
        }
        let late: Vec<LateAttempt> = self.heads().filter_map(|it| self.late_attempt(it)).collect();
        let mut hidden: Vec<&LateAttempt> =
            late.iter().filter(|attempt| !attempt.may_have_replaced_one_of(&late)).collect();
        if hidden.len() == self.versions.len() {
            hidden.sort_by_key(|attempt| attempt.place);
            hidden.pop();
        }
        hidden.iter().map(|attempt| attempt.head.dot).collect()
    }

    fn late_attempt(&self, head: VersionHead) -> Option<LateAttempt> {
        let receipts = self.receipts.all();
        let place = receipts.iter().position(|receipt| receipt.dot == head.dot)?;
        let receipt = receipts[place];
        // After a day, the same `Idempotency-Key` names another write.
        let is_replaced_attempt = |other: &Receipt| {
            other.intent == receipt.intent
                && other.stamp.wall_ms().abs_diff(receipt.stamp.wall_ms()) < REMEMBERED_MS
                && self.version(other.dot).is_none()
        };
        let first_replaced = receipts.iter().position(is_replaced_attempt)?;
        let last_replaced = receipts.iter().rposition(is_replaced_attempt)?;
        Some(LateAttempt { head, receipt, place, first_replaced, last_replaced })
    }
}
