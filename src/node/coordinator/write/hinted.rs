//! A write at the level `any` that no replica can mint.
//!
//! This node mints it with a single-use actor, and keeps the record as a hint for the first replica that returns. The
//! write's context comes from its token, or is empty.

use super::NewWrite;
use super::bundle::{WriteBundle, WriteDriver};
use super::pending::{PendingWrite, WriteOutcome, begun, unbegun};
use crate::coordinator::Reports;
use crate::runtime::instruments::MintedWrite;
use starling_peer::messages::{Carried, Refusal};
use starling_protocol::causality::{New, Record, token_cover_after_write};
use starling_protocol::document::WriteKind;
use starling_protocol::operation::{Acks, OperationError, WriteAnswer};
use starling_types::{ActorId, Level, Lifespan};

/// Whether a write may be kept as a hint. Not if it depends on the stored record, through a condition, a session or
/// keeping the old expiry.
pub(super) fn may_be_kept(pending: &PendingWrite) -> bool {
    let write = &pending.write;
    pending.level == Level::Any
        && !pending.origin.is_forwarded()
        && pending.set.local.is_none()
        && write.kind != WriteKind::Yielding
        && !write.is_conditional()
        && !pending.has_demand()
        && write.lifespan != Lifespan::Kept
}

pub(super) async fn keep(driver: WriteDriver, mut pending: Box<PendingWrite>) {
    // The client may have given up, and written a newer value.
    if driver.is_too_late(pending.deadline()) {
        let timeout = pending.unminted_timeout();
        return pending.client.answer(Err(unbegun(timeout)));
    }
    let outcome = mint(&driver, &pending).await;
    if outcome.as_ref().is_err_and(|failure| failure.is_unbegun) && driver.is_epoch_past() {
        let bundle = WriteBundle { driver, writes: vec![NewWrite::from(pending)] };
        return bundle.start_in_next_epoch().await;
    }
    pending.client.answer(outcome);
}

async fn mint(driver: &WriteDriver, pending: &PendingWrite) -> WriteOutcome {
    let WriteDriver { coordinator, terms, .. } = driver;
    let PendingWrite { write, set, .. } = pending;
    let runtime = driver.runtime();
    debug_assert!(set.local.is_none(), "a replica mints with its own actor");
    let seen = write.mutation.seen.without_a_read();
    let mut record = Record::absent();
    let actor = ActorId::new(runtime.random.u64());
    let ttl = coordinator.layout.ttl_of(&pending.path().bucket);
    let expires_ms =
        write.expires_ms(runtime.shared_ms(), runtime.tie_ms(), ttl, std::iter::empty());
    let new = New { expires_ms, intent: write.intent, ..New::from(write.mutation.content.clone()) };
    let dot = record.update(&seen, new, runtime.next_stamp(None), actor, 0);
    let purge = coordinator.replica.vnodes.purge_number(set.vnode);
    let carried = Carried { record: record.to_stored_bytes(), purge };
    runtime.instruments.minted(|| MintedWrite {
        request_id: write.terms.request_id.clone(),
        path: pending.path().clone(),
        dot,
        seen: seen.clone(),
    });
    let place = pending.place();
    let kept = coordinator.hint_store.keep(&terms.at, &place, None, carried, terms.deadline).await;
    let tokens = driver.tokens(pending, &record, None, |room| {
        token_cover_after_write(&record, &seen, &[], dot, room)
    });
    let reached = Reports::new(set).reached(set, 0, 1);
    match kept {
        Ok(()) => {
            let acks = Acks { got: 1, required: 1, n: set.n() };
            let expires_ms = Some(expires_ms).filter(|expires_ms| *expires_ms > 0);
            Ok(WriteAnswer { expires_ms, ..driver.answer(dot, tokens, acks) })
        }
        Err(Refusal::StoreFailed) => {
            let context = Some(tokens.context);
            Err(begun(OperationError::LevelNotReached { reached, maybe_applied: true, context }))
        }
        Err(refusal) => {
            // Nothing was stored.
            runtime.instruments.discarded(dot);
            Err(unbegun(match refusal {
                Refusal::DiskFull => OperationError::DiskFull { node: runtime.settings.id.clone() },
                _ => OperationError::Unavailable(reached),
            }))
        }
    }
}
