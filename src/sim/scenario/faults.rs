//! The kinds of faults, and their random schedules.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::SAFETY_PHASE;
use starling_peer::loopback::Link;

/// The conditions of the whole network.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Weather {
    /// The longest usual delay of a message, in ms.
    pub delay_ms: u32,
    /// The probability of a message being lost.
    pub loss: f64,
    /// The probability that a message is delayed by up to `late_ms`.
    pub late: f64,
    /// The longest delay of a late message. It may be hours.
    pub late_ms: u32,
    /// The probability that a message arrives twice.
    pub duplication: f64,
    /// The probability that the connection breaks, before or after the request is processed.
    pub breaks: f64,
}

impl Weather {
    /// Without faults.
    pub const FAIR: Self =
        Self { delay_ms: 1, loss: 0.0, late: 0.0, late_ms: 0, duplication: 0.0, breaks: 0.0 };

    pub(super) fn draw(random: &mut StdRng) -> Self {
        let rarely = |random: &mut StdRng, most: f64| match random.random_range(0..3) {
            0 => random.random_range(0.0..most),
            _ => 0.0,
        };
        Self {
            delay_ms: [1, 2, 5, 20][random.random_range(0..4)],
            loss: rarely(random, 0.02),
            late: rarely(random, 0.01),
            late_ms: [500, 5_000, 30_000, 7_200_000][random.random_range(0..4)],
            duplication: rarely(random, 0.02),
            breaks: rarely(random, 0.01),
        }
    }

    fn storm(random: &mut StdRng) -> Self {
        Self {
            delay_ms: random.random_range(5..300),
            loss: random.random_range(0.0..0.3),
            late: random.random_range(0.0..0.05),
            late_ms: [5_000, 30_000, 7_200_000][random.random_range(0..3)],
            duplication: random.random_range(0.0..0.1),
            breaks: random.random_range(0.0..0.1),
        }
    }

    /// The behaviour of one directed link under these conditions.
    pub fn link(&self) -> Link {
        let ms = |least, most| Duration::from_millis(least)..=Duration::from_millis(most);
        Link {
            delay: ms(0, u64::from(self.delay_ms)),
            loss: self.loss,
            late: self.late,
            late_by: ms(u64::from(self.delay_ms), u64::from(self.late_ms.max(self.delay_ms))),
            duplication: self.duplication,
            // Keep the delay short enough that a node still remembers a forwarded request, and recognises its
            // duplicate.
            again_after: ms(0, 60_000),
            break_before: self.breaks,
            break_after: self.breaks,
            ..Link::default()
        }
    }
}

/// One fault. Nodes are counted from 0.
#[derive(Clone, Debug, PartialEq)]
pub enum Fault {
    /// The process is killed, and started again after a while.
    Kill {
        node: usize,
        /// The machine also loses power, and with it all unsynced writes.
        power: bool,
    },
    /// All machines lose power at once.
    PowerCutOfAll,
    /// The node is stopped cleanly, and started again after a while.
    Stop { node: usize },
    /// The process is stopped as by SIGSTOP, and resumed after a while.
    Pause { node: usize },
    /// The process gets little CPU time.
    Slow { node: usize },
    /// Messages in one direction are silently dropped.
    Cut { from: usize, to: usize },
    /// A node is cut off from all others, both ways.
    Isolate { node: usize },
    /// The network splits into two sides.
    Split {
        /// Nodes `0..first` form one side.
        first: usize,
    },
    /// The nodes form a circle and reach only their neighbours, so each sees a different majority.
    RingOfMajorities,
    /// Connections in one direction are refused.
    Refuse { from: usize, to: usize },
    /// The connection of one node to another breaks.
    Break { from: usize, to: usize },
    /// The conditions of the whole network change.
    Weather(Weather),
    /// One direction becomes slow.
    SlowLink {
        from: usize,
        to: usize,
        /// The longest delay, in ms.
        delay_ms: u32,
    },
    /// Some writes to a disk fail with an unknown outcome.
    DiskErrors {
        node: usize,
        /// After an error, all later writes fail too.
        wedges: bool,
    },
    /// Reads from a disk fail now and then.
    ReadErrors { node: usize },
    /// A disk takes long to sync.
    SlowDisk { node: usize },
    /// A disk is full.
    FullDisk { node: usize },
    /// Some records of a disk are damaged.
    Corrupt { node: usize },
    /// The machine goes down, and comes back with an empty disk.
    LoseDisk { node: usize },
    /// A snapshot of the disk is taken, and restored when the fault ends.
    OldCopy { node: usize },
    /// A second process starts on a copy of a running node's disk.
    StartCopy { node: usize },
    /// A snapshot is taken. When the fault ends, the process is suspended, and a new process starts from the snapshot
    /// at another address. Once the new process serves, the old one resumes.
    WakeUp { node: usize },
    /// Snapshots of all disks are taken at one moment, and restored when the fault ends.
    RestoreAll {
        /// The nodes are stopped cleanly for the copy.
        is_stopped: bool,
    },
    /// The machine loses power, and comes back at a new address.
    Move { node: usize },
    /// Two machines lose power, and each comes back at the address of the other.
    Swap { node: usize, other: usize },
    /// A disk acknowledges syncs without doing them, and loses power when the fault ends.
    LyingDisk { node: usize },
    /// A wall clock jumps, and keeps the new offset.
    ClockJump { node: usize, by_ms: i64 },
}

