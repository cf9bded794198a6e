//! E5: the manual's promises hold when faults hit the short critical windows of an exact bucket.

use starling_sim::scenario::PLOTS_FROM;
use starling_sim::{Options, exact};

#[test]
fn every_plot_keeps_its_promise() {
    for seed in PLOTS_FROM..PLOTS_FROM + 4 * exact::PLOT_COUNT {
        let outcome = exact::run(seed, &Options::default());
        assert!(outcome.is_good(), "--exact --seed {seed}: {:?}", outcome.violations);
    }
}

#[test]
fn a_member_that_catches_up_from_the_log_deletes_its_interrupted_copy() {
    let outcome = exact::run(76_449_123_283_012, &Options::default());
    assert!(outcome.is_good(), "{:?}", outcome.violations);
}
