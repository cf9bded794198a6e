//! A data directory's metadata: its owner, how often it was started, and whether the last stop was clean (correctness,
//! section 2 "When the actor is retired", section 7 rule 8).
//!
//! The clean-stop marker is the last write of a run. It counts only if the store has recovered to exactly that write: a
//! later or a lost write shows in the store's sequence number. At startup, before anything else, one fsynced batch
//! removes the marker and stores the new boot number.

use serde::{Deserialize, Serialize};

use crate::runtime::opened::{Behind, Boot, Identity, Opened};
use crate::runtime::seams::Randomness;
use starling_peer::messages::PastBoot;
use starling_protocol::cluster::StateStamp;
use starling_storage::schema::{FORMAT, MetaKey};
use starling_storage::{
    Batch, CommitError, Durability, ReadError, ScanLimit, Space, Store, Syncing, frame,
};
use starling_types::{BootNumber, ClusterId, DataIncarnation, NodeId, PartitionId, Release};

/// The format of every value here.
pub(super) const META_FORMAT: u8 = 1;

/// How many starts a directory remembers. Peers use this history to recognize the directory.
pub(super) const HISTORY: usize = 64;

/// The marker that a clean shutdown writes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct CleanStop {
    /// The store's sequence number just before this was written.
    sequence: u64,
    /// The boot that this shutdown ended.
    boot: BootNumber,
}

/// Why a directory can't be used. The text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// The directory belongs to another node.
    #[error(
        "the data directory belongs to node {found}, and this node is {expected}; set data_dir to \
         this node's own directory, or id to {found}"
    )]
    OtherNode {
        /// The directory's owner.
        found: NodeId,
        /// The node that opened the directory.
        expected: NodeId,
    },
    /// A newer release wrote the directory.
    #[error(
        "the data directory has format {found}, newer than this release knows ({known}); start the \
         release that wrote it, or a newer one"
    )]
    NewerFormat {
        found: u32,
        /// The newest format that this release knows.
        known: u32,
    },
    /// A newer release wrote a part of the directory.
    #[error(
        "a part of the data directory has format {0}, newer than this release knows; start the \
         release that wrote it, or a newer one"
    )]
    NewerPart(u8),
    #[error(
        "the data directory is damaged ({0}); keep a copy of it, then start the node with \
         `starling server --rebuild`, which empties it and copies all data from the peers"
    )]
    Damaged(#[source] frame::FrameError),
    /// A running process was restored from a snapshot that included its memory.
    #[error(
        "this node's machine was restored together with its memory, so the data directory may hold versions that \
         clash with those of other nodes. Keep a copy of the directory. Start the node once with --rebuild"
    )]
    Forgotten,
    #[error("the data directory can't be read: {0}")]
    Read(#[from] ReadError),
    #[error("the data directory can't be written: {0}")]
    Write(#[from] CommitError),
}

impl From<frame::FrameError> for DirectoryError {
    fn from(error: frame::FrameError) -> Self {
        match error {
            frame::FrameError::Newer { found } => Self::NewerPart(found),
            error => Self::Damaged(error),
        }
    }
}

impl DirectoryError {
    /// Whether the content is damaged, so that neither a retry nor another release can read it.
    pub const fn is_damage(&self) -> bool {
        match self {
            Self::Damaged(_) => true,
            Self::Read(error) => matches!(error, ReadError::Corrupt { .. }),
            _ => false,
        }
    }
}

/// Typed access to the metadata of one directory.
#[derive(Clone, Copy)]
pub(crate) struct Directory<'a> {
    pub(super) store: &'a dyn Store,
}

impl<'a> Directory<'a> {
    pub(crate) fn new(store: &'a dyn Store) -> Self {
        Self { store }
    }

    /// Checks that the directory belongs to `node`, loads its metadata, and computes the new boot number. Writes
    /// nothing.
    pub(crate) async fn open(
        self,
        node: &NodeId,
        durability: Durability,
        random: &Randomness,
        release: Release,
        now_ms: u64,
    ) -> Result<Opened, DirectoryError> {
        let sequence = self.store.last_sequence();
        self.check_format(release).await?;
        let identity = self.check_owner(node).await?;
        let previous: Option<Boot> = self.read(&MetaKey::Boot).await?;
        let marker: Option<CleanStop> = self.read(&MetaKey::CleanStop).await?;
        let is_clean = marker.zip(previous.as_ref()).is_some_and(|(marker, boot)| {
            marker.boot == boot.this.number && marker.sequence + 1 == sequence
        });
        let mut boot = next_boot(previous.as_ref(), is_clean, durability, random.u64());
        let mut lineage = self.lineage(previous.as_ref(), sequence, random).await?;
        if let Some(Behind::Found(known)) = lineage.behind {
            boot.this.number = boot.this.number.max(known.next());
            lineage.restored = boot.this.number;
        }
        let upgraded =
            self.upgraded(previous.as_ref(), boot.this.number, (release.level, now_ms)).await?;
        let is_new = identity.is_none();
        let identity = identity.unwrap_or_else(|| Identity {
            node: node.clone(),
            incarnation: DataIncarnation::new(random.u128()),
        });
        let state = self.state().await?;
        Ok(Opened {
            identity,
            is_new,
            boot,
            previous,
            is_clean,
            promised: self.read(&MetaKey::Formation).await?,
            last_accepted: self.last_accepted(state.as_ref()).await?,
            state,
            recovery: self.read(&MetaKey::Recovery).await?,
            recovered: self.read(&MetaKey::Recovered).await?,
            actor_era: self.read(&MetaKey::ActorEra).await?.unwrap_or_default(),
            upgraded,
            lineage,
            peers: self.peer_notes().await?,
            renewal: self.renewal().await?,
        })
    }

