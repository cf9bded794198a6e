//! Stores the cluster state, and this node's vote on the next one (correctness, section 7, rules 3, 6 and 20).
//!
//! A state with many buckets is large. So a node stores a whole state only now and then. In
//! between, it stores one delta from that whole state to the latest.

use bytes::Bytes;

use super::directory::{Directory, DirectoryError, META_FORMAT, put};
use super::legacy::{EarlierAcceptor, FormedState};
use starling_peer::messages::Recovery;
use starling_protocol::cluster::register::{Acceptor, Ballot};
use starling_protocol::cluster::{ClusterState, StampedState, StateDelta, StateStamp};
use starling_storage::frame::{self, FrameError};
use starling_storage::schema::MetaKey;
use starling_storage::{Batch, CommitError, Space, Syncing};

/// The format of an acceptor that has just accepted a delta: the ballot, and the delta.
const ACCEPTED_DELTA_FORMAT: u8 = 3;

/// About how much the stored delta grows with each epoch. The fewest bytes are written if a delta is replaced by a whole
/// state when its size reaches the geometric mean of this and of the state's size.
const GROWTH_BYTES: usize = 256;

/// The format of a [`ClusterState`]. Format 1 was [`FormedState`].
const STATE_FORMAT: u8 = 2;

/// The format of an [`Acceptor`]. Format 1 was [`EarlierAcceptor`].
const REGISTER_FORMAT: u8 = 2;

/// This process's knowledge of the stored cluster state. The default knows nothing.
#[derive(Debug, Default)]
pub(crate) struct KeptState {
    pub stamp: Option<StateStamp>,
    /// The last whole state that was written, and its size.
    whole: Option<(StampedState, usize)>,
}

/// Decodes the values of [`MetaKey::ClusterState`] and [`MetaKey::StateDelta`].
fn decode_state(whole: &[u8], delta: Option<Bytes>) -> Result<ClusterState, FrameError> {
    let state = match whole.first() {
        Some(1) => frame::decode::<FormedState>(whole, 1)?.into(),
        _ => frame::decode(whole, STATE_FORMAT)?,
    };
    let Some(delta) = delta else { return Ok(state) };
    applied(&frame::decode(&delta, META_FORMAT)?, &StampedState::new(state))
}

fn applied(delta: &StateDelta, base: &StampedState) -> Result<ClusterState, FrameError> {
    let result = delta.apply(base).ok_or(FrameError::Malformed)?;
    Ok(std::sync::Arc::unwrap_or_clone(result.state))
}

/// Adds a whole state to a batch, and returns its size.
fn put_whole(batch: &mut Batch, state: &ClusterState) -> usize {
    let encoded = frame::encode(STATE_FORMAT, state);
    batch.delete(Space::Meta, MetaKey::StateDelta);
    batch.put(Space::Meta, MetaKey::ClusterState, encoded.clone());
    encoded.len()
}

impl Directory<'_> {
    /// Stores the state with which this process begins; fsynced.
    pub(crate) async fn adopt(self, state: &ClusterState) -> Result<(), CommitError> {
        self.keep_state(&mut KeptState::default(), &StampedState::new(state.clone())).await
    }

    /// Stores a decided state, unless it is the last one stored; fsynced.
    pub(crate) async fn keep_state(
        self,
        kept: &mut KeptState,
        next: &StampedState,
    ) -> Result<(), CommitError> {
        if kept.stamp == Some(next.stamp) {
            return Ok(());
        }
        // If the write fails, either state may be on disk.
        let KeptState { mut whole, .. } = std::mem::take(kept);
        self.promise_level(next.state.features.needed_level()).await?;
        let delta = whole.as_ref().and_then(|(whole, bytes)| {
            let delta = frame::encode(META_FORMAT, &StateDelta::between(whole, next)?);
            (delta.len().pow(2) <= bytes * GROWTH_BYTES).then_some(delta)
        });
        let mut batch = Batch::default();
        match delta {
            Some(delta) => batch.put(Space::Meta, MetaKey::StateDelta, delta),
            None => whole = Some((next.clone(), put_whole(&mut batch, &next.state))),
        }
        self.store.commit(batch, Syncing::Always).await?;
        *kept = KeptState { stamp: Some(next.stamp), whole };
        Ok(())
    }

    pub(crate) async fn state(self) -> Result<Option<ClusterState>, DirectoryError> {
        let whole = self.store.get(Space::Meta, MetaKey::ClusterState.into()).await?;
        let delta = self.store.get(Space::Meta, MetaKey::StateDelta.into()).await?;
        Ok(whole.map(|whole| decode_state(&whole, delta)).transpose()?)
    }

    /// Stores this node's acceptor state for the next epoch; fsynced.
    pub(crate) async fn keep_register(self, acceptor: &Acceptor) -> Result<(), CommitError> {
        self.keep_vote(acceptor, frame::encode(REGISTER_FORMAT, acceptor)).await
    }

    /// Like [`Self::keep_register`], for an acceptor that has just accepted the result of this delta.
    pub(crate) async fn keep_accepted_delta(
        self,
        acceptor: &Acceptor,
        accepted: (&Ballot, &StateDelta),
    ) -> Result<(), CommitError> {
        self.keep_vote(acceptor, frame::encode(ACCEPTED_DELTA_FORMAT, &accepted)).await
    }

    async fn keep_vote(self, acceptor: &Acceptor, encoded: Bytes) -> Result<(), CommitError> {
        if let Some(state) = acceptor.accepted() {
            self.promise_level(state.features.needed_level()).await?;
        }
        let mut batch = Batch::default();
        batch.put(Space::Meta, MetaKey::Register, encoded);
        self.store.commit(batch, Syncing::Always).await
    }

    /// Loads this node's acceptor state for the successor of `base`.
    pub(crate) async fn register(self, base: &StampedState) -> Result<Acceptor, DirectoryError> {
        let stored = self.store.get(Space::Meta, MetaKey::Register.into()).await?;
        let acceptor = match stored.as_deref() {
            None => None,
            Some(stored @ [1, ..]) => Some(frame::decode::<EarlierAcceptor>(stored, 1)?.into()),
            Some(stored @ [REGISTER_FORMAT, ..]) => Some(frame::decode(stored, REGISTER_FORMAT)?),
            Some(stored) => {
                match frame::decode::<(_, StateDelta)>(stored, ACCEPTED_DELTA_FORMAT)? {
                    (ballot, delta) if delta.base == base.stamp => {
                        Some(Acceptor::accepting(base.stamp, ballot, applied(&delta, base)?))
                    }
                    _ => None,
                }
            }
        };
        let acceptor = acceptor.filter(|acceptor| acceptor.base == base.stamp);
        Ok(acceptor.unwrap_or_else(|| Acceptor::new(base.stamp)))
    }

    /// Stores a forced recovery, and its state as the cluster state; fsynced.
    pub(crate) async fn keep_recovery(
        self,
        kept: &mut KeptState,
        recovery: &Recovery,
    ) -> Result<(), CommitError> {
        *kept = KeptState::default();
        self.promise_level(recovery.state.features.needed_level()).await?;
        let mut batch = Batch::default();
        put_whole(&mut batch, &recovery.state);
        put(&mut batch, MetaKey::Recovery, recovery);
        self.store.commit(batch, Syncing::Always).await?;
        kept.stamp = Some(recovery.state.stamp());
        Ok(())
    }
}

#[cfg(test)]
mod tests;
