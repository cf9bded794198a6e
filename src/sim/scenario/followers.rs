//! Scenarios with readers of the change feed. They have their own range of seeds.

use std::time::Duration;

use super::{KeyKind, KeyPlan, Scenario, Weather};
use crate::followers::plots::PLOTS;
use crate::followers::stage::KEYS;
use starling_storage::Durability;

/// The first seed that plays a scripted plot. Consecutive seeds cycle through the plots.
pub const PLOTS_FROM: u64 = 1_000_000_000_000_000;

pub const PLOT_COUNT: u64 = PLOTS.len() as u64;

/// The first seed that adds readers to an ordinary random scenario.
pub const READERS_FROM: u64 = PLOTS_FROM + 1_000_000;

/// Whether clients follow changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Following {
    Nobody,
    /// Readers run alongside the other clients and the faults.
    AtRandom,
    /// Nothing happens except the plot with this number.
    Plot(usize),
}

/// Sets up a plot or adds readers, if the seed is in one of these ranges.
pub(super) fn turn_some(scenario: &mut Scenario) {
    if (PLOTS_FROM..READERS_FROM).contains(&scenario.seed) {
        return set_stage(scenario);
    }
    let loses_all = ["free", "lww"].iter().any(|bucket| scenario.may_lose_all_of(bucket));
    let is_promised =
        scenario.is_durable() && !scenario.deceives() && !scenario.loses_days() && !loses_all;
    if scenario.seed >= READERS_FROM && is_promised {
        scenario.following = Following::AtRandom;
        scenario.upgraded_at_ms.fill(0);
        // The readers' checks compare contexts, so context tokens must not omit any dots.
        scenario.has_least_tokens = false;
    }
}

/// Sets up three nodes and two spares. Hints are off, so replicas differ until a plot repairs them.
fn set_stage(scenario: &mut Scenario) {
    scenario.following = Following::Plot(((scenario.seed - PLOTS_FROM) % PLOT_COUNT) as usize);
    scenario.nodes = 3;
    scenario.spares = 2;
    scenario.victim = 0;
    scenario.partitions = 16;
    scenario.replication_factor = 3;
    scenario.durability = Durability::Sync;
    scenario.weather = Weather::FAIR;
    let key = |number| KeyPlan { bucket: "free", name: format!("k{number}"), kind: KeyKind::Free };
    scenario.keys = KEYS.map(key).collect();
    scenario.gc_grace = Duration::from_secs(3);
    scenario.clocks = vec![(0, 0); scenario.machines()];
    scenario.upgraded_at_ms = vec![0; scenario.machines()];
    scenario.clients = Vec::new();
    scenario.faults = Vec::new();
    scenario.operators = Vec::new();
    scenario.is_lazy = true;
    scenario.has_least_tokens = false;
}
