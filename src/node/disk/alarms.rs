//! Alarms that outlast restarts, until an operator acknowledges them.

use std::collections::BTreeSet;

use super::Disk;
use super::directory::DirectoryError;
use starling_storage::schema::MetaKey;
use starling_storage::{Batch, CommitError, Space, Syncing};

/// The kinds whose harm stays, although no later event raises them again.
pub(crate) const LASTING_ALARMS: [&str; 3] = ["lost-deletions", "lost-hints", "sole-copy-restored"];

impl Disk {
    /// Raises one of the [`LASTING_ALARMS`], and stores it; fsynced. Call this only before the node serves.
    pub(crate) async fn lasting_alarm(&self, kind: &'static str) -> Result<(), CommitError> {
        debug_assert!(LASTING_ALARMS.contains(&kind));
        self.runtime.metrics.alarm(kind);
        let raised = LASTING_ALARMS.into_iter().filter(|it| self.runtime.metrics.alarms(it) > 0);
        self.directory().write(MetaKey::Alarms, &BTreeSet::from_iter(raised)).await
    }

    /// Raises the stored alarms again. Call this before [`Self::lasting_alarm`].
    pub(crate) async fn raise_kept_alarms(&self) -> Result<(), DirectoryError> {
        let kept: Option<BTreeSet<String>> = self.directory().read(&MetaKey::Alarms).await?;
        let kept = kept.unwrap_or_default();
        for kind in LASTING_ALARMS.into_iter().filter(|kind| kept.contains(*kind)) {
            tracing::error!(kind, "an alarm of an earlier start is not acknowledged yet");
            self.runtime.metrics.alarm(kind);
        }
        Ok(())
    }

    /// Removes the stored alarms; fsynced.
    pub(crate) async fn forget_alarms(&self) -> Result<(), CommitError> {
        let mut batch = Batch::default();
        batch.delete(Space::Meta, MetaKey::Alarms);
        self.commit(batch, Syncing::Always).await
    }
}
