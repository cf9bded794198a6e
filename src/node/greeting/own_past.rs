//! Reacts when a peer reports that this node's data directory is outdated, or that another process has replaced this
//! one (correctness, section 11, rules 2, 3 and 9).

use std::sync::Arc;

use parking_lot::Mutex;

use crate::disk::Disk;
use crate::disk::directory::DirectoryError;
use crate::runtime::Runtime;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::opened::{Behind, Lineage};
use crate::runtime::watched::Watched;
use crate::start_error::StartError;
use starling_peer::PeerAddress;
use starling_peer::messages::{Opinion, StartReport};
use starling_storage::CommitError;
use starling_types::{BootNumber, DataIncarnation, NodeId};

/// Why the node has stopped serving.
#[derive(Clone, Debug, PartialEq, Eq)]
enum StartEnd {
    /// This peer has seen a later state of the directory.
    Behind(NodeId),
    /// This directory has missed the drop of a bucket.
    LacksDrop,
    /// Another process has taken the node's place.
    Replaced,
    /// The running process has lost fsynced writes: a peer has seen a later disk position from it.
    Forgotten,
}

pub(crate) struct OwnPast {
    runtime: Arc<Runtime>,
    disk: Arc<Disk>,
    lineage: Mutex<Lineage>,
    /// Held while the lineage is stored, so that changes reach the disk in order.
    storing: tokio::sync::Mutex<()>,
    end: Watched<Option<StartEnd>>,
}

impl OwnPast {
    pub(crate) fn new(runtime: &Arc<Runtime>, disk: &Arc<Disk>) -> Self {
        Self {
            runtime: Arc::clone(runtime),
            disk: Arc::clone(disk),
            lineage: Mutex::new(runtime.opened.lineage.clone()),
            storing: tokio::sync::Mutex::default(),
            end: Watched::new(None),
        }
    }

    /// How far the directory has recovered, if it is behind.
    pub(crate) fn behind(&self) -> Option<Behind> {
        self.lineage.lock().behind
    }

    /// The report that this start sends to its peers.
    pub(crate) fn report(&self) -> StartReport {
        let Lineage { ends, restored, .. } = &self.runtime.opened.lineage;
        StartReport {
            ends: ends.clone(),
            restored: *restored,
            is_behind: self.behind().is_some(),
            address: Some(self.runtime.settings.advertise_peer.clone()),
        }
    }

    /// The key that `peer` uses to verify this node's address proofs.
    pub(crate) fn key_for(&self, peer: DataIncarnation) -> u128 {
        let parts = [self.runtime.opened.lineage.secret, peer.get()].map(u128::to_le_bytes);
        keyed("starling key of a peer", parts.as_flattened())
    }

    /// Updates the directory's boot history (`Lineage`): on disk first, fsynced, then in memory.
    pub(crate) async fn change(
        &self,
        change: impl FnOnce(&mut Lineage),
    ) -> Result<(), CommitError> {
        let _storing = self.storing.lock().await;
        let before = self.lineage.lock().clone();
        let mut lineage = before.clone();
        change(&mut lineage);
        if lineage != before {
            self.disk.directory().keep_lineage(&lineage).await?;
            *self.lineage.lock() = lineage;
        }
        Ok(())
    }

