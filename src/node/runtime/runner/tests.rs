use std::sync::atomic::{AtomicU32, Ordering};

use tokio::time::sleep;

use super::*;
use crate::disk::directory::Directory;
use crate::runtime::instruments::Instruments;
use crate::runtime::process::Process;
use crate::runtime::seams::{Randomness, SystemClock};
use crate::runtime::{Phase, RuntimeSeams};
use starling_config::{Overrides, Settings};
use starling_storage::{Durability, MemoryStore};
use starling_telemetry::Metrics;
use starling_types::Release;

async fn runtime() -> Arc<Runtime> {
    let loaded = Settings::load(None, std::iter::empty(), Overrides::default());
    let settings = Arc::new(loaded.expect("the defaults are right").settings);
    let store = MemoryStore::new(Durability::Sync);
    let random = Randomness::from_seed(7);
    let directory = Directory::new(&store);
    let opened = directory.open(&settings.id, Durability::Sync, &random, Release::THIS, 0).await;
    let opened = opened.expect("it is new");
    let seams = RuntimeSeams {
        clock: Arc::new(SystemClock),
        random,
        admin: None,
        metrics: Arc::new(Metrics::new()),
        tracer: None,
        release: Release::THIS,
        process: Process::default(),
        instruments: Instruments::default(),
    };
    Arc::new(Runtime::new(settings, opened, seams))
}

/// Returns the given outcomes, one round a second, and panics once none is left.
struct Scripted {
    rounds: Arc<AtomicU32>,
    stands: Vec<RoundOutcome>,
}

impl Recurring for Scripted {
    const NAME: &'static str = "scripted";
    const LOW_PRIORITY: bool = true;

    async fn due(&mut self) {
        sleep(Duration::from_secs(1)).await;
    }

    async fn round(&mut self, report: &Report) -> RoundOutcome {
        self.rounds.fetch_add(1, Ordering::Relaxed);
        report.at("half way");
        sleep(Duration::from_secs(1)).await;
        self.stands.pop().expect("a scripted outcome is left")
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_reports_its_status_survives_a_panic_and_ends_with_the_node() {
    let runtime = runtime().await;
    let rounds = Arc::new(AtomicU32::new(0));
    let stands = vec![
        RoundOutcome::Failed("why".into()),
        RoundOutcome::Waiting("node-2".into()),
        RoundOutcome::Done,
    ];
    runtime.run(Scripted { rounds: Arc::clone(&rounds), stands });
    let status = |runtime: &Runtime| {
        let task = runtime.reports.view().remove(0);
        (task.state, task.detail)
    };
    let half = Some("half way".to_string());
    sleep(Duration::from_millis(500)).await;
    for (state, detail) in [
        (TaskState::Idle, None),
        (TaskState::Running, half.clone()),
        (TaskState::Idle, None),
        (TaskState::Running, half.clone()),
        (TaskState::Waiting, Some("node-2".into())),
        (TaskState::Running, half.clone()),
        (TaskState::Failed, Some("why".into())),
        (TaskState::Running, half.clone()),
        (TaskState::Failed, Some("it panicked; see the log".into())),
    ] {
        assert_eq!(status(&runtime), (state, detail));
        sleep(Duration::from_secs(1)).await;
    }
    sleep(Duration::from_secs(11)).await;
    let before = rounds.load(Ordering::Relaxed);
    assert!(before > 4, "the task was restarted");
    runtime.advance(Phase::Stopping);
    sleep(Duration::from_secs(60)).await;
    assert!(rounds.load(Ordering::Relaxed) <= before + 1, "it ends with the node");
}

/// Panics in every second call of `due`.
struct Unsteady {
    tries: u32,
    rounds: Arc<AtomicU32>,
}

impl Recurring for Unsteady {
    const NAME: &'static str = "unsteady";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        sleep(Duration::from_secs(1)).await;
        self.tries += 1;
        assert!(self.tries.is_multiple_of(2), "a deliberate panic");
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        self.rounds.fetch_add(1, Ordering::Relaxed);
        RoundOutcome::Done
    }

    fn end(&mut self) {
        self.rounds.fetch_add(100, Ordering::Relaxed);
    }
}

#[tokio::test(start_paused = true)]
async fn work_that_panics_before_its_round_is_restarted_and_notified_of_shutdown() {
    let runtime = runtime().await;
    let rounds = Arc::new(AtomicU32::new(0));
    runtime.run_to_its_end(Unsteady { tries: 0, rounds: Arc::clone(&rounds) });
    sleep(Duration::from_millis(1_500)).await;
    assert_eq!(runtime.reports.view().remove(0).state, TaskState::Failed);
    assert_eq!(runtime.metrics.alarms("task-panicked"), 1);
    sleep(Duration::from_secs(11)).await;
    assert_eq!(rounds.load(Ordering::Relaxed), 1);
    runtime.advance(Phase::Stopping);
    runtime.tasks.close();
    runtime.tasks.wait().await;
    assert_eq!(rounds.load(Ordering::Relaxed), 101);
}

#[tokio::test(start_paused = true)]
async fn an_estimate_does_not_grow_while_the_work_stands_still() {
    let mut estimate = Estimate::default();
    let mut after = async |seconds, done| {
        sleep(Duration::from_secs(seconds)).await;
        estimate.describe("work", done, 100)
    };
    assert_eq!(after(0, 0).await, "work: 0 %");
    assert_eq!(after(10, 25).await, "work: 25 %, about 30 s to go");
    assert_eq!(after(5, 25).await, "work: 25 %, about 30 s to go");
    assert_eq!(after(10, 25).await, "work: 25 %");
}
