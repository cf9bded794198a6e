//! Scenarios whose clients edit documents, query an index, have sessions, or race an undo. Each kind has its own range of
//! seeds.

use std::time::Duration;

use super::operators::RESIZED_BUCKET;
use super::{Action, Fault, Following, KeyKind, KeyPlan, PLOTS_FROM, Scenario};
use starling_storage::Durability;

/// The first seed whose clients edit documents.
pub const EDITORS_FROM: u64 = 2 * PLOTS_FROM;

/// The first seed whose clients query an index. Also applies to runs of an exact bucket.
pub const FINDERS_FROM: u64 = 3 * PLOTS_FROM;

/// The first seed whose clients use sessions. Also applies to runs of an exact bucket.
pub const SESSIONS_FROM: u64 = 4 * PLOTS_FROM;

/// The first seed whose clients write beside an undo or a touch.
pub const UNDOS_FROM: u64 = 5 * PLOTS_FROM;

/// The number of keys in such a run.
const RACED_KEYS: usize = 160;

/// The number of documents that get writes without conditions. Any further keys of editors get conditional writes.
pub const EDITED_KEYS: usize = 5;

/// The kind of clients in a run. Each kind except `Listed` keeps its own history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// The scripted clients in `Scenario::clients`.
    Listed,
    /// The clients edit documents. Checked by P17 and P21.
    Editors,
    /// The clients query an index. Checked by P18.
    Finders,
    /// The clients use sessions or `max_staleness`. Checked by P19.
    Sessions,
    /// The clients write beside an undo or a touch. Checked by P22.
    Undos,
}

/// Whether a seed of undos also has touches. Its clocks are exact then, because with `lww` they rank a write against a
/// concurrent touch.
pub const fn has_touches(seed: u64) -> bool {
    !seed.is_multiple_of(2)
}

/// Sets the workload, if the seed is in one of these ranges. Also removes the faults that a `quorum` write need not
/// survive.
pub(super) fn turn_some(scenario: &mut Scenario) {
    if scenario.seed < EDITORS_FROM {
        return;
    }
    let key = |number| KeyPlan {
        bucket: RESIZED_BUCKET,
        name: format!("k{number}"),
        kind: KeyKind::Free,
    };
    let keys = if scenario.seed < FINDERS_FROM { EDITED_KEYS + 4 } else { 5 };
    scenario.keys = (0..keys).map(key).collect();
    scenario.clients = Vec::new();
    scenario.workload = match scenario.seed {
        ..FINDERS_FROM => Workload::Editors,
        FINDERS_FROM..SESSIONS_FROM => Workload::Finders,
        SESSIONS_FROM..UNDOS_FROM => {
            // Make `gc_grace` outlast the run. If no replica has a session's write after `gc_grace`, the session's
            // reads succeed without it. The check would report that as a violation.
            scenario.gc_grace = Duration::from_hours(1);
            Workload::Sessions
        }
        UNDOS_FROM.. => {
            let raced =
                |number| KeyPlan { bucket: [RESIZED_BUCKET, "lww"][number % 2], ..key(number) };
            scenario.keys = (0..RACED_KEYS).map(raced).collect();
            if has_touches(scenario.seed) {
                scenario.clocks.fill((0, 0));
                scenario.faults.retain(|it| !matches!(it.fault, Fault::ClockJump { .. }));
            }
            Workload::Undos
        }
    };
    scenario.following = Following::Nobody;
    scenario.durability = Durability::Sync;
    scenario.upgraded_at_ms.fill(0);
    scenario
        .faults
        .retain(|it| !it.fault.deceives() && !matches!(it.fault, Fault::RestoreAll { .. }));
    for planned in &mut scenario.operators {
        if let Action::Resize { n, .. } = &mut planned.action {
            *n = (*n).max(2);
        }
    }
}
