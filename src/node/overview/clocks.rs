//! Finds the nodes whose clocks are wrong. The right time is the median of all clocks.

use std::ops::RangeInclusive;

use starling_protocol::causality::MAX_DRIFT_MS;
use starling_types::NodeId;

/// A lower bound on how far a peer's clock is ahead, in ms; negative if behind. Zero if the peer's timestamp falls
/// between the start and end of the call, so a slow response never looks like clock skew.
pub(super) fn ahead_ms(theirs_ms: u64, call_ms: &RangeInclusive<u64>) -> i64 {
    let nearest = theirs_ms.min(*call_ms.end()).max(*call_ms.start());
    theirs_ms.wrapping_sub(nearest).cast_signed()
}

/// The nodes whose clocks are wrong, and how far each is ahead. The offsets are relative to this node's clock.
pub(super) fn wrong(offsets: Vec<(NodeId, i64)>) -> Vec<(NodeId, i64)> {
    let mut sorted: Vec<i64> = offsets.iter().map(|(_, ms)| *ms).collect();
    sorted.sort_unstable();
    let Some(last) = sorted.len().checked_sub(1) else { return Vec::new() };
    // Of two medians, trust the one that is closer to this node's clock.
    let median =
        std::cmp::min_by_key(sorted[last / 2], sorted[last.div_ceil(2)], |ms| ms.unsigned_abs());
    let relative = offsets.into_iter().map(|(node, ms)| (node, ms.saturating_sub(median)));
    relative.filter(|(_, ms)| ms.unsigned_abs() > MAX_DRIFT_MS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_response_is_not_reported_as_clock_skew() {
        let call_ms = 1_000..=9_000;
        assert_eq!([400, 1_000, 9_000, 9_700].map(|ms| ahead_ms(ms, &call_ms)), [-600, 0, 0, 700]);
    }

    #[test]
    fn the_minority_is_wrong_even_if_it_is_this_node() {
        let id = |i: usize| NodeId::new(&format!("node-{i}")).expect("valid");
        let of = |all: &[i64]| wrong(all.iter().enumerate().map(|(i, ms)| (id(i), *ms)).collect());
        assert_eq!(of(&[0, 20, -480]), []);
        assert_eq!(of(&[0, 0, 9_000]), [(id(2), 9_000)]);
        assert_eq!(of(&[0, 9_000, 9_000]), [(id(0), -9_000)]);
        assert_eq!(of(&[0, -9_000]), [(id(1), -9_000)]);
        assert_eq!(of(&[]), []);
    }
}
