//! Reads and writes keys over their replicas. `read` and `write` are the two drivers, each for one key or many.
//!
//! The state machines in `protocol/quorum` decide which requests go to which replicas. The drivers make the calls,
//! enforce the deadlines, and hedge against slow replicas.

pub(crate) mod census;
mod changed;
pub(crate) mod fetched;
mod find;
pub(crate) mod forwarded;
mod freshness;
mod gathered_reads;
mod get;
mod inbox;
mod list;
mod order;
mod pulled;
mod read;
mod write;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use smallvec::SmallVec;

pub(crate) use self::changed::ChangedRecord;
use self::gathered_reads::ReadBundle;
use self::inbox::Inbox;
pub(crate) use self::list::KeyDigests;
pub(crate) use self::pulled::{PulledMergeError, PurgeNumbers};
pub(crate) use self::write::WriteRoute;
use self::write::{BusyKeys, KeyQueues, NewWrite, WaitingRound, WriteBundle};
use crate::disk::Disk;
use crate::layout::latency::HedgeBudget;
use crate::layout::{CurrentLayout, Peer, ReplicaSet};
use crate::links::Links;
use crate::parts::CoreParts;
use crate::peers::Peers;
use crate::reach::Reach;
use crate::replica::{HintStore, Replica};
use crate::runtime::Runtime;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::recent_reads::RecentReads;
use starling_config::ReadRepair;
use starling_protocol::causality::Context;
use starling_protocol::operation::{Acks, OperationError, Reached, ReplicaOutcome, ReplicaReport};
use starling_protocol::quorum::{Quorum, RepairMode, ReplicaIndex};
use starling_types::{Level, LevelError};

/// A read that has waited this long for a replica asks another one, even if the hedging budget is
/// spent: the replica is not slow but silent.
const FAIL_OVER_AFTER: Duration = Duration::from_millis(250);

/// The error for a consistency level above the key's replica count. If the client gave no level, it is the bucket's,
/// which may have been set for a larger cluster.
fn beyond_n(error: &LevelError, asked: Option<Level>, property: char) -> OperationError {
    let whose = match asked {
        Some(_) => String::new(),
        None => format!(
            ". That level is the bucket's {property}: add nodes, or change it with `starling bucket set BUCKET --{property} \
             LEVEL`"
        ),
    };
    OperationError::Level(format!("{error}{whose}"))
}

/// Each replica's outcome so far, for the response.
#[derive(Clone, Debug)]
struct Reports {
    outcomes: SmallVec<ReplicaOutcome, 5>,
}

impl Reports {
    /// The reports before anything is sent. Replicas that are down are reported as down.
    fn new(set: &ReplicaSet) -> Self {
        let outcome = |replica| match set.is_up(replica) {
            true => ReplicaOutcome::NotSent,
            false => ReplicaOutcome::Down,
        };
        Self { outcomes: set.indices().map(outcome).collect() }
    }

    fn set(&mut self, replica: ReplicaIndex, outcome: ReplicaOutcome) {
        self.outcomes[replica.index()] = outcome;
    }

    fn reached(&self, set: &ReplicaSet, got: u8, required: u8) -> Reached {
        let report =
            |(peer, outcome): (&Arc<Peer>, _)| ReplicaReport { node: peer.id.clone(), outcome };
        let outcomes = self.outcomes.iter().copied();
        Reached {
            acks: Acks { got, required, n: set.n() },
            replicas: set.peers.iter().zip(outcomes).map(report).collect(),
        }
    }
}

/// Reads and writes keys over their replicas.
pub(crate) struct Coordinator {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    replica: Arc<Replica>,
    hint_store: HintStore,
    peers: Arc<Peers>,
    hedging: HedgeBudget,
    /// Counts the reads that have left out a replica because its disk reads slowly.
    spared_reads: AtomicU64,
    reads: Inbox<ReadBundle>,
    writes: Inbox<WriteBundle<NewWrite>>,
    queues: KeyQueues<WaitingRound>,
    busy_keys: BusyKeys,
    reach: Reach,
    links: Arc<Links>,
    recent_reads: RecentReads<Context>,
}

impl Coordinator {
    pub(crate) fn new(parts: &CoreParts, links: &Arc<Links>) -> Self {
        let CoreParts { runtime, layout, disk, replica, peers } = parts.clone();
        Self {
            hint_store: HintStore::new(&replica),
            runtime,
            layout,
            disk,
            replica,
            peers,
            hedging: HedgeBudget::default(),
            spared_reads: AtomicU64::new(0),
            reads: Inbox::default(),
            writes: Inbox::default(),
            queues: KeyQueues::default(),
            busy_keys: BusyKeys::default(),
            reach: Reach::new(parts),
            links: Arc::clone(links),
            recent_reads: RecentReads::default(),
        }
    }

    /// The quorums that a read must reach.
    fn read_quorums(&self, set: &ReplicaSet, level: Level) -> SmallVec<Quorum, 2> {
        let mut quorums = set.read_quorums(level);
        if self.runtime.instruments.has(PlantedBug::ReadFromNewTooEarly) {
            quorums = set.write_quorums(level);
            quorums.drain(..quorums.len() - 1);
        }
        quorums
    }

    /// Counts a request to one more replica, because another one is slow or silent.
    fn count_extra_read(&self, is_hedge: bool) {
        let metrics = &self.runtime.metrics;
        if is_hedge { metrics.hedged_read() } else { metrics.failed_over_read() }
    }

    fn repair_mode(&self, set: &ReplicaSet) -> RepairMode {
        match self.runtime.settings.read_repair {
            ReadRepair::Blocking if set.has_stand_ins() => RepairMode::Async,
            _ if self.runtime.instruments.has(PlantedBug::RepairNotWaitedFor) => RepairMode::Async,
            ReadRepair::Blocking => RepairMode::Blocking,
            ReadRepair::Async => RepairMode::Async,
            ReadRepair::Off => RepairMode::Off,
        }
    }
}

/// Refuses a level for which too few replicas are up, before anything is sent.
fn refuse_unavailable(set: &ReplicaSet, quorums: &[Quorum]) -> Result<(), OperationError> {
    let up = |quorum: &Quorum| {
        let up = set.indices().filter(|r| quorum.members.has(*r) && set.is_up(*r));
        up.count() as u8
    };
    if quorums.iter().any(|quorum| up(quorum) < quorum.required) {
        let required = required_of(quorums);
        return Err(OperationError::Unavailable(Reports::new(set).reached(set, 0, required)));
    }
    Ok(())
}

/// The number of required replicas to report in responses. During a transition, the current set's number is used.
fn required_of(quorums: &[Quorum]) -> u8 {
    quorums.first().map_or(0, |quorum| quorum.required)
}
