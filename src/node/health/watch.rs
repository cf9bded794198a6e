//! Samples this node's delays once a tick, and acts on the diagnosis.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::diagnosis::{DelaySample, NOTICEABLE};
use super::{NodeHealth, compared_peers};
use crate::layout::Layout;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_peer::messages::{DiskRoom, HealthAsk, HealthNotice, Resource};
use starling_types::ROOM_NOTICES_SINCE;

/// Not 100 ms: a throttled container runs once in that time, so such a timer would never be late.
const TICK: Duration = Duration::from_millis(75);

/// After a late timer, a tick is slept in steps of this length. A longer sleep would hide most of a stall.
const SHORT_SLEEP: Duration = Duration::from_millis(10);

/// A late timer is excused by this multiple of the processor time that the node got meanwhile. A busy node is not sick.
const WORK_FACTOR: u32 = 2;

/// How often a call waits for this node's processor.
const WAITS_OF_A_CALL: u32 = 3;

/// How often a peer is pinged: while this node works for clients, and otherwise.
const PING_EVERY: Duration = Duration::from_millis(300);
const IDLE_PING_EVERY: Duration = Duration::from_secs(2);

/// How often a sick node repeats its notice, and is asked whether it has returned.
const REPEAT_EVERY: Duration = Duration::from_secs(1);

pub(super) struct HealthWatch {
    health: Arc<NodeHealth>,
    notice: HealthNotice,
    /// How late the timers of the last tick were.
    lateness: DelaySample,
    /// The latest round trip that has ended in this tick.
    round_trip: Arc<Mutex<Option<Duration>>>,
    pings: usize,
    pinged_at: Instant,
    /// The number of clients' requests at the last ping.
    requests: u64,
    repeated_at: Instant,
    /// The room on the disk that the peers were last told, and when.
    told_room: (DiskRoom, Instant),
    clocks_read_at: Option<Instant>,
    is_clock_outvoted: bool,
}

impl Recurring for HealthWatch {
    const NAME: &'static str = "health";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        let clock = &self.health.runtime.clock;
        let step = if self.lateness.measured > SHORT_SLEEP { SHORT_SLEEP } else { TICK };
        let end = Instant::now() + TICK;
        self.lateness = DelaySample::default();
        while Instant::now() < end {
            let due = Instant::now() + step;
            let worked_before = clock.processor_time();
            sleep_until(due).await;
            let measured = due.elapsed();
            if measured > self.lateness.measured {
                let worked = clock.processor_time().saturating_sub(worked_before);
                self.lateness = DelaySample { measured, excused: WORK_FACTOR * worked };
            }
        }
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        if let Some(layout) = self.health.peers.layout.get() {
            self.take_samples();
            self.publish(&layout).await;
            self.ping(&layout);
            self.repeat_notices(&layout);
            self.tell_room(&layout);
            self.read_clocks(&layout);
        }
        RoundOutcome::Done
    }
}

impl HealthWatch {
    pub(super) fn new(health: &Arc<NodeHealth>) -> Self {
        let start = health.runtime.opened.boot.this.nonce;
        let watch = Self {
            health: Arc::clone(health),
            notice: HealthNotice { start, number: 0, slow: None },
            lateness: DelaySample::default(),
            round_trip: Arc::default(),
            pings: 0,
            pinged_at: Instant::now(),
            requests: 0,
            repeated_at: Instant::now(),
            told_room: (DiskRoom::ForValues, Instant::now()),
            clocks_read_at: None,
            is_clock_outvoted: false,
        };
        watch.set_gauges();
        watch
    }

    fn take_samples(&self) {
        self.add(Resource::Processor, self.lateness);
        if let Some(times) = self.health.disk.store.times() {
            for (resource, stopwatch) in
                [(Resource::DiskWrites, &times.writes), (Resource::DiskReads, &times.reads)]
            {
                let excused = self.lateness.measured;
                if let Some(measured) = stopwatch.take_longest(NOTICEABLE + excused) {
                    self.add(resource, DelaySample { measured, excused });
                }
            }
        }
        let round_trip = self.round_trip.lock().take();
        if let Some(measured) = round_trip {
            let excused = WAITS_OF_A_CALL * self.health.diagnosis.lock().worst(Resource::Processor);
            self.add(Resource::Network, DelaySample { measured, excused });
        }
        self.health.diagnosis.lock().recover();
    }

    fn add(&self, resource: Resource, sample: DelaySample) {
        let Some(own) = self.health.diagnosis.lock().add(resource, sample) else { return };
        let health = Arc::clone(&self.health);
        self.health.runtime.tasks.spawn_untracked(async move {
            let others = health.delay_of_others(resource).await;
            health.diagnosis.lock().compared(resource, own, others);
        });
    }

