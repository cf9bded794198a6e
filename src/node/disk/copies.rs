//! The notes by which an older copy of a directory tells what it has missed (correctness, section 11, rule 4). They are
//! stored from feature level 4 on.

use super::directory::{Directory, DirectoryError, put};
use super::legacy;
use crate::runtime::copied_in::CopiedIn;
use starling_protocol::cluster::{ClusterState, StateStamp};
use starling_storage::schema::MetaKey;
use starling_storage::{Batch, CommitError, Space, Syncing};
use starling_types::{PurgeNumber, VnodeId};

impl Directory<'_> {
    /// The end of the last start that a majority has accepted. The stored `state` and date can be later: a start stores
    /// the present ones as soon as it meets a peer, even one that can't tell that the directory is an older copy.
    pub(super) async fn last_accepted(
        self,
        state: Option<&ClusterState>,
    ) -> Result<Option<CopiedIn>, DirectoryError> {
        if let Some(noted) = self.read(&MetaKey::LastAccepted).await? {
            return Ok(Some(noted));
        }
        let written_ms = self.written_ms().await?;
        let state = state.filter(|state| legacy::has_fences(state));
        Ok(state.map(|state| CopiedIn::new(state, written_ms)))
    }

    /// Notes that a majority has accepted this start; not fsynced, because no later write can outlast it.
    pub(crate) async fn note_accepted(self) -> Result<(), CommitError> {
        let mut batch = Batch::default();
        batch.delete(Space::Meta, MetaKey::LastAccepted.to_bytes());
        self.store.commit(batch, Syncing::Later).await
    }

    /// Notes that the directory is a copy from this moment; fsynced.
    pub(crate) async fn note_copy(self, copy: &CopiedIn) -> Result<(), CommitError> {
        self.write(MetaKey::CopiedIn, copy).await
    }

    pub(crate) async fn copied_in(self) -> Result<Option<CopiedIn>, DirectoryError> {
        self.read(&MetaKey::CopiedIn).await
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
