//! Forwards writes to their minter (correctness, section 2, "Who mints otherwise").
//!
//! A write is minted once. So the next replica is tried only if the one before has provably not begun the write: nothing
//! reached its connection, or it refused before minting. In every other case the client is told that the write may have
//! been applied.

use std::sync::Arc;

use tokio::time::Instant;

use crate::coordinator::Reports;
use crate::coordinator::write::bundle::{
    ExitReason, PendingWrite, WriteBundle, WriteOutcome, begun, unbegun,
};
use crate::layout::Place;
use crate::peers::calls::PeerFailure;
use crate::reach::CallAnswer;
use crate::reach::{Answered, Calls};
use crate::runtime::instruments::{MintedWrite, PlantedBug};
use starling_peer::messages::KeyAnswer;
use starling_peer::messages::{
    Carried, ExtendedMint, ForwardedWrite, KeyAsk, Mint, Minted, Refusal,
};
use starling_protocol::causality::{ContextToken, New, Record, token_cover_after_write};
use starling_protocol::document::Counters;
use starling_protocol::operation::{Acks, OperationError, ReplicaOutcome, WriteAnswer};
use starling_types::{ActorId, OperationId};

impl WriteBundle {
    /// Splits off writes that another node mints. `None` if none is left.
    ///
    /// The minter responds to all writes of a message at once. So the writes of different requests share one only if
    /// they wait for the same replicas. Otherwise a silent replica would hold up keys that don't need it.
    pub(super) fn split_off_forwarded(&mut self) -> Option<Self> {
        let at = self.writes.iter().position(|pending| !pending.is_minted_here())?;
        let mut writes = Vec::with_capacity(self.writes.len() - at);
        let first = self.writes.remove(at);
        let goes_along = |pending: &mut PendingWrite| {
            let is_shared = |peer| first.set.peers.iter().any(|it| Arc::ptr_eq(it, peer));
            let waits_alike = || {
                (pending.level, pending.is_sloppy, pending.set.places())
                    == (first.level, first.is_sloppy, first.set.places())
                    && pending.set.peers.iter().all(is_shared)
                    && !(pending.has_demand() || first.has_demand())
            };
            Arc::ptr_eq(pending.minter(), first.minter()) && (!self.is_gathered || waits_alike())
        };
        writes.extend(self.writes.extract_if(at.., goes_along));
        writes.insert(0, first);
        Some(self.with(writes))
    }

    /// Forwards the writes to the minter. Responds to the client for each write that the minter has begun, or may have.
    pub(super) async fn forward(&mut self) {
        if self.generation.has_ended() {
            for pending in &mut self.writes {
                pending.exit = Some(ExitReason::Again);
            }
            return;
        }
        let mut calls = Calls::new(&self.coordinator.peers, self.terms.clone(), self.writes.len());
        let is_too_late = self.coordinator.runtime.is_too_late(self.terms.deadline, self.suspended);
        for index in 0..self.writes.len() {
            let pending = &self.writes[index];
            match is_too_late {
                true => self.take_forwarded(index, Err(PeerFailure::Refused(Refusal::TooLate))),
                false => calls.ask(
                    pending.minter(),
                    index,
                    self.question(pending, self.request_for(pending)),
                ),
            }
        }
        while let Some((index, answer)) = calls.next().await {
            self.take_forwarded(index, answer);
        }
    }

    fn request_for(&self, pending: &PendingWrite) -> KeyAsk {
        let runtime = &self.coordinator.runtime;
        // Replicas refuse an operation id that they have seen, so each attempt has its own.
        let operation = OperationId::new(runtime.random.u128());
        let (mutation, level) = (pending.write.mutation.clone(), pending.level);
        let write = ForwardedWrite { operation, mutation, level, sloppy: pending.is_sloppy };
        // If the minter has rejected this write as too late, its clock is ahead. Compute the deadline from that clock.
        let now_ms = pending.search.clock_ms.unwrap_or_else(|| runtime.shared_ms());
        let left = self.terms.deadline.saturating_duration_since(Instant::now());
        let deadline_ms = now_ms.saturating_add(left.as_millis() as u64);
        let (intent, lifespan) = (pending.write.intent, pending.write.lifespan);
        let mint = Mint { write, intent, lifespan, deadline_ms };
        let session = pending.write.terms.freshness.session.as_deref().cloned();
        let (kind, sender) =
            (pending.write.kind, pending.write.sender.filter(|_| pending.is_document));
        let mint = Box::new(ExtendedMint { mint, kind, sender, session });
        if pending.search.is_last_resort {
            KeyAsk::MintAsLastResort(mint)
        } else if let Some(probed) = pending.probed_heads() {
            KeyAsk::MintAfterRead(mint, Box::new(probed))
        } else {
            KeyAsk::Mint(mint)
        }
    }

    fn take_forwarded(&mut self, index: usize, answer: Answered) {
        let goes_on = self.coordinator.runtime.instruments.has(PlantedBug::MintTwiceOnStartingOver);
        let pending = &mut self.writes[index];
        let outcome = match answer {
            Ok(CallAnswer::Key(KeyAnswer::Minted(minted, counters, session))) => {
                outcome_of(*minted, counters, session)
            }
            Err(PeerFailure::Refused(Refusal::Unlearnt)) if !pending.search.was_taught => {
                pending.search.was_taught = true;
                return pending.exit = Some(ExitReason::Again);
            }
            Err(PeerFailure::Refused(Refusal::LateByClock(theirs_ms)))
                if pending.search.clock_ms.is_none() =>
            {
                pending.search.clock_ms = Some(theirs_ms);
                return pending.exit = Some(ExitReason::Again);
            }
            // A sick minter is not passed: it may return, or be the last resort.
            Err(PeerFailure::Refused(Refusal::Later | Refusal::Sick(_))) => {
                return pending.exit = Some(ExitReason::MustWait);
            }
            Err(failure) if failure.is_out_of_reach() => {
                return pending.pass_minter(ReplicaOutcome::Down, None);
            }
            Err(failure) if failure.is_unbegun() || goes_on => {
                return pending.pass_minter(failure.outcome(), None);
            }
            Ok(_) | Err(_) => maybe_begun(pending),
        };
        match outcome {
            Err(failure) if failure.is_unbegun => match outcome_if_passed(&failure.error) {
                Some(outcome) => pending.pass_minter(outcome, Some(failure.error)),
                None => pending.exit = Some(ExitReason::Failed(failure.error)),
            },
            outcome => pending.answer(outcome),
        }
    }