    /// Records the start and removes the clean-stop marker; fsynced. Must be the first write.
    pub(crate) async fn count_start(self, opened: &Opened) -> Result<(), CommitError> {
        let mut batch = Batch::default();
        batch.delete(Space::Meta, MetaKey::CleanStop);
        put(&mut batch, MetaKey::Boot, &opened.boot);
        put(&mut batch, MetaKey::Upgraded, &opened.upgraded);
        put(&mut batch, MetaKey::Lineage, &opened.lineage);
        if opened.is_new {
            put(&mut batch, MetaKey::Format, &FORMAT);
            put(&mut batch, MetaKey::Identity, &opened.identity);
        }
        if let Some(last_accepted) = &opened.last_accepted {
            put(&mut batch, MetaKey::LastAccepted, last_accepted);
        }
        self.store.commit(batch, Syncing::Always).await
    }

    pub(super) async fn check_owner(
        self,
        node: &NodeId,
    ) -> Result<Option<Identity>, DirectoryError> {
        match self.identity().await? {
            Some(identity) if identity.node != *node => {
                Err(DirectoryError::OtherNode { found: identity.node, expected: node.clone() })
            }
            identity => Ok(identity),
        }
    }

    /// Records that all vnodes that may lack acknowledged writes have been marked as incomplete; fsynced.
    pub(crate) async fn note_marked(self, boot: &Boot) -> Result<(), CommitError> {
        self.write(MetaKey::Boot, &Boot { may_lack_writes: false, ..boot.clone() }).await
    }

    /// Whether this node may have lost records of shared buckets, and the pulls have not started over yet.
    pub(crate) async fn has_unreported_loss(self) -> Result<bool, DirectoryError> {
        Ok(self.read::<()>(&MetaKey::UnreportedLoss).await?.is_some())
    }

    /// Sets the result of [`Self::has_unreported_loss`]; fsynced.
    pub(crate) async fn note_unreported_loss(self, has_loss: bool) -> Result<(), CommitError> {
        let mut batch = Batch::default();
        if has_loss {
            put(&mut batch, MetaKey::UnreportedLoss, &());
        } else {
            batch.delete(Space::Meta, MetaKey::UnreportedLoss.to_bytes());
        }
        self.store.commit(batch, Syncing::Always).await
    }

    /// A sequence number of the store. All hints of the partition that were stored before it have been removed.
    pub(crate) async fn hintless_at(self, partition: PartitionId) -> Result<u64, DirectoryError> {
        Ok(self.read(&MetaKey::Hintless(partition)).await?.unwrap_or_default())
    }

    /// Sets the result of [`Self::hintless_at`]; fsynced.
    pub(crate) async fn note_hintless(
        self,
        partition: PartitionId,
        sequence: u64,
    ) -> Result<(), CommitError> {
        self.write(MetaKey::Hintless(partition), &sequence).await
    }

    /// A sequence number of the store. The directory may have missed purges that followed the hints from before it.
    pub(crate) async fn restored_at(self) -> Result<u64, DirectoryError> {
        Ok(self.read(&MetaKey::RestoredAt).await?.unwrap_or_default())
    }

    /// Sets [`Self::restored_at`] to the present sequence number; fsynced.
    pub(crate) async fn note_restored(self) -> Result<(), CommitError> {
        self.write(MetaKey::RestoredAt, &self.store.last_sequence()).await
    }

    /// Retires all actors that were created before boot number `era`; fsynced.
    pub(crate) async fn retire_actors_before(self, era: BootNumber) -> Result<(), CommitError> {
        self.write(MetaKey::ActorEra, &era).await
    }

    /// Whether the digests of all records are stored.
    pub(crate) async fn has_trees(self) -> Result<bool, DirectoryError> {
        Ok(self.read::<u8>(&MetaKey::Trees).await?.is_some())
    }

