//! One run of a seed: a runtime of one thread on which time is virtual, and on it the world.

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

/// What to run besides the seed.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Parts of the scenario.
    pub only: Selection,
    /// A bug in every node.
    pub bug: Option<PlantedBug>,
    /// How much is kept as text.
    pub detail: Detail,
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct RunOutcome {
    /// Everything that was broken.
    pub violations: Vec<Violation>,
    /// What happened.
    pub traced: Traced,
    /// Requests that clients sent.
    pub operations: usize,
    /// Those that were acknowledged or answered.
    pub succeeded: usize,
    /// Virtual time, in ms.
    pub virtual_ms: u64,
}

impl RunOutcome {
    /// Whether nothing was broken.
    pub fn is_good(&self) -> bool {
        self.violations.is_empty()
    }
}

thread_local! {
    /// What panicked on this thread while a run was on; tokio catches panics of tasks.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Plays a scenario.
pub fn run(scenario: Scenario, options: &Options) -> RunOutcome {
    guarded(|| in_world(scenario, options, play))
}

/// Runs something, and counts each panic on its way as a violation.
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

/// Plays something in the world of a scenario, and adds the trace to its outcome.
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

/// Plays something in virtual time, shuts its worlds down, and adds the trace to its outcome.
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
    let (mut editors, mut finders) = (Editors::start(world), Finders::start(world));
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

/// Runs something on this thread alone, where time passes only while all tasks wait.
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
