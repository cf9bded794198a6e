//! Stores many received records at once, as whole data files (correctness, section 7, rule 23).
//!
//! This is several times as fast as merging them one by one. It takes only records whose merge would store them
//! unchanged, with no other rows than their digests and dates. Adding a file holds up all other writes for a moment, so
//! it is for a node that no client waits for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::layout::{Layout, Place};
use crate::replica::Replica;
use crate::replica::merge::Records;
use crate::replica::tree_entry::{TreeEntry, TreeEntryChange};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::Carried;
use starling_protocol::merkle::{LeafIndex, Shape};
use starling_storage::schema::split_tree_key;
use starling_storage::{Batch, BatchEntry, Entries, KeyRange, Prepared, ScanLimit, Space};
use starling_types::{Bucket, NodeId, VnodeId};

/// Larger records are merged, because the store may keep them in value files.
const LARGEST_RECORD: usize = 32 << 10;

/// Fewer records are merged: a file costs several fsyncs.
const LEAST_FILE_BYTES: usize = 256 << 10;

/// The memory of a gathered record, beside its bytes.
const RECORD_OVERHEAD: usize = 400;

/// With more records of its own among the received ones, a vnode merges all of them.
const PRESENT: ScanLimit = ScanLimit { entries: 16_384, bytes: 4 << 20 };

/// Received records of one vnode, in the order of their keys.
pub(crate) struct Bulk {
    vnode: VnodeId,
    records: Vec<(Place, Carried, TreeEntry)>,
    bytes: usize,
}

/// The records of a [`Bulk`], ready to be added.
struct BulkFiles {
    records: Prepared,
    digests: Prepared,
    dates: Batch,
    leaves: BTreeMap<LeafIndex, u64>,
    /// The keys in the range of the records that this vnode had already. The files leave them out.
    present: BTreeSet<Bytes>,
}

impl Bulk {
    /// `None` if this node should merge all records that it receives in this layout.
    pub(crate) fn begin(layout: &Layout, vnode: VnodeId) -> Option<Self> {
        let is_new = layout.own_vnodes().is_empty();
        is_new.then(|| Self { vnode, records: Vec::new(), bytes: 0 })
    }

    /// About how much memory the records take.
    pub(crate) const fn memory_bytes(&self) -> usize {
        self.bytes + self.records.len() * RECORD_OVERHEAD
    }

    fn range(&self) -> Option<KeyRange> {
        let first = self.records.first()?.0.key();
        let last = self.records.last()?.0.key();
        Some(KeyRange { start: first.clone(), end: KeyRange::only(last.clone()).end })
    }

    fn buckets(&self) -> BTreeSet<Bucket> {
        let runs = self.records.chunk_by(|one, other| one.0.path.bucket == other.0.path.bucket);
        runs.map(|run| run[0].0.path.bucket.clone()).collect()
    }
}

/// Whether a bucket's records need no rows in a list of changes or in an index.
fn is_plain(layout: &Layout, bucket: &Bucket) -> bool {
    layout.state.features.feed(bucket).is_none() && layout.state.features.indexes(bucket).is_empty()
}

impl Replica {
    /// Adds those records to `bulk` that suit it, and returns the others.
    pub(crate) fn gather(
        &self,
        bulk: &mut Bulk,
        layout: &Layout,
        records: Records,
        from: &NodeId,
    ) -> Records {
        let mut arriving = Vec::with_capacity(records.len());
        let mut others = Records::new();
        for (path, carried) in records {
            let place = Place::new(bulk.vnode, path);
            let suits = carried.record.len() <= LARGEST_RECORD
                && is_plain(layout, &place.path.bucket)
                && layout.is_right(&place);
            match suits.then(|| self.received(carried.clone())) {
                Some(received @ Ok(_)) => arriving.push((place, received)),
                _ => others.push((place.path, carried)),
            }
        }
        self.observe(&arriving, from);
        for (place, received) in arriving {
            let Ok(received) = received else { continue };
            let entry = TreeEntry::with_digest(&received.record, received.digest);
            let is_in_order = bulk.records.last().is_none_or(|last| last.0.key() < place.key());
            if is_in_order && matches!(entry, TreeEntry::Live(_) | TreeEntry::Dated(..)) {
                bulk.bytes += place.key().len() + received.carried.record.len();
                bulk.records.push((place, received.carried, entry));
            } else {
                others.push((place.path, received.carried));
            }
        }
        others
    }

