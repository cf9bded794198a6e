//! Worlds in which one more client lists whole buckets, again and again, beside everything else that was drawn.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Call, ClientPlan, SAFETY_PHASE, Scenario, Step, With, workload};
use starling_types::Level;

/// Sets these draws apart from all others of a seed.
const APART: u64 = 0x0115_7000;

/// One seed in so many is such a world.
const ONE_IN: u64 = 7;

/// Which one of them.
const WHICH: u64 = 3;

/// In one of so many such worlds deleted keys lie close together, and lists skip them.
const DENSE_ONE_IN: u64 = 2;

/// How many lists the client asks for.
const LISTS: usize = 60;

/// Makes some scenarios one of these.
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

/// Adds a client that asks for lists.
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

/// Has clients delete most of the keys that they would write.
fn delete_most(scenario: &mut Scenario, random: &mut StdRng) {
    for step in scenario.clients.iter_mut().flat_map(|client| &mut client.steps) {
        let is_write = matches!(step.call, Call::Put(With::OwnRead | With::Context));
        if step.key < workload::FREE_KEYS && is_write && random.random_bool(0.7) {
            step.call = Call::Delete(With::OwnRead);
        }
    }
}
