//! The notes by which an older copy of a directory tells what it has missed (correctness, section 11, rule 4). They are
//! stored from feature level 4 on.

use serde::{Deserialize, Serialize};

use super::directory::{Directory, DirectoryError, put};
use crate::runtime::opened::Opened;
use starling_protocol::cluster::{ClusterState, Moves, StateStamp, TransitionId};
use starling_storage::schema::MetaKey;
use starling_storage::{Batch, CommitError, Syncing};
use starling_types::{LARGE_NODES_SINCE, LayoutVersion, PurgeNumber, VnodeId};

/// The cluster state in which a copy was made.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct CopiedIn {
    pub state: StateStamp,
    layout_version: LayoutVersion,
    /// The copy may also have data of the layout before.
    has_formers: bool,
    transition: Option<TransitionId>,
    /// That transition changes the `n` of a bucket.
    moves_buckets: bool,
    /// See [`Opened::written_ms`].
    pub written_ms: Option<u64>,
}

impl CopiedIn {
    /// How many transitions have moved data since. 0 after a forced recovery, which may have lost what the copy has.
    pub fn missed_transitions(&self, now: &ClusterState) -> u64 {
        match now.recovery == self.state.recovery {
            true => now.layout_version.get().saturating_sub(self.layout_version.get()),
            false => 0,
        }
    }

    /// Whether a bucket may have left a vnode of the copy, and have returned. That takes two transitions, or the abort
    /// of one.
    pub fn may_have_missed_a_return(&self, now: &ClusterState) -> bool {
        let may_be_aborted = self.moves_buckets && !self.is_of_running_transition(now);
        let moves = self.missed_transitions(now) + u64::from(self.has_formers);
        now.recovery == self.state.recovery && (moves >= 2 || may_be_aborted)
    }

    pub fn has_layout_of(&self, now: &ClusterState) -> bool {
        (self.layout_version, self.transition) == (now.layout_version, now.transition_id())
    }

    pub fn is_of_running_transition(&self, now: &ClusterState) -> bool {
        self.transition.is_some() && self.transition == now.transition_id()
    }
}

impl Directory<'_> {
    /// Notes the state and the date that an older copy had when it was opened, because newer ones replace them; fsynced.
    pub(crate) async fn note_copy(self, opened: &Opened) -> Result<(), CommitError> {
        let state = opened.state.as_ref().filter(|it| it.features.level() >= LARGE_NODES_SINCE);
        let Some(state) = state else { return Ok(()) };
        let copy = CopiedIn {
            state: state.stamp(),
            layout_version: state.layout_version,
            has_formers: !state.former.is_empty(),
            transition: state.transition_id(),
            moves_buckets: !Moves::of(state).buckets_now().is_empty(),
            written_ms: opened.written_ms,
        };
        self.write(MetaKey::CopiedIn, &copy).await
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
