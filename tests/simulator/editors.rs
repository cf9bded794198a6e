//! P17, P21 and P22: a document shows the result of its writes and edits, conditions protect unseen edits, and an undo
//! yields to clients.

use starling_node::PlantedBug;
use starling_sim::scenario::{EDITORS_FROM, Scenario, UNDOS_FROM, has_touches};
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

#[test]
fn an_undo_that_does_not_yield_is_found_in_documents_and_with_lww() {
    let options = Options { bug: Some(PlantedBug::UndoNeverYields), ..Options::default() };
    for is_lww in [true, false] {
        let mut violations = (UNDOS_FROM..UNDOS_FROM + 60)
            .flat_map(|seed| run(Scenario::from_seed(seed), &options).violations);
        assert!(
            violations
                .any(|it| it.property.starts_with("P22") && it.text.starts_with("lww") == is_lww)
        );
    }
}

#[test]
fn a_touch_that_undoes_a_concurrent_write_is_found() {
    let breaks_p22 = |seed, bug| {
        let violations =
            run(Scenario::from_seed(seed), &Options { bug, ..Options::default() }).violations;
        violations.iter().any(|it| it.property.starts_with("P22"))
    };
    let mut seeds = (UNDOS_FROM..UNDOS_FROM + 120).filter(|seed| has_touches(*seed));
    let found = seeds.find(|seed| breaks_p22(*seed, Some(PlantedBug::TouchRanksAsNew)));
    assert!(!breaks_p22(found.unwrap(), None));
}
