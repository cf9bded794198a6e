//! P15: readers of changes miss nothing.

use starling_sim::scenario::{Following, PLOT_COUNT, PLOTS_FROM, READERS_FROM, Scenario};
use starling_sim::{Detail, Options, run};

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
fn a_world_with_readers_runs_the_same_twice() {
    let seed = with_readers().next().expect("there is one");
    let options = Options { detail: Detail::Timeline, ..Options::default() };
    let [first, second] = [0, 1].map(|_| run(Scenario::from_seed(seed), &options).traced);
    assert!(first.text.contains("caught up true") && first == second);
}
