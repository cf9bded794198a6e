//! Adds up the sizes of buckets with quotas, from one replica of each partition (correctness, section 18).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep_until};

use crate::coordinator::census::share_out;
use crate::exact::Exact;
use crate::layout::Layout;
use crate::parts::CoreParts;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_peer::messages::{Answer, Refusal, Reply, Request};
use starling_protocol::cluster::StateStamp;
use starling_telemetry::Sample;
use starling_types::{Bucket, NodeId, ReplicationFactor, VnodeId};

const SUM_EVERY: Duration = Duration::from_secs(10);

/// The retry delay after some bucket's size could not be computed.
const RETRY_AFTER: Duration = Duration::from_secs(1);

const ASK_TIMEOUT: Duration = Duration::from_secs(2);

type BucketSizes = BTreeMap<Bucket, u64>;

pub(crate) struct Quotas {
    parts: CoreParts,
    exact: Arc<Exact>,
    used: ArcSwap<BucketSizes>,
}

impl Quotas {
    pub fn new(parts: &CoreParts, exact: &Arc<Exact>) -> Self {
        Self { parts: parts.clone(), exact: Arc::clone(exact), used: ArcSwap::default() }
    }

    pub fn start(self: &Arc<Self>) {
        let quotas = Arc::downgrade(self);
        self.parts
            .runtime
            .metrics
            .register_samples(move || quotas.upgrade().map(|it| it.samples()).unwrap_or_default());
        self.parts.runtime.run(QuotaUpkeep { quotas: Arc::clone(self), seen: None, next: None });
    }

    /// The last computed size of a bucket with a quota.
    pub fn used_bytes(&self, bucket: &Bucket) -> Option<u64> {
        self.used.load().get(bucket).copied()
    }

    /// The buckets whose last computed sizes exceed their quotas.
    pub fn exceeded(&self, layout: &Layout) -> Vec<Bucket> {
        let quotas = layout.state.features.quotas();
        let exceeded = quotas.filter(|(bucket, quota)| self.used_bytes(bucket) > Some(*quota));
        exceeded.map(|(bucket, _)| bucket.clone()).collect()
    }

    /// Tells a node the sizes of buckets in some of this node's vnodes.
    pub fn answer(&self, at: &StateStamp, buckets: &[Bucket], vnodes: &[VnodeId]) -> Reply {
        let CoreParts { runtime, layout, replica, .. } = &self.parts;
        layout.serving_at(at)?;
        if vnodes.iter().any(|vnode| replica.vnodes.is_incomplete(*vnode)) {
            return Err(Refusal::Incomplete);
        }
        let now_ms = runtime.shared_ms();
        Ok(Answer::Sizes(
            buckets.iter().map(|bucket| replica.sizes.sum(bucket, vnodes, now_ms)).collect(),
        ))
    }

    fn samples(&self) -> Vec<Sample> {
        let Some(layout) = self.parts.layout.get() else { return Vec::new() };
        let sample = |(bucket, quota): (&Bucket, u64)| {
            let ratio = self.used_bytes(bucket)? as f64 / quota as f64;
            let help = "The size of a bucket, divided by its limit stored_bytes";
            Some(
                Sample::gauge("bucket_quota_ratio", help, ratio)
                    .with_label("bucket", bucket.as_str()),
            )
        };
        layout.state.features.quotas().filter_map(sample).collect()
    }

    /// The sizes of all buckets with quotas. Omits a bucket if its size in any partition is unknown.
    async fn sum_all(&self, layout: &Layout) -> BucketSizes {
        let state = &layout.state;
        let (mut tables, mut groups) =
            (BTreeMap::<ReplicationFactor, Vec<Bucket>>::new(), Vec::new());
        for (bucket, _) in state.features.quotas() {
            match state.features.exact(bucket) {
                Some(_) => groups.push(async {
                    Some((bucket.clone(), self.exact.group_view(bucket).await?.bytes))
                }),
                None => tables.entry(state.factor_of(bucket)).or_default().push(bucket.clone()),
            }
        }
        let tables = tables.into_iter().map(|(table, buckets)| {
            let vnodes = state.partitions.iter().map(|partition| VnodeId { table, partition });
            self.sum(layout, buckets, vnodes.collect(), BTreeSet::new())
        });
        let (ordinary, exact) = tokio::join!(biased; join_all(tables), join_all(groups));
        ordinary.into_iter().flatten().chain(exact.into_iter().flatten()).collect()
    }

