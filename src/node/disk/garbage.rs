//! Keeps the store's count of replaced values across restarts. Otherwise their space would wait for further writes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Disk;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_storage::CommitError;
use starling_storage::schema::MetaKey;

const STORE_EVERY: Duration = Duration::from_secs(5);

/// A smaller change of the count is not worth an fsync.
const LEAST_CHANGE_BYTES: u64 = 1 << 20;

struct GarbageCount(Arc<Disk>);

impl Recurring for GarbageCount {
    const NAME: &'static str = "garbage-count";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        tokio::time::sleep(STORE_EVERY).await;
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        match self.0.store_garbage_count().await {
            Ok(()) => RoundOutcome::Done,
            Err(error) => RoundOutcome::Failed(error.to_string()),
        }
    }
}

impl Disk {
    /// Gives the store its last count, and stores later ones until the node stops.
    pub(crate) async fn keep_garbage_count(self: &Arc<Self>) {
        // A lost count only delays a compaction.
        let stored = self.directory().read(&MetaKey::Garbage).await.unwrap_or_default();
        let bytes = stored.unwrap_or_default();
        self.stored_garbage_bytes.store(bytes, Ordering::Relaxed);
        self.store.note_garbage(bytes);
        self.runtime.run(GarbageCount(Arc::clone(self)));
    }

    pub(crate) async fn store_garbage_count(&self) -> Result<(), CommitError> {
        let bytes = self.store.garbage_bytes();
        let change_bytes = bytes.abs_diff(self.stored_garbage_bytes.load(Ordering::Relaxed));
        if change_bytes >= LEAST_CHANGE_BYTES && self.has_reserve() {
            self.directory().write(MetaKey::Garbage, &bytes).await?;
            self.stored_garbage_bytes.store(bytes, Ordering::Relaxed);
        }
        Ok(())
    }
}
