//! Scenarios with an additional client that repeatedly lists whole buckets.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Call, ClientPlan, SAFETY_PHASE, Scenario, Step, With, workload};
use starling_types::Level;

/// Mixed into the seed to get an independent random stream.
const APART: u64 = 0x0115_7000;

/// A seed is selected if `seed % ONE_IN == WHICH`.
const ONE_IN: u64 = 7;

const WHICH: u64 = 3;

/// One in this many selected scenarios has runs of deleted keys for lists to skip.
const DENSE_ONE_IN: u64 = 2;

/// How many lists the client asks for.
const LISTS: usize = 60;

/// Adds the listing client, if the seed is selected.
pub(super) fn turn_some(scenario: &mut Scenario) {
    if scenario.seed % ONE_IN != WHICH {
        return;
    }
    let mut random = StdRng::seed_from_u64(scenario.seed ^ APART);
    add_lists(scenario, &mut random);
    if scenario.seed / ONE_IN % DENSE_ONE_IN == 1 {
        scenario.has_short_lists = true;
        scenario.partitions = 1 << random.random_range(0..=1);
        delete_most(scenario, &mut random);
    }
}

fn add_lists(scenario: &mut Scenario, random: &mut StdRng) {
    let mean_ms = SAFETY_PHASE.as_millis() as u64 / LISTS as u64;
    let steps = (0..LISTS).map(|_| Step {
        think_ms: random.random_range(0..2 * mean_ms),
        key: random.random_range(0..scenario.keys.len()),
        node: random.random_range(0..scenario.nodes),
        call: Call::List,
        level: if random.random_bool(0.2) { Level::One } else { Level::Quorum },
        sloppy: false,
        timeout_ms: [1_000, 3_000, 5_000][random.random_range(0..3)],
        hangs_up_ms: None,
    });
    let steps = steps.collect();
    scenario.clients.push(ClientPlan { steps });
}

/// Turns most writes of the shared keys into deletes.
fn delete_most(scenario: &mut Scenario, random: &mut StdRng) {
    for step in scenario.clients.iter_mut().flat_map(|client| &mut client.steps) {
        let is_write = matches!(step.call, Call::Put(With::OwnRead | With::Context));
        if step.key < workload::FREE_KEYS && is_write && random.random_bool(0.7) {
            step.call = Call::Delete(With::OwnRead);
        }
    }
}
