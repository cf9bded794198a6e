//! Lets most nodes outvote this node's wall clock, so that one wrong clock expires and misdates nothing (correctness,
//! section 6).
//!
//! Some responses carry their sender's wall clock. Each reading is kept as an offset from this node's steady clock, so a
//! jump of the own wall clock is outvoted at once. A node that is down keeps its vote: it can't outvote anybody alone.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use parking_lot::Mutex;

use super::instruments::{Instruments, PlantedBug};
use crate::runtime::Runtime;
use starling_protocol::causality::MAX_DRIFT_MS;
use starling_types::DataIncarnation;

/// The own clock counts as right if it may be this near to most others. Nodes follow each other's stamps just as far.
const TOLERANCE_MS: i64 = MAX_DRIFT_MS.cast_signed();

/// Slower readings are ignored. This bounds the error of the time that an outvoted node uses.
const SLOWEST_READING: Duration = Duration::from_secs(3);

/// Two clocks drift apart by at most this much, even while NTP slews both.
const DRIFT_MS_PER_SECOND: i64 = 1;

/// An older reading is due to be repeated.
const RECENT: Duration = Duration::from_secs(30);

pub(crate) struct PeerClocks(Mutex<Vote>);

/// A wall clock minus this node's steady clock. The true value lies between the bounds.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ClockOffset {
    earliest_ms: i64,
    likely_ms: i64,
    latest_ms: i64,
}

impl ClockOffset {
    const fn between(earliest_ms: i64, latest_ms: i64) -> Self {
        Self { earliest_ms, likely_ms: earliest_ms.midpoint(latest_ms), latest_ms }
    }

    const fn exact(ms: i64) -> Self {
        Self::between(ms, ms)
    }

    /// A lower bound on how far this clock is ahead of the other one.
    const fn lead_ms(self, other: Self) -> i64 {
        self.earliest_ms - other.latest_ms
    }

    fn clamp(self, below: Self, above: Self) -> Self {
        Self {
            earliest_ms: self.earliest_ms.clamp(below.earliest_ms, above.earliest_ms),
            likely_ms: self.likely_ms.clamp(below.likely_ms, above.likely_ms),
            latest_ms: self.latest_ms.clamp(below.latest_ms, above.latest_ms),
        }
    }
}

#[derive(Clone, Copy)]
struct Reading {
    offset: ClockOffset,
    /// The steady time of the last call.
    at: Duration,
}

impl Reading {
    /// Narrows this reading by an older one, so that a slow response does not make a wrong clock look right. If the two
    /// contradict each other, the peer's clock was set.
    fn narrowed_by(self, older: Self) -> Self {
        // Whole seconds add up to the right age, however often a peer is read.
        let age_s = self.at.as_secs().saturating_sub(older.at.as_secs());
        let drift_ms = age_s.cast_signed() * DRIFT_MS_PER_SECOND;
        let earliest_ms = self.offset.earliest_ms.max(older.offset.earliest_ms - drift_ms);
        let latest_ms = self.offset.latest_ms.min(older.offset.latest_ms + drift_ms);
        if earliest_ms > latest_ms {
            return self;
        }
        Self { offset: ClockOffset::between(earliest_ms, latest_ms), ..self }
    }
}

struct Vote {
    tolerance_ms: i64,
    by_peer: BTreeMap<DataIncarnation, Reading>,
    /// The offsets of the earliest peer's clock, the second earliest, and so on.
    ranked: Vec<ClockOffset>,
    is_outvoted: bool,
    /// The last result of [`PeerClocks::reached_ms`].
    reached_ms: u64,
}

impl Vote {
    /// Sorts each bound on its own. Otherwise a precise reading could lend its bounds to the vote of a vague one.
    fn rank(&mut self) {
        let sorted = |field: fn(ClockOffset) -> i64| {
            let mut all = Vec::from_iter(self.by_peer.values().map(|it| field(it.offset)));
            all.sort_unstable();
            all
        };
        let earliest = sorted(|it| it.earliest_ms);
        let likely = sorted(|it| it.likely_ms);
        let latest = sorted(|it| it.latest_ms);
        let offset = |rank: usize| ClockOffset {
            earliest_ms: earliest[rank],
            likely_ms: likely[rank],
            latest_ms: latest[rank],
        };
        self.ranked = (0..likely.len()).map(offset).collect();
    }

    /// How many clocks are a majority. This node's counts too.
    fn majority(&self) -> usize {
        self.ranked.len().div_ceil(2) + 1
    }

    /// The median, if a majority is far from the own offset on one side.
    fn outvoting(&self, own: ClockOffset) -> Option<ClockOffset> {
        let spare = self.ranked.len().checked_sub(self.majority())?;
        let earlier = self.ranked[spare];
        let later = self.ranked[self.majority() - 1];
        // With one limit for both directions, a clock near it would flap.
        let limit_ms = if self.is_outvoted { self.tolerance_ms / 2 } else { self.tolerance_ms };
        if earlier.lead_ms(own) > limit_ms {
            Some(earlier)
        } else {
            (own.lead_ms(later) > limit_ms).then_some(later)
        }
    }

