//! Measures the effects of N, R and W: which failures reads and writes survive, and what readers see. The results are
//! the basis of docs/internals/measurements.md.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep_until};

use super::client::Client;
use super::evidence::{Answered, Evidence, KeyEvidence};
use super::history::{ClientOutcome, Request};
use super::log::TraceLog;
use super::nemesis;
use super::phases::last_state;
use super::run::{in_virtual_time, shut_down};
use super::scenario::{LEVELS_PLAYED_FOR, Levels, Scenario, Situation};
use super::trace::{Detail, Trace};
use super::world::{Selection, World};

/// The rows of the table.
pub const ROWS: [Levels; 11] = [
    Levels { n: 1, r: 1, w: 1 },
    Levels { n: 2, r: 1, w: 1 },
    Levels { n: 2, r: 2, w: 2 },
    Levels { n: 3, r: 1, w: 1 },
    Levels { n: 3, r: 1, w: 2 },
    Levels { n: 3, r: 2, w: 1 },
    Levels { n: 3, r: 2, w: 2 },
    Levels { n: 3, r: 1, w: 3 },
    Levels { n: 3, r: 3, w: 1 },
    Levels { n: 5, r: 1, w: 1 },
    Levels { n: 5, r: 3, w: 3 },
];

/// The header of the table.
pub const HEAD: &str = "\
| N | R | W | dead for reads | dead for writes | disks lost | stale, calm | stale | own missed | gone back |
|---|---|---|---|---|---|---|---|---|---|";

/// Counts summed over several runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// Reads that succeeded.
    pub reads: usize,
    /// Reads that got an error.
    pub failed_reads: usize,
    /// Writes that were acknowledged.
    pub writes: usize,
    /// Writes that got an error.
    pub failed_writes: usize,
    /// Reads that miss a write which was acknowledged before they began.
    pub stale: usize,
    /// Stale reads that miss the reader's own write.
    pub own_missed: usize,
    /// Reads that show an older state than an earlier, completed read.
    pub gone_back: usize,
    /// Acknowledged writes that no disk has in the end.
    pub lost: usize,
}

impl Seen {
    fn add(&mut self, other: Self) {
        self.reads += other.reads;
        self.failed_reads += other.failed_reads;
        self.writes += other.writes;
        self.failed_writes += other.failed_writes;
        self.stale += other.stale;
        self.own_missed += other.own_missed;
        self.gone_back += other.gone_back;
        self.lost += other.lost;
    }

    fn of(key: &KeyEvidence) -> Self {
        let mut seen = Self::default();
        for (_, attempt) in &key.attempts {
            match (&attempt.outcome, &attempt.request) {
                (ClientOutcome::Read { .. } | ClientOutcome::Listed { .. }, _) => seen.reads += 1,
                (ClientOutcome::Written { .. }, _) => seen.writes += 1,
                // Not a failure of the cluster: clients drop some responses themselves.
                (ClientOutcome::Unknown, _) => {}
                (_, Request::Read | Request::List) => seen.failed_reads += 1,
                (_, Request::Write { .. }) => seen.failed_writes += 1,
            }
        }
        let reads: Vec<Answered<'_>> = key.answered().collect();
        for read in &reads {
            let begun = read.attempt.begun;
            let mut missed = key.acknowledged().filter(|write| {
                write.attempt.ended.is_some_and(|ended| ended < begun)
                    && !read.context.contains(write.dot)
            });
            // All writes of a key are by one client.
            let writer = missed.next().map(|write| write.attempt.client);
            seen.stale += usize::from(writer.is_some());
            seen.own_missed += usize::from(writer == Some(read.attempt.client));
            let has_gone_back = reads.iter().any(|earlier| {
                earlier.attempt.ended.is_some_and(|ended| ended < begun)
                    && earlier.shown.iter().any(|(dot, _)| !read.context.contains(*dot))
            });
            seen.gone_back += usize::from(has_gone_back);
        }
        let is_there = |dot| key.finals.iter().any(|(_, record)| record.context().contains(dot));
        seen.lost = key.acknowledged().filter(|write| !is_there(write.dot)).count();
        seen
    }
}

