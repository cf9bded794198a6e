//! A plot is a scripted scenario. It injects faults at a moment that random runs don't hit, and checks the documented
//! guarantee for that case.

mod clocks;
mod drops;
mod full_disks;
mod losses;
mod requests;
mod restores;
mod stage;

use std::sync::Arc;

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::{Stage, scenario};
use crate::evidence::Violation;
use crate::run::{Options, RunOutcome, guarded, in_world};
use crate::scenario::{PLOTS_FROM, Scenario};
use starling_storage::{BoxFuture, Durability};
use starling_types::Bucket;

/// The result of a plot.
type Played = Result<(), Violation>;

/// Plays a plot. The flag chooses one of its two variants.
type Plot = for<'a> fn(&'a Stage, bool) -> BoxFuture<'a, Played>;

/// Each plot with the size of its cluster.
const PLOTS: [(usize, Plot); 20] = [
    (5, |stage, _| Box::pin(losses::leavers_are_cut_off(stage))),
    (3, |stage, is_damaged| Box::pin(losses::the_latest_copies_are_hurt(stage, is_damaged))),
    (5, |stage, _| Box::pin(losses::a_founder_is_alone(stage))),
    (5, |stage, _| Box::pin(losses::the_only_voter_dies_as_it_leaves(stage))),
    (3, |stage, is_restarted| Box::pin(restores::members_differ(stage, is_restarted, false))),
    (3, |stage, is_clock_back| Box::pin(restores::all_disks_go_back(stage, is_clock_back))),
    (3, |stage, is_first| Box::pin(requests::an_attempt_comes_late(stage, is_first))),
    (5, |stage, _| Box::pin(requests::a_split_as_the_bucket_becomes_exact(stage))),
    (3, |stage, _| Box::pin(requests::the_clocks_jump(stage))),
    (3, |stage, _| Box::pin(requests::a_batch_only_reads(stage))),
    (4, |stage, is_member| Box::pin(requests::one_link_is_dead(stage, is_member))),
    (3, |stage, _| Box::pin(requests::all_disks_are_slow(stage))),
    (3, |stage, is_restarted| Box::pin(restores::members_differ(stage, is_restarted, true))),
    (5, |stage, _| Box::pin(losses::the_founder_dies(stage))),
    (5, |stage, _| Box::pin(requests::the_voters_lose_their_links(stage))),
    (5, |stage, is_exact| Box::pin(drops::a_bucket_is_dropped(stage, is_exact))),
    (3, |stage, is_ahead| Box::pin(clocks::some_are_seconds_off(stage, is_ahead))),
    (2, |stage, is_ahead| Box::pin(clocks::some_are_seconds_off(stage, is_ahead))),
    (4, |stage, is_ahead| Box::pin(clocks::some_are_seconds_off(stage, is_ahead))),
    (3, |stage, has_reserve| Box::pin(full_disks::two_of_three_are_full(stage, has_reserve))),
];

/// This many consecutive seeds cover both variants of every plot.
pub const PLOT_COUNT: u64 = 2 * PLOTS.len() as u64;

pub(super) fn run(seed: u64, options: &Options) -> RunOutcome {
    let number = (seed - PLOTS_FROM) % PLOT_COUNT;
    let (nodes, plot) = PLOTS[number as usize / 2];
    let scenario = Scenario {
        nodes,
        replication_factor: nodes.min(3) as u8,
        spares: 0,
        clocks: vec![(0, 0); nodes],
        upgraded_at_ms: vec![0; nodes],
        durability: Durability::Sync,
        has_short_lists: false,
        gathers_for: std::time::Duration::ZERO,
        ..scenario(seed, &mut StdRng::seed_from_u64(seed))
    };
    guarded(|| {
        in_world(scenario, options, async |world| {
            let stage =
                Stage { world: Arc::clone(world), bucket: Bucket::new("exact").expect("valid") };
            let violations = Vec::from_iter(plot(&stage, number % 2 == 1).await.err());
            RunOutcome { violations, ..RunOutcome::default() }
        })
    })
}

/// Returns a violation if the condition `holds` is false. `promise` is the violation's message.
fn ensure(holds: bool, promise: impl Into<String>) -> Played {
    holds.then_some(()).ok_or_else(|| broken(promise))
}

fn broken(promise: impl Into<String>) -> Violation {
    Violation::new("E5 plots", promise)
}
