//! Finds all buckets that hold keys, and counts the keys. Each partition is counted by one of its replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::Node;
use crate::layout::Layout;
use crate::peers::Peers;
use starling_api::buckets::BucketContents;
use starling_peer::messages::{Answer, BucketCount, Refusal, Reply, Request};
use starling_protocol::causality::{Liveness, Record};
use starling_protocol::cluster::StateStamp;
use starling_protocol::operation::OperationError;
use starling_storage::schema::{bucket_range, parse_record_key, vnode_range};
use starling_storage::{ScanLimit, Space};
use starling_types::{Bucket, CENSUS_SINCE, NodeId, ReplicationFactor, VnodeId};

/// How long a node may count.
const COUNT_WITHIN: Duration = Duration::from_secs(30);

/// How many groups of exact buckets are asked at once.
const GROUPS_AT_ONCE: usize = 32;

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

/// Counts the keys of all buckets except exact ones. The partitions of a node that fails are counted by their next
/// replicas.
pub(crate) async fn count_keys(
    peers: &Arc<Peers>,
    layout: &Layout,
) -> Result<BTreeMap<Bucket, BucketCount>, OperationError> {
    let state = &layout.state;
    if state.features.level() < CENSUS_SINCE {
        return Err(OperationError::LevelTooLow("all buckets can be listed".into()));
    }
    let tables = ReplicationFactor::all().filter(|n| state.table(*n).is_some());
    let of = |table| state.partitions.iter().map(move |partition| VnodeId { table, partition });
    let mut left: Vec<VnodeId> = tables.flat_map(of).collect();
    let (mut failed, mut all) = (BTreeSet::new(), BTreeMap::<Bucket, BucketCount>::new());
    while !left.is_empty() {
        let shares = share_out(layout, std::mem::take(&mut left), &failed)?;
        let asked = shares.iter().map(|(id, vnodes)| async {
            let (peer, request) = (layout.peer(id)?, Request::Census(vnodes.clone()));
            let deadline = Instant::now() + COUNT_WITHIN;
            peers.call_until_stop(&layout.stamp, peer, request, deadline).await.ok()
        });
        let answers = join_all(asked).await;
        for ((id, vnodes), answer) in shares.into_iter().zip(answers) {
            let Some(Answer::Census(counts)) = answer else {
                failed.insert(id);
                left.extend(vnodes);
                continue;
            };
            for (bucket, count) in counts {
                *all.entry(bucket).or_default() += count;
            }
        }
    }
    Ok(all)
}

impl Node {
    /// The buckets that hold keys.
    pub(super) async fn census(
        self: &Arc<Self>,
    ) -> Result<BTreeMap<Bucket, BucketContents>, OperationError> {
        let layout = self.layout.serving()?;
        let mut all = count_keys(&self.peers, &layout).await?;
        all.extend(self.count_exact(&layout).await?);
        let view = |(bucket, BucketCount { keys, bytes, is_estimated })| {
            (bucket, BucketContents { keys, bytes, estimated: is_estimated })
        };
        Ok(all.into_iter().map(view).collect())
    }

    /// Fetches the sizes of the exact buckets. Their Raft groups keep running totals, so no scan is needed.
    async fn count_exact(
        &self,
        layout: &Layout,
    ) -> Result<Vec<(Bucket, BucketCount)>, OperationError> {
        let exact: Vec<Bucket> =
            layout.state.features.exact_buckets().map(|(it, _)| it.clone()).collect();
        let mut counts = Vec::new();
        for buckets in exact.chunks(GROUPS_AT_ONCE) {
            let groups = join_all(buckets.iter().map(|bucket| self.exact.group_view(bucket))).await;
            for (bucket, group) in buckets.iter().zip(groups) {
                // Don't name the bucket in the error, because the caller's token may not be allowed to see it.
                let silent = "no member of some exact bucket responds; try again later";
                let group = group.ok_or_else(|| OperationError::NotReady(silent.into()))?;
                let count =
                    BucketCount { keys: group.keys, bytes: group.bytes, is_estimated: false };
                counts.push((bucket.clone(), count));
            }
        }
        Ok(counts)
    }

    /// Counts the keys in some of this node's vnodes.
    pub(super) async fn answer_census(
        &self,
        at: &StateStamp,
        vnodes: Vec<VnodeId>,
        deadline: Instant,
    ) -> Reply {
        let layout = self.layout.serving_at(at)?;
        let mut samples = BTreeMap::new();
        for vnode in vnodes {
            if self.replica.vnodes.is_incomplete(vnode) {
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
        let mut range = vnode_range(vnode);
        // The bucket of the last record, and whether its keys are counted.
        let mut last: Option<(Bucket, bool)> = None;
        while Instant::now() < deadline {
            let page = self.disk.store.scan(Space::Records, range.clone(), PAGE).await;
            let (page, now_ms) =
                (page.map_err(|_| Refusal::StoreFailed)?, self.runtime.shared_ms());
            for (key, stored) in page.entries {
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
            let Some(next) = page.next else { return Ok(()) };
            let skipped = last.as_ref().filter(|(_, is_counted)| !is_counted);
            let behind = skipped.and_then(|(bucket, _)| bucket_range(vnode, bucket).end);
            range = range.resume_at(next.max(behind.unwrap_or_default()));
        }
        Err(Refusal::TooLate)
    }
}

/// Gives each vnode to its first replica that is up and has not failed.
pub(crate) fn share_out(
    layout: &Layout,
    vnodes: Vec<VnodeId>,
    failed: &BTreeSet<NodeId>,
) -> Result<BTreeMap<NodeId, Vec<VnodeId>>, OperationError> {
    let mut shares: BTreeMap<NodeId, Vec<VnodeId>> = BTreeMap::new();
    for vnode in vnodes {
        let holders = layout.present_holders(vnode);
        let Some(peer) = holders.iter().find(|it| layout.is_up(it) && !failed.contains(&it.id))
        else {
            return Err(OperationError::NotReady(format!(
                "no replica of partition {} could count its keys: each is down, incomplete or too slow; try again later",
                vnode.partition.get()
            )));
        };
        shares.entry(peer.id.clone()).or_default().push(vnode);
    }
    Ok(shares)
}