    /// Handles level `any` when no replica can mint: mints here with a single-use actor, and keeps the record as a hint
    /// for the first replica that returns. The write's context comes from its token, or is empty.
    pub(super) async fn keep_as_hint(mut self) {
        let outcome = self.mint_as_hint(&self.writes[0]).await;
        let is_unbegun = outcome.as_ref().is_err_and(|failure| failure.is_unbegun);
        if is_unbegun && self.coordinator.layout.is_past(&self.terms.at) {
            return self.start_in_next_epoch().await;
        }
        self.writes[0].answer(outcome);
    }

    async fn mint_as_hint(&self, pending: &PendingWrite) -> WriteOutcome {
        let (coordinator, runtime) = (&self.coordinator, &self.coordinator.runtime);
        let (PendingWrite { write, set, .. }, path) = (pending, pending.path());
        debug_assert!(set.local.is_none(), "a replica mints with its own actor");
        let seen = write.mutation.seen.without_a_read();
        let mut record = Record::absent();
        let actor = ActorId::new(runtime.random.u64());
        let ttl = coordinator.layout.ttl_of(&path.bucket);
        let expires_ms =
            write.expires_ms(runtime.shared_ms(), runtime.tie_ms(), ttl, std::iter::empty());
        let (content, intent) = (write.mutation.content.clone(), write.intent);
        let new = New { expires_ms, intent, ..New::from(content) };
        let dot = record.update(&seen, new, runtime.next_stamp(None), actor, 0);
        let purge = coordinator.replica.vnodes.purge_number(set.vnode);
        let carried = Carried { record: record.to_stored_bytes(), purge };
        runtime.instruments.minted(|| MintedWrite {
            request_id: write.terms.request_id.clone(),
            path: path.clone(),
            dot,
            seen: seen.clone(),
        });
        let place = Place::new(set.vnode, path.clone());
        let (at, deadline) = (&self.terms.at, self.terms.deadline);
        let kept = coordinator.hint_store.keep(at, &place, None, carried, deadline).await;
        let session = self.session_after(pending, &record);
        let room = runtime.instruments.token_room().beside_session(session.as_deref());
        let cover = token_cover_after_write(&record, &seen, &[], dot, room);
        let context =
            ContextToken::seal(&cover, path, coordinator.layout.token_key_of(&self.layout));
        let reached = Reports::new(set).reached(set, 0, 1);
        match kept {
            Ok(()) => Ok(WriteAnswer {
                version: dot,
                siblings: 1,
                set: None,
                context,
                acks: Acks { got: 1, required: 1, n: set.n() },
                epoch: self.layout.state.epoch,
                is_replay: false,
                expires_ms: Some(expires_ms).filter(|expires_ms| *expires_ms > 0),
                revision: None,
                counters: Counters::new(),
                session,
                unused_bound: None,
            }),
            Err(Refusal::StoreFailed) => {
                let (maybe_applied, context) = (true, Some(context));
                Err(begun(OperationError::LevelNotReached { reached, maybe_applied, context }))
            }
            Err(refusal) => {
                // Nothing was stored.
                runtime.instruments.discarded(dot);
                Err(unbegun(match refusal {
                    Refusal::DiskFull => {
                        OperationError::DiskFull { node: runtime.settings.id.clone() }
                    }
                    _ => OperationError::Unavailable(reached),
                }))
            }
        }
    }
}

fn outcome_of(
    Minted { outcome, is_replay, expires_ms }: Minted,
    counters: Counters,
    session: Option<String>,
) -> WriteOutcome {
    outcome.map(|answer| WriteAnswer { is_replay, expires_ms, counters, session, ..answer })
}

/// The outcome to report for a replica that has rejected a write. `None` if no other replica should be tried.
fn outcome_if_passed(error: &OperationError) -> Option<ReplicaOutcome> {
    match error {
        OperationError::DiskFull { .. } => Some(ReplicaOutcome::DiskFull),
        // Behind very slow links, a replica takes the others for down.
        OperationError::NotReady(_) | OperationError::Unavailable(_) => Some(ReplicaOutcome::Error),
        // The replica itself refused: its store failed, or its vnode is not in the expected state.
        OperationError::LevelNotReached { reached, .. } if reached.acks.got == 0 => {
            Some(ReplicaOutcome::Error)
        }
        _ => None,
    }
}

/// The error for a write whose minter did not respond, and may have minted it. So no further replica is tried.
fn maybe_begun(pending: &PendingWrite) -> WriteOutcome {
    let (set, mut reports) = (&pending.set, pending.reports());
    reports.set(pending.search.minter.expect("a minter is chosen first"), ReplicaOutcome::Timeout);
    let reached = reports.reached(set, 0, pending.required());
    Err(begun(OperationError::Timeout { reached, maybe_applied: true, context: None }))
}
