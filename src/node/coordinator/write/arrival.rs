//! Lets a replica mint a write with an `Idempotency-Key` where it has arrived (correctness, section 2, "Writes meet").
//!
//! Such a write takes a turn, as a plain one does, and so saves the forward to the first live replica. But a busy key is
//! faster with one minter. So if the write finds its key busy, it is forwarded after all.

use std::num::NonZeroUsize;
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::coordinator::write::bundle::{ExitReason, PendingWrite, WriteBundle, WriteTurn};
use starling_types::KeyPath;

/// How long a key counts as busy. The next write then spends a round trip to find out whether it still is.
const BUSY_FOR: Duration = Duration::from_secs(1);

const MAX_BUSY_KEYS: NonZeroUsize = NonZeroUsize::new(1_024).expect("it is not zero");

/// The keys at which writes have met lately, with the time until which each counts as busy.
pub(in crate::coordinator) struct BusyKeys(Mutex<LruCache<KeyPath, Instant>>);

impl Default for BusyKeys {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(MAX_BUSY_KEYS)))
    }
}

impl BusyKeys {
    fn note(&self, path: &KeyPath) {
        self.0.lock().put(path.clone(), Instant::now() + BUSY_FOR);
    }

    fn has(&self, path: &KeyPath) -> bool {
        self.0.lock().peek(path).is_some_and(|until| Instant::now() < *until)
    }
}

impl WriteBundle {
    /// Whether this node mints a write that it would otherwise forward to an earlier replica.
    pub(super) fn may_mint_on_arrival(&self, pending: &PendingWrite) -> bool {
        let PendingWrite { write, set, search, .. } = pending;
        if write.intent.is_none()
            || write.is_conditional()
            || pending.is_document
            || pending.origin.is_forwarded()
            || search.is_left_to_first_replica
        {
            return false;
        }
        let Some(own) = set.local else { return false };
        let mut earlier = set.indices().take_while(|it| *it < own);
        own.0 < set.n()
            && !search.passed.has(own)
            && !set.is_sick(own)
            && earlier.any(|it| self.coordinator.is_healthy(set, it))
            && !self.coordinator.busy_keys.has(pending.path())
    }

    /// Restarts a write that was to be minted on arrival, and has found its key busy.
    pub(super) fn leave_to_first_replica(&mut self, index: usize) {
        let pending = &mut self.writes[index];
        debug_assert!(pending.search.mints_on_arrival, "any other write waits for its key");
        self.coordinator.busy_keys.note(pending.path());
        pending.search.is_left_to_first_replica = true;
        pending.turn = WriteTurn::None;
        pending.exit = Some(ExitReason::Again);
    }
}