    /// The distance between the two medians of an even number of clocks, if it is large.
    fn tie_ms(&self, own: ClockOffset) -> u64 {
        let ranked = &self.ranked;
        if ranked.len().is_multiple_of(2) {
            return 0;
        }
        let middle = ranked.len() / 2;
        let one = ranked[middle];
        let other = match middle {
            0 => own,
            _ => own.clamp(ranked[middle - 1], ranked[middle + 1]),
        };
        let is_tie = one.lead_ms(other).max(other.lead_ms(one)) > self.tolerance_ms;
        if is_tie { one.likely_ms.abs_diff(other.likely_ms) } else { 0 }
    }

    /// The latest offset that enough peers have reached to be a majority with this node.
    fn reached(&self) -> Option<ClockOffset> {
        self.ranked.get(self.ranked.len() + 1 - self.majority()).copied()
    }
}

impl PeerClocks {
    pub(super) fn new(instruments: &Instruments) -> Self {
        let is_planted = instruments.has(PlantedBug::SecondsOfSkewTolerated);
        Self(Mutex::new(Vote {
            tolerance_ms: if is_planted { 5_000 } else { TOLERANCE_MS },
            by_peer: BTreeMap::new(),
            ranked: Vec::new(),
            is_outvoted: false,
            reached_ms: 0,
        }))
    }

    /// Notes a peer's wall clock. `call` spans the call that has read it, on the steady clock.
    pub(crate) fn note(&self, peer: DataIncarnation, wall_ms: u64, call: RangeInclusive<Duration>) {
        if call.end().saturating_sub(*call.start()) > SLOWEST_READING {
            return;
        }
        // The peer may have read its clock at any moment of the call. Both clocks are rounded down.
        let earliest_ms = offset_ms(wall_ms, *call.end()) - 1;
        let latest_ms = offset_ms(wall_ms, *call.start()) + 1;
        let new = Reading { offset: ClockOffset::between(earliest_ms, latest_ms), at: *call.end() };
        let mut vote = self.0.lock();
        let known = vote.by_peer.get(&peer).copied();
        let reading = known.map_or(new, |known| new.narrowed_by(known));
        vote.by_peer.insert(peer, reading);
        if known.is_none_or(|known| known.offset != reading.offset) {
            vote.rank();
        }
    }

    pub(crate) fn is_recent(&self, peer: DataIncarnation, steady: Duration) -> bool {
        self.0.lock().by_peer.get(&peer).is_some_and(|it| steady.saturating_sub(it.at) < RECENT)
    }

    /// Forgets the nodes that have left the cluster.
    pub(crate) fn retain(&self, is_member: impl Fn(DataIncarnation) -> bool) {
        let mut vote = self.0.lock();
        vote.by_peer.retain(|peer, _| is_member(*peer));
        vote.rank();
    }

    /// The time of most nodes, if they outvote this wall time.
    fn outvoting_ms(&self, wall_ms: u64, steady: Duration) -> Option<u64> {
        let mut vote = self.0.lock();
        let median = vote.outvoting(ClockOffset::exact(offset_ms(wall_ms, steady)));
        vote.is_outvoted = median.is_some();
        Some(time_ms(median?.likely_ms, steady))
    }

    /// `now_ms`, or an earlier time if most clocks are still far from it. Within the tolerance, the result stands still
    /// instead of going back. Otherwise expired values would return as a clock drifts across the limit.
    pub(super) fn reached_ms(&self, now_ms: u64, steady: Duration) -> u64 {
        let mut vote = self.0.lock();
        let Some(reached) = vote.reached() else { return now_ms };
        let theirs_ms = time_ms(reached.likely_ms, steady);
        let margin_ms = (reached.latest_ms + vote.tolerance_ms).abs_diff(reached.likely_ms);
        let limit_ms = now_ms.min(theirs_ms) + margin_ms;
        let now_ms = if now_ms > limit_ms { theirs_ms } else { now_ms };
        vote.reached_ms = vote.reached_ms.clamp(now_ms, limit_ms);
        vote.reached_ms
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
    pub(crate) fn agreed_ms(&self) -> u64 {
        let wall_ms = self.clock.wall_ms();
        self.peer_clocks.outvoting_ms(wall_ms, self.clock.steady()).unwrap_or(wall_ms)
    }

    pub(crate) fn is_clock_outvoted(&self) -> bool {
        self.peer_clocks.outvoting_ms(self.clock.wall_ms(), self.clock.steady()).is_some()
    }

    /// How far the later side of a tie is ahead of [`Runtime::shared_ms`]; 0 without a tie. A new value lives this much
    /// longer, so that it expires early by neither side's clock.
    pub(crate) fn tie_ms(&self) -> u64 {
        let own_ms = offset_ms(self.clock.wall_ms(), self.clock.steady());
        self.peer_clocks.0.lock().tie_ms(ClockOffset::exact(own_ms))
    }

    /// The time by which this replica lets values be destroyed. Its own clock counts even if it is outvoted.
    pub(crate) fn cautious_ms(&self) -> u64 {
        self.shared_ms().min(self.clock.wall_ms())
    }
}
