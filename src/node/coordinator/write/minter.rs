//! Chooses the replica that mints a write (correctness, section 2, "Writes meet", and section 21).
//!
//! A write with a condition, and a write of a document, go to the key's first live replica. A plain write stays where it
//! has arrived, if that is a replica. So does a write with an `Idempotency-Key`: it is minted *on arrival*, unless its key
//! is busy. A busy key is faster with one minter.

use std::num::NonZeroUsize;
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::admission::{check_bucket, check_kind, check_replicas};
use super::bundle::WriteDriver;
use super::exit::ExitReason;
use super::hinted::may_be_kept;
use super::pending::{PendingWrite, WriteRoute};
use crate::coordinator::Reports;
use crate::coordinator::order::Fitness;
use crate::runtime::instruments::PlantedBug;
use starling_protocol::operation::{OperationError, ReplicaOutcome};
use starling_protocol::quorum::{Places, ReplicaIndex};
use starling_types::KeyPath;

/// How long a key counts as busy. The next write then spends a round trip to find out whether it still is.
const BUSY_FOR: Duration = Duration::from_secs(1);

const MAX_BUSY_KEYS: NonZeroUsize = NonZeroUsize::new(1_024).expect("it is not zero");

pub(super) enum Minter {
    Here {
        /// The write has an `Idempotency-Key`, and an earlier replica is healthy.
        is_on_arrival: bool,
    },
    Remote(ChosenReplica),
}

/// A replica, with its health at the moment of the choice. A healthy one may step aside just afterwards, and must then
/// refuse the write.
#[derive(Clone, Copy)]
pub(super) struct ChosenReplica {
    pub replica: ReplicaIndex,
    /// The replica is sick, and no healthy one is left.
    pub is_last_resort: bool,
}

/// The progress of the search for a minter, in one epoch.
#[derive(Default)]
pub(super) struct MinterSearch {
    /// The write was to be minted on arrival, and has found its key busy.
    has_found_key_busy: bool,
    /// The replicas that have provably not begun the write, and their outcomes.
    passed: Places,
    reports: Option<Reports>,
    /// The last error that was specific to one replica.
    refusal: Option<Box<OperationError>>,
    /// The replica that was chosen last.
    chosen: Option<ReplicaIndex>,
    /// The corrections for that replica.
    pub corrections: Corrections,
}

/// Refusals after which a write is sent to the same minter once more.
#[derive(Default)]
pub(super) struct Corrections {
    /// The minter lacked the current cluster state, and was sent it.
    pub was_taught: bool,
    /// The minter's clock when it rejected the write as too late, in ms since 1970.
    pub clock_ms: Option<u64>,
}

/// The keys at which writes have met lately, with the time until which each counts as busy.
pub(in crate::coordinator) struct BusyKeys(Mutex<LruCache<KeyPath, Instant>>);

impl Default for BusyKeys {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(MAX_BUSY_KEYS)))
    }
}

impl BusyKeys {
    fn has(&self, path: &KeyPath) -> bool {
        self.0.lock().peek(path).is_some_and(|until| Instant::now() < *until)
    }
}

pub(super) fn choose_minter(
    driver: &WriteDriver,
    pending: &mut PendingWrite,
) -> Result<Minter, ExitReason> {
    if pending.origin.route == WriteRoute::Forwarded && driver.layout.this().health.is_sick() {
        return Err(ExitReason::SteppedAside);
    }
    if !pending.origin.is_forwarded() {
        check_bucket(driver, &pending.path().bucket)?;
    }
    check_kind(pending)?;
    pending.level.for_write(pending.set.n()).map_err(OperationError::from)?;
    let no_minter = |error: OperationError| {
        if may_be_kept(pending) { ExitReason::NoMinter } else { error.into() }
    };
    check_replicas(driver, pending).map_err(no_minter)?;
    if may_mint_on_arrival(driver, pending) {
        return Ok(Minter::Here { is_on_arrival: true });
    }
    let chosen = next_replica(driver, pending).ok_or_else(|| no_minter(unminted(pending)))?;
    let search = &mut pending.past.search;
    debug_assert!(!search.passed.has(chosen.replica), "each replica is passed once");
    if search.chosen.replace(chosen.replica) != Some(chosen.replica) {
        search.corrections = Corrections::default();
    }
    if Some(chosen.replica) == pending.set.local {
        return Ok(Minter::Here { is_on_arrival: false });
    }
    Ok(Minter::Remote(chosen))
}