    /// Compares a peer's knowledge of this directory with the directory itself, and stops serving if they conflict.
    /// `is_established` means that peers have already accepted this process as the node.
    pub(crate) async fn hear(&self, from: &NodeId, opinion: Opinion, is_established: bool) {
        let mine = self.runtime.opened.boot.this;
        let known = opinion.mark;
        if known.start < mine || self.runtime.phase.borrow().is_over() {
            return;
        }
        if known.start > mine && is_established {
            if !self.runtime.instruments.has(PlantedBug::ReplacedStartServes) {
                self.runtime.refuse(&replaced(from, &self.runtime.settings.id));
                self.end.change(|end| end.replace(StartEnd::Replaced).is_none());
            }
        } else if known.start > mine || opinion.is_lacking {
            let why = StartError::Behind { node: from.clone() }.to_string();
            self.runtime.refuse(&why);
            // Ignore a failed write: after the restart, the peer reports the problem again.
            drop(self.store_found(known.start.number).await);
            self.end.change(|end| end.replace(StartEnd::Behind(from.clone())).is_none());
        } else if known.position > self.disk.store.synced_sequence() {
            self.runtime.refuse(&DirectoryError::Forgotten.to_string());
            if let Err(error) = self.change(|lineage| lineage.has_forgotten = true).await {
                tracing::error!(%error, "could not store that the directory needs --rebuild");
            }
            self.end.change(|end| end.replace(StartEnd::Forgotten).is_none());
        }
    }

    /// Stores that the directory is behind. The note comes first, because the next start judges the copy by it.
    async fn store_found(&self, known: BootNumber) -> Result<(), CommitError> {
        if let Some(copy) = &self.runtime.opened.last_accepted
            && !matches!(self.behind(), Some(Behind::Found(_)))
        {
            self.disk.directory().note_copy(copy).await?;
        }
        self.change(|lineage| lineage.behind = Some(Behind::Found(known))).await
    }

    /// Makes the node restart, so that it removes the dropped buckets before it serves again.
    pub(crate) fn end_for_drop(&self) {
        self.runtime.refuse(&StartError::LacksDrop.to_string());
        self.end.change(|end| end.replace(StartEnd::LacksDrop).is_none());
    }

    /// Whether this process has been found outdated or replaced, and may no longer act as the node.
    pub(crate) fn has_ended(&self) -> bool {
        self.end.borrow().is_some()
    }

    /// Fails if the node has to restart or exit. Does not fail for a process that a copy has replaced: that process
    /// stays up without serving. If it exited, a supervisor would restart it, and it would take over again whenever the
    /// copy is unreachable.
    pub(crate) fn check(&self) -> Result<(), StartError> {
        match &*self.end.borrow() {
            Some(StartEnd::Behind(node)) => Err(StartError::Behind { node: node.clone() }),
            Some(StartEnd::LacksDrop) => Err(StartError::LacksDrop),
            Some(StartEnd::Forgotten) => Err(DirectoryError::Forgotten.into()),
            Some(StartEnd::Replaced) | None => Ok(()),
        }
    }

    /// Like [`Self::check`], but first waits for a running write of the lineage.
    pub(crate) async fn check_when_stored(&self) -> Result<(), StartError> {
        drop(self.storing.lock().await);
        self.check()
    }

    /// Resolves when the node has to restart or exit.
    pub(crate) async fn must_end(&self) -> StartError {
        self.end.wait_for(|end| end.as_ref().is_some_and(|end| *end != StartEnd::Replaced)).await;
        self.check().expect_err("a start that has to end stays so")
    }
}

fn replaced(peer: &NodeId, node: &NodeId) -> String {
    format!(
        "{peer} knows a later start of {node}: a copy of this node has taken its place. Stop this process. Writes that \
         only it has acknowledged stay in its folder, which `starling server --new-cluster NAME` opens. If the copy is \
         gone, start this node again"
    )
}

/// Computes a node's response to `challenge`. It proves that the node knows `key`, and advertises `address`.
pub(crate) fn address_proof(key: u128, challenge: u128, address: &PeerAddress) -> u128 {
    let numbers = [key, challenge].map(u128::to_le_bytes);
    keyed(
        "starling proof of an address",
        &[numbers.as_flattened(), address.as_str().as_bytes()].concat(),
    )
}

fn keyed(context: &str, material: &[u8]) -> u128 {
    let hash = blake3::derive_key(context, material);
    u128::from_le_bytes(*hash.first_chunk().expect("a hash has 32 bytes"))
}
