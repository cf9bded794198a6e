//! P20: sites that share a bucket end with equal records. They lose no write, and no deleted value returns.

use starling_node::PlantedBug;
use starling_sim::scenario::PLOTS_FROM;
use starling_sim::{Detail, Options, sites};

fn assert_good(seed: u64) {
    let outcome = sites::run(seed, &Options::default());
    assert!(outcome.is_good(), "--sites --seed {seed}: {:?}", outcome.violations);
}

#[test]
fn sites_converge_in_every_plot() {
    (PLOTS_FROM..PLOTS_FROM + 2 * sites::PLOT_COUNT).for_each(assert_good);
}

#[test]
fn each_planted_bug_breaks_a_property_in_its_plot() {
    for bug in PlantedBug::OF_SITES {
        let first = sites::plot_against(bug).expect("each bug has a plot");
        let options = Options { bug: Some(bug), ..Options::default() };
        // Background repair can hide the bug, so each scripted scenario (plot) runs with several seeds.
        let seeds = (0..4).map(|round| first + round * sites::PLOT_COUNT);
        let mut violations = seeds.flat_map(|seed| sites::run(seed, &options).violations);
        assert!(violations.any(|it| it.property.starts_with('P')), "{bug:?} was not found");
    }
}

#[test]
fn sites_converge_in_the_seeds_that_once_failed() {
    // A rollback follows a long copy, and a restored node is filled from another restored one.
    [81_000_157, 81_000_209].into_iter().for_each(assert_good);
}

#[test]
fn a_run_of_sites_is_the_same_each_time() {
    // One seed has the usual clients, and one edits documents.
    for seed in [2, 3] {
        let [first, second] = [Detail::Hash, Detail::Timeline]
            .map(|detail| sites::run(seed, &Options { detail, ..Options::default() }));
        assert!(first.operations > 100, "seed {seed}: {} operations", first.operations);
        assert_eq!(first.traced.hash, second.traced.hash, "seed {seed}");
    }
}