/// Whether this node mints a write that it would otherwise forward to an earlier replica.
fn may_mint_on_arrival(driver: &WriteDriver, pending: &PendingWrite) -> bool {
    let PendingWrite { write, set, .. } = pending;
    if write.intent.is_none()
        || write.is_conditional()
        || pending.is_document
        || pending.origin.is_forwarded()
        || pending.past.search.has_found_key_busy
    {
        return false;
    }
    let Some(own) = set.local.filter(|own| pending.is_untried(*own)) else { return false };
    let mut earlier = set.indices().take_while(|it| *it < own);
    !set.is_sick(own)
        && earlier.any(|it| driver.coordinator.is_healthy(set, it))
        && !driver.coordinator.busy_keys.has(pending.path())
}

/// Restarts a write that was to be minted on arrival, and has found its key busy.
pub(super) fn leave_to_first_replica(
    driver: &WriteDriver,
    pending: &mut PendingWrite,
) -> ExitReason {
    let BusyKeys(busy) = &driver.coordinator.busy_keys;
    busy.lock().put(pending.path().clone(), Instant::now() + BUSY_FOR);
    pending.past.search.has_found_key_busy = true;
    ExitReason::Again
}

/// The next replica to try as minter: the first of the key's order if the write requires it, otherwise preferably this
/// node.
fn next_replica(driver: &WriteDriver, pending: &PendingWrite) -> Option<ChosenReplica> {
    let coordinator = &driver.coordinator;
    let set = &pending.set;
    let is_untried = |replica: &ReplicaIndex| pending.is_untried(*replica);
    let own = set.local.filter(is_untried);
    if pending.origin.is_forwarded() {
        // The sender tries the other replicas. If this node did, the write could go in a circle.
        own?;
    }
    let is_aside = own.is_some_and(|own| set.is_sick(own));
    let healthy = |replica| ChosenReplica { replica, is_last_resort: false };
    if is_aside && driver.has(PlantedBug::SickNodeMints) {
        return own.map(healthy);
    }
    // A sick node would hold another replica's turn for too long.
    if pending.belongs_to_first_replica() || (is_aside && pending.needs_turn()) {
        let untried = || set.indices().filter(is_untried);
        let first = |fitness| untried().find(|it| coordinator.fitness(set, *it) == fitness);
        let is_patient = is_aside && pending.needs_healthy_minter();
        let first_up = || untried().find(|it| is_patient && set.is_up(*it) && !set.is_sick(*it));
        if let Some(replica) = first(Fitness::Healthy).or_else(first_up) {
            return Some(healthy(replica));
        }
        if let Some(replica) = first(Fitness::Sick) {
            return Some(ChosenReplica { replica, is_last_resort: true });
        }
    } else if own.is_some() && (!is_aside || pending.origin.is_forwarded()) {
        return own.map(healthy);
    }
    let replica = coordinator.candidates(set).into_iter().find(is_untried)?;
    Some(ChosenReplica { replica, is_last_resort: set.is_sick(replica) })
}

impl PendingWrite {
    /// Whether a replica may still become the minter. In a transition, only the set that reads use mints.
    pub(super) fn is_untried(&self, replica: ReplicaIndex) -> bool {
        replica.0 < self.set.n() && !self.past.search.passed.has(replica)
    }

    /// Whether a sick node has to wait for a healthy replica that seems silent, as all do behind very slow links. It may
    /// also be cut off, so it mints the other writes itself.
    pub(super) fn needs_healthy_minter(&self) -> bool {
        self.write.is_conditional()
            || (self.is_document && self.write.mutation.seen.is_told())
            || self.required() > 1
    }

    /// Notes that a minter has provably not begun the write, so that the next replica is tried.
    pub(super) fn pass_minter(
        &mut self,
        minter: ReplicaIndex,
        outcome: ReplicaOutcome,
        why: Option<Box<OperationError>>,
    ) -> ExitReason {
        let search = &mut self.past.search;
        search.passed.insert(minter);
        search.reports.get_or_insert_with(|| Reports::new(&self.set)).set(minter, outcome);
        search.refusal = why.or(search.refusal.take());
        ExitReason::Again
    }

    /// The outcomes of the minters that were passed.
    pub(super) fn reports(&self) -> Reports {
        self.past.search.reports.clone().unwrap_or_else(|| Reports::new(&self.set))
    }
}

/// The error for a write that no replica has begun.
fn unminted(pending: &PendingWrite) -> OperationError {
    if let Some(refusal) = &pending.past.search.refusal {
        return (**refusal).clone();
    }
    let reached = pending.reports().reached(&pending.set, 0, pending.required());
    // Fallbacks can keep a write, but only replicas can mint it.
    if reached.replicas.iter().all(|report| report.outcome == ReplicaOutcome::Down) {
        return OperationError::Unavailable(reached);
    }
    OperationError::LevelNotReached { reached, maybe_applied: false, context: None }
}