    /// The total sizes of buckets across `vnodes`, without asking the nodes in `failed`. Omits a bucket if its size in
    /// any of the vnodes is unknown.
    async fn sum(
        &self,
        layout: &Layout,
        buckets: Vec<Bucket>,
        vnodes: Vec<VnodeId>,
        failed: BTreeSet<NodeId>,
    ) -> BucketSizes {
        let Ok(shares) = share_out(layout, vnodes, &failed) else { return BucketSizes::new() };
        let mut parts =
            join_all(shares.iter().map(|(id, vnodes)| self.ask(layout, id, &buckets, vnodes)))
                .await;
        for ((id, vnodes), part) in shares.into_iter().zip(&mut parts) {
            let lacking: Vec<Bucket> =
                buckets.iter().filter(|it| !part.contains_key(it)).cloned().collect();
            if !lacking.is_empty() {
                let failed = failed.iter().cloned().chain([id]).collect();
                let mut others = Box::pin(self.sum(layout, lacking, vnodes, failed)).await;
                part.append(&mut others);
            }
            if part.is_empty() {
                break;
            }
        }
        let total =
            |bucket: &Bucket| parts.iter().map(|part| part.get(bucket)).sum::<Option<u64>>();
        buckets.iter().filter_map(|bucket| Some((bucket.clone(), total(bucket)?))).collect()
    }

    async fn ask(
        &self,
        layout: &Layout,
        id: &NodeId,
        buckets: &[Bucket],
        vnodes: &[VnodeId],
    ) -> BucketSizes {
        let (request, deadline) =
            (Request::Sizes(buckets.to_vec(), vnodes.to_vec()), Instant::now() + ASK_TIMEOUT);
        let Some(peer) = layout.peer(id) else { return BucketSizes::new() };
        match self.parts.peers.call_until_stop(&layout.stamp, peer, request, deadline).await {
            Ok(Answer::Sizes(sizes)) => buckets
                .iter()
                .zip(sizes)
                .filter_map(|(it, size)| Some((it.clone(), size?)))
                .collect(),
            _ => BucketSizes::new(),
        }
    }
}

struct QuotaUpkeep {
    quotas: Arc<Quotas>,
    seen: Option<StateStamp>,
    /// `None` while no bucket has a quota.
    next: Option<Instant>,
}

impl Recurring for QuotaUpkeep {
    const NAME: &'static str = "quotas";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        tokio::select! {
            biased;
            () = self.quotas.parts.layout.present.wait_for(|present| *present != self.seen) => {}
            () = sleep_until(self.next.unwrap_or_else(Instant::now)), if self.next.is_some() => {}
        }
    }

    async fn round(&mut self, _: &Report) -> RoundOutcome {
        let Some(layout) = self.quotas.parts.layout.get() else { return RoundOutcome::Done };
        (self.seen, self.next) = (Some(layout.stamp), Some(Instant::now() + SUM_EVERY));
        let CoreParts { runtime, replica, .. } = &self.quotas.parts;
        replica.sizes.drop_expired(runtime.shared_ms());
        let mut sums = self.quotas.sum_all(&layout).await;
        let mut outcome = RoundOutcome::Done;
        for (bucket, _) in layout.state.features.quotas() {
            if !sums.contains_key(bucket) {
                sums.extend(self.quotas.used_bytes(bucket).map(|last| (bucket.clone(), last)));
                outcome = RoundOutcome::Waiting(format!(
                    "the size of bucket {bucket} in every partition"
                ));
                self.next = Some(Instant::now() + RETRY_AFTER);
            }
        }
        self.next.take_if(|_| layout.state.features.quotas().next().is_none());
        self.quotas.used.store(Arc::new(sums));
        outcome
    }
}
