//! Shows that the simulator's checks work: each bug that is deliberately planted in the node must violate a property.

use std::fs;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use starling_node::PlantedBug;
use starling_sim::scenario::{
    Action, Call, ClientPlan, EDITORS_FROM, FINDERS_FROM, FREE_KEYS, Fault, PLOT_COUNT, PLOTS_FROM,
    PlannedAction, PlannedFault, SESSIONS_FROM, Scenario, Step, With,
};
use starling_sim::sick::SICK_FROM;
use starling_sim::{Options, exact, run};
use starling_types::Level;

/// The file with the seed that last found each bug. That seed is tried first, and the test rewrites the file if another
/// seed was needed.
const LAST_SEEDS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/simulator/planted_bugs.txt");

const HEADING: &str = "# The seed that found each planted bug last. planted_bugs.rs writes this file: commit it when it changes.\n";

/// The property that is violated when a node raises an alarm. An alarm alone does not count as finding a bug, because
/// this test must show that the simulator's own checks detect the bug.
const ALARM: &str = "no false alarm";

/// The bug whose only harm is false alarms.
const ALARMING: PlantedBug = PlantedBug::LeftoversTakenIn;

/// A scenario in which a bucket moves to other vnodes and back, so that a kept actor repeats a dot. Hardly any other
/// scenario does that, so the search varies only the timing of this one.
const THERE_AND_BACK: u64 = 646;

/// These bugs show when a bucket's `n` shrinks while its replicas differ. The search plays only such scenarios.
const OF_SHRINKING: [PlantedBug; 2] =
    [PlantedBug::FinishWithoutAllPasses, PlantedBug::ShrinkWithoutTakeIn];

/// The seeds to try for a bug. At least one of them must reveal it.
fn seeds_for(bug: PlantedBug) -> Range<u64> {
    if PlantedBug::OF_CHANGES.contains(&bug) {
        PLOTS_FROM..PLOTS_FROM + 2 * PLOT_COUNT
    } else if PlantedBug::OF_EXACT_PLOTS.contains(&bug) {
        PLOTS_FROM..PLOTS_FROM + 4 * exact::PLOT_COUNT
    } else if PlantedBug::OF_DOCUMENTS.contains(&bug) {
        EDITORS_FROM..EDITORS_FROM + 200
    } else if PlantedBug::OF_INDEXES.contains(&bug) || PlantedBug::OF_UNIQUE_INDEXES.contains(&bug)
    {
        FINDERS_FROM..FINDERS_FROM + 200
    } else if PlantedBug::OF_SESSIONS.contains(&bug) || PlantedBug::OF_EXACT_SESSIONS.contains(&bug)
    {
        SESSIONS_FROM..SESSIONS_FROM + 200
    } else if PlantedBug::OF_SICK_NODES.contains(&bug) {
        SICK_FROM..SICK_FROM + 200
    } else if OF_SHRINKING.contains(&bug) {
        0..5_000
    } else if bug == PlantedBug::PurgeWithoutProof {
        // The purge has to overtake the repair of a replica that has missed a deletion, which few seeds bring about.
        0..1_000
    } else {
        0..200
    }
}

/// Whether a broken property shows that the bug was found.
fn reveals(property: &str, bug: PlantedBug) -> bool {
    if PlantedBug::OF_CHANGES.contains(&bug) {
        property.starts_with("P15")
    } else if seeds_for(bug).start == SESSIONS_FROM {
        property.starts_with("P19")
    } else if bug == PlantedBug::EarlyAcknowledgement {
        // The response admits this bug, but the checks of the history must find it too.
        property != ALARM && property != "P1 counted acknowledgements"
    } else {
        property != ALARM || bug == ALARMING
    }
}

/// A scenario in which one node alone takes writes at the level `any`, for longer than hints are kept. Random faults
/// do that in too few seeds.
fn outage(seed: u64) -> Scenario {
    let scenario = Scenario::from_seed(seed);
    let stop = |node| PlannedFault { at_ms: 10_000, for_ms: 45_000, fault: Fault::Stop { node } };
    let write = |key| Step {
        think_ms: if key == 0 { 20_000 } else { 10 },
        key,
        node: 0,
        call: Call::Put(With::OwnRead),
        level: Level::Any,
        sloppy: false,
        timeout_ms: 1_000,
        hangs_up_ms: None,
    };
    Scenario {
        faults: (1..scenario.nodes).map(stop).collect(),
        clients: vec![ClientPlan { steps: (0..FREE_KEYS).map(write).collect() }],
        operators: Vec::new(),
        ..scenario
    }
}

