//! The index entries of records on disk: digests, and the entries of deleted and dated records.

use bytes::Bytes;

use super::{PAGE, Trees};
use crate::disk::directory::DirectoryError;
use crate::layout::Place;
use crate::replica::Replica;
use crate::replica::locks::KeyGuard;
use crate::replica::tree_entry::{
    Dates, Deleted, DeletedKind, TreeEntry, TreeEntryChange, decode_digest,
    decode_digest_with_drop, encode_digest,
};
use starling_protocol::causality::Summary;
use starling_protocol::merkle::{LeafIndex, Shape};
use starling_storage::schema::{
    dated_key, dated_of, leaf_paths_range, parse_noted_key, parse_record_key, parse_tree_key,
    split_tree_key,
};
use starling_storage::{Batch, KeyRange, Page, ReadError, ScanLimit, Space, Syncing};
use starling_types::{KeyPath, Order, VnodeId};

/// Keys with their digests.
pub(crate) type Digests = Vec<(KeyPath, u64)>;

/// One page of the digests in some leaves.
#[derive(Default)]
pub(crate) struct LeafPage {
    /// The first leaves, which fit into the page.
    pub whole: Vec<Digests>,
    /// The beginning of the next leaf, and the encoded path at which that leaf goes on.
    pub cut: Option<(Digests, Bytes)>,
}

impl Trees {
    /// Adds to a batch the changes of a record's index entries.
    pub(crate) fn add_change(
        &self,
        batch: &mut Batch,
        place: &Place,
        shape: Shape,
        it: TreeEntryChange,
    ) {
        let TreeEntryChange { before, after } = it;
        if before.in_tree() != after.in_tree() {
            let key = place.tree_key(shape);
            match after.in_tree() {
                Some(digest) => {
                    let value = encode_digest(&key, digest, self.unswept_drop(place).unwrap_or(0));
                    batch.put(Space::Trees, key, value);
                }
                None => batch.delete(Space::Trees, key),
            }
        }
        if before == after {
            return;
        }
        let old_key = before.entry_key(place);
        let key = after.entry_key(place);
        if let Some(old_key) = old_key.filter(|old_key| Some(old_key) != key.as_ref()) {
            batch.delete(Space::Deletes, old_key);
        }
        let has_expiry = before.expiry_ms().or(after.expiry_ms()).is_some();
        let is_freed = has_expiry && self.layout.frees_expired(&place.path.bucket);
        if is_freed && let Some(old_key) = before.expiry_key(place) {
            batch.delete(Space::Deletes, old_key);
        }
        let (Some(key), Some((kind, digest))) = (key, after.deleted()) else { return };
        let mut deleted = Deleted { kind, digest, since_ms: self.runtime.time().now_ms() };
        if is_freed && after.expiry_ms().is_some() {
            match after.expiry_key(place) {
                Some(key) => {
                    let expiring = Deleted { kind: DeletedKind::Expiring, ..deleted };
                    batch.put(Space::Deletes, key, expiring.encode());
                }
                None => deleted.kind = DeletedKind::DatedByExpiry,
            }
        }
        batch.put(Space::Deletes, key, deleted.encode());
    }

    /// Lists the keys of some leaves whose encoded paths are in a range.
    pub(crate) async fn entries_of(
        &self,
        leaves: &[(VnodeId, LeafIndex)],
        paths: &KeyRange,
        limit: ScanLimit,
    ) -> Result<LeafPage, ReadError> {
        let ranges = leaves.iter().map(|(vnode, leaf)| leaf_paths_range(*vnode, leaf.0, paths));
        let ranges: Vec<KeyRange> = ranges.collect();
        let read = self.disk.store.walk(Space::Trees, ranges.clone(), Order::Ascending, limit);
        let Page { entries, next } = read.await?;
        let mut entries = entries.into_iter().peekable();
        let mut page = LeafPage::default();
        for ((vnode, _), range) in leaves.iter().zip(ranges) {
            let mut digests = Digests::new();
            while let Some((key, value)) = entries.next_if(|(key, _)| range.contains(key)) {
                match (parse_tree_key(&key), decode_digest(&key, &value)) {
                    (Ok((_, _, path)), Some(digest)) => digests.push((path, digest)),
                    (Ok(_), None) => self.doubt(*vnode),
                    (Err(_), _) => {}
                }
            }
            if let Some(next) = next.as_ref().filter(|next| range.contains(next)) {
                let path = split_tree_key(next).map_or(&[][..], |(_, path)| path);
                page.cut = Some((digests, next.slice_ref(path)));
                break;
            }
            page.whole.push(digests);
        }
        Ok(page)
    }