impl Fault {
    /// Whether a disk may lose acknowledged writes.
    pub fn loses_data(&self) -> bool {
        matches!(self, Self::Corrupt { .. } | Self::LoseDisk { .. }) || self.deceives()
    }

    pub(super) fn deceives(&self) -> bool {
        matches!(
            self,
            Self::OldCopy { .. }
                | Self::LyingDisk { .. }
                | Self::WakeUp { .. }
                | Self::RestoreAll { .. }
        )
    }
}

/// A fault with its time.
#[derive(Clone, Debug, PartialEq)]
pub struct PlannedFault {
    /// The start, in ms of virtual time.
    pub at_ms: u64,
    /// The duration.
    pub for_ms: u64,
    pub fault: Fault,
}

impl fmt::Display for PlannedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>6} ms, for {:>5} ms: {:?}", self.at_ms, self.for_ms, self.fault)
    }
}

/// Draws a clock's offset in ms, and its drift in parts per million.
pub(super) fn clock(random: &mut StdRng) -> (i64, i64) {
    match random.random_range(0..3) {
        0 => (random.random_range(-60_000..60_000), random.random_range(-200..200)),
        _ => (random.random_range(-20..20), random.random_range(-20..20)),
    }
}

/// Draws the faults of one run, sorted by time.
pub(super) fn plan(random: &mut StdRng, nodes: usize, victim: usize) -> Vec<PlannedFault> {
    let count = random.random_range(3..=24);
    let end = SAFETY_PHASE.as_millis() as u64;
    let may_lose_data = random.random_bool(0.5);
    let mut faults = Vec::new();
    for _ in 0..count {
        // Some faults begin while the cluster is still forming.
        let at_ms = random.random_range(0..end - 2_000);
        let for_ms = match random.random_range(0..4) {
            0 => random.random_range(50..1_000),
            1 => random.random_range(5_000..20_000),
            _ => random.random_range(500..6_000),
        };
        let for_ms = for_ms.min(end - at_ms);
        let fault = draw(random, nodes, victim, may_lose_data);
        faults.push(PlannedFault { at_ms, for_ms, fault });
    }
    faults.sort_by_key(|planned| planned.at_ms);
    faults
}

/// Faults of the nodes that join later.
pub(super) fn of_spares(random: &mut StdRng, nodes: usize, spares: usize) -> Vec<PlannedFault> {
    let end = SAFETY_PHASE.as_millis() as u64;
    let count = if spares == 0 { 0 } else { random.random_range(0..=4) };
    let mut faults = Vec::new();
    for _ in 0..count {
        let node = nodes + random.random_range(0..spares);
        let at_ms = random.random_range(4_000..end - 2_000);
        let for_ms = random.random_range(200..8_000).min(end - at_ms);
        let fault = match random.random_range(0..8) {
            0 | 1 => Fault::Kill { node, power: false },
            2 | 3 => Fault::Kill { node, power: true },
            4 => Fault::Stop { node },
            5 => Fault::Pause { node },
            6 => Fault::Isolate { node },
            _ => Fault::DiskErrors { node, wedges: random.random_bool(0.3) },
        };
        faults.push(PlannedFault { at_ms, for_ms, fault });
    }
    faults
}

fn draw(random: &mut StdRng, nodes: usize, victim: usize, may_lose_data: bool) -> Fault {
    let node = random.random_range(0..nodes);
    let from = node;
    let to = (node + random.random_range(1..nodes)) % nodes;
    let kinds: RangeInclusive<u32> = if may_lose_data { 0..=28 } else { 0..=22 };
    match random.random_range(kinds) {
        0 | 1 => Fault::Kill { node, power: false },
        2..=4 => Fault::Kill { node, power: true },
        5 => Fault::PowerCutOfAll,
        6 | 7 => Fault::Stop { node },
        8 | 9 => Fault::Pause { node },
        10 => Fault::Slow { node },
        11 | 12 => Fault::Cut { from, to },
        13 => Fault::Isolate { node },
        14 => Fault::Split { first: random.random_range(1..nodes) },
        15 if nodes > 3 => Fault::RingOfMajorities,
        15 => Fault::Refuse { from, to },
        16 => Fault::Break { from, to },
        17 => Fault::Weather(Weather::storm(random)),
        18 => Fault::SlowLink { from, to, delay_ms: random.random_range(50..3_000) },
        19 | 20 => Fault::DiskErrors { node, wedges: random.random_bool(0.3) },
        21 => match random.random_range(0..3) {
            0 => Fault::ReadErrors { node },
            1 => Fault::SlowDisk { node },
            _ => Fault::FullDisk { node },
        },
        22 => Fault::ClockJump { node, by_ms: random.random_range(-100_000..100_000) },
        23..=26 => Fault::Corrupt { node: victim },
        27 => Fault::LoseDisk { node: victim },
        _ if random.random_bool(0.5) => Fault::OldCopy { node: victim },
        _ => Fault::LyingDisk { node: victim },
    }
}
