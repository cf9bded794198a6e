//! Scenarios with additional clients that send batches.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Call, ClientPlan, SAFETY_PHASE, Scenario, Step, workload};
use starling_types::Level;

/// Mixed into the seed to get an independent random stream.
const APART: u64 = 0xba7c_4000;

/// A seed is selected if `seed % ONE_IN == WHICH`.
const ONE_IN: u64 = 5;

const WHICH: u64 = 2;

/// How many clients send batches.
const CLIENTS: usize = 3;

/// The number of batches per client.
const BATCHES: usize = 60;

/// Adds the batch clients, if the seed is selected.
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
