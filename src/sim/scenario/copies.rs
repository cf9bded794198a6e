//! Starts extra processes on copies of a running node's disk. Each of them must exit as a duplicate before any node
//! learns of it. The scenario's other faults remain, unless they would stop the original process or make it
//! unreachable.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Fault, PlannedFault, Scenario, Weather};

/// Mixed into the seed to get an independent random stream. Chosen so that the seeds in `tests/simulator/seeds.txt`
/// keep their scenarios.
const APART: u64 = 0x00c0_b1e5;

/// The percentage of seeds that are selected, among those without another special scenario.
const PERCENT: u32 = 4;

/// Copies start within this period, which begins once all nodes serve.
const BETWEEN_MS: std::ops::Range<u64> = 8_000..50_000;

/// Adds the copies, if the seed is selected. Returns whether it added them.
pub(super) fn turn_some(scenario: &mut Scenario) -> bool {
    let mut random = StdRng::seed_from_u64(scenario.seed ^ APART);
    let turns = random.random_ratio(PERCENT, 100);
    if turns {
        turn(scenario, &mut random);
    }
    turns
}

fn turn(scenario: &mut Scenario, random: &mut StdRng) {
    let node = random.random_range(0..scenario.nodes);
    scenario.weather = Weather::FAIR;
    scenario.operators.clear();
    scenario.is_lazy = false;
    scenario.faults.retain(|planned| leaves_alone(&planned.fault, node));
    let copies = random.random_range(1..=4);
    let copy = |_| {
        let at_ms = random.random_range(BETWEEN_MS);
        PlannedFault { at_ms, for_ms: 1_000, fault: Fault::StartCopy { node } }
    };
    scenario.faults.extend((0..copies).map(copy));
    scenario.faults.sort_by_key(|planned| planned.at_ms);
}

/// Whether a fault leaves the original running, and reachable from its copy.
fn leaves_alone(fault: &Fault, original: usize) -> bool {
    match *fault {
        Fault::PowerCutOfAll
        | Fault::Weather(_)
        | Fault::RestoreAll { .. }
        | Fault::Swap { .. } => false,
        Fault::Kill { node, .. }
        | Fault::Stop { node }
        | Fault::Pause { node }
        | Fault::Slow { node }
        | Fault::Isolate { node }
        | Fault::DiskErrors { node, .. }
        | Fault::ReadErrors { node }
        | Fault::SlowDisk { node }
        | Fault::FullDisk { node }
        | Fault::Corrupt { node }
        | Fault::LoseDisk { node }
        | Fault::OldCopy { node }
        | Fault::WakeUp { node }
        | Fault::Move { node }
        | Fault::LyingDisk { node }
        | Fault::StartCopy { node } => node != original,
        Fault::Cut { .. }
        | Fault::Split { .. }
        | Fault::RingOfMajorities
        | Fault::Refuse { .. }
        | Fault::Break { .. }
        | Fault::SlowLink { .. }
        | Fault::ClockJump { .. } => true,
    }
}
