//! Worlds whose clients edit documents, query an index, or have sessions. Their seeds have ranges of their own.

use std::time::Duration;

use super::operators::RESIZED_BUCKET;
use super::{Action, Fault, Following, KeyKind, KeyPlan, PLOTS_FROM, Scenario};
use starling_storage::Durability;

/// The seeds from this one on have editors in place of the usual clients.
pub const EDITORS_FROM: u64 = 2 * PLOTS_FROM;

/// The seeds from this one on have clients that query an index.
pub const FINDERS_FROM: u64 = 3 * PLOTS_FROM;

/// The seeds from this one on have clients with sessions, also in runs of an exact bucket.
pub const SESSIONS_FROM: u64 = 4 * PLOTS_FROM;

/// The clients of a run. All except the listed ones keep a history of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// The scenario lists them, with their steps.
    Listed,
    /// The keys are documents, and P17 judges.
    Editors,
    /// The keys have an index, and P18 judges.
    Finders,
    /// The clients have sessions or `max_staleness`, and P19 judges.
    Sessions,
}

/// Makes some scenarios one of these. They keep all faults that a write at `quorum` has to survive.
pub(super) fn turn_some(scenario: &mut Scenario) {
    if scenario.seed < EDITORS_FROM {
        return;
    }
    let key = |number| KeyPlan {
        bucket: RESIZED_BUCKET,
        name: format!("k{number}"),
        kind: KeyKind::Free,
    };
    (scenario.keys, scenario.clients) = ((0..5).map(key).collect(), Vec::new());
    scenario.workload = match scenario.seed {
        ..FINDERS_FROM => Workload::Editors,
        FINDERS_FROM..SESSIONS_FROM => Workload::Finders,
        SESSIONS_FROM.. => {
            // After the grace, a session may go on without a write that no replica has.
            scenario.gc_grace = Duration::from_secs(3_600);
            Workload::Sessions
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
