//! P19: sessions never go back, and no read is older than its bound.

use starling_sim::scenario::{SESSIONS_FROM, Scenario};
use starling_sim::{Options, run};

#[test]
fn sessions_and_bounds_hold_beside_random_faults() {
    let mut reads = 0;
    for seed in SESSIONS_FROM..SESSIONS_FROM + 6 {
        let outcome = run(Scenario::from_seed(seed), &Options::default());
        assert!(outcome.is_good(), "seed {seed}: {:?}", outcome.violations);
        reads += outcome.operations;
    }
    assert!(reads > 1_000, "only {reads} reads were judged");
}
