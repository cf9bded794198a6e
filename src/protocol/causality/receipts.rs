//! Receipts of writes that had an `Idempotency-Key`. A retry finds its receipt in the record, and has no second effect.
//!
//! Receipts are merged between replicas, and the latest [`MOST`] are kept. They are never removed by age, because
//! replicas would then never converge. Look-ups ignore expired receipts instead.

use serde::{Deserialize, Serialize};

use super::context::Context;
use super::dot::Dot;
use super::wire::{Malformed, Reader, put_varint};
use starling_types::{ActorId, HlcStamp};

/// The maximum number of receipts per record.
pub const MOST: usize = 128;

/// How long a receipt stays valid: 24 h.
pub const REMEMBERED_MS: u64 = 24 * 3_600 * 1_000;

/// The smallest encoded receipt: the stamp's two varints, actor, counter, and the two hashes of the intent.
const MIN_BYTES: usize = 2 + 8 + 1 + 16 + 8;

/// Identifies a write to one key, by hashes of its `Idempotency-Key` and its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// The hash of the `Idempotency-Key`.
    pub key: u128,
    /// The hash of method, value, type, metadata and expiry as they were sent.
    pub request: u64,
}

/// One write that took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// When the write was minted. Moved forward if necessary, so that a new receipt sorts after the record's existing
    /// ones.
    pub stamp: HlcStamp,
    /// The version that the write created.
    pub dot: Dot,
    pub intent: Intent,
}

impl Receipt {
    fn order(&self) -> (HlcStamp, Dot, u128, u64) {
        (self.stamp, self.dot, self.intent.key, self.intent.request)
    }
}

/// The receipts of a record, sorted by stamp and dot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Receipts(Vec<Receipt>);

impl Receipts {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The oldest receipt with this idempotency key that is still valid at `now_ms`.
    pub fn find(&self, key: u128, now_ms: u64) -> Option<&Receipt> {
        let is_old =
            |receipt: &Receipt| now_ms.saturating_sub(receipt.stamp.wall_ms()) >= REMEMBERED_MS;
        self.0.iter().find(|receipt| receipt.intent.key == key && !is_old(receipt))
    }

    /// The receipts of the versions in a context.
    #[must_use]
    pub fn within(&self, context: &Context) -> Self {
        Self(self.0.iter().filter(|receipt| context.contains(receipt.dot)).copied().collect())
    }

    /// All receipts, oldest first.
    pub(super) fn all(&self) -> &[Receipt] {
        &self.0
    }

    /// The intent of the write that created a version.
    pub(super) fn intent_of(&self, dot: Dot) -> Option<Intent> {
        self.0.iter().find(|receipt| receipt.dot == dot).map(|receipt| receipt.intent)
    }

    /// The stamp of the newest receipt.
    pub fn latest(&self) -> Option<HlcStamp> {
        self.0.last().map(|receipt| receipt.stamp)
    }

    /// When the newest receipt expires, in ms since 1970.
    pub(super) fn remembered_until_ms(&self) -> Option<u64> {
        self.latest().map(|stamp| stamp.wall_ms().saturating_add(REMEMBERED_MS))
    }

    /// Adds a new write's receipt, with a stamp later than all existing ones. Those may come from clocks that are
    /// ahead, and the new receipt would otherwise be evicted before them.
    pub(super) fn add(&mut self, receipt: Receipt) {
        let after = |latest: HlcStamp| match latest.logical().checked_add(1) {
            Some(logical) => HlcStamp::new(latest.wall_ms(), logical),
            None => HlcStamp::new(latest.wall_ms().saturating_add(1), 0),
        };
        let stamp = self.latest().map_or(receipt.stamp, |latest| receipt.stamp.max(after(latest)));
        self.0.push(Receipt { stamp, ..receipt });
        self.settle();
    }

    /// Adds another replica's receipts. Returns whether anything changed.
    pub(super) fn merge(&mut self, other: &Self) -> bool {
        // Both lists are sorted, so one pass finds the new receipts.
        let mut own = self.0.iter().peekable();
        let is_new = |receipt: &&Receipt| {
            while own.next_if(|it| it.order() < receipt.order()).is_some() {}
            own.peek() != Some(receipt)
        };
        let new: Vec<Receipt> = other.0.iter().filter(is_new).copied().collect();
        let Some(latest) = new.last() else { return false };
        if self.0.len() == MOST && latest.order() < self.0[0].order() {
            return false;
        }
        self.0.extend(new);
        self.settle();
        true
    }

