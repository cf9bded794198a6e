//! Runs one seed's world on a single-threaded runtime with virtual time.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::Once;

use super::editors::Editors;
use super::evidence::{Evidence, Violation};
use super::finders::Finders;
use super::followers::plots;
use super::log::TraceLog;
use super::phases;
use super::properties;
use super::scenario::{Following, Scenario};
use super::sessions::SessionClients;
use super::trace::{Detail, Trace, Traced};
use super::world::{Selection, World};
use starling_node::PlantedBug;

/// The options of a run.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The parts of the scenario to play.
    pub only: Selection,
    /// A bug to plant in every node.
    pub bug: Option<PlantedBug>,
    /// The level of detail of the trace.
    pub detail: Detail,
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct RunOutcome {
    pub violations: Vec<Violation>,
    pub traced: Traced,
    /// Requests that clients sent.
    pub operations: usize,
    /// The number of requests that succeeded.
    pub succeeded: usize,
    /// Virtual time, in ms.
    pub virtual_ms: u64,
}

impl RunOutcome {
    /// Whether the run had no violations.
    pub fn is_good(&self) -> bool {
        self.violations.is_empty()
    }
}

thread_local! {
    /// The panics on this thread during a run. They are collected here because tokio catches panics in tasks.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Plays a scenario.
pub fn run(scenario: Scenario, options: &Options) -> RunOutcome {
    guarded(|| in_world(scenario, options, play))
}

/// Calls `run`, and reports each panic as a violation.
pub(super) fn guarded(run: impl FnOnce() -> RunOutcome) -> RunOutcome {
    note_panics();
    PANICS.set(Some(Vec::new()));
    let played = catch_unwind(AssertUnwindSafe(run));
    let mut outcome = played.unwrap_or_default();
    for panic in PANICS.take().unwrap_or_default() {
        outcome.violations.push(Violation::new("no panic", panic));
    }
    outcome
}

/// Calls `play` with the scenario's world, and adds the trace to the outcome.
pub(super) fn in_world(
    scenario: Scenario,
    options: &Options,
    play: impl AsyncFnOnce(&Arc<World>) -> RunOutcome,
) -> RunOutcome {
    with_trace(options, async |trace| {
        let world = World::new(scenario, options.only.clone(), options.bug, trace.clone());
        (play(&world).await, vec![world])
    })
}

/// Calls `play` in virtual time, shuts down the worlds that it returns, and adds the trace to the outcome.
pub(super) fn with_trace(
    options: &Options,
    play: impl AsyncFnOnce(&Trace) -> (RunOutcome, Vec<Arc<World>>),
) -> RunOutcome {
    in_virtual_time(async {
        let trace = Trace::new(options.detail);
        let is_kept = options.detail > Detail::Hash;
        let _logs = TraceLog::install(is_kept.then(|| trace.clone()));
        let (outcome, worlds) = play(&trace).await;
        for violation in &outcome.violations {
            trace.note("BROKEN", &format!("{}: {}", violation.property, violation.text));
        }
        let virtual_ms = trace.now_ms();
        worlds.iter().for_each(shut_down);
        RunOutcome { traced: trace.finish(), virtual_ms, ..outcome }
    })
}

async fn play(world: &Arc<World>) -> RunOutcome {
    if let Following::Plot(number) = world.scenario.following {
        return RunOutcome {
            violations: plots::play(world, number).await,
            ..RunOutcome::default()
        };
    }
    let mut editors = Editors::start(world);
    let mut finders = Finders::start(world);
    let mut sessions = SessionClients::start(world);
    let (mut violations, keys) =
        phases::play(world, &mut editors, &mut finders, &mut sessions).await;
    let recorded = world.history.recorded();
    let operations =
        recorded.attempts.len() + editors.writes() + finders.queries() + sessions.reads;
    let succeeded = recorded.succeeded();
    let evidence = Evidence::new(&world.scenario, recorded, keys);
    violations.extend(properties::check(&evidence, &world.observer));
    RunOutcome { violations, operations, succeeded, ..RunOutcome::default() }
}

/// Runs `work` on this thread. Time advances only while all tasks are waiting.
pub(super) fn in_virtual_time<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime without I/O needs nothing of the system");
    runtime.block_on(work)
}

/// Ends all processes: their tasks would keep the world alive.
pub(super) fn shut_down(world: &Arc<World>) {
    for machine in &world.machines {
        machine.end(super::disk::Ending::ProcessDied, &world.common);
    }
}

fn note_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let noted = PANICS.try_with(|panics| {
                let mut panics = panics.try_borrow_mut().ok()?;
                panics.as_mut()?.push(panic.to_string());
                Some(())
            });
            let is_ours = noted.ok().flatten().is_some();
            if !is_ours {
                before(panic);
            }
        }));
    });
}
