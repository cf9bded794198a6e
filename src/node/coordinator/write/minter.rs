//! Chooses the replica that mints a write (correctness, section 2, "Writes meet", and section 21).

use std::sync::Arc;

use crate::coordinator::order::Fitness;
use crate::coordinator::write::bundle::{ExitReason, PendingWrite, WriteBundle, WriteRoute};
use crate::coordinator::{Reports, refuse_unavailable};
use crate::layout::{Peer, ReplicaSet};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::DiskRoom;
use starling_protocol::causality::Content;
use starling_protocol::document::WriteKind;
use starling_protocol::operation::{OperationError, ReplicaOutcome};
use starling_protocol::quorum::{Quorum, ReplicaIndex};
use starling_types::{Bucket, Level, Lifespan};

/// A minter, with its health at the moment of the choice. It may step aside just afterwards, and must then refuse.
struct ChosenMinter {
    replica: ReplicaIndex,
    is_sick: bool,
}

impl WriteBundle {
    /// Chooses a minter for each write. A write that can't get one is marked with an `ExitReason`.
    pub(super) fn choose_minters(&mut self) {
        for index in 0..self.writes.len() {
            self.writes[index].search.mints_on_arrival =
                self.may_mint_on_arrival(&self.writes[index]);
            match self.minter_of(&self.writes[index]) {
                Ok(ChosenMinter { replica, is_sick }) => {
                    let search = &mut self.writes[index].search;
                    debug_assert!(!search.passed.has(replica), "each replica is passed once");
                    if search.minter.replace(replica) != Some(replica) {
                        search.was_taught = false;
                        search.clock_ms = None;
                    }
                    search.is_last_resort = is_sick;
                }
                Err(exit) => self.writes[index].exit = Some(exit),
            }
        }
    }

    fn minter_of(&self, pending: &PendingWrite) -> Result<ChosenMinter, ExitReason> {
        let PendingWrite { set, level, .. } = pending;
        if pending.origin.route == WriteRoute::Forwarded && self.layout.this().health.is_sick() {
            return Err(ExitReason::SteppedAside);
        }
        if !pending.origin.is_forwarded() {
            self.admit(&pending.path().bucket)?;
        }
        self.check_kind(pending)?;
        level.for_write(set.n()).map_err(OperationError::from)?;
        let counted = pending.counted_set(&self.layout);
        let quorums = set.write_quorums(*level);
        let available = refuse_unavailable(&counted, &quorums)
            .and_then(|()| self.refuse_without_room(pending, &counted, &quorums));
        let minter =
            available.and_then(|()| self.next_minter(pending).ok_or_else(|| unminted(pending)));
        minter.map_err(|error| {
            match !pending.origin.is_forwarded() && may_be_kept_as_hint(pending) {
                true => ExitReason::NoMinter,
                false => error.into(),
            }
        })
    }

    /// Refuses a write whose level needs a full disk. The other replicas would store it, and no read could repair it.
    fn refuse_without_room(
        &self,
        pending: &PendingWrite,
        set: &ReplicaSet,
        quorums: &[Quorum],
    ) -> Result<(), OperationError> {
        let write = &pending.write;
        let runtime = &self.coordinator.runtime;
        let is_deletion =
            write.mutation.content == Content::Tombstone && write.kind != WriteKind::Touch;
        let needed = if is_deletion { DiskRoom::ForDeletions } else { DiskRoom::ForValues };
        let has_room = |peer: &Arc<Peer>| peer.health.room() <= needed;
        let is_full = |it: &ReplicaIndex| set.is_up(*it) && !has_room(set.peer(*it));
        let Some(full) = set.indices().find(is_full) else { return Ok(()) };
        let fallbacks = if pending.is_sloppy { self.layout.fallbacks(set) } else { Vec::new() };
        let spares = fallbacks.into_iter().filter(has_room).count();
        let is_short = |quorum: &Quorum| {
            let takes =
                |it: &ReplicaIndex| quorum.members.has(*it) && set.is_up(*it) && !is_full(it);
            set.indices().filter(takes).count() + spares < usize::from(quorum.required)
        };
        // A minter that is full refuses by itself, and that is enough for a write that needs one copy.
        if !quorums.iter().any(|it| it.required > 1 && is_short(it))
            || runtime.instruments.has(PlantedBug::FullReplicasCounted)
        {
            return Ok(());
        }
        runtime.metrics.writes_refused_disk_full();
        Err(OperationError::DiskFull { node: set.peer(full).id.clone() })
    }

    /// Checks that a bucket takes a client's write.
    fn admit(&self, bucket: &Bucket) -> Result<(), ExitReason> {
        let state = &self.layout.state;
        if state.features.is_closed(bucket) {
            self.layout.refuse_dropping(bucket)?;
            return Err(ExitReason::Closed);
        }
        if state.features.is_declared_only() && !state.has_properties(bucket) {
            if !self.coordinator.runtime.settings.buckets.contains_key(bucket) {
                return Err(OperationError::Undeclared(bucket.clone()).into());
            }
            if state.is_unlisted(bucket) {
                let why = format!(
                    "the cluster has yet to hear of bucket {bucket} in this node's settings; retry in a moment"
                );
                return Err(OperationError::NotReady(why).into());
            }
        }
        Ok(())
    }