/// Plays a situation once for each seed.
pub fn play(levels: Levels, situation: Situation, seeds: Range<u64>) -> Seen {
    let threads = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let play_some = |first: usize| {
        let mut seen = Seen::default();
        for seed in seeds.clone().skip(first).step_by(threads) {
            let evidence = play_one(Scenario::of_levels(levels, situation, seed));
            evidence.keys.iter().for_each(|key| seen.add(Seen::of(key)));
        }
        seen
    };
    let mut seen = Seen::default();
    std::thread::scope(|scope| {
        let playing: Vec<_> =
            (0..threads).map(|first| scope.spawn(move || play_some(first))).collect();
        playing.into_iter().for_each(|some| seen.add(some.join().expect("a run does not panic")));
    });
    seen
}

fn play_one(scenario: Scenario) -> Evidence {
    in_virtual_time(async {
        let _logs = TraceLog::install(None);
        let world = World::new(scenario, Selection::default(), None, Trace::new(Detail::Hash));
        let end = Instant::now() + LEVELS_PLAYED_FOR;
        for number in 0..world.machines.len() {
            let world = Arc::clone(&world);
            tokio::spawn(async move { world.power_on(number).await });
        }
        tokio::spawn(nemesis::run(Arc::clone(&world)));
        let clients = 0..world.scenario.clients.len();
        join_all(clients.map(|number| Client::new(number, Arc::clone(&world)).run())).await;
        let is_late = world.scenario.loses_data() && Instant::now() >= end;
        assert!(!is_late, "clients must finish before the disks are lost");
        sleep_until(end).await;
        let keys = last_state(&world);
        let evidence = Evidence::new(&world.scenario, world.history.recorded(), keys);
        shut_down(&world);
        evidence
    })
}

/// The measurements for one choice of N, R and W. Displayed as a Markdown table row.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    pub levels: Levels,
    /// The number of dead replicas that reads tolerate.
    pub dead_for_reads: usize,
    /// The number of dead replicas that writes tolerate.
    pub dead_for_writes: usize,
    /// The number of disks that can be lost without losing an acknowledged write.
    pub lost_disks: usize,
    /// The counts without faults.
    pub calm: Seen,
    /// The counts while nodes fail.
    pub failures: Seen,
}

/// Measures a row by running each situation once per seed.
pub fn measure(levels: Levels, seeds: &Range<u64>) -> Row {
    let play = |situation| play(levels, situation, seeds.clone());
    let dead: Vec<Seen> = (1..levels.n).map(|dead| play(Situation::Dead(dead))).collect();
    let lost = (1..=levels.n).map(|lost| play(Situation::LostDisks(lost)));
    Row {
        levels,
        dead_for_reads: dead.iter().take_while(|seen| seen.failed_reads == 0).count(),
        dead_for_writes: dead.iter().take_while(|seen| seen.failed_writes == 0).count(),
        lost_disks: lost.take_while(|seen| seen.lost == 0).count(),
        calm: play(Situation::Calm),
        failures: play(Situation::Failures),
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { levels: Levels { n, r, w }, calm, failures, .. } = self;
        let survived = [self.dead_for_reads, self.dead_for_writes, self.lost_disks];
        write!(f, "| {n} | {r} | {w} |")?;
        survived.into_iter().try_for_each(|most| write!(f, " {most} |"))?;
        let shares = [
            (calm.stale, calm.reads),
            (failures.stale, failures.reads),
            (failures.own_missed, failures.reads),
            (failures.gone_back, failures.reads),
        ];
        shares.into_iter().try_for_each(|(some, all)| write!(f, " {} |", share(some, all)))
    }
}

fn share(some: usize, all: usize) -> String {
    match some as f64 * 100.0 / all.max(1) as f64 {
        0.0 => "none".into(),
        percent if percent < 0.1 => "< 0.1 %".into(),
        percent => format!("{percent:.1} %"),
    }
}
