//! Scenarios that measure a choice of N, R and W under one kind of failure. The cluster has N nodes. Each client writes
//! its own key at W, and reads all keys at R.

use std::num::NonZeroU8;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::{
    Call, ClientPlan, Fault, KeyKind, KeyPlan, PlannedFault, Scenario, Step, Weather, With,
};
use starling_storage::Durability;
use starling_types::Level;

const CLIENTS: usize = 6;
const STEPS: usize = 80;
/// The start of permanent failures, after the cluster has formed.
const FAILURE_AT_MS: u64 = 6_000;
/// The start of the clients, after nodes that died at [`FAILURE_AT_MS`] have been marked down.
const CLIENTS_AT_MS: u64 = 14_000;
/// The time at which disks are lost, after all clients have finished.
const LOSS_AT_MS: u64 = 45_000;
/// The duration of a permanent fault: longer than a run.
const FOR_GOOD_MS: u64 = 600_000;

/// How long such a scenario is played: until the last fault has begun.
pub const LEVELS_PLAYED_FOR: Duration = Duration::from_millis(LOSS_AT_MS + 1_000);

/// How many replicas a key has, and how many of them take part in a read and in a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Levels {
    pub n: u8,
    pub r: u8,
    pub w: u8,
}

/// The kind of failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Situation {
    /// No failures.
    Calm,
    /// Nodes die or are cut off, some at the same time, and are back after some seconds.
    Failures,
    /// This many nodes are dead.
    Dead(u8),
    /// Clients write while only W nodes can reach each other. Right afterwards, this many of the cluster's disks are
    /// lost.
    LostDisks(u8),
}

impl Scenario {
    /// The scenario of a seed.
    pub fn of_levels(levels: Levels, situation: Situation, seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let nodes = usize::from(levels.n);
        let mut order: Vec<usize> = (0..nodes).collect();
        order.shuffle(&mut random);
        let (faults, asked) = match situation {
            Situation::Calm => (Vec::new(), order),
            Situation::Failures => (failures(&mut random, nodes), order),
            Situation::Dead(dead) => {
                let asked = order.split_off(usize::from(dead));
                (for_good(&order, FAILURE_AT_MS, |node| Fault::Kill { node, power: false }), asked)
            }
            Situation::LostDisks(lost) => {
                let apart = order.split_off(usize::from(levels.w));
                let mut faults = for_good(&apart, FAILURE_AT_MS, |node| Fault::Isolate { node });
                let mut all: Vec<usize> = (0..nodes).collect();
                all.shuffle(&mut random);
                all.truncate(usize::from(lost));
                faults.extend(for_good(&all, LOSS_AT_MS, |node| Fault::LoseDisk { node }));
                (faults, order)
            }
        };
        let writes_only = matches!(situation, Situation::LostDisks(_));
        let steps = |client| steps(&mut random, client, &asked, levels, writes_only);
        let clients = (0..CLIENTS).map(steps).map(|steps| ClientPlan { steps }).collect();
        Self {
            seed,
            nodes,
            partitions: 16,
            replication_factor: levels.n,
            durability: Durability::Sync,
            gc_grace: Duration::from_secs(60),
            weather: Weather::FAIR,
            clocks: vec![(0, 0); nodes],
            upgraded_at_ms: vec![0; nodes],
            keys: (0..CLIENTS).map(key).collect(),
            clients,
            faults,
            is_lazy: false,
            spares: 0,
            operators: Vec::new(),
            victim: 0,
            has_least_tokens: false,
            following: super::Following::Nobody,
            workload: super::Workload::Listed,
            has_short_lists: false,
            gathers_for: std::time::Duration::ZERO,
            are_snapshots_noticed: false,
        }
    }
}

fn key(writer: usize) -> KeyPlan {
    let kind = KeyKind::Chains { writers: vec![writer] };
    KeyPlan { bucket: "levels", name: format!("k{writer}"), kind }
}

/// The same fault for some nodes, until the run ends.
fn for_good(nodes: &[usize], at_ms: u64, fault: impl Fn(usize) -> Fault) -> Vec<PlannedFault> {
    let planned = |node: &usize| PlannedFault { at_ms, for_ms: FOR_GOOD_MS, fault: fault(*node) };
    nodes.iter().map(planned).collect()
}

fn failures(random: &mut StdRng, nodes: usize) -> Vec<PlannedFault> {
    let fault = |random: &mut StdRng| match random.random_range(0..3) {
        0 => Fault::Kill { node: random.random_range(0..nodes), power: true },
        1 if nodes > 1 => Fault::Split { first: random.random_range(1..nodes) },
        _ => Fault::Isolate { node: random.random_range(0..nodes) },
    };
    let planned = |_| PlannedFault {
        at_ms: random.random_range(CLIENTS_AT_MS..CLIENTS_AT_MS + 20_000),
        for_ms: random.random_range(1_000..6_000),
        fault: fault(random),
    };
    (0..8).map(planned).collect()
}

/// A client's script. Steps come in bursts, because real clients often read right after a write.
fn steps(
    random: &mut StdRng,
    client: usize,
    asked: &[usize],
    levels: Levels,
    writes_only: bool,
) -> Vec<Step> {
    let step = |number| {
        let is_write = writes_only || random.random_bool(0.3);
        let is_own = is_write || random.random_bool(0.3);
        let pause_ms = if random.random_bool(0.5) { 3 } else { 1_000 };
        let level = NonZeroU8::new(if is_write { levels.w } else { levels.r });
        Step {
            think_ms: if number == 0 { CLIENTS_AT_MS } else { random.random_range(0..pause_ms) },
            key: if is_own { client } else { random.random_range(0..CLIENTS) },
            node: asked[random.random_range(0..asked.len())],
            call: if is_write { Call::Put(With::Context) } else { Call::Get },
            level: Level::Count(level.expect("R and W are 1 at least")),
            sloppy: false,
            timeout_ms: 1_000,
            hangs_up_ms: None,
        }
    };
    (0..STEPS).map(step).collect()
}