    /// The next replica to try as minter: the first of the key's order if the write requires it, otherwise preferably this
    /// node.
    fn next_minter(&self, pending: &PendingWrite) -> Option<ChosenMinter> {
        let coordinator = &self.coordinator;
        let set = &pending.set;
        let is_untried =
            |replica: &ReplicaIndex| replica.0 < set.n() && !pending.search.passed.has(*replica);
        let own = set.local.filter(is_untried);
        if pending.origin.is_forwarded() {
            // The sender tries the other replicas. If this node did, the write could go in a circle.
            own?;
        }
        let is_aside = own.is_some_and(|own| set.is_sick(own));
        let healthy = |replica| ChosenMinter { replica, is_sick: false };
        if is_aside && coordinator.runtime.instruments.has(PlantedBug::SickNodeMints) {
            return own.map(healthy);
        }
        // A sick node would hold another replica's turn for too long.
        if self.needs_first_replica(pending) || (is_aside && self.needs_turn(pending)) {
            let untried = || set.indices().filter(is_untried);
            let first = |fitness| untried().find(|it| coordinator.fitness(set, *it) == fitness);
            let is_patient = is_aside && pending.needs_healthy_minter();
            let first_up =
                || untried().find(|it| is_patient && set.is_up(*it) && !set.is_sick(*it));
            if let Some(replica) = first(Fitness::Healthy).or_else(first_up) {
                return Some(healthy(replica));
            }
            if let Some(replica) = first(Fitness::Sick) {
                return Some(ChosenMinter { replica, is_sick: true });
            }
        } else if own.is_some() && (!is_aside || pending.origin.is_forwarded()) {
            return own.map(healthy);
        }
        let replica = coordinator.candidates(set).into_iter().find(is_untried)?;
        Some(ChosenMinter { replica, is_sick: set.is_sick(replica) })
    }

    /// Whether a live replica could mint a write in place of the chosen one.
    pub(super) fn has_live_spare(&self, PendingWrite { set, search, .. }: &PendingWrite) -> bool {
        set.indices()
            .filter(|it| it.0 < set.n() && !search.passed.has(*it) && Some(*it) != search.minter)
            .any(|it| self.coordinator.fitness(set, it) != Fitness::Silent)
    }
}

impl PendingWrite {
    /// Whether a sick node has to wait for a healthy replica that seems silent, as all do behind very slow links. It may
    /// also be cut off, so it mints the other writes itself.
    pub(super) fn needs_healthy_minter(&self) -> bool {
        self.write.is_conditional()
            || (self.is_document && self.write.mutation.seen.is_told())
            || self.required() > 1
    }

    pub(super) fn minter(&self) -> &Arc<Peer> {
        self.set.peer(self.search.minter.expect("a minter is chosen first"))
    }

    /// The minter has provably not begun the write, so the next replica is tried.
    pub(super) fn pass_minter(
        &mut self,
        outcome: ReplicaOutcome,
        why: Option<Box<OperationError>>,
    ) {
        let search = &mut self.search;
        let minter = search.minter.take().expect("a minter is chosen first");
        search.passed.insert(minter);
        search.reports.get_or_insert_with(|| Reports::new(&self.set)).set(minter, outcome);
        search.refusal = why.or(search.refusal.take());
        self.exit = Some(ExitReason::Again);
    }

    pub(super) fn reports(&self) -> Reports {
        self.search.reports.clone().unwrap_or_else(|| Reports::new(&self.set))
    }
}

/// The error for a write that no replica has begun.
fn unminted(pending: &PendingWrite) -> OperationError {
    if let Some(refusal) = &pending.search.refusal {
        return (**refusal).clone();
    }
    let reached = pending.reports().reached(&pending.set, 0, pending.required());
    match reached.replicas.iter().all(|report| report.outcome == ReplicaOutcome::Down) {
        // Fallbacks can keep a write, but only replicas can mint it.
        true => OperationError::Unavailable(reached),
        false => OperationError::LevelNotReached { reached, maybe_applied: false, context: None },
    }
}

/// Whether this node may store a write as a hint when no replica can mint it. Not if the write depends on the stored
/// record, through a condition, a session or keeping the old expiry.
fn may_be_kept_as_hint(PendingWrite { write, level, set, .. }: &PendingWrite) -> bool {
    *level == Level::Any
        && set.local.is_none()
        && write.kind != WriteKind::Yielding
        && !write.is_conditional()
        && write.terms.freshness.of_key().is_none()
        && write.lifespan != Lifespan::Kept
}