fn only_shrinks(scenario: &Scenario) -> bool {
    let is_resize = matches!(
        scenario.operators[..],
        [PlannedAction { action: Action::Resize { n: 3, .. }, .. }]
    );
    is_resize && scenario.replication_factor == 5
}

fn finds(seed: u64, bug: PlantedBug) -> bool {
    if OF_SHRINKING.contains(&bug) && !only_shrinks(&Scenario::from_seed(seed)) {
        return false;
    }
    let options = Options { bug: Some(bug), ..Options::default() };
    let is_exact = PlantedBug::OF_EXACT_BUCKETS.contains(&bug)
        || PlantedBug::OF_SICK_NODES.contains(&bug)
        || PlantedBug::OF_EXACT_PLOTS.contains(&bug)
        || PlantedBug::OF_UNIQUE_INDEXES.contains(&bug)
        || PlantedBug::OF_EXACT_SESSIONS.contains(&bug);
    let outcome = match is_exact {
        true => exact::run(seed, &options),
        false if bug == PlantedBug::CountedHintDropped => {
            let sound = run(outage(seed), &Options::default());
            assert!(sound.violations.is_empty(), "seed {seed}: {:?}", sound.violations);
            run(outage(seed), &options)
        }
        false if bug == PlantedBug::ActorKeptOnReacquisition => {
            run(Scenario { seed, ..Scenario::from_seed(THERE_AND_BACK) }, &options)
        }
        false => run(Scenario::from_seed(seed), &options),
    };
    let found = outcome.violations.iter().find(|broken| reveals(broken.property, bug));
    found.inspect(|found| println!("{bug:?}: seed {seed} breaks {}", found.property)).is_some()
}

/// Returns a seed that finds the bug.
fn search(bug: PlantedBug, last_seeds: &str) -> Option<u64> {
    let name = format!("{bug:?} ");
    let last = last_seeds.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok());
    let others = seeds_for(bug).filter(|seed| Some(*seed) != last);
    last.into_iter().chain(others).find(|seed| finds(*seed, bug))
}

#[test]
fn every_planted_bug_is_found() {
    let last_seeds = fs::read_to_string(LAST_SEEDS).expect("it is in the repository");
    let all = [
        &PlantedBug::ALL[..],
        &PlantedBug::OF_CHANGES,
        &PlantedBug::OF_DOCUMENTS,
        &PlantedBug::OF_INDEXES,
        &PlantedBug::OF_UNIQUE_INDEXES,
        &PlantedBug::OF_SESSIONS,
        &PlantedBug::OF_EXACT_SESSIONS,
        &PlantedBug::OF_EXACT_BUCKETS,
        &PlantedBug::OF_EXACT_PLOTS,
        &PlantedBug::OF_SICK_NODES,
    ]
    .concat();
    let next = AtomicUsize::new(0);
    let work = || {
        let bugs = std::iter::from_fn(|| all.get(next.fetch_add(1, Ordering::Relaxed)));
        bugs.map(|bug| (*bug, search(*bug, &last_seeds))).collect::<Vec<_>>()
    };
    let mut results: Vec<(PlantedBug, Option<u64>)> = thread::scope(|scope| {
        let threads = [0, 1].map(|_| scope.spawn(work));
        threads.into_iter().flat_map(|thread| thread.join().expect("it does not panic")).collect()
    });
    results.sort();

    let lines = results.iter().filter_map(|(bug, seed)| Some(format!("{bug:?} {}\n", (*seed)?)));
    let seeds = format!("{HEADING}{}", lines.collect::<String>());
    if seeds != last_seeds
        && let Err(error) = fs::write(LAST_SEEDS, seeds)
    {
        println!("{LAST_SEEDS} is out of date, and can't be written: {error}");
    }
    results.retain(|(_, seed)| seed.is_none());
    assert!(results.is_empty(), "not found: {results:?}");
}
