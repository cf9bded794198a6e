//! Worlds in which further clients read and write many keys in one request, beside everything else that was drawn.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Call, ClientPlan, SAFETY_PHASE, Scenario, Step, workload};
use starling_types::Level;

/// Sets these draws apart from all others of a seed.
const APART: u64 = 0xba7c_4000;

/// One seed in so many is such a world.
const ONE_IN: u64 = 5;

/// Which one of them.
const WHICH: u64 = 2;

/// How many clients send batches.
const CLIENTS: usize = 3;

/// How many batches each of them sends.
const BATCHES: usize = 60;

/// Makes some scenarios one of these.
pub(super) fn turn_some(scenario: &mut Scenario) {
    if scenario.seed % ONE_IN != WHICH {
        return;
    }
    let mut random = StdRng::seed_from_u64(scenario.seed ^ APART);
    let mean_ms = SAFETY_PHASE.as_millis() as u64 / BATCHES as u64;
    for _ in 0..CLIENTS {
        let steps = (0..BATCHES).map(|_| Step {
            think_ms: random.random_range(0..2 * mean_ms),
            key: random.random_range(0..workload::FREE_KEYS),
            node: random.random_range(0..scenario.nodes),
            call: Call::Batch,
            level: match random.random_range(0..10) {
                0 => Level::One,
                1 => Level::All,
                _ => Level::Quorum,
            },
            sloppy: random.random_bool(0.05),
            timeout_ms: [300, 1_000, 3_000, 5_000][random.random_range(0..4)],
            hangs_up_ms: random.random_bool(0.02).then(|| random.random_range(0..30)),
        });
        let steps = steps.collect();
        scenario.clients.push(ClientPlan { steps });
    }
}
