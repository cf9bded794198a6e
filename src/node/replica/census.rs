//! Counts the keys of each bucket in some of this node's vnodes. Large buckets are sampled.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::layout::Layout;
use crate::replica::Replica;
use starling_peer::messages::{Answer, BucketCount, Refusal, Reply};
use starling_protocol::causality::{Liveness, Record};
use starling_protocol::cluster::StateStamp;
use starling_storage::schema::{bucket_range, parse_record_key, vnode_range};
use starling_storage::{ScanLimit, Space};
use starling_types::{Bucket, VnodeId};

const PAGE: ScanLimit = ScanLimit { entries: 256, bytes: 256 << 10 };

/// The sample size per bucket. Once a node has counted this many keys or bytes, it stops counting the bucket's keys. It
/// counts the remaining vnodes that contain the bucket instead, and extrapolates the totals.
const ENOUGH: BucketCount = BucketCount { keys: 20_000, bytes: 32 << 20, is_estimated: false };

/// A node's running count for one bucket.
#[derive(Debug, Default)]
struct BucketSample {
    count: BucketCount,
    counted_vnodes: u64,
    skipped_vnodes: u64,
}

impl BucketSample {
    /// Counts one more vnode that contains the bucket. Returns whether the bucket's keys in that vnode should be
    /// counted.
    fn enter_vnode(&mut self) -> bool {
        let is_counted = self.count.keys < ENOUGH.keys && self.count.bytes < ENOUGH.bytes;
        *if is_counted { &mut self.counted_vnodes } else { &mut self.skipped_vnodes } += 1;
        is_counted
    }

    fn total(&self) -> BucketCount {
        let vnodes = self.counted_vnodes + self.skipped_vnodes;
        let scaled = |count: u64| count.saturating_mul(vnodes) / self.counted_vnodes.max(1);
        let BucketCount { keys, bytes, .. } = self.count;
        let is_estimated = self.skipped_vnodes > 0;
        BucketCount { keys: scaled(keys), bytes: scaled(bytes), is_estimated }
    }
}

impl Replica {
    /// Counts the keys in some of this node's vnodes.
    pub async fn answer_census(
        &self,
        at: &StateStamp,
        vnodes: Vec<VnodeId>,
        deadline: Instant,
    ) -> Reply {
        let layout = self.layout.serving_at(at)?;
        let mut samples = BTreeMap::new();
        for vnode in vnodes {
            if self.vnodes.is_incomplete(vnode) {
                return Err(Refusal::Incomplete);
            }
            self.count_vnode(&layout, vnode, &mut samples, deadline).await?;
        }
        let totals = samples.into_iter().map(|(bucket, sample)| (bucket, sample.total()));
        Ok(Answer::Census(totals.filter(|(_, count)| count.keys > 0).collect()))
    }

    async fn count_vnode(
        &self,
        layout: &Layout,
        vnode: VnodeId,
        samples: &mut BTreeMap<Bucket, BucketSample>,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        let mut cursor = self.disk.store.cursor(Space::Records, vnode_range(vnode));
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
                if let (Some((_, true)), Ok(record)) = (&last, Record::from_stored_bytes(stored)) {
                    let record = record.at(now_ms);
                    if record.shows_value(self.layout.bucket_settings(layout, &path.bucket).resolve)
                    {
                        sample.count.keys += 1;
                        sample.count.bytes += record.value_bytes() as u64;
                    }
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
