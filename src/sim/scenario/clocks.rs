//! Makes wall clocks wrong by a year in some scenarios, from the start or temporarily. This affects the timestamps of
//! stored deletions and hints.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Fault, PlannedFault, SAFETY_PHASE, Scenario};

/// Mixed into the seed to get an independent random stream.
const APART: u64 = 0xc10c_c5a1_1a5e;

/// The percentage of seeds that are selected.
const PERCENT: u32 = 6;

const YEAR_MS: i64 = 365 * 24 * 60 * 60 * 1_000;

/// Adds the clock errors, if the seed is selected.
pub(super) fn turn_some(scenario: &mut Scenario) {
    let mut random = StdRng::seed_from_u64(scenario.seed ^ APART);
    if !random.random_ratio(PERCENT, 100) {
        return;
    }
    let by_ms = if random.random_bool(0.7) { YEAR_MS } else { -YEAR_MS };
    // Either all clocks are wrong, as with a bad time server, or only some.
    let are_all = random.random_bool(0.3);
    for node in 0..scenario.nodes {
        match random.random_range(0..4) {
            _ if are_all => jump_and_back(scenario, &mut random, node, by_ms),
            0 => scenario.clocks[node].0 += by_ms,
            1 | 2 => jump_and_back(scenario, &mut random, node, by_ms),
            _ => {}
        }
    }
    scenario.faults.sort_by_key(|planned| planned.at_ms);
}

fn jump_and_back(scenario: &mut Scenario, random: &mut StdRng, node: usize, by_ms: i64) {
    let end_ms = SAFETY_PHASE.as_millis() as u64;
    let there_ms = random.random_range(2_000..end_ms / 2);
    let back_ms = random.random_range(there_ms..end_ms);
    for (at_ms, by_ms) in [(there_ms, by_ms), (back_ms, -by_ms)] {
        scenario.faults.push(PlannedFault {
            at_ms,
            for_ms: 0,
            fault: Fault::ClockJump { node, by_ms },
        });
    }
}