    /// The stored digests of some records; `None` for a missing or damaged one. Reads them all in one call, because
    /// `Space::Trees` is tuned for writes and separate lookups are slow.
    pub(crate) async fn stored_digests(
        &self,
        places: &[Place],
    ) -> Result<Vec<Option<u64>>, ReadError> {
        let stored = self.stored_digests_with_drops(places).await?;
        Ok(stored.into_iter().map(|it| it.map(|(digest, _)| digest)).collect())
    }

    /// Like [`Self::stored_digests`], each with the number of the drop that it follows.
    pub(crate) async fn stored_digests_with_drops(
        &self,
        places: &[Place],
    ) -> Result<Vec<Option<(u64, u64)>>, ReadError> {
        if places.is_empty() {
            return Ok(Vec::new());
        }
        let shape = self.layout.shape();
        let mut keys: Vec<_> = places.iter().map(|place| place.tree_key(shape)).zip(0..).collect();
        keys.sort_unstable();
        let ranges = keys.iter().map(|(key, _)| KeyRange::only(key.clone())).collect();
        let read = self.disk.store.scan_each(Space::Trees, ranges, usize::MAX).await?;
        let mut digests = vec![None; places.len()];
        for ((_, at), entries) in keys.into_iter().zip(read) {
            digests[at] =
                entries.first().and_then(|(key, value)| decode_digest_with_drop(key, value));
        }
        Ok(digests)
    }

    /// Whether a key's index entries may be without a record until the sweep. Entries that were written since the drop are not.
    pub(crate) async fn may_have_leftovers(&self, place: &Place) -> Result<bool, ReadError> {
        Ok(match self.unswept_drop(place) {
            None => false,
            Some(0) => true,
            Some(drop) => {
                let stored = self.stored_digests_with_drops(std::slice::from_ref(place)).await?;
                stored[0].is_none_or(|(_, after_drop)| after_drop < drop)
            }
        })
    }

    /// Computes all digests, if the directory has none: an older release wrote it.
    pub(crate) async fn ensure_digests(&self) -> Result<(), DirectoryError> {
        let directory = self.disk.directory();
        if !directory.has_trees().await? {
            self.make_digests(KeyRange::all()).await?;
            directory.note_trees().await?;
        }
        Ok(())
    }

    /// Writes the index entries of the records in a range. No record may change meanwhile.
    pub(crate) async fn make_digests(&self, records: KeyRange) -> Result<(), DirectoryError> {
        let shape = self.layout.shape();
        let mut cursor = self.disk.store.cursor(Space::Records, records);
        while let Some(entries) = cursor.next_page(PAGE).await? {
            let mut batch = Batch::default();
            for (key, stored) in &entries {
                let (Ok((vnode, path)), Ok(summary)) =
                    (parse_record_key(key), Summary::from_stored_bytes(stored))
                else {
                    continue;
                };
                let change =
                    TreeEntryChange { before: TreeEntry::Absent, after: TreeEntry::of(&summary) };
                self.add_change(&mut batch, &Place::new(vnode, path), shape, change);
            }
            if !batch.is_empty() {
                self.disk.commit(batch, Syncing::AsConfigured).await?;
            }
        }
        Ok(())
    }

