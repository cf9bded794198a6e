//! Finds out whether this node still has data of a bucket, including deleted keys and hints.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::replica::Replica;
use crate::replica::tree_entry::{Dates, Deleted, TreeEntry};
use starling_peer::messages::{Answer, Holdings, Refusal, Reply};
use starling_protocol::causality::{Liveness, Outline, Summary};
use starling_protocol::cluster::StateStamp;
use starling_storage::schema::{
    bucket_range, dated_key, hints_for_vnode, parse_hint_key, parse_record_key, vnode_key,
};
use starling_storage::{KeyRange, Page, ScanLimit, Space, Store};
use starling_types::{Bucket, Order, PartitionId, ReplicationFactor, VnodeId};

/// How much is read at once. A page is dropped before the next one is read.
pub(super) const PAGE: ScanLimit = ScanLimit { entries: 4_096, bytes: 1 << 20 };

/// The search for a live value stops after this many deleted keys. The bucket is not empty either way.
const MAX_LOOKED_AT: usize = 50_000;

/// One request for used names seeks this often: once for each bucket in each vnode.
const BUCKETS_AT_ONCE: usize = 1_024;

impl Replica {
    /// Summarizes this node's data of a bucket in the cluster state `at`; `None` if there is none. Checks the whole
    /// disk, including leftovers from an earlier layout.
    pub(crate) async fn holdings(
        self: &Arc<Self>,
        at: &StateStamp,
        bucket: &Bucket,
    ) -> Result<Option<Holdings>, Refusal> {
        let layout = self.layout.get().filter(|it| it.stamp == *at).ok_or(Refusal::StaleEpoch)?;
        let mut held = Holdings::default();
        for range in self.hint_ranges_of(bucket).await? {
            let first = page(&*self.disk.store, Space::Hints, range, ScanLimit::ONE).await?;
            held.has_hints |= !first.entries.is_empty();
        }
        held.has_values = self.quarantine.places().iter().any(|it| it.path.bucket == *bucket);
        let has_records = !held.has_values && self.scan_for_values(bucket, &mut held).await?;
        // The result is invalid if the cluster state changed during the scan. A bucket that is being dropped stays
        // closed, so only another ring counts then.
        match layout.state.features.is_dropping(bucket) {
            true => drop(self.layout.with_ring_of(&layout)?),
            false => self.layout.refuse_stale(at)?,
        }
        Ok((has_records || held.has_values || held.has_hints).then_some(held))
    }

    /// Finds the buckets without properties that have records here, from the key `from` on. The last response also has
    /// those with damaged keys.
    pub(crate) async fn answer_used_names(&self, at: &StateStamp, from: Bytes) -> Reply {
        let layout = self.layout.serving_at(at)?;
        let mut cursor = self.disk.store.cursor(Space::Outlines, KeyRange::all().resume_at(from));
        let mut names = BTreeSet::new();
        let mut next = None;
        for _ in 0..BUCKETS_AT_ONCE {
            let first = cursor.next_entry().await.map_err(|_| Refusal::StoreFailed)?;
            let Some((key, _)) = first else {
                names.extend(self.quarantine.places().into_iter().map(|it| it.path.bucket));
                next = None;
                break;
            };
            let (vnode, path) = parse_record_key(&key).map_err(|_| Refusal::StoreFailed)?;
            let end = bucket_range(vnode, &path.bucket).end.ok_or(Refusal::StoreFailed)?;
            cursor.skip_to(end.clone());
            names.insert(path.bucket);
            next = Some(end);
        }
        names.retain(|bucket| !layout.state.has_properties(bucket));
        Ok(Answer::UsedNames(names.into_iter().collect(), next))
    }

    /// The ranges that may contain hints of a bucket: one for each target and vnode with any hints on disk.
    pub(super) async fn hint_ranges_of(&self, bucket: &Bucket) -> Result<Vec<KeyRange>, Refusal> {
        let mut ranges = Vec::new();
        let mut cursor = self.disk.store.cursor(Space::Hints, KeyRange::all());
        while let Some((key, _)) = cursor.next_entry().await.map_err(|_| Refusal::StoreFailed)? {
            let Ok((target, vnode, _)) = parse_hint_key(&key) else { continue };
            let KeyRange { start, end } = hints_for_vnode(target.as_ref(), vnode);
            ranges.push(KeyRange::prefix([&start, bucket.as_str().as_bytes(), &[0]].concat()));
            cursor.skip_to(end.ok_or(Refusal::StoreFailed)?);
        }
        Ok(ranges)
    }

