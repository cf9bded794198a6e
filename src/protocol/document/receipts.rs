//! Receipts of writes with an `Idempotency-Key`. They make an increment count once, also if two replicas did it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::edit::pointer_to;
use super::state::{DocumentState, Field, WriteTime};
use crate::causality::{Intent, MOST_RECEIPTS};

/// The hash of a `Starling-Sender`. A sender's write takes the place of the receipt of its last one.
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
    /// A hash, so that long paths don't make receipts large.
    pub path: u64,
    pub amount: i64,
    /// The number that the client was told.
    pub result: i64,
}

/// The hash of a JSON Pointer.
pub(super) fn path_hash(pointer: &str) -> u64 {
    xxh3_64(pointer.as_bytes())
}

/// Increments that were done again, by the hashes of their paths.
type Repeats = BTreeMap<u64, Vec<(WriteTime, i64)>>;

impl DocumentState {
    /// Counts each write of the united receipts once. Only then may receipts be dropped: an attempt whose later attempt is
    /// forgotten counts again.
    pub(super) fn settle_receipts(&mut self) {
        self.receipts.sort_by_key(|receipt| std::cmp::Reverse(receipt.at));
        self.receipts.dedup_by_key(|receipt| receipt.at);
        let (mut writes, mut repeats) = (BTreeSet::new(), Repeats::new());
        self.receipts.retain(|DocumentReceipt { at, intent, increments, .. }| {
            let is_latest = writes.insert((intent.key, intent.request));
            for increment in increments.iter().filter(|_| !is_latest) {
                repeats.entry(increment.path).or_default().push((*at, increment.amount));
            }
            is_latest
        });
        if !repeats.is_empty() {
            self.root.note_repeats("", &repeats);
        }
        let mut senders = BTreeSet::new();
        self.receipts.retain(|it| it.sender.is_none() || senders.insert((it.sender, it.at.slot)));
        self.receipts.truncate(MOST_RECEIPTS);
        self.receipts.reverse();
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

impl Field {
    fn note_repeats(&mut self, pointer: &str, repeats: &Repeats) {
        for (at, amount) in repeats.get(&path_hash(pointer)).into_iter().flatten() {
            let counted = self.shares.iter_mut().find(|share| {
                share.first.slot == at.slot
                    && (share.first.time..=share.sum.time).contains(&at.time)
                    && share.cut.time < at.time
            });
            counted.map(|share| share.repeats.insert(at.time, *amount));
        }
        for (name, child) in &mut self.children {
            child.note_repeats(&pointer_to(pointer, name), repeats);
        }
    }
}
