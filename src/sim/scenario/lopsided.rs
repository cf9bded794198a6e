//! A base scenario in which replicas differ for half a minute without repair. All writes go through one node, whose
//! messages to some replicas are lost. Hints are off, and anti-entropy seldom runs. Reads begin only after the event
//! under test.
//!
//! ```text
//!  14 s   one node's messages to some replicas are dropped; all writes go through that node
//!  27 s   the event under test: [`THEN_AT_MS`]
//!  30 s   reads at quorum, through all nodes
//!  52 s   the network heals
//! ```
//!
//! The failure detector still reaches these replicas through other nodes, so they are never marked down. The repair
//! work that follows a node's return therefore never runs.

use rand::RngExt;
use rand::rngs::StdRng;

use super::workload::FREE_KEYS;
use super::{Call, ClientPlan, Fault, KeyKind, PlannedFault, Scenario, Step, Weather};
use starling_storage::Durability;
use starling_types::Level;

/// The time of the event under test.
pub(super) const THEN_AT_MS: u64 = 27_000;

const CUT_FROM_MS: u64 = 14_000;
const WRITES_UNTIL_MS: u64 = 26_000;
const READS_FROM_MS: u64 = 30_000;
const CUT_UNTIL_MS: u64 = 52_000;

/// The roles of the nodes.
pub(super) struct Roles {
    pub(super) writer: usize,
    /// The replicas that may miss writes.
    pub(super) missing: Vec<usize>,
}

/// Rewrites a scenario to follow the timeline above. The cluster gets `nodes` members that each hold every key, and
/// `spares` nodes that wait to join. The callback `then` adds the event under test.
pub(super) fn turn(
    scenario: &mut Scenario,
    random: &mut StdRng,
    nodes: usize,
    spares: usize,
    then: impl FnOnce(&mut Scenario, &mut StdRng, &Roles),
) {
    // The writer is never the first node, because that node drives transitions and must reach all others.
    let writer = random.random_range(1..nodes);
    // Cut off only a minority, so that writes still reach a quorum.
    let others = (0..nodes - 2).map(|i| 1 + (writer + i) % (nodes - 1));
    let missing: Vec<usize> = others.take(nodes / 2).collect();
    let cut = |to: &usize| PlannedFault {
        at_ms: CUT_FROM_MS,
        for_ms: CUT_UNTIL_MS - CUT_FROM_MS,
        fault: Fault::Cut { from: writer, to: *to },
    };
    scenario.faults = missing.iter().map(cut).collect();
    scenario.operators = Vec::new();
    scenario.nodes = nodes;
    scenario.spares = spares;
    scenario.replication_factor = nodes as u8;
    scenario.victim = 0;
    scenario.is_lazy = true;
    scenario.durability = Durability::Sync;
    scenario.weather = Weather::FAIR;
    scenario.clocks = vec![(0, 0); nodes + spares];
    then(scenario, random, &Roles { writer, missing });
    for client in 0..scenario.clients.len() {
        let kind = |step: &Step| &scenario.keys[step.key].kind;
        let steps = script(&scenario.clients[client], client, kind, writer, nodes, random);
        scenario.clients[client] = ClientPlan { steps };
    }
}

/// Rearranges a script: first the writes, all through one node, and then the reads.
fn script<'a>(
    plan: &ClientPlan,
    client: usize,
    kind: impl Fn(&Step) -> &'a KeyKind,
    writer: usize,
    nodes: usize,
    random: &mut StdRng,
) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut at_ms = 0;
    let mut think_ms = 0;
    for step in &plan.steps {
        at_ms += step.think_ms;
        think_ms += step.think_ms;
        let is_anybodys = matches!(kind(step), KeyKind::Free | KeyKind::Lww);
        let is_own = match kind(step) {
            KeyKind::Register { writer } => *writer == client,
            KeyKind::Chains { writers } => writers.contains(&client),
            KeyKind::Free | KeyKind::Lww => false,
        };
        let is_write = matches!(step.call, Call::Put(_) | Call::Delete(_));
        let (call, node) = match at_ms {
            CUT_FROM_MS..WRITES_UNTIL_MS if is_write => (step.call, writer),
            READS_FROM_MS.. if is_anybodys || !is_own => {
                (Call::GetTwice, random.random_range(0..nodes))
            }
            _ => continue,
        };
        let think_ms = std::mem::take(&mut think_ms);
        let level = Level::Quorum;
        let sloppy = false;
        let hangs_up_ms = None;
        let timeout_ms = 3_000;
        steps.push(Step {
            think_ms,
            key: step.key,
            node,
            call,
            level,
            sloppy,
            timeout_ms,
            hangs_up_ms,
        });
    }
    // Fills the script up to its usual length with reads.
    for number in steps.len()..plan.steps.len() {
        let key = number % FREE_KEYS;
        let node = number % nodes;
        let call = Call::GetTwice;
        let level = Level::Quorum;
        let sloppy = false;
        let hangs_up_ms = None;
        let think_ms = 100;
        let timeout_ms = 3_000;
        let step = Step { think_ms, key, node, call, level, sloppy, timeout_ms, hangs_up_ms };
        steps.push(step);
    }
    steps
}
