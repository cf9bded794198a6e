//! P15: readers of changes miss nothing, and each simpler rule for them fails.

use starling::node::PlantedBug;
use starling::sim::scenario::{Following, PLOT_COUNT, PLOTS_FROM, READERS_FROM, Scenario};
use starling::sim::{Detail, Options, run};

/// In how many random worlds readers are checked.
const WORLDS: usize = 20;

fn assert_good(seed: u64) {
    let outcome = run(Scenario::from_seed(seed), &Options::default());
    assert!(outcome.is_good(), "seed {seed}: {:?}", outcome.violations);
}

fn with_readers() -> impl Iterator<Item = u64> {
    (READERS_FROM..).filter(|seed| Scenario::from_seed(*seed).following == Following::AtRandom)
}

#[test]
fn readers_miss_nothing_in_any_plot() {
    (PLOTS_FROM..PLOTS_FROM + 3 * PLOT_COUNT).for_each(assert_good);
}

#[test]
fn readers_miss_nothing_beside_random_faults() {
    with_readers().take(WORLDS).for_each(assert_good);
}

#[test]
fn a_world_with_readers_runs_the_same_twice() {
    let seed = with_readers().next().expect("there is one");
    let options = Options { detail: Detail::Timeline, ..Options::default() };
    let [first, second] = [0, 1].map(|_| run(Scenario::from_seed(seed), &options).traced);
    assert!(first.text.contains("caught up true") && first == second);
}

#[test]
fn every_planted_bug_of_changes_is_found_by_a_plot() {
    let is_found = |bug: &PlantedBug| {
        let options = Options { bug: Some(*bug), ..Options::default() };
        let broken = |seed| run(Scenario::from_seed(seed), &options).violations.pop();
        let found = (PLOTS_FROM..PLOTS_FROM + 2 * PLOT_COUNT).find_map(broken);
        found
            .inspect(|found| println!("{bug:?}: {}", found.text))
            .is_some_and(|found| found.property.starts_with("P15"))
    };
    let missed: Vec<_> = PlantedBug::OF_CHANGES.iter().filter(|bug| !is_found(bug)).collect();
    assert!(missed.is_empty(), "not found: {missed:?}");
}
