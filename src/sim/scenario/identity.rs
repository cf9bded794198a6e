//! Scenarios in which nodes move or disks are restored (correctness, section 11). There are three kinds:
//!
//! - Nodes come back at new or swapped addresses, in addition to the scenario's other faults.
//! - One node is restarted from a snapshot of its disk. Its old process may be suspended, and resume later. Nothing
//!   else fails, so the peers always detect the restored disk. The guarantees are the same as for a lost disk.
//! - All disks are copied at one moment, and restored later. Clients keep the contexts that they got in between.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Fault, PlannedFault, Scenario, Weather};
use starling_storage::Durability;

/// Mixed into the seed to get an independent random stream. Chosen so that the older seeds in
/// `tests/simulator/seeds.txt` keep their scenarios.
const APART: u64 = 0x1de2_c700;

/// The percentage of seeds that are selected.
const PERCENT: u32 = 12;

/// The earliest time of a fault. By then, all nodes serve at the feature level of this release.
const FIRST_AT_MS: u64 = 8_000;

/// Applies one of the three kinds, if the seed is selected.
pub(super) fn turn_some(scenario: &mut Scenario) {
    let mut random = StdRng::seed_from_u64(scenario.seed ^ APART);
    if !random.random_ratio(PERCENT, 100) {
        return;
    }
    scenario.upgraded_at_ms.fill(0);
    match random.random_range(0..5) {
        0 | 1 => moves(scenario, &mut random),
        2 | 3 => snapshots(scenario, &mut random),
        _ => restore_all(scenario, &mut random),
    }
    scenario.faults.sort_by_key(|planned| planned.at_ms);
}

fn moves(scenario: &mut Scenario, random: &mut StdRng) {
    let nodes = scenario.nodes;
    // Remove `StartCopy` faults. They need the copied node to stay reachable from its copy, and a move would break
    // that.
    scenario.faults.retain(|planned| !matches!(planned.fault, Fault::StartCopy { .. }));
    for _ in 0..random.random_range(1..=4) {
        let at_ms = random.random_range(FIRST_AT_MS..55_000);
        let for_ms = random.random_range(50..4_000);
        let node = random.random_range(0..nodes);
        let faults = match random.random_range(0..3) {
            0 => vec![Fault::Move { node }],
            1 => vec![Fault::Swap { node, other: (node + random.random_range(1..nodes)) % nodes }],
            _ => (0..nodes).map(|node| Fault::Move { node }).collect(),
        };
        scenario.faults.extend(faults.into_iter().map(|fault| PlannedFault {
            at_ms,
            for_ms,
            fault,
        }));
    }
}

fn snapshots(scenario: &mut Scenario, random: &mut StdRng) {
    calm_down(scenario);
    scenario.are_snapshots_noticed = true;
    let node = scenario.victim;
    let mut at_ms = random.random_range(FIRST_AT_MS..20_000);
    while at_ms < 40_000 {
        let for_ms = match random.random_range(0..4) {
            0 => random.random_range(1..500),
            _ => random.random_range(10_000..20_000),
        };
        let fault =
            if random.random_bool(0.4) { Fault::WakeUp { node } } else { Fault::OldCopy { node } };
        let wakes = matches!(fault, Fault::WakeUp { .. });
        scenario.faults.push(PlannedFault { at_ms, for_ms, fault });
        if wakes {
            // The end of a `WakeUp` is not known in advance, so no fault can follow it.
            return;
        }
        at_ms += for_ms + random.random_range(3_000..8_000);
    }
}

fn restore_all(scenario: &mut Scenario, random: &mut StdRng) {
    calm_down(scenario);
    let at_ms = random.random_range(FIRST_AT_MS..25_000);
    let for_ms = random.random_range(3_000..20_000);
    let fault = Fault::RestoreAll { is_stopped: random.random_bool(0.7) };
    scenario.faults.push(PlannedFault { at_ms, for_ms, fault });
}

/// Removes all other faults, and shortens the time until deletions are purged.
fn calm_down(scenario: &mut Scenario) {
    scenario.faults.clear();
    scenario.operators.clear();
    scenario.weather = Weather::FAIR;
    scenario.durability = Durability::Sync;
    scenario.gc_grace = Duration::from_secs(2);
    scenario.is_lazy = false;
}