    /// Records that the digests of all records are stored; fsynced.
    pub(crate) async fn note_trees(self) -> Result<(), CommitError> {
        self.write(MetaKey::Trees, &0_u8).await
    }

    /// The number of the last drop that was carried out here; 0 if there is none.
    pub(crate) async fn last_drop(self) -> Result<u64, DirectoryError> {
        Ok(self.read(&MetaKey::Drop).await?.unwrap_or_default())
    }

    /// Stores the number of the last drop that was carried out here; fsynced.
    pub(crate) async fn note_drop(self, number: u64) -> Result<(), CommitError> {
        self.write(MetaKey::Drop, &number).await
    }

    /// `None` if the directory was never written.
    pub(crate) async fn identity(self) -> Result<Option<Identity>, DirectoryError> {
        self.read(&MetaKey::Identity).await
    }

    /// Stores this node's promise to found only this cluster; fsynced.
    pub(crate) async fn promise(self, cluster: ClusterId) -> Result<(), CommitError> {
        self.write(MetaKey::Formation, &cluster).await
    }

    /// Records that all survivors have confirmed the recovery with this state; fsynced.
    pub(crate) async fn confirm_recovery(self, stamp: &StateStamp) -> Result<(), CommitError> {
        let mut batch = Batch::default();
        batch.delete(Space::Meta, MetaKey::Recovery);
        put(&mut batch, MetaKey::Recovered, stamp);
        self.store.commit(batch, Syncing::Always).await
    }

    /// Marks the stop as clean. Nothing may be written after this.
    pub(crate) async fn mark_clean_stop(self, boot: BootNumber) -> Result<(), CommitError> {
        self.store.end_upkeep();
        self.store.sync().await?;
        let marker = CleanStop { sequence: self.store.last_sequence(), boot };
        self.write(MetaKey::CleanStop, &marker).await
    }

    /// Every entry of a space, page by page.
    pub(crate) async fn all(
        self,
        space: Space,
    ) -> Result<Vec<(bytes::Bytes, bytes::Bytes)>, ReadError> {
        let limit = ScanLimit { entries: 1_024, bytes: 1 << 20 };
        let mut all = Vec::new();
        let mut cursor = self.store.cursor(space, starling_storage::KeyRange::all());
        while let Some(entries) = cursor.next_page(limit).await? {
            all.extend(entries);
        }
        Ok(all)
    }

    pub(super) async fn read<T: serde::de::DeserializeOwned>(
        self,
        key: &MetaKey,
    ) -> Result<Option<T>, DirectoryError> {
        let stored = self.store.get(Space::Meta, key.to_bytes()).await?;
        Ok(stored.map(|bytes| frame::decode(&bytes, META_FORMAT)).transpose()?)
    }

    pub(super) async fn write<T: Serialize>(
        self,
        key: MetaKey,
        value: &T,
    ) -> Result<(), CommitError> {
        let mut batch = Batch::default();
        put(&mut batch, key, value);
        self.store.commit(batch, Syncing::Always).await
    }
}

/// The start after `previous`.
fn next_boot(previous: Option<&Boot>, is_clean: bool, durability: Durability, nonce: u64) -> Boot {
    let Some(previous) = previous else {
        let this = PastBoot { number: BootNumber::new(1), nonce };
        return Boot { this, history: Vec::new(), durability, may_lack_writes: false };
    };
    let lost_now = !is_clean && previous.durability != Durability::Sync;
    let earlier = previous.history.iter().copied().take(HISTORY - 1);
    Boot {
        this: PastBoot { number: previous.this.number.next(), nonce },
        history: std::iter::once(previous.this).chain(earlier).collect(),
        durability,
        may_lack_writes: previous.may_lack_writes || lost_now,
    }
}

pub(super) fn put<T: Serialize>(batch: &mut Batch, key: MetaKey, value: &T) {
    batch.put(Space::Meta, key, frame::encode(META_FORMAT, value));
}

#[cfg(test)]
mod tests {
    use super::*;

    use starling_storage::MemoryStore;

    #[tokio::test]
    async fn data_from_a_newer_release_is_not_reported_as_damaged() {
        let store = MemoryStore::new(Durability::Sync);
        let mut batch = Batch::default();
        batch.put(Space::Meta, MetaKey::Identity, frame::encode(u8::MAX, &0_u8));
        store.commit(batch, Syncing::Always).await.expect("it is stored");
        let error = Directory::new(&store).identity().await.expect_err("it is not known");
        assert!(matches!(error, DirectoryError::NewerPart(u8::MAX)), "{error}");
        assert!(!error.is_damage() && !error.to_string().contains("--rebuild"), "{error}");
    }
}
