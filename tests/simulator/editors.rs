//! P17 and P21: a document shows the result of its writes and edits, and conditions protect unseen edits.

use starling_node::PlantedBug;
use starling_sim::scenario::{EDITORS_FROM, Scenario};
use starling_sim::{Options, run};

#[test]
fn each_edit_counts_once_beside_random_faults() {
    let mut edits = 0;
    for seed in EDITORS_FROM..EDITORS_FROM + 6 {
        let outcome = run(Scenario::from_seed(seed), &Options::default());
        assert!(outcome.is_good(), "seed {seed}: {:?}", outcome.violations);
        edits += outcome.operations;
    }
    assert!(edits > 600, "only {edits} writes were sent");
}

#[test]
fn edits_that_share_the_tokens_of_their_round_are_found() {
    let options = Options { bug: Some(PlantedBug::RoundSharesContext), ..Options::default() };
    let mut violations = (EDITORS_FROM..EDITORS_FROM + 30)
        .flat_map(|seed| run(Scenario::from_seed(seed), &options).violations);
    assert!(violations.any(|it| it.property.starts_with("P21")));
}