    /// Empties `bulk`, and stores its records durably if it can. Returns the bytes that it has stored, and the records
    /// that are left to be merged.
    pub(crate) async fn store_bulk(
        self: &Arc<Self>,
        bulk: &mut Bulk,
        layout: &Arc<Layout>,
    ) -> (u64, Records) {
        let records = std::mem::take(&mut bulk.records);
        let bytes = std::mem::take(&mut bulk.bytes);
        let mut bulk = Bulk { vnode: bulk.vnode, records, bytes };
        let mut present = None;
        if bytes >= self.runtime.instruments.least_file_bytes(LEAST_FILE_BYTES)
            && let Some(files) = self.prepare_files(&bulk, layout).await
        {
            let replica = Arc::clone(self);
            let layout = Arc::clone(layout);
            // Requests wait for the gate, so the task that closes it must not have a low priority.
            let adding = async move { (replica.add_files(&bulk, files, &layout).await, bulk) };
            (present, bulk) = self.runtime.tasks.in_foreground(adding).await;
        }
        let mut stored = 0;
        let mut left = Records::new();
        for (place, carried, _) in bulk.records {
            match present.as_ref().is_none_or(|present| present.contains(place.key())) {
                true => left.push((place.path, carried)),
                false => stored += carried.record.len() as u64,
            }
        }
        (stored, left)
    }

    /// The keys that this vnode has in the range of the records; `None` if they are many.
    async fn present_keys(&self, bulk: &Bulk) -> Option<BTreeSet<Bytes>> {
        let page = self.disk.store.scan(Space::Records, bulk.range()?, PRESENT).await.ok()?;
        page.next.is_none().then(|| page.entries.into_iter().map(|(key, _)| key).collect())
    }

    async fn prepare_files(&self, bulk: &Bulk, layout: &Layout) -> Option<BulkFiles> {
        self.disk.refuse_writes().ok()?;
        let present = self.present_keys(bulk).await?;
        let shape = Shape::of(layout.state.partitions);
        let mut records = Entries::with_capacity(bulk.records.len());
        let mut entries = Batch::with_capacity(bulk.records.len());
        let mut leaves = BTreeMap::new();
        for (place, carried, after) in
            bulk.records.iter().filter(|it| !present.contains(it.0.key()))
        {
            let change = TreeEntryChange { before: TreeEntry::Absent, after: *after };
            self.trees.add_change(&mut entries, place, shape, change);
            *leaves.entry(place.leaf(shape)).or_default() ^= change.of_leaf(place);
            records.push((place.key().clone(), carried.record.clone()));
        }
        if records.is_empty() {
            return None;
        }
        let mut digests = Entries::with_capacity(records.len());
        let mut dates = Batch::default();
        for entry in entries.into_changes() {
            match entry {
                BatchEntry::Put { space: Space::Trees, key, value } => digests.push((key, value)),
                date => dates.push(date),
            }
        }
        // Within a leaf, the digests have the order of their records already.
        digests.sort_by_cached_key(|(key, _)| split_tree_key(key).map(|(leaf, _)| leaf));
        let store = &self.disk.store;
        let (records, digests) = tokio::join!(
            biased;
            store.prepare_sorted(Space::Records, records),
            store.prepare_sorted(Space::Trees, digests)
        );
        let warn = |error: &_| tracing::warn!(%error, "received records are merged one by one");
        let records = records.inspect_err(warn).ok()?;
        let digests = digests.inspect_err(warn).ok()?;
        Some(BulkFiles { records, digests, dates, leaves, present })
    }

    /// Adds the files, unless a merge would now do more than store their records. Returns the keys that they lack.
    async fn add_files(
        &self,
        bulk: &Bulk,
        files: BulkFiles,
        begun: &Layout,
    ) -> Option<BTreeSet<Bytes>> {
        let BulkFiles { records, digests, dates, leaves, present } = files;
        let vnode = bulk.vnode;
        let buckets = bulk.buckets();
        let has = |bug| self.runtime.instruments.has(bug);
        let _gate = self.locks.close_gate().await;
        let layout = self.layout.with_ring_of(begun).ok()?;
        let purge = self.vnodes.purge_number(vnode);
        let is_open = |bucket| is_plain(&layout, bucket) && layout.refuse_closed(bucket).is_ok();
        let may_add = buckets.iter().all(is_open)
            && self.vnodes.current(vnode).is_none()
            && !self.quarantine.has_any_of(vnode)
            && (bulk.records.iter().all(|it| it.1.purge == purge)
                || has(PlantedBug::BulkIgnoresPurge))
            && self.disk.settle_failures().await.is_ok();
        let is_in_files = |key: &Bytes| {
            !present.contains(key)
                && bulk.records.binary_search_by(|it| it.0.key().cmp(key)).is_ok()
        };
        if !may_add
            || (self.present_keys(bulk).await?.iter().any(is_in_files)
                && !has(PlantedBug::BulkOverwrites))
        {
            return None;
        }
        let adding = async {
            self.disk.add_prepared(digests).await?;
            self.disk.add_prepared(records).await
        };
        self.trees
            .add_ahead_of_records(vnode, buckets, (dates, leaves), adding)
            .await
            .then_some(present)
    }
}
