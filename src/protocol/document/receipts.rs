//! Receipts of writes with an `Idempotency-Key`. They make an increment count once, even if two replicas applied it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use super::edit::segment_of;
use super::state::{CounterShare, DocumentState, Field, WriteTime};
use crate::causality::{Intent, MOST_RECEIPTS};

/// The hash of a `Starling-Sender`. A sender's new receipt replaces its previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Sender(pub u64);

/// One write that took effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DocumentReceipt {
    pub at: WriteTime,
    pub intent: Intent,
    pub sender: Option<Sender>,
    pub increments: Vec<DoneIncrement>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DoneIncrement {
    /// A hash, so that long paths don't make receipts large. [`NO_PATH`] once the increment has expired.
    pub path: u64,
    /// Set to 0 if another attempt of this increment was deleted or overwritten, so that this attempt has no effect
    /// either.
    pub amount: i64,
    /// The value that was returned to the client.
    pub result: i64,
}

/// The path hash that marks an expired increment.
const NO_PATH: u64 = 0;

/// The hash of a JSON Pointer.
pub(super) fn path_hash(pointer: &str) -> u64 {
    xxh3_64(pointer.as_bytes())
}

/// An attempt of an increment that was retried later.
struct EarlierAttempt {
    at: WriteTime,
    amount: i64,
    /// The index of the latest attempt's receipt, and the increment's index within that receipt.
    latest: (usize, usize),
}

/// Keyed by path hash.
type EarlierAttempts = BTreeMap<u64, Vec<EarlierAttempt>>;

impl DocumentState {
    /// After a join, finds writes that were applied twice, and cancels their duplicate increments. Old receipts are
    /// evicted only afterwards, because they are needed to find the duplicates.
    pub(super) fn settle_receipts(&mut self) {
        let mut all = std::mem::take(&mut self.receipts);
        all.sort_by_key(|receipt| std::cmp::Reverse(receipt.at));
        all.dedup_by(|copy, kept| kept.take_copy(copy));
        let mut writes = BTreeMap::new();
        let mut earlier = EarlierAttempts::new();
        for receipt in all {
            let at = receipt.at;
            let next = self.receipts.len();
            let latest =
                *writes.entry((receipt.intent.key, receipt.intent.request)).or_insert(next);
            if latest == next {
                self.receipts.push(receipt);
                continue;
            }
            for (place, &DoneIncrement { path, amount, .. }) in
                receipt.increments.iter().enumerate()
            {
                earlier.entry(path).or_default().push(EarlierAttempt {
                    at,
                    amount,
                    latest: (latest, place),
                });
            }
        }
        if !earlier.is_empty() {
            self.root.note_repeats(&Xxh3Default::new(), &earlier, &mut self.receipts);
        }
        let mut senders = BTreeSet::new();
        self.receipts.retain(|it| it.sender.is_none() || senders.insert((it.sender, it.at.slot)));
        self.receipts.truncate(MOST_RECEIPTS);
        self.receipts.reverse();
    }

    /// Clears a state whose document has expired. A retry of one of its increments still takes effect in a new
    /// document. After a delete, in contrast, such a retry has no effect.
    pub(super) fn expire(&mut self) {
        let is_deleted = self.root_markers().next().is_none();
        if !is_deleted {
            let increments = self.receipts.iter_mut().flat_map(|receipt| &mut receipt.increments);
            increments.for_each(|increment| increment.path = NO_PATH);
        }
        self.root.clear();
    }

    /// Adds the receipt of the latest write.
    pub(super) fn add_receipt(&mut self, receipt: DocumentReceipt) {
        if receipt.sender.is_some() {
            self.receipts.retain(|it| (it.sender, it.at.slot) != (receipt.sender, receipt.at.slot));
        }
        self.receipts.push(receipt);
        self.receipts.drain(..self.receipts.len().saturating_sub(MOST_RECEIPTS));
    }
}

impl DocumentReceipt {
    /// Returns whether `other` is a receipt of the same attempt. If so, each increment that `other` marks as removed or
    /// expired gets the same mark here.
    fn take_copy(&mut self, other: &Self) -> bool {
        if self.at != other.at {
            return false;
        }
        for (own, other) in self.increments.iter_mut().zip(&other.increments) {
            if other.amount == 0 {
                own.amount = 0;
            }
            if other.path == NO_PATH {
                own.path = NO_PATH;
            }
        }
        true
    }
}

impl Field {
    /// Excludes the earlier attempts of retried increments from their counters. If an earlier attempt was deleted or
    /// overwritten, excludes the latest attempt too, so that the retry does not bring the increment back.
    ///
    /// `pointer` has hashed this field's path. Hashing each path from its start would read a long name again for every
    /// field below it.
    fn note_repeats(
        &mut self,
        pointer: &Xxh3Default,
        earlier: &EarlierAttempts,
        receipts: &mut [DocumentReceipt],
    ) {
        for attempt in earlier.get(&pointer.digest()).into_iter().flatten() {
            let is_removed = !self.note_repeat(attempt.at, attempt.amount);
            let receipt = &mut receipts[attempt.latest.0];
            if is_removed && let Some(latest) = receipt.increments.get_mut(attempt.latest.1) {
                self.note_repeat(receipt.at, std::mem::take(&mut latest.amount));
            }
        }
        for (name, child) in &mut self.children {
            let mut pointer = pointer.clone();
            pointer.update(segment_of(name).as_bytes());
            child.note_repeats(&pointer, earlier, receipts);
        }
    }

    /// Excludes an increment from its counter as a duplicate. Returns false if the increment was already removed.
    fn note_repeat(&mut self, at: WriteTime, amount: i64) -> bool {
        let holds = |share: &&mut CounterShare| {
            share.first.slot == at.slot
                && (share.first.time..=share.sum.time).contains(&at.time)
                && share.cut.time < at.time
        };
        let share = self.shares.iter_mut().find(holds).filter(|_| amount != 0);
        share.map(|share| share.repeats.insert(at.time, amount)).is_some()
    }
}
