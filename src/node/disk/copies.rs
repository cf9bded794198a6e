//! The notes by which an older copy of a directory tells what it has missed (correctness, section 11, rule 4). They are
//! stored from feature level 4 on.

use serde::{Deserialize, Serialize};

use super::directory::{Directory, DirectoryError, put};
use starling_protocol::cluster::{ClusterState, StateStamp};
use starling_storage::schema::MetaKey;
use starling_storage::{Batch, CommitError, Space, Syncing};
use starling_types::{LARGE_NODES_SINCE, PurgeNumber, VnodeId};

/// The cluster state in which a copy was made.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct CopiedIn {
    pub state: StateStamp,
    /// The oldest layout version of which the copy may have data.
    oldest_layout: u64,
}

impl CopiedIn {
    /// How many transitions have moved data since. 0 after a forced recovery, which may have lost what the copy has.
    pub fn missed_transitions(&self, now: &ClusterState) -> u64 {
        match now.recovery == self.state.recovery {
            true => now.layout_version.get().saturating_sub(self.oldest_layout),
            false => 0,
        }
    }
}

impl Directory<'_> {
    /// Notes the state that an older copy had when it was opened, before newer states replace it; fsynced. An earlier
    /// note stays.
    pub(crate) async fn note_copy(self, state: &ClusterState) -> Result<(), DirectoryError> {
        if state.features.level() < LARGE_NODES_SINCE || self.copied_in().await?.is_some() {
            return Ok(());
        }
        let oldest_layout = state.layout_version.get() - u64::from(!state.former.is_empty());
        Ok(self.write(MetaKey::CopiedIn, &CopiedIn { state: state.stamp(), oldest_layout }).await?)
    }

    pub(crate) async fn copied_in(self) -> Result<Option<CopiedIn>, DirectoryError> {
        self.read(&MetaKey::CopiedIn).await
    }

    /// Removes the note of [`Self::note_copy`]; fsynced.
    pub(crate) async fn forget_copy(self) -> Result<(), CommitError> {
        let mut batch = Batch::default();
        batch.delete(Space::Meta, MetaKey::CopiedIn);
        self.store.commit(batch, Syncing::Always).await
    }

    /// Notes the number of a purge that asks for hints; not fsynced. A node that is no replica forgets the vnode's own
    /// purge number at each start.
    pub(crate) async fn note_fence(
        self,
        vnode: VnodeId,
        state: StateStamp,
        number: PurgeNumber,
    ) -> Result<(), CommitError> {
        let mut batch = Batch::default();
        put(&mut batch, MetaKey::Fence(vnode), &(state, number));
        self.store.commit(batch, Syncing::Later).await
    }

    /// The number of the vnode's last purge that asked for hints in this cluster state; 0 if none did.
    pub(crate) async fn fence_in(
        self,
        vnode: VnodeId,
        state: StateStamp,
    ) -> Result<PurgeNumber, DirectoryError> {
        let noted: Option<(StateStamp, PurgeNumber)> = self.read(&MetaKey::Fence(vnode)).await?;
        Ok(noted.filter(|(at, _)| *at == state).map(|(_, number)| number).unwrap_or_default())
    }
}
