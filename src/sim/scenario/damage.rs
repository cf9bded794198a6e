//! One replica misses a write (see [`lopsided`]), and then the disk of a replica that has the write is damaged. A read
//! that trusted the damaged replica would miss the write. The node that took the write is briefly cut off from the
//! damaged replica, so that reads can meet the damage before it is repaired.

use rand::rngs::StdRng;

use super::{Fault, PlannedFault, Scenario, lopsided};

/// How often the disk is damaged. Each time affects only some records.
const TIMES: u64 = 4;

/// The interval between these faults.
const EVERY_MS: u64 = 4_000;

/// How long the damaged replica is cut off from repair.
const UNMENDED_MS: u64 = 2_000;

/// Rewrites a scenario as described above.
pub(super) fn turn(scenario: &mut Scenario, random: &mut StdRng) {
    let nodes = 3;
    lopsided::turn(scenario, random, nodes, 0, |scenario, _, roles| {
        let is_holder = |node: &usize| *node != roles.writer && !roles.missing.contains(node);
        let node = (0..nodes).find(is_holder).expect("a quorum is reached");
        scenario.victim = node;
        for at_ms in (0..TIMES).map(|time| lopsided::THEN_AT_MS + time * EVERY_MS) {
            let cut = Fault::Cut { from: roles.writer, to: node };
            let damage = Fault::Corrupt { node };
            scenario.faults.extend([
                PlannedFault { at_ms, for_ms: UNMENDED_MS, fault: cut },
                PlannedFault { at_ms, for_ms: 1_000, fault: damage },
            ]);
        }
    });
}
