//! Stores the history of this directory's starts, and of its peers' starts (correctness, section 11).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::directory::{Directory, DirectoryError, HISTORY};
use crate::runtime::opened::{Boot, Lineage, PeerNote};
use crate::runtime::seams::Randomness;
use starling_peer::messages::Mark;
use starling_storage::CommitError;
use starling_storage::schema::MetaKey;
use starling_types::BootNumber;

/// The value of [`MetaKey::PeerNotes`].
#[derive(Serialize, Deserialize)]
struct PeerNotes {
    /// When this value was written, in ms since 1970. It is rewritten whenever a peer's disk position advances, so it
    /// shows roughly when a copy of the directory was taken.
    written_ms: u64,
    notes: Vec<PeerNote>,
}

impl Directory<'_> {
    /// Loads the directory's boot history, and adds that the previous boot ended at disk position `sequence`.
    pub(super) async fn lineage(
        self,
        previous: Option<&Boot>,
        sequence: u64,
        random: &Randomness,
    ) -> Result<Lineage, DirectoryError> {
        let mut lineage = self.read(&MetaKey::Lineage).await?.unwrap_or_else(|| Lineage {
            secret: random.u128(),
            ends: Vec::new(),
            restored: BootNumber::default(),
            behind: None,
            is_uncompared: false,
            has_forgotten: false,
        });
        if lineage.has_forgotten {
            return Err(DirectoryError::Forgotten);
        }
        if let Some(previous) = previous {
            lineage.ends.insert(0, Mark { start: previous.this, position: sequence });
            lineage.ends.truncate(HISTORY);
        }
        Ok(lineage)
    }

    /// Stores the lineage; fsynced.
    pub(crate) async fn keep_lineage(self, lineage: &Lineage) -> Result<(), CommitError> {
        self.write(MetaKey::Lineage, lineage).await
    }

    /// Loads this node's knowledge of its peers' boots, sorted by their data directory ids.
    pub(super) async fn peer_notes(self) -> Result<Vec<PeerNote>, DirectoryError> {
        let notes = match self.read::<PeerNotes>(&MetaKey::PeerNotes).await? {
            Some(kept) => kept.notes,
            None => self.peer_boots().await?,
        };
        let sorted: BTreeMap<_, _> =
            notes.into_iter().map(|note| (note.incarnation, note)).collect();
        Ok(sorted.into_values().collect())
    }

    /// When the notes about peers were last stored, in ms since 1970.
    pub(super) async fn written_ms(self) -> Result<Option<u64>, DirectoryError> {
        Ok(self.read::<PeerNotes>(&MetaKey::PeerNotes).await?.map(|notes| notes.written_ms))
    }

    /// Stores this node's knowledge of its peers' boots atomically; fsynced.
    pub(crate) async fn keep_peer_notes(
        self,
        notes: &[PeerNote],
        now_ms: u64,
    ) -> Result<(), CommitError> {
        self.write(MetaKey::PeerNotes, &PeerNotes { written_ms: now_ms, notes: notes.to_vec() })
            .await
    }
}
