//! Reading this node's own copy of a key.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use tokio::time::{Instant, timeout_at};

use crate::disk::prefetch::next_to_warm;
use crate::layout::Place;
use crate::replica::Replica;
use crate::replica::edit::{ChangeOptions, Look};
use crate::replica::tree_entry::TreeEntry;
use crate::replica::vnodes::VnodesView;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{Carried, Refusal};
use starling_protocol::causality::{DecodeError, Outline, Record, Summary};
use starling_protocol::cluster::StateStamp;
use starling_storage::{Cached, ReadError, Space};
use starling_types::{PurgeNumber, VnodeId};

/// How many bytes of records `read_many` loads at once. This bounds its memory when the caller keeps only a part of
/// each record.
const READ_AT_ONCE: usize = 1 << 20;

/// How long cached keys wait for the disk reads of other requests in their bundle. A fast disk is done by then, so
/// that the bundle stays whole.
pub(crate) const COLD_WAIT: Duration = Duration::from_millis(2);

/// Why a stored record could not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unreadable {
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
        self.load_from(Space::Records, place, decode).await
    }

    /// Like [`Self::load`], from `Space::Records` or `Space::Outlines`.
    async fn load_from<T>(
        &self,
        space: Space,
        place: &Place,
        decode: impl FnOnce(Bytes) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, Unreadable> {
        self.load_after(space, self.disk.store.get_cached(space, place.key()), place, decode).await
    }

    /// Like [`Self::load_from`], after a look into the cache.
    pub(super) async fn load_after<T>(
        &self,
        space: Space,
        cached: Result<Cached, ReadError>,
        place: &Place,
        decode: impl FnOnce(Bytes) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, Unreadable> {
        let bytes = match cached {
            Ok(Cached::Hit(bytes)) => Ok(bytes),
            Ok(Cached::Miss) => self.disk.store.get_uncached(space, place.key().clone()).await,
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
    pub(crate) async fn read<T: Default>(
        self: &Arc<Self>,
        at: &StateStamp,
        space: Space,
        place: &Place,
        decode: impl FnOnce(Bytes) -> Result<T, DecodeError>,
    ) -> Result<(T, PurgeNumber), Refusal> {
        self.layout.refuse_stale(at)?;
        let findings = self.refuse_incomplete(place)?;
        self.fetch_if_uncompared(place).await;
        let purge = self.vnodes.purge_number(place.vnode);
        let loaded = self.load_from(space, place, decode).await;
        self.refuse_if_found_since(findings)?;
        // The vnode may have been dropped while it was read.
        self.layout.refuse_stale(at)?;
        let record = loaded.map(Option::unwrap_or_default);
        record.map(|record| (record, purge)).map_err(|why| self.unreadable(place, why))
    }

    /// Reads many keys in one pass, for reads that count towards R. Each comes with the space to read it from. `take`
    /// gets a key's index, its stored record and the purge number under which that was read, and returns whether to go on. Keys that have to be read individually
    /// are left out.
    ///
    /// If some keys are cached, they wait for the others only for `patience`. Returns the indexes of those others.
    pub(crate) async fn read_many<'a>(
        &self,
        at: &StateStamp,
        places: impl Iterator<Item = (Space, &'a Place)>,
        patience: Option<Duration>,
        mut take: impl FnMut(usize, Option<Bytes>, PurgeNumber) -> bool,
    ) -> Vec<usize> {
        let findings = self.vnodes.findings();
        let vnodes = self.vnodes.view();
        let has_quarantine = self.quarantine.count() > 0;
        let counts = |place: &Place| {
            self.is_whole_in(&vnodes, place.vnode)
                && !(has_quarantine && self.quarantine.has(place))
        };
        // Vnodes may have been dropped, or records found damaged, while they were read.
        let still_counts =
            || self.refuse_if_found_since(findings).and(self.layout.refuse_stale(at)).is_ok();
        let mut keys = Vec::new();
        let mut misses = Vec::new();
        let mut until = None;
        // The misses are read together. A whole record also serves those that need only an outline.
        let mut space_of_misses = Space::Outlines;
        for (index, (space, place)) in places.enumerate().filter(|(_, (_, place))| counts(place)) {
            let purge = vnodes.purge_number(place.vnode);
            match self.disk.store.get_cached(space, place.key()) {
                Ok(Cached::Hit(stored)) => {
                    if !(still_counts() && take(index, stored, purge)) {
                        return Vec::new();
                    }
                    until = until.or_else(|| Some(Instant::now() + patience?));
                }
                Ok(Cached::Miss) => {
                    keys.push(place.key().clone());
                    misses.push((index, purge));
                    if space == Space::Records {
                        space_of_misses = space;
                    }
                }
                Err(_) => {}
            }
        }
        drop(vnodes);
        let mut done = 0;
        while done < keys.len() {
            let reading =
                self.disk.store.get_first(space_of_misses, keys[done..].to_vec(), READ_AT_ONCE);
            let found = match until {
                Some(until) => timeout_at(until, reading).await,
                None => Ok(reading.await),
            };
            let Ok(found) = found else { break };
            if !still_counts() {
                return Vec::new();
            }
            for (&(index, purge), found) in misses[done..].iter().zip(found) {
                done += 1;
                if found.is_ok_and(|stored| !take(index, stored, purge)) {
                    return Vec::new();
                }
            }
        }
        misses[done..].iter().map(|(index, _)| *index).collect()
    }

    /// Whether the record under this key can be read without the disk.
    pub(crate) fn is_cached(&self, key: &[u8]) -> bool {
        matches!(self.disk.store.get_cached(Space::Records, key), Ok(Cached::Hit(_)))
    }

    /// The stored record of a key, to be sent to other nodes. Does not count towards R.
    pub(crate) async fn carried(
        self: &Arc<Self>,
        place: &Place,
    ) -> Result<Option<Carried>, Refusal> {
        let purge = self.vnodes.purge_number(place.vnode);
        match self.load(place, |bytes| Summary::from_stored_bytes(&bytes).map(|_| bytes)).await {
            Ok(record) => Ok(record.map(|record| Carried { record, purge })),
            Err(why) => Err(self.unreadable(place, why)),
        }
    }

    /// Reads a key's stored record after its pending changes have finished.
    pub(crate) async fn carried_when_settled(
        self: &Arc<Self>,
        place: &Place,
    ) -> Result<Option<Carried>, Refusal> {
        drop(self.locks.lock(place.key()).await);
        self.carried(place).await
    }

    /// The tree entry of the stored record; `None` if the record is unreadable.
    pub(crate) async fn tree_entry(&self, place: &Place) -> Option<TreeEntry> {
        Some(TreeEntry::of(&self.outline(place).await?.record))
    }

    /// The stored record, without reading a value file; `None` if the record is unreadable. Does not count towards R.
    pub(crate) async fn outline(&self, place: &Place) -> Option<Outline> {
        let loaded = self.load_from(Space::Outlines, place, |bytes| Outline::decode(&bytes)).await;
        Some(loaded.ok()?.unwrap_or_default().0)
    }

    /// The record of a key, for operators and for the early check of a condition. Does not count towards R.
    pub(crate) async fn inspect(&self, place: &Place) -> Option<Record> {
        let loaded = self.load(place, Record::from_stored_bytes).await;
        loaded.ok().map(Option::unwrap_or_default)
    }

    /// Whether a vnode has all acknowledged data, except for keys in quarantine. Only then do its records count towards
    /// a quorum without further checks.
    pub(crate) fn is_whole(&self, vnode: VnodeId) -> bool {
        self.is_whole_in(&self.vnodes.view(), vnode)
    }

    /// Like [`Self::is_whole`], by a view of the vnodes.
    pub(crate) fn is_whole_in(&self, vnodes: &VnodesView, vnode: VnodeId) -> bool {
        let is_complete = !vnodes.is_incomplete(vnode)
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
                let replica = Arc::clone(self);
                let place = place.clone();
                self.runtime.tasks.spawn(async move { replica.drop_if_corrupt(&place).await });
                Refusal::Quarantined
            }
        }
    }

    /// Puts a record that can't be read into quarantine.
    async fn drop_if_corrupt(self: &Arc<Self>, place: &Place) {
        if let Err(refusal) = self.change(place, Look, &ChangeOptions::verifying()).await {
            tracing::error!(key = ?place.path, %refusal, "a corrupt record could not be dropped");
        }
    }
}

/// Prefetches the records of these keys, so that reading them one by one is fast. Does nothing for a single key.
pub(crate) async fn warm(replica: &Replica, places: impl Iterator<Item = &Place>) {
    if places.size_hint().1.is_some_and(|most| most < 2) {
        return;
    }
    let keys = places.map(|place| place.key().clone()).collect();
    replica.disk.store.warm(Space::Records, keys).await;
}

/// Prefetches the next records, in a loop that reads `places` one by one and is now at `index`.
pub(crate) async fn warm_ahead(replica: &Replica, index: usize, places: &[Place]) {
    if let Some(next) = next_to_warm(index, places) {
        warm(replica, next.iter()).await;
    }
}

/// Like [`warm`], and also prefetches the keys' rows in their buckets' lists of changes.
pub(crate) async fn warm_with_rows<'a>(
    replica: &Replica,
    places: impl Iterator<Item = &'a Place> + Clone,
) {
    let rows = replica.key_rows_of(places.clone());
    if rows.is_empty() {
        return warm(replica, places).await;
    }
    let of_rows = replica.disk.store.warm(Space::Changes, rows);
    Box::pin(join(warm(replica, places), of_rows)).await;
}
