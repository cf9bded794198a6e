//! Scenarios that add a rolling upgrade from the previous release. Some nodes may never be upgraded.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Fault, PlannedFault, SAFETY_PHASE, Scenario};

/// Mixed into the seed to get an independent random stream.
const APART: u64 = 0x0011_0012;

/// The percentage of seeds that are selected.
const PERCENT: u32 = 15;

/// Adds the upgrade, if the seed is selected.
pub(super) fn turn_some(scenario: &mut Scenario) {
    scenario.upgraded_at_ms = vec![0; scenario.clocks.len()];
    let mut random = StdRng::seed_from_u64(scenario.seed ^ APART);
    if !random.random_ratio(PERCENT, 100) {
        return;
    }
    let end_ms = SAFETY_PHASE.as_millis() as u64;
    let are_all_upgraded = random.random_bool(0.8);
    for node in 0..scenario.nodes {
        if !are_all_upgraded && random.random_bool(0.5) {
            scenario.upgraded_at_ms[node] = u64::MAX;
            continue;
        }
        let at_ms = random.random_range(5_000..end_ms - 20_000);
        scenario.upgraded_at_ms[node] = at_ms;
        let fault = match random.random_bool(0.7) {
            true => Fault::Stop { node },
            false => Fault::Kill { node, power: false },
        };
        let for_ms = random.random_range(100..2_000);
        scenario.faults.push(PlannedFault { at_ms, for_ms, fault });
    }
    scenario.faults.sort_by_key(|planned| planned.at_ms);
}
