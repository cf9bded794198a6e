//! Reading this node's own copy of a key.

use std::sync::Arc;

use bytes::Bytes;

use crate::layout::Place;
use crate::replica::Replica;
use crate::replica::edit::{ChangeTerms, Look};
use crate::replica::tree_entry::TreeEntry;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{Carried, Refusal};
use starling_protocol::causality::{DecodeError, Record, Summary};
use starling_protocol::cluster::StateStamp;
use starling_storage::{Cached, ReadError, Space};
use starling_types::{PurgeNumber, VnodeId};

/// How many bytes of records `read_many` loads at once. This bounds its memory when the caller keeps only a part of
/// each record.
const READ_AT_ONCE: usize = 1 << 20;

/// Why a stored record could not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// The record is damaged.
    Corrupt,
    /// The record may be intact: the store failed, or a newer release wrote it.
    Failed,
}

impl Replica {
    /// Reads and decodes a key's record, from memory if it is cached. `None` if nothing is stored.
    pub(super) async fn load<T>(
        &self,
        place: &Place,
        decode: impl FnOnce(Bytes) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, Unreadable> {
        let bytes = match self.disk.store.get_cached(Space::Records, place.key()) {
            Ok(Cached::Hit(bytes)) => Ok(bytes),
            Ok(Cached::Miss) => {
                self.disk.store.get_uncached(Space::Records, place.key().clone()).await
            }
            Err(error) => Err(error),
        };
        let unreadable = |error: String, is_corrupt: bool| {
            tracing::error!(key = ?place.path, vnode = %place.vnode, error, "reading a record failed");
            if is_corrupt { Unreadable::Corrupt } else { Unreadable::Failed }
        };
        match bytes {
            Ok(bytes) => bytes.map(decode).transpose().map_err(|error| {
                let is_corrupt = !matches!(error, DecodeError::NewerFormat { .. });
                unreadable(error.to_string(), is_corrupt)
            }),
            Err(error) => {
                let is_corrupt = matches!(error, ReadError::Corrupt { .. });
                Err(unreadable(error.to_string(), is_corrupt))
            }
        }
    }

    /// Reads a key for a read that counts towards R. Returns the record and the purge number under which it was read.
    pub async fn read<T: Default>(
        self: &Arc<Self>,
        at: &StateStamp,
        place: &Place,
        decode: impl FnOnce(Bytes) -> Result<T, DecodeError>,
    ) -> Result<(T, PurgeNumber), Refusal> {
        self.layout.refuse_stale(at)?;
        let findings = self.refuse_incomplete(place)?;
        self.fetch_if_uncompared(place).await;
        let purge = self.vnodes.purge_number(place.vnode);
        let loaded = self.load(place, decode).await;
        self.refuse_if_found_since(findings)?;
        // The vnode may have been dropped while it was read.
        self.layout.refuse_stale(at)?;
        let record = loaded.map(Option::unwrap_or_default);
        record.map(|record| (record, purge)).map_err(|why| self.unreadable(place, why))
    }

    /// Reads many keys for reads that count towards R. Returns `None` for keys that have to be read individually, and
    /// for all keys after the byte limit.
    pub async fn read_many<T: Default>(
        &self,
        at: &StateStamp,
        places: &[Place],
        most_bytes: usize,
        decode: impl Fn(Bytes) -> Result<T, DecodeError>,
    ) -> Vec<Option<T>> {
        let mut read: Vec<Option<T>> = Vec::with_capacity(places.len());
        let findings = self.vnodes.findings();
        let is_stale = self.layout.refuse_stale(at).is_err();
        let counts =
            |place: &Place| self.refuse_incomplete(place).is_ok() && self.is_whole(place.vnode);
        let whole = places.iter().map(|place| !is_stale && counts(place));
        let whole: Vec<bool> = whole.collect();
        let mut bytes = 0;
        while read.len() < places.len() && bytes <= most_bytes {
            let rest = read.len()..;
            let keys = places[rest.clone()].iter().map(|place| place.key().clone()).collect();
            let found = self.disk.store.get_first(Space::Records, keys, READ_AT_ONCE).await;
            for (is_whole, found) in whole[rest].iter().zip(found) {
                read.push(found.ok().filter(|_| *is_whole).and_then(|found| {
                    let Some(found) = found else { return Some(T::default()) };
                    bytes += found.len();
                    decode(found).ok()
                }));
            }
        }
        // Vnodes may have been dropped, or records found damaged, while they were read.
        let has_found = self.refuse_if_found_since(findings).is_err();
        if has_found || self.layout.refuse_stale(at).is_err() {
            read.clear();
        }
        read.resize_with(places.len(), || None);
        read
    }

    /// The stored record of a key, to be sent to other nodes. Does not count towards R.
    pub async fn carried(self: &Arc<Self>, place: &Place) -> Result<Option<Carried>, Refusal> {
        let purge = self.vnodes.purge_number(place.vnode);
        match self.load(place, |bytes| Summary::from_stored_bytes(&bytes).map(|_| bytes)).await {
            Ok(record) => Ok(record.map(|record| Carried { record, purge })),
            Err(why) => Err(self.unreadable(place, why)),
        }
    }

    /// Reads a key's stored record after its pending changes have finished.
    pub async fn carried_when_settled(
        self: &Arc<Self>,
        place: &Place,
    ) -> Result<Option<Carried>, Refusal> {
        drop(self.locks.lock(place.key()).await);
        self.carried(place).await
    }

    /// The tree entry of the stored record; `None` if the record is unreadable.
    pub async fn tree_entry(&self, place: &Place) -> Option<TreeEntry> {
        let loaded = self.load(place, |bytes| Summary::from_stored_bytes(&bytes)).await;
        loaded.ok().map(|summary| TreeEntry::of(&summary.unwrap_or_default()))
    }

    /// The record of a key, for operators. Does not count towards R.
    pub async fn inspect(&self, place: &Place) -> Option<Record> {
        let loaded = self.load(place, Record::from_stored_bytes).await;
        loaded.ok().map(Option::unwrap_or_default)
    }

    /// Whether a vnode has all acknowledged data, except for keys in quarantine. Only then do its records count towards
    /// a quorum without further checks.
    pub fn is_whole(&self, vnode: VnodeId) -> bool {
        let is_complete = !self.vnodes.is_incomplete(vnode)
            || self.runtime.instruments.has(PlantedBug::IncompleteCounts);
        is_complete && !self.is_uncompared(vnode)
    }

    /// Refuses a read of a key whose acknowledged data may be missing here. The result is for
    /// [`Replica::refuse_if_found_since`].
    fn refuse_incomplete(&self, place: &Place) -> Result<u64, Refusal> {
        let findings = self.vnodes.findings();
        if self.runtime.instruments.has(PlantedBug::IncompleteCounts) {
            return Ok(findings);
        }
        if self.quarantine.has(place) {
            return Err(Refusal::Quarantined);
        }
        if self.vnodes.is_incomplete(place.vnode) { Err(Refusal::Incomplete) } else { Ok(findings) }
    }

    /// Refuses a read if this node detected any data loss during it. The record may have been dropped as corrupt, and
    /// must not be reported as absent. `findings` is the count of detected losses before the read.
    pub(super) fn refuse_if_found_since(&self, findings: u64) -> Result<(), Refusal> {
        let counts_anyway = self.runtime.instruments.has(PlantedBug::IncompleteCounts);
        if self.vnodes.findings() == findings || counts_anyway {
            Ok(())
        } else {
            Err(Refusal::Incomplete)
        }
    }

    /// Handles an unreadable record, and returns the refusal for the read.
    pub(super) fn unreadable(self: &Arc<Self>, place: &Place, why: Unreadable) -> Refusal {
        match why {
            Unreadable::Failed => {
                self.runtime.metrics.alarm("read-failed");
                Refusal::StoreFailed
            }
            Unreadable::Corrupt => {
                self.vnodes.note_finding();
                let (replica, place) = (Arc::clone(self), place.clone());
                self.runtime.tasks.spawn(async move { replica.drop_if_corrupt(&place).await });
                Refusal::Quarantined
            }
        }
    }

    /// Puts a record that can't be read into quarantine.
    async fn drop_if_corrupt(self: &Arc<Self>, place: &Place) {
        if let Err(refusal) = self.change(place, Look, &ChangeTerms::verifying()).await {
            tracing::error!(key = ?place.path, %refusal, "a corrupt record could not be dropped");
        }
    }
}

/// Prefetches the records of these keys, so that reading them one by one is fast. Does nothing for a single key.
pub async fn warm(replica: &Replica, places: impl Iterator<Item = &Place>) {
    if places.size_hint().1.is_some_and(|most| most < 2) {
        return;
    }
    let keys = places.map(|place| place.key().clone()).collect();
    replica.disk.store.warm(Space::Records, keys).await;
}
