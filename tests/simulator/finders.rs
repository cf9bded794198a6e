//! P18: queries have the guarantees of quorum reads.

use starling_sim::scenario::{FINDERS_FROM, Scenario};
use starling_sim::{Options, run};

#[test]
fn queries_find_what_was_acknowledged_beside_random_faults() {
    let mut queries = 0;
    for seed in FINDERS_FROM..FINDERS_FROM + 6 {
        let outcome = run(Scenario::from_seed(seed), &Options::default());
        assert!(outcome.is_good(), "seed {seed}: {:?}", outcome.violations);
        queries += outcome.operations;
    }
    assert!(queries > 100, "only {queries} queries were read to their end");
}
