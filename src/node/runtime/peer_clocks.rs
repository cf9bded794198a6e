//! Lets most nodes outvote this node's wall clock, so that one wrong clock expires and misdates nothing (correctness,
//! section 6).
//!
//! Some responses carry their sender's wall clock. Each reading is kept as an offset from this node's steady clock, so a
//! jump of the own wall clock is outvoted at once. A node that is down keeps its vote: it can't outvote anybody alone.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use parking_lot::Mutex;

use crate::runtime::Runtime;
use starling_types::DataIncarnation;

/// The own clock counts as right if it is this near to most others.
const TOLERANCE_MS: i64 = 5_000;

/// A reading is wrong by up to half of its round trip. Slower ones could outvote a right clock.
const SLOWEST_READING: Duration = Duration::from_secs(3);

/// An older reading is due to be repeated.
const RECENT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct PeerClocks(Mutex<Readings>);

struct Reading {
    /// The peer's wall clock minus this node's steady clock.
    offset_ms: i64,
    /// The steady time of the last call.
    at: Duration,
}

#[derive(Default)]
struct Readings {
    by_peer: BTreeMap<DataIncarnation, Reading>,
    /// The offsets in ascending order.
    sorted_ms: Vec<i64>,
}

impl Readings {
    fn sort(&mut self) {
        self.sorted_ms.clear();
        self.sorted_ms.extend(self.by_peer.values().map(|reading| reading.offset_ms));
        self.sorted_ms.sort_unstable();
    }

    /// How many clocks are a majority. This node's counts too.
    fn majority(&self) -> usize {
        self.sorted_ms.len().div_ceil(2) + 1
    }

    /// The median, if a majority is far from the own offset on one side.
    fn outvoting(&self, own_ms: i64) -> Option<i64> {
        let spare = self.sorted_ms.len().checked_sub(self.majority())?;
        let earliest_ms = self.sorted_ms[spare];
        let latest_ms = self.sorted_ms[self.majority() - 1];
        if own_ms < earliest_ms - TOLERANCE_MS {
            Some(earliest_ms)
        } else {
            (own_ms > latest_ms + TOLERANCE_MS).then_some(latest_ms)
        }
    }

    /// The distance between the two medians of an even number of clocks, if it is large.
    fn tie_ms(&self, own_ms: i64) -> u64 {
        let sorted = &self.sorted_ms;
        if sorted.len().is_multiple_of(2) {
            return 0;
        }
        let middle = sorted.len() / 2;
        let below_ms = middle.checked_sub(1).map_or(i64::MIN, |at| sorted[at]);
        let above_ms = sorted.get(middle + 1).copied().unwrap_or(i64::MAX);
        let tie_ms = own_ms.clamp(below_ms, above_ms).abs_diff(sorted[middle]);
        if tie_ms > TOLERANCE_MS.unsigned_abs() { tie_ms } else { 0 }
    }

    /// The latest offset that enough peers have reached to be a majority with this node.
    fn reached(&self) -> Option<i64> {
        self.sorted_ms.get(self.sorted_ms.len() + 1 - self.majority()).copied()
    }
}

impl PeerClocks {
    /// Notes a peer's wall clock. `call` spans the call that has read it, on the steady clock.
    pub fn note(&self, peer: DataIncarnation, wall_ms: u64, call: RangeInclusive<Duration>) {
        let round_trip = call.end().saturating_sub(*call.start());
        if round_trip > SLOWEST_READING {
            return;
        }
        let offset_ms = offset_ms(wall_ms, *call.start() + round_trip / 2);
        let mut readings = self.0.lock();
        // A reading within its own error is no news. Otherwise an outvoted node's time would jitter.
        let error_ms = round_trip.as_millis() as u64 / 2 + 1;
        match readings.by_peer.get_mut(&peer) {
            Some(known) if known.offset_ms.abs_diff(offset_ms) <= error_ms => {
                known.at = *call.end()
            }
            _ => {
                readings.by_peer.insert(peer, Reading { offset_ms, at: *call.end() });
                readings.sort();
            }
        }
    }

    pub fn is_recent(&self, peer: DataIncarnation, steady: Duration) -> bool {
        self.0.lock().by_peer.get(&peer).is_some_and(|it| steady.saturating_sub(it.at) < RECENT)
    }

