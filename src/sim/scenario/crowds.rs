//! Adds crowds to some scenarios: clients that write one key at the same moment, so that their writes share rounds.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Call, ClientPlan, SAFETY_PHASE, Scenario, Step, With, workload};
use starling_types::Level;

/// Mixed into the seed to get an independent random stream.
const APART: u64 = 0xc20d_5000;

/// A seed is selected if `seed % ONE_IN == WHICH`.
const ONE_IN: u64 = 3;

const WHICH: u64 = 1;

const CROWDS: usize = 4;
const CLIENTS_OF_A_CROWD: usize = 8;
const STEPS: usize = 8;

/// Adds the crowds, if the seed is selected.
pub(super) fn turn_some(scenario: &mut Scenario) {
    if scenario.seed % ONE_IN != WHICH {
        return;
    }
    let mut random = StdRng::seed_from_u64(scenario.seed ^ APART);
    for _ in 0..CROWDS {
        let first = first_step(&mut random, scenario);
        let other_node = random.random_range(0..scenario.nodes);
        for _ in 0..CLIENTS_OF_A_CROWD {
            let steps = (0..STEPS).map(|nth| Step {
                think_ms: random.random_range(0..3) + if nth == 0 { first.think_ms } else { 0 },
                node: if random.random_bool(0.25) { other_node } else { first.node },
                call: call(&mut random),
                hangs_up_ms: random.random_bool(0.02).then(|| random.random_range(0..30)),
                ..first.clone()
            });
            let steps = steps.collect();
            scenario.clients.push(ClientPlan { steps });
        }
    }
}

/// The template step for all clients of a crowd. Half of the crowds start just before a fault.
fn first_step(random: &mut StdRng, scenario: &Scenario) -> Step {
    let faults = &scenario.faults;
    let think_ms = match random.random_bool(0.5) && !faults.is_empty() {
        true => faults[random.random_range(0..faults.len())].at_ms.saturating_sub(30),
        false => random.random_range(0..SAFETY_PHASE.as_millis() as u64),
    };
    Step {
        think_ms,
        key: random.random_range(0..workload::FREE_KEYS),
        node: random.random_range(0..scenario.nodes),
        call: Call::Put(With::OwnRead),
        level: match random.random_range(0..10) {
            0 => Level::One,
            1 => Level::All,
            _ => Level::Quorum,
        },
        sloppy: random.random_bool(0.1),
        timeout_ms: [300, 1_000, 3_000, 5_000][random.random_range(0..4)],
        hangs_up_ms: None,
    }
}

fn call(random: &mut StdRng) -> Call {
    match random.random_range(0..12) {
        0..=4 => Call::Put(With::OwnRead),
        5..=8 => Call::Put(With::Context),
        9 => Call::Delete(With::OwnRead),
        10 => Call::Put(With::Nothing),
        _ => Call::PutIfUnchanged,
    }
}
