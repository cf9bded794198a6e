//! Makes the pulls start over after this node has lost records (correctness, section 19, rule 5).
//!
//! A pull's position says that this site has stored all earlier records. A loss makes that untrue, unless other replicas
//! still have them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::Sharing;
use crate::layout::Layout;
use crate::runtime::instruments::PlantedBug;
use crate::start_error::StartError;
use starling_protocol::pull::{PullId, PullNote};
use starling_protocol::quorum::majority;

const RETRY_AFTER: Duration = Duration::from_secs(1);

/// How well other replicas make up for a loss at this node, in its worst partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Backing {
    /// No other replica is known to be intact.
    None,
    /// A write quorum may consist of this node and replicas that are not known to be intact.
    Partial,
    Full,
}

impl Sharing {
    /// Loads the notes, and remembers a loss durably. Call this before the node forgets that it `may_have_lost` records.
    ///
    /// # Errors
    /// [`StartError`].
    pub(crate) async fn prepare(&self, may_have_lost: bool) -> Result<(), StartError> {
        let Some(layout) = self.sharing_layout() else { return Ok(()) };
        self.links.notes.load().await;
        let directory = self.parts.disk.directory();
        let mut has_lost = directory.has_unreported_loss().await?;
        if may_have_lost && !has_lost && self.backing(&layout).await < Backing::Full {
            has_lost = true;
            directory.note_unreported_loss(true).await?;
        }
        let has_lost = has_lost && !self.has(PlantedBug::LossUnreported);
        self.has_unreported_loss.store(has_lost, Ordering::SeqCst);
        Ok(())
    }

    /// Makes the pulls start over if this node's disk is an older copy. The node must not serve before that, because it
    /// could send purged keys to other sites.
    pub(crate) async fn report_restored_disk(&self) {
        let runtime = &self.parts.runtime;
        while !runtime.phase.borrow().is_over() && !self.has(PlantedBug::LossUnreported) {
            let Some(layout) = self.sharing_layout() else { return };
            let backing = self.backing(&layout).await;
            if backing == Backing::Full {
                return;
            }
            let Err(error) = self.topology.report_loss(backing == Backing::None).await else {
                return;
            };
            runtime.set_start_reason(&format!("the data directory is an older copy, so the pulls from other sites have to start over: {error}"));
            sleep(RETRY_AFTER).await;
        }
    }

    /// Tries to make the pulls start over, if a loss is waiting for that.
    pub(super) async fn report_loss(&self) {
        if !self.has_unreported_loss.load(Ordering::SeqCst)
            || self.topology.report_loss(false).await.is_err()
        {
            return;
        }
        tracing::warn!(
            "this node may have lost pulled records, so all keys are compared with the other sites"
        );
        self.has_unreported_loss.store(false, Ordering::SeqCst);
        // If this fails, the next start only repeats the copy.
        drop(self.parts.disk.directory().note_unreported_loss(false).await);
    }

    /// A pull's note; an empty one while a loss at this node may have made its claims untrue.
    pub(super) fn proved_note(&self, id: &PullId) -> PullNote {
        match self.has_unreported_loss.load(Ordering::SeqCst) {
            true => PullNote::default(),
            false => self.links.notes.get(id),
        }
    }

    fn sharing_layout(&self) -> Option<Arc<Layout>> {
        self.parts
            .layout
            .get()
            .filter(|layout| layout.state.features.sites().shared().next().is_some())
    }

    async fn backing(&self, layout: &Layout) -> Backing {
        let statuses = self.statuses(layout, layout.others()).await;
        let buckets = layout.state.features.sites().shared();
        let sets = buckets
            .flat_map(|bucket| layout.state.partitions.iter().map(|it| layout.set_in(bucket, it)));
        let own = sets.filter(|set| set.indices().any(|replica| set.is_here(replica)));
        let backing = own.map(|set| {
            let is_intact = |replica: &_| {
                statuses
                    .get(&set.peer(*replica).id)
                    .is_some_and(|status| !status.incomplete.has(set.vnode_at(*replica)))
            };
            match set.indices().take(set.n().into()).filter(is_intact).count() {
                0 => Backing::None,
                intact if intact <= usize::from(set.n() - majority(set.n())) => Backing::Partial,
                _ => Backing::Full,
            }
        });
        backing.min().unwrap_or(Backing::Full)
    }
}