    /// Sorts, deduplicates and truncates.
    fn settle(&mut self) {
        self.0.sort_by_key(Receipt::order);
        self.0.dedup();
        self.0.drain(..self.0.len().saturating_sub(MOST));
    }

    pub(super) fn encode_into(&self, out: &mut Vec<u8>) {
        put_varint(out, self.0.len() as u64);
        for Receipt { stamp, dot, intent } in &self.0 {
            put_varint(out, stamp.wall_ms());
            put_varint(out, stamp.logical().into());
            out.extend_from_slice(&dot.actor().get().to_be_bytes());
            put_varint(out, dot.counter());
            out.extend_from_slice(&intent.key.to_be_bytes());
            out.extend_from_slice(&intent.request.to_be_bytes());
        }
    }

    pub(super) fn decode_from(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let count = reader.count(MIN_BYTES)?;
        let mut receipts = Vec::with_capacity(count);
        for _ in 0..count {
            let wall_ms = reader.varint()?;
            let logical = u32::try_from(reader.varint()?).map_err(|_| Malformed::Number)?;
            let actor = ActorId::new(reader.u64()?);
            let dot = Dot::new(actor, reader.varint()?).map_err(|_| Malformed::Counter)?;
            let key = u128::from(reader.u64()?) << 64 | u128::from(reader.u64()?);
            let intent = Intent { key, request: reader.u64()? };
            receipts.push(Receipt { stamp: HlcStamp::new(wall_ms, logical), dot, intent });
        }
        if count > MOST || !receipts.is_sorted_by(|one, next| one.order() < next.order()) {
            return Err(Malformed::NotCanonical);
        }
        Ok(Self(receipts))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{Strategy, any, proptest};

    use super::*;

    fn any_receipts() -> impl Strategy<Value = Receipts> {
        // A dot has one stamp and one intent.
        let one = (0..3_u64, 1..200_u64).prop_map(|(by, nth)| Receipt {
            stamp: HlcStamp::new(nth % 60, 0),
            dot: Dot::new(ActorId::new(by), nth).expect("in range"),
            intent: Intent { key: u128::from(nth % 9), request: nth },
        });
        vec(one, 0..200).prop_map(|all| {
            let mut receipts = Receipts::default();
            for receipt in all {
                receipts.merge(&Receipts(vec![receipt]));
            }
            receipts
        })
    }

    #[test]
    fn a_new_write_is_remembered_though_its_clock_is_behind() {
        let receipt = |wall_ms: u64, nth: u64| Receipt {
            stamp: HlcStamp::new(wall_ms, 0),
            dot: Dot::new(ActorId::new(1), nth).expect("in range"),
            intent: Intent { key: u128::from(nth), request: nth },
        };
        let mut receipts = Receipts::default();
        (1..=MOST as u64).for_each(|nth| receipts.add(receipt(90_000, nth)));
        receipts.add(receipt(10, 999));
        assert_eq!(receipts.find(999, 90_000).map(|found| found.dot.counter()), Some(999));
        assert_eq!(receipts.0.len(), MOST);
    }

    fn merged(a: &Receipts, b: &Receipts) -> Receipts {
        let mut merged = a.clone();
        assert_eq!(merged.merge(b), merged != *a);
        merged
    }

    proptest! {
        #[test]
        fn merging_is_a_join_and_keeps_the_latest(a in any_receipts(), b in any_receipts(), c in any_receipts()) {
            assert_eq!(merged(&a, &b), merged(&b, &a));
            assert_eq!(merged(&merged(&a, &b), &c), merged(&a, &merged(&b, &c)));
            assert_eq!(merged(&a, &a), a);
            let both = merged(&a, &b);
            assert!(both.0.len() <= MOST && both.latest() == a.latest().max(b.latest()));
        }

        #[test]
        fn receipts_round_trip_and_have_one_encoding(receipts in any_receipts(), at in any::<usize>(), new in any::<u8>()) {
            let mut bytes = Vec::new();
            receipts.encode_into(&mut bytes);
            assert_eq!(Receipts::decode_from(&mut Reader::new(&bytes)).as_ref(), Ok(&receipts));
            let at = at % bytes.len();
            bytes[at] = new;
            let mut reader = Reader::new(&bytes);
            if let Ok(other) = Receipts::decode_from(&mut reader) {
                let mut again = Vec::new();
                other.encode_into(&mut again);
                assert_eq!(again, bytes[..bytes.len() - reader.left()]);
            }
        }
    }
}