    /// Pings the compared peers by turns. After a slow response, pings all of them in each tick, until it is clear whose
    /// links are slow.
    fn ping(&mut self, layout: &Layout) {
        let is_suspect = self.health.diagnosis.lock().suspects(Resource::Network);
        let requests = self.health.runtime.clients.begun();
        let every = if requests == self.requests { IDLE_PING_EVERY } else { PING_EVERY };
        let is_urgent = is_suspect && self.notice.slow.is_none();
        if !is_urgent && self.pinged_at.elapsed() < every {
            return;
        }
        self.pinged_at = Instant::now();
        self.requests = requests;
        let mut peers = compared_peers(layout);
        if !is_suspect && !peers.is_empty() {
            self.pings += 1;
            peers = vec![peers.swap_remove(self.pings % peers.len())];
        }
        let health = Arc::clone(&self.health);
        let result = Arc::clone(&self.round_trip);
        let is_known = self.notice.slow == Some(Resource::Network);
        self.health.runtime.tasks.spawn_untracked(async move {
            let begun = Instant::now();
            let took = health.round_trip(&peers).await;
            // Slow links have not recovered if their pings now time out.
            if let Some(took) = took.or_else(|| is_known.then(|| begun.elapsed())) {
                *result.lock() = Some(took);
            }
        });
    }

    /// Makes this node's notice follow the diagnosis.
    async fn publish(&mut self, layout: &Layout) {
        let health = &self.health;
        let symptom = health.diagnosis.lock().symptom();
        *health.runtime.symptom.lock() = health.diagnosis.lock().lasting_symptom();
        let slow = symptom.map(|symptom| symptom.resource);
        if slow != self.notice.slow {
            self.notice = HealthNotice { number: self.notice.number + 1, slow, ..self.notice };
            self.set_gauges();
        }
        match (symptom, layout.this().health.is_sick()) {
            (Some(symptom), false) => {
                tracing::warn!(
                    slow = symptom.resource.name(),
                    own_ms = symptom.own.as_millis() as u64,
                    others_ms = symptom.others.as_millis() as u64,
                    "this node is much slower than the others, and steps aside"
                );
                health.runtime.metrics.stepped_aside(symptom.resource.name());
                Box::pin(health.step_aside(layout, self.notice)).await;
            }
            (None, true) => {
                tracing::info!("this node is no longer slower than the others, and returns");
                Box::pin(health.return_to_work(layout, self.notice)).await;
            }
            _ => _ = layout.this().health.adopt(self.notice),
        }
    }

    fn set_gauges(&self) {
        for resource in Resource::ALL {
            self.health.runtime.metrics.sick(resource.name(), self.notice.slow == Some(resource));
        }
    }

    /// Reads the clocks that no other call has read lately. While this node's is outvoted, reads all: they may have
    /// been set too.
    fn read_clocks(&mut self, layout: &Layout) {
        let runtime = &self.health.runtime;
        let is_outvoted = runtime.is_clock_outvoted();
        if is_outvoted == self.is_clock_outvoted
            && self.clocks_read_at.is_some_and(|at| at.elapsed() < REPEAT_EVERY)
        {
            return;
        }
        if is_outvoted && !self.is_clock_outvoted {
            let ahead_ms = runtime.clock.wall_ms().wrapping_sub(runtime.agreed_ms()).cast_signed();
            tracing::warn!(
                ahead_ms,
                "this node's clock differs from most others, so it uses their time"
            );
        } else if !is_outvoted && self.is_clock_outvoted {
            tracing::info!("this node uses its own clock again");
        }
        self.is_clock_outvoted = is_outvoted;
        self.clocks_read_at = Some(Instant::now());
        let clocks = &runtime.peer_clocks;
        clocks.retain(|disk| layout.others().any(|peer| peer.incarnation == disk));
        let steady = runtime.clock.steady();
        let due =
            layout.others().filter(|it| is_outvoted || !clocks.is_recent(it.incarnation, steady));
        self.health.send(due, HealthAsk::Ping);
    }

    /// Tells all nodes when the room on this disk changes, and repeats that while it is full.
    fn tell_room(&mut self, layout: &Layout) {
        let room = self.health.disk.room();
        let (told, told_at) = self.told_room;
        let is_due =
            room != told || (room != DiskRoom::ForValues && told_at.elapsed() >= REPEAT_EVERY);
        if is_due && layout.state.features.level() >= ROOM_NOTICES_SINCE {
            self.told_room = (room, Instant::now());
            layout.this().health.note_room(room);
            self.health.send(layout.others(), HealthAsk::Room(room));
        }
    }

    /// Makes up for lost notices.
    fn repeat_notices(&mut self, layout: &Layout) {
        if self.repeated_at.elapsed() < REPEAT_EVERY {
            return;
        }
        self.repeated_at = Instant::now();
        self.health.send(layout.others().filter(|peer| peer.health.is_sick()), HealthAsk::Ping);
        if self.notice.slow.is_some() {
            self.health.send(layout.others(), HealthAsk::Tell(self.notice));
        }
    }
}
