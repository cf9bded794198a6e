//! Counts the keys of each bucket in some of this node's vnodes. Large buckets are sampled.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::layout::Layout;
use crate::replica::Replica;
use starling_peer::messages::{BucketCensus, BucketCount, Refusal};
use starling_protocol::causality::{Liveness, Outline, Resolve};
use starling_protocol::cluster::StateStamp;
use starling_storage::schema::{bucket_range, parse_record_key, vnode_range};
use starling_storage::{ScanLimit, Space};
use starling_types::{Bucket, VnodeId};

const PAGE: ScanLimit = ScanLimit { entries: 256, bytes: 256 << 10 };

/// The sample size per bucket. Once a node has read this many records with values, or bytes of them, it stops counting
/// the bucket's keys. It counts the remaining vnodes that contain the bucket instead, and extrapolates the totals.
const ENOUGH_RECORDS: u64 = 20_000;
const ENOUGH_BYTES: u64 = 32 << 20;

/// How often a node with a full disk counts its expired values, and how long that may take.
const COUNT_EXPIRED_EVERY: Duration = Duration::from_secs(30);

/// The last count of a node with a full disk: its time, and the bucket with the most expired bytes.
pub(super) type MostExpired = Mutex<Option<(Instant, Option<(Bucket, u64)>)>>;

/// A node's running count for one bucket.
#[derive(Debug, Default)]
struct BucketSample {
    count: BucketCensus,
    read_records: u64,
    read_bytes: u64,
    counted_vnodes: u64,
    skipped_vnodes: u64,
}

impl BucketSample {
    /// Counts one more vnode that contains the bucket. Returns whether the bucket's keys in that vnode should be
    /// counted.
    fn enter_vnode(&mut self) -> bool {
        let is_counted = self.read_records < ENOUGH_RECORDS && self.read_bytes < ENOUGH_BYTES;
        *if is_counted { &mut self.counted_vnodes } else { &mut self.skipped_vnodes } += 1;
        is_counted
    }

    fn add(&mut self, stored: &Bytes, policy: Resolve, now_ms: u64) {
        let Ok((outline, _)) = Outline::decode(stored) else { return };
        let shown = outline.record.at(now_ms);
        let expired_bytes = outline.expired_bytes(now_ms);
        let is_live = shown.shows_value(policy);
        if is_live {
            self.count.live.keys += 1;
            self.count.live.bytes += outline.body_bytes(shown.versions());
        }
        if is_live || expired_bytes > 0 {
            self.count.expired_bytes += expired_bytes;
            self.read_records += 1;
            self.read_bytes += stored.len() as u64;
        }
    }

    fn total(&self) -> BucketCensus {
        let vnodes = self.counted_vnodes + self.skipped_vnodes;
        let scaled = |count: u64| count.saturating_mul(vnodes) / self.counted_vnodes.max(1);
        let BucketCensus { live: BucketCount { keys, bytes, .. }, expired_bytes } = self.count;
        let is_estimated = self.skipped_vnodes > 0;
        let live = BucketCount { keys: scaled(keys), bytes: scaled(bytes), is_estimated };
        BucketCensus { live, expired_bytes: scaled(expired_bytes) }
    }
}

impl Replica {
    /// Counts the keys and the expired bytes in some of this node's vnodes.
    pub(crate) async fn census(
        &self,
        at: &StateStamp,
        vnodes: Vec<VnodeId>,
        deadline: Instant,
    ) -> Result<Vec<(Bucket, BucketCensus)>, Refusal> {
        let layout = self.layout.serving_at(at)?;
        let mut samples = BTreeMap::new();
        for vnode in vnodes {
            if self.vnodes.is_incomplete(vnode) {
                return Err(Refusal::Incomplete);
            }
            self.count_vnode(&layout, vnode, &mut samples, deadline).await?;
        }
        let totals = samples.into_iter().map(|(bucket, sample)| (bucket, sample.total()));
        Ok(totals.filter(|(_, count)| count.live.keys > 0 || count.expired_bytes > 0).collect())
    }

    /// The bucket whose expired values take the most space, and their size. Known only while the disk runs full.
    pub(crate) fn most_expired(&self) -> Option<(Bucket, u64)> {
        self.most_expired.lock().as_ref()?.1.clone()
    }

    /// Keeps [`Self::most_expired`] up to date.
    pub(crate) async fn count_expired_if_full(&self) {
        // A busy disk may be full for only seconds at a time.
        let is_full = self.disk.runs_full() || self.disk.refusal() == Some(Refusal::DiskFull);
        let Some(layout) = self.layout.get().filter(|_| is_full) else {
            *self.most_expired.lock() = None;
            return;
        };
        if self
            .most_expired
            .lock()
            .as_ref()
            .is_some_and(|(at, _)| at.elapsed() < COUNT_EXPIRED_EVERY)
        {
            return;
        }
        let mut vnodes = layout.own_vnodes();
        vnodes.retain(|vnode| !self.vnodes.is_incomplete(*vnode));
        let counts = self.census(&layout.stamp, vnodes, Instant::now() + COUNT_EXPIRED_EVERY).await;
        let expired = counts.into_iter().flatten().map(|(bucket, it)| (bucket, it.expired_bytes));
        let most = expired.filter(|(_, bytes)| *bytes > 0).max_by_key(|(_, bytes)| *bytes);
        *self.most_expired.lock() = Some((Instant::now(), most));
    }

    async fn count_vnode(
        &self,
        layout: &Layout,
        vnode: VnodeId,
        samples: &mut BTreeMap<Bucket, BucketSample>,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        let mut cursor = self.disk.store.cursor(Space::Outlines, vnode_range(vnode));
        // The bucket of the last record, and whether its keys are counted.
        let mut last: Option<(Bucket, bool)> = None;
        while Instant::now() < deadline {
            let entries = cursor.next_page(PAGE).await.map_err(|_| Refusal::StoreFailed)?;
            let now_ms = self.runtime.shared_ms();
            for (key, stored) in entries.unwrap_or_default() {
                let Ok((_, path)) = parse_record_key(&key) else { continue };
                let sample = samples.entry(path.bucket.clone()).or_default();
                if last.as_ref().is_none_or(|(bucket, _)| *bucket != path.bucket) {
                    // While a bucket's replication factor changes, its keys are stored under both factors. Count only
                    // those under the current one.
                    let is_present = layout.state.factor_of(&path.bucket) == vnode.table;
                    last = Some((path.bucket.clone(), is_present && sample.enter_vnode()));
                }
                if let Some((_, true)) = &last {
                    let policy = self.layout.bucket_settings(layout, &path.bucket).resolve;
                    sample.add(&stored, policy, now_ms);
                }
            }
            if cursor.is_done() {
                return Ok(());
            }
            let skipped = last.as_ref().filter(|(_, is_counted)| !is_counted);
            if let Some(behind) = skipped.and_then(|(bucket, _)| bucket_range(vnode, bucket).end) {
                cursor.skip_to(behind);
            }
        }
        Err(Refusal::TooLate)
    }
}
