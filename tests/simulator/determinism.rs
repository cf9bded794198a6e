use std::ops::Range;

use starling_sim::scenario::Scenario;
use starling_sim::sick::SICK_FROM;
use starling_sim::{Detail, Options, RunOutcome, exact, run};

fn play(seed: u64, detail: Detail) -> RunOutcome {
    run(Scenario::from_seed(seed), &Options { detail, ..Options::default() })
}

fn assert_runs_repeat(seeds: Range<u64>) {
    for seed in seeds {
        let [first, second] = [0, 1].map(|_| play(seed, Detail::Everything).traced);
        assert!(!first.text.is_empty());
        if let Some((a, b)) = first.text.lines().zip(second.text.lines()).find(|(a, b)| a != b) {
            panic!("seed {seed} differs:\n  {a}\n  {b}");
        }
        assert!(first == second, "seed {seed} differs");
    }
}

#[test]
fn the_same_seed_run_twice_gives_the_same_trace_byte_for_byte() {
    assert_runs_repeat(0..4);
}

#[test]
#[ignore = "slow: scripts/test.sh determinism"]
fn more_seeds_give_the_same_trace_twice() {
    assert_runs_repeat(4..50);
}

#[test]
fn the_trace_detail_does_not_change_a_run() {
    for seed in 0..3 {
        let hashes = [Detail::Hash, Detail::Timeline].map(|detail| play(seed, detail).traced.hash);
        assert_eq!(hashes[0], hashes[1], "seed {seed}");
    }
}

#[test]
fn runs_are_as_large_as_promised() {
    let mut operations = 0;
    let mut succeeded = 0;
    for seed in 0..20 {
        let scenario = Scenario::from_seed(seed);
        assert!((3..=7).contains(&scenario.nodes));
        // Scenarios with `has_short_lists` use fewer partitions, to get long sequences of deleted keys within one
        // partition.
        assert!((16..=64).contains(&scenario.partitions) || scenario.has_short_lists);
        assert!(scenario.operations() >= 2_000);
        let outcome = play(seed, Detail::Hash);
        assert!(outcome.virtual_ms >= 60_000, "seed {seed}: {} ms", outcome.virtual_ms);
        assert!(outcome.operations >= 2_000, "seed {seed}: {}", outcome.operations);
        operations += outcome.operations;
        succeeded += outcome.succeeded;
    }
    // Some seeds have few successful operations, but over all seeds more than half must succeed.
    assert!(succeeded * 2 > operations, "{succeeded} of {operations}");
}

#[test]
fn a_run_of_an_exact_bucket_is_the_same_each_time() {
    for seed in (0..6).chain([SICK_FROM]) {
        let [first, second] = [0, 1].map(|_| exact::run(seed, &Options::default()));
        assert!(first.succeeded > 200, "seed {seed}: {} responses", first.succeeded);
        assert_eq!(first.traced.hash, second.traced.hash, "seed {seed}");
    }
}