    /// Replaces the date in a deletion's index entry if the date is implausible.
    pub(crate) async fn replace_date(&self, place: &Place, entry: Bytes, _held: &KeyGuard) {
        let stored = self.disk.store.get(Space::Deletes, entry.clone()).await.ok().flatten();
        let Some(Ok(deleted)) = stored.map(|value| Deleted::decode(&value)) else { return };
        let since_ms = self.runtime.time().counts_from(deleted.since_ms);
        if since_ms == deleted.since_ms {
            return;
        }
        let mut batch = Batch::default();
        batch.put(Space::Deletes, entry, Deleted { since_ms, ..deleted }.encode());
        // If a power cut loses this, it is done again.
        if let Err(error) = self.disk.commit(batch, Syncing::Later).await {
            tracing::warn!(key = ?place.path, %error, "could not correct the date of a deletion");
        }
    }

    /// The tree entry of a key according to the indexes. `record` is the entry computed from the record, or `None` if
    /// the record is damaged.
    pub(crate) async fn tree_entry_in_indexes(
        &self,
        place: &Place,
        record: Option<TreeEntry>,
    ) -> Result<TreeEntry, ReadError> {
        let key = place.tree_key(self.layout.shape());
        let deleted = self.disk.store.get(Space::Deletes, place.key().clone()).await?;
        let deleted = deleted.and_then(|value| Deleted::decode(&value).ok());
        let stored = self.disk.store.get(Space::Trees, key.clone()).await?;
        let digest = stored.as_ref().and_then(|value| decode_digest(&key, value));
        if stored.is_some() && digest.is_none() {
            // The stored digest is damaged, so it can't be taken out of the in-memory tree. Have the tree rebuilt.
            self.doubt(place.vnode);
        }
        Ok(match (digest, deleted) {
            (Some(digest), None) => match self.date_in_indexes(place, digest, record).await? {
                Some(dates) => TreeEntry::Dated(digest, dates),
                None => TreeEntry::Live(digest),
            },
            (Some(digest), Some(_)) => TreeEntry::Tombstones(digest),
            (None, Some(deleted)) => TreeEntry::Husk(deleted.digest),
            (None, None) => TreeEntry::Absent,
        })
    }

    /// The dates under which a key's record is indexed, if any.
    async fn date_in_indexes(
        &self,
        place: &Place,
        digest: u64,
        record: Option<TreeEntry>,
    ) -> Result<Option<Dates>, ReadError> {
        let record = record.filter(|record| record.in_tree() == Some(digest));
        if let Some(TreeEntry::Dated(_, dates)) = record {
            let key = dated_key(dates.from_ms, place.key());
            let noted = self.disk.store.get(Space::Deletes, key).await?;
            return Ok(noted.map(|_| dates));
        }
        if record.is_some() {
            return Ok(None);
        }
        // Damage: the indexes describe a different record. Its date is unknown, so scan for it.
        let mut cursor = self.disk.store.cursor(Space::Deletes, dated_of(place.vnode));
        while let Some(entries) = cursor.next_page(PAGE).await? {
            let of_purges = entries.iter().filter(|(_, value)| !Deleted::is_expiring(value));
            let mut noted = of_purges.filter_map(|(key, _)| parse_noted_key(key).ok());
            if let Some(noted) = noted.find(|noted| noted.path == place.path) {
                return Ok(Some(Dates { from_ms: noted.from_ms, expiry_ms: 0 }));
            }
        }
        Ok(None)
    }
}

impl Replica {
    /// Removes an entry of the kind [`DeletedKind::Expiring`], unless it belongs to its key's record.
    pub(crate) async fn remove_stale_expiry(&self, place: &Place, entry: Bytes) {
        let _guard = self.locks.lock(place.key()).await;
        let stored = self.disk.store.get(Space::Deletes, entry.clone()).await.ok().flatten();
        if !stored.is_some_and(|value| Deleted::is_expiring(&value))
            || self.tree_entry(place).await.is_none_or(|held| held.has_entry(place, &entry))
        {
            return;
        }
        let mut batch = Batch::default();
        batch.delete(Space::Deletes, entry);
        if let Err(error) = self.disk.commit(batch, Syncing::Later).await {
            tracing::warn!(key = ?place.path, %error, "could not remove the date of a former value");
        }
    }
}
