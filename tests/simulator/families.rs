//! The list of families is complete, so the step `seeds` leaves out no kind of run.

use std::mem::discriminant;

use starling_sim::families::{FAMILIES, Simulated};
use starling_sim::scenario::{PLOTS_FROM, Scenario};

#[test]
fn each_kind_of_scenario_has_exactly_one_family_at_any_offset() {
    let kind = |seed| {
        let scenario = Scenario::from_seed(seed);
        (scenario.workload, discriminant(&scenario.following))
    };
    let families = || FAMILIES.iter().filter(|family| family.simulated == Simulated::Cluster);
    // A new kind of scenario takes the next multiple of `PLOTS_FROM`.
    let firsts = (0..20).map(|number| number * PLOTS_FROM);
    for seed in firsts.chain(families().flat_map(|family| family.seeds(0).take(1))) {
        for offset in [0, PLOTS_FROM - 1, u64::MAX] {
            let playing = families()
                .filter(|family| family.seeds(offset).take(5).all(|it| kind(it) == kind(seed)));
            assert_eq!(playing.count(), 1, "the kind of seed {seed}, at offset {offset}");
        }
    }
}