    /// The ranges that may contain records of a bucket. They let the store skip the records of neighbouring buckets,
    /// which may be large.
    pub(super) async fn ranges_of(&self, bucket: &Bucket) -> Result<Vec<KeyRange>, Refusal> {
        let partitions = self.layout.get().ok_or(Refusal::NotServing)?.state.partitions;
        let mut ranges = Vec::new();
        for table in ReplicationFactor::all() {
            let of_table = vnode_key(VnodeId { table, partition: PartitionId::new(0) }).slice(..1);
            let any = KeyRange::prefix(of_table);
            if !page(&*self.disk.store, Space::Outlines, any, ScanLimit::ONE)
                .await?
                .entries
                .is_empty()
            {
                let vnodes = partitions.iter().map(|partition| VnodeId { table, partition });
                ranges.extend(vnodes.map(|vnode| bucket_range(vnode, bucket)));
            }
        }
        Ok(ranges)
    }

    /// Looks through the records of a bucket until it finds a value. Returns whether there is any record.
    async fn scan_for_values(&self, bucket: &Bucket, held: &mut Holdings) -> Result<bool, Refusal> {
        let mut left = self.ranges_of(bucket).await?;
        let mut count = 0;
        while !left.is_empty() && !held.has_values && count < MAX_LOOKED_AT {
            let page =
                self.disk.store.walk(Space::Outlines, left.clone(), Order::Ascending, PAGE).await;
            let page = page.map_err(|_| Refusal::StoreFailed)?;
            count += page.entries.len();
            held.has_values = self.has_value(page.entries, held).await;
            left = page.next.map_or_else(Vec::new, |next| resumed(left, next));
        }
        Ok(count > 0)
    }

    /// Whether any of the records has a live value. Also updates `held` with the longest remaining grace period of the
    /// deleted records that it passes.
    async fn has_value(&self, records: Vec<(Bytes, Bytes)>, held: &mut Holdings) -> bool {
        for (key, stored) in records {
            match Outline::decode_summary(&stored) {
                Ok(record) if !record.at(self.runtime.shared_ms()).has_live_value() => {
                    let left_ms = self.grace_left_ms(key, &record).await;
                    held.grace_left_ms = held.grace_left_ms.max(left_ms);
                }
                _ => return true,
            }
        }
        false
    }

    /// The minimum time until a deleted key can be purged.
    async fn grace_left_ms(&self, key: Bytes, record: &Summary) -> u64 {
        let Ok((_, path)) = parse_record_key(&key) else { return 0 };
        let grace_ms = self.layout.grace_ms(&path.bucket);
        let (entry, from_ms) = match TreeEntry::of(record) {
            TreeEntry::Dated(_, Dates { from_ms, .. }) => (dated_key(from_ms, &key), from_ms),
            _ => (key, 0),
        };
        let to_come_ms = from_ms.saturating_sub(self.runtime.shared_ms());
        let age_ms = match self.disk.store.get(Space::Deletes, entry).await.ok().flatten() {
            Some(value) => Deleted::decode(&value)
                .map_or(0, |deleted| self.runtime.time().age_ms(deleted.since_ms.max(from_ms))),
            None => 0,
        };
        grace_ms.saturating_sub(age_ms).saturating_add(to_come_ms)
    }
}

/// The parts of `ranges` from `next` on.
pub(super) fn resumed(mut ranges: Vec<KeyRange>, next: Bytes) -> Vec<KeyRange> {
    let done = ranges.iter().position(|range| range.contains(&next)).unwrap_or(ranges.len());
    ranges.drain(..done);
    if let Some(first) = ranges.first_mut() {
        *first = first.resume_at(next);
    }
    ranges
}

async fn page(
    store: &dyn Store,
    space: Space,
    range: KeyRange,
    limit: ScanLimit,
) -> Result<Page, Refusal> {
    store.scan(space, range, limit).await.map_err(|_| Refusal::StoreFailed)
}
