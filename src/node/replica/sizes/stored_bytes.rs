//! A number of bytes, divided by the time until which they count towards a quota.

use starling_protocol::causality::{Record, VersionHead};
use starling_types::Key;

/// Expiries are rounded down to a power of two of ms that is at most this part of the value's lifetime.
const STEPS_PER_LIFETIME: u64 = 16;

const SHORTEST_STEP_MS: u64 = 1_024;

/// The size of one record, or of all records of a bucket in a vnode.
///
/// Values of one lifetime need at most 32 entries, however many they are. Each further doubling of the lifetimes adds at
/// most 16.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::replica) struct StoredBytes {
    lasting: u64,
    /// Bytes by the time at which they stop counting, in ms since 1970. Sorted by time.
    expiring: Vec<(u64, u64)>,
}

/// When a value stops counting; `u64::MAX` for never. It depends only on the version, so that the value is later
/// subtracted from the entry to which it was added.
fn counts_until_ms(head: &VersionHead) -> u64 {
    if head.expires_ms == 0 {
        return u64::MAX;
    }
    let lifetime_ms = head.expires_ms.saturating_sub(head.stamp.wall_ms());
    let step_ms = 1 << (lifetime_ms / STEPS_PER_LIFETIME).max(SHORTEST_STEP_MS).ilog2();
    head.expires_ms / step_ms * step_ms
}

impl StoredBytes {
    /// The lengths of a record's values. The key counts as long as any of them does.
    pub(crate) fn of(key: &Key, record: &Record) -> Self {
        let mut size = Self::default();
        let mut last_ms = None;
        for version in record.versions().iter().filter(|it| !it.head().is_deletion()) {
            let Some(value) = version.value() else { continue };
            let until_ms = counts_until_ms(&version.head());
            size.add_until(until_ms, value.body.len() as u64);
            last_ms = last_ms.max(Some(until_ms));
        }
        if let Some(last_ms) = last_ms {
            size.add_until(last_ms, key.as_bytes().len() as u64);
        }
        size
    }

    /// All bytes, whether they still count or not.
    pub(crate) fn total(&self) -> u64 {
        self.at(0)
    }

    /// The bytes that count at this time.
    pub(super) fn at(&self, now_ms: u64) -> u64 {
        let live = &self.expiring[self.expired_entries(now_ms)..];
        self.lasting + live.iter().map(|(_, bytes)| bytes).sum::<u64>()
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.lasting += other.lasting;
        other.expiring.iter().for_each(|(until_ms, bytes)| self.add_until(*until_ms, *bytes));
    }

    /// Subtracts bytes that were added. Their entries may have been dropped since.
    pub(super) fn subtract(&mut self, other: &Self) {
        self.lasting = self.lasting.saturating_sub(other.lasting);
        for (until_ms, bytes) in &other.expiring {
            let Ok(index) = self.find(*until_ms) else { continue };
            match self.expiring[index].1.saturating_sub(*bytes) {
                0 => drop(self.expiring.remove(index)),
                left => self.expiring[index].1 = left,
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lasting == 0 && self.expiring.is_empty()
    }

    /// Frees the entries that no longer count.
    pub(super) fn drop_expired(&mut self, now_ms: u64) {
        self.expiring.drain(..self.expired_entries(now_ms));
        self.expiring.shrink_to(2 * self.expiring.len());
    }

    fn add_until(&mut self, until_ms: u64, bytes: u64) {
        match self.find(until_ms) {
            _ if until_ms == u64::MAX || bytes == 0 => self.lasting += bytes,
            Ok(index) => self.expiring[index].1 += bytes,
            Err(index) => self.expiring.insert(index, (until_ms, bytes)),
        }
    }

    fn find(&self, until_ms: u64) -> Result<usize, usize> {
        self.expiring.binary_search_by_key(&until_ms, |(until_ms, _)| *until_ms)
    }

    fn expired_entries(&self, now_ms: u64) -> usize {
        self.expiring.partition_point(|(until_ms, _)| *until_ms <= now_ms)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::proptest;

    use super::*;
    use starling_protocol::causality::{Content, Dot, New, Value, Version};
    use starling_types::{ActorId, HlcStamp};

    /// A value of `bytes` that is written at `now_ms`.
    fn written(now_ms: u64, ttl_ms: u64, bytes: u64) -> StoredBytes {
        let new = New { expires_ms: now_ms + ttl_ms, ..Content::Value(Value::default()).into() };
        let dot = Dot::new(ActorId::new(1), 1).expect("in range");
        let head = Version::new(dot, HlcStamp::new(now_ms, 0), new).head();
        let mut size = StoredBytes::default();
        size.add_until(counts_until_ms(&head), bytes);
        size
    }

    #[test]
    fn the_entries_of_steady_writes_are_bounded() {
        let mut one_ttl = StoredBytes::default();
        let mut all_ttls = StoredBytes::default();
        for second in 1..20_000_u64 {
            let now_ms = 1_000 * second;
            one_ttl.add(&written(now_ms, 4_000_000, 1));
            all_ttls.add(&written(
                now_ms,
                1_000 + second * second * 7_919 % (1 << (10 + second % 26)),
                1,
            ));
            one_ttl.drop_expired(now_ms);
            all_ttls.drop_expired(now_ms);
            assert!(one_ttl.expiring.len() <= 32 && all_ttls.expiring.len() <= 32 + 16 * 21);
        }
    }

    proptest! {
        #[test]
        fn a_value_counts_for_most_of_its_lifetime_and_never_longer(
            steps in vec((0..8_usize, 0..20_000_u64, 2..200_000_u64, 0..1_000_u64), 0..200),
        ) {
            let mut sum = StoredBytes::default();
            let mut now_ms = 1_000_000;
            // For each key: its size, its expiry, its lifetime and its length.
            let mut keys: [(StoredBytes, u64, u64, u64); 8] = <_>::default();
            for (key, pause_ms, ttl_ms, bytes) in steps {
                let size = written(now_ms, ttl_ms, bytes);
                sum.subtract(&keys[key].0);
                sum.add(&size);
                keys[key] = (size, now_ms + ttl_ms, ttl_ms, bytes);
                now_ms += pause_ms;
                if bytes % 2 == 0 {
                    sum.drop_expired(now_ms);
                }
                let live = |early_ms: fn(u64) -> u64| -> u64 {
                    keys.iter().filter(|it| it.1 > now_ms + early_ms(it.2)).map(|it| it.3).sum()
                };
                let allowed = live(|ttl_ms| (ttl_ms / 16).max(1_024))..=live(|_| 0);
                assert!(allowed.contains(&sum.at(now_ms)), "{} in {allowed:?}", sum.at(now_ms));
            }
        }
    }
}