    /// Forgets the nodes that have left the cluster.
    pub fn retain(&self, is_member: impl Fn(DataIncarnation) -> bool) {
        let mut readings = self.0.lock();
        readings.by_peer.retain(|peer, _| is_member(*peer));
        readings.sort();
    }

    /// The time of most nodes, if they outvote this wall time.
    fn outvoting_ms(&self, wall_ms: u64, steady: Duration) -> Option<u64> {
        let median_ms = self.0.lock().outvoting(offset_ms(wall_ms, steady))?;
        Some(time_ms(median_ms, steady))
    }

    /// `now_ms`, or an earlier time if most clocks are still far from it.
    pub(super) fn reached_ms(&self, now_ms: u64, steady: Duration) -> u64 {
        match self.0.lock().reached() {
            Some(reached_ms) if offset_ms(now_ms, steady) > reached_ms + TOLERANCE_MS => {
                time_ms(reached_ms, steady)
            }
            _ => now_ms,
        }
    }
}

fn offset_ms(wall_ms: u64, steady: Duration) -> i64 {
    wall_ms.min(u64::MAX / 4).cast_signed() - steady.as_millis() as i64
}

fn time_ms(offset_ms: i64, steady: Duration) -> u64 {
    (steady.as_millis() as u64).saturating_add_signed(offset_ms)
}

impl Runtime {
    /// The wall time, in ms since 1970: by this node's clock, unless most nodes outvote it.
    pub fn agreed_ms(&self) -> u64 {
        let wall_ms = self.clock.wall_ms();
        self.peer_clocks.outvoting_ms(wall_ms, self.clock.steady()).unwrap_or(wall_ms)
    }

    pub fn is_clock_outvoted(&self) -> bool {
        self.peer_clocks.outvoting_ms(self.clock.wall_ms(), self.clock.steady()).is_some()
    }

    /// How far the later side of a tie is ahead of [`Runtime::shared_ms`]; 0 without a tie. A new value lives this much
    /// longer, so that it expires early by neither side's clock.
    pub fn tie_ms(&self) -> u64 {
        let steady = self.clock.steady();
        self.peer_clocks.0.lock().tie_ms(offset_ms(self.clock.wall_ms(), steady))
    }

    /// The time by which this replica lets values be destroyed. Its own clock counts even if it is outvoted.
    pub fn cautious_ms(&self) -> u64 {
        self.shared_ms().min(self.clock.wall_ms())
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const STEADY: Duration = Duration::from_secs(1_000);
    const HOUR_MS: u64 = 3_600_000;

    fn peer(number: usize) -> DataIncarnation {
        DataIncarnation::new(number as u128 + 1)
    }

    proptest! {
        #[test]
        fn only_a_majority_outvotes_a_clock_or_lets_it_remove(own in 1..6_u64, peers in vec(1..6_u64, 0..7)) {
            let clocks = PeerClocks::default();
            for (number, hour) in peers.iter().enumerate() {
                clocks.note(peer(number), hour * HOUR_MS, STEADY..=STEADY);
            }
            let mut all = [&peers[..], &[own]].concat();
            all.sort_unstable();
            let medians = all[(all.len() - 1) / 2]..=all[all.len() / 2];
            let nearest = own.clamp(*medians.start(), *medians.end());
            let outvoting = clocks.outvoting_ms(own * HOUR_MS, STEADY);
            prop_assert_eq!(outvoting, (nearest != own).then_some(nearest * HOUR_MS));
            let tie_ms = clocks.0.lock().tie_ms(offset_ms(own * HOUR_MS, STEADY));
            prop_assert_eq!(tie_ms, (medians.end() - medians.start()) * HOUR_MS);
            let reached_ms = clocks.reached_ms(own * HOUR_MS, STEADY);
            prop_assert_eq!(reached_ms, own.min(*medians.start()) * HOUR_MS);
        }
    }

    #[test]
    fn a_slow_response_outvotes_nothing() {
        let clocks = PeerClocks::default();
        let later = STEADY + Duration::from_secs(60);
        for number in 0..2 {
            clocks.note(peer(number), HOUR_MS, STEADY..=later);
        }
        assert_eq!(clocks.outvoting_ms(HOUR_MS + 60_000, later), None);
    }
}
