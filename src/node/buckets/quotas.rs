//! Adds up the sizes of buckets with quotas, from one replica of each partition (correctness, section 18).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tokio::task::yield_now;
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

/// The delay before a new quota's bucket is added up. The other nodes measure it meanwhile.
const MEASURED_AFTER: Duration = Duration::from_millis(100);

/// How many buckets are added up before other tasks get their turn, and how many groups are asked at once.
const AT_ONCE: usize = 64;

/// Each request names all buckets, so only this many are under way at once.
const NODES_AT_ONCE: usize = 16;

const ASK_TIMEOUT: Duration = Duration::from_secs(2);

type BucketSizes = BTreeMap<Bucket, u64>;

pub(crate) struct Quotas {
    parts: CoreParts,
    exact: Arc<Exact>,
    used: ArcSwap<BucketSizes>,
}

impl Quotas {
    pub(crate) fn new(parts: &CoreParts, exact: &Arc<Exact>) -> Self {
        Self { parts: parts.clone(), exact: Arc::clone(exact), used: ArcSwap::default() }
    }

    pub(crate) fn start(self: &Arc<Self>) {
        let quotas = Arc::downgrade(self);
        self.parts
            .runtime
            .metrics
            .register_samples(move || quotas.upgrade().map(|it| it.samples()).unwrap_or_default());
        self.parts.runtime.run(QuotaUpkeep::new(self));
    }

    /// The last computed size of a bucket with a quota.
    pub(crate) fn used_bytes(&self, bucket: &Bucket) -> Option<u64> {
        self.used.load().get(bucket).copied()
    }

    /// The buckets whose last computed sizes exceed their quotas.
    pub(crate) fn exceeded(&self, layout: &Layout) -> Vec<Bucket> {
        let quotas = layout.state.features.quotas();
        let exceeded = quotas.filter(|(bucket, quota)| self.used_bytes(bucket) > Some(*quota));
        exceeded.map(|(bucket, _)| bucket.clone()).collect()
    }

    /// Tells a node the sizes of buckets in some of this node's vnodes.
    pub(crate) async fn answer(
        &self,
        at: &StateStamp,
        buckets: &[Bucket],
        vnodes: &[VnodeId],
    ) -> Reply {
        let CoreParts { runtime, layout, replica, .. } = &self.parts;
        layout.serving_at(at)?;
        if vnodes.iter().any(|vnode| replica.vnodes.is_incomplete(*vnode)) {
            return Err(Refusal::Incomplete);
        }
        let vnodes = vnodes.iter().copied().collect();
        let mut sizes = Vec::new();
        for some in buckets.chunks(AT_ONCE) {
            sizes.extend(replica.sizes.sums(some, &vnodes, runtime.shared_ms()));
            yield_now().await;
        }
        Ok(Answer::Sizes(sizes))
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

    /// The sizes of buckets with quotas. Omits a bucket if its size in any partition is unknown.
    async fn sum_all(&self, layout: &Arc<Layout>, buckets: &BTreeSet<Bucket>) -> BucketSizes {
        let state = &layout.state;
        let mut tables = BTreeMap::<ReplicationFactor, Vec<Bucket>>::new();
        let mut groups = Vec::new();
        for bucket in buckets {
            match state.features.exact(bucket) {
                Some(_) => groups.push(async {
                    Some((bucket.clone(), self.exact.group_view(bucket).await?.bytes))
                }),
                None => tables.entry(state.factor_of(bucket)).or_default().push(bucket.clone()),
            }
        }
        let tables = tables.into_iter().map(|(table, buckets)| async move {
            let vnodes = state.partitions.iter().map(|partition| VnodeId { table, partition });
            let sums = self.sum(layout, &buckets, vnodes.collect(), BTreeSet::new()).await;
            buckets.into_iter().zip(sums).filter_map(|(bucket, sum)| Some((bucket, sum?)))
        });
        let groups = stream::iter(groups).buffered(AT_ONCE).collect::<Vec<_>>();
        let (ordinary, exact) = tokio::join!(biased; join_all(tables), groups);
        ordinary.into_iter().flatten().chain(exact.into_iter().flatten()).collect()
    }

    /// The total size of each bucket across `vnodes`, without asking the nodes in `failed`. `None` if the bucket's size
    /// in any of the vnodes is unknown.
    async fn sum(
        &self,
        layout: &Arc<Layout>,
        buckets: &[Bucket],
        vnodes: Vec<VnodeId>,
        failed: BTreeSet<NodeId>,
    ) -> Vec<Option<u64>> {
        let Ok(shares) = share_out(layout, vnodes, &failed) else {
            return vec![None; buckets.len()];
        };
        let asked = shares.into_iter().map(|(id, vnodes)| async move {
            (self.ask(layout, &id, buckets, &vnodes).await, id, vnodes)
        });
        let parts: Vec<_> = stream::iter(asked).buffered(NODES_AT_ONCE).collect().await;
        let mut totals = vec![Some(0); buckets.len()];
        for (mut part, id, vnodes) in parts {
            let is_lacking = |at: &usize| part[*at].is_none() && totals[*at].is_some();
            let lacking: Vec<usize> = (0..buckets.len()).filter(is_lacking).collect();
            if !lacking.is_empty() {
                let names: Vec<Bucket> = lacking.iter().map(|at| buckets[*at].clone()).collect();
                let failed = failed.iter().cloned().chain([id]).collect();
                let others = Box::pin(self.sum(layout, &names, vnodes, failed)).await;
                lacking.into_iter().zip(others).for_each(|(at, size)| part[at] = size);
            }
            for (total, size) in totals.iter_mut().zip(part) {
                *total = total.zip(size).map(|(total, size)| total + size);
            }
        }
        totals
    }

    async fn ask(
        &self,
        layout: &Arc<Layout>,
        id: &NodeId,
        buckets: &[Bucket],
        vnodes: &[VnodeId],
    ) -> Vec<Option<u64>> {
        let request = Request::Sizes(buckets.to_vec(), vnodes.to_vec());
        let deadline = Instant::now() + ASK_TIMEOUT;
        if let Some(peer) = layout.peer(id)
            && let Ok(Answer::Sizes(sizes)) =
                self.parts.peers.call_in_ring(layout, peer, &request, deadline).await
            && sizes.len() == buckets.len()
        {
            return sizes;
        }
        vec![None; buckets.len()]
    }
}

struct QuotaUpkeep {
    quotas: Arc<Quotas>,
    seen: Option<Arc<Layout>>,
    /// The buckets that have changed, or whose last sum has failed.
    pending: BTreeSet<Bucket>,
    /// When `pending` is added up, at the earliest.
    pending_at: Instant,
    /// When all buckets are added up.
    all_at: Instant,
}

impl QuotaUpkeep {
    fn new(quotas: &Arc<Quotas>) -> Self {
        let quotas = Arc::clone(quotas);
        let now = Instant::now();
        Self { quotas, seen: None, pending: BTreeSet::new(), pending_at: now, all_at: now }
    }

    /// Notes the quotas that a layout has changed.
    fn follow(&mut self, layout: &Arc<Layout>) {
        let before = self.seen.replace(Arc::clone(layout)).map(|before| before.stamped());
        let mut gone = Vec::new();
        for bucket in layout.changed_buckets(before.as_ref()).iter() {
            if layout.state.features.quota(bucket).is_none() {
                self.pending.remove(bucket);
                gone.extend(self.quotas.used_bytes(bucket).map(|_| bucket.clone()));
                continue;
            }
            if self.pending.is_empty() {
                self.pending_at = self.pending_at.max(Instant::now() + MEASURED_AFTER);
            }
            self.pending.insert(bucket.clone());
        }
        if !gone.is_empty() {
            self.update(|used| used.retain(|bucket, _| gone.binary_search(bucket).is_err()));
        }
    }

    fn update(&self, change: impl FnOnce(&mut BucketSizes)) {
        let mut used = BucketSizes::clone(&self.quotas.used.load());
        change(&mut used);
        self.quotas.used.store(Arc::new(used));
    }

    /// When the next sum is due. `None` while no bucket has a quota.
    fn next(&self) -> Option<Instant> {
        let pending = (!self.pending.is_empty()).then_some(self.pending_at);
        pending
            .into_iter()
            .chain((!self.quotas.used.load().is_empty()).then_some(self.all_at))
            .min()
    }
}

impl Recurring for QuotaUpkeep {
    const NAME: &'static str = "quotas";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        let seen = self.seen.as_ref().map(|seen| seen.stamp);
        let next = self.next();
        tokio::select! {
            biased;
            () = self.quotas.parts.layout.present.wait_for(|present| *present != seen) => {}
            () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
        }
    }

    async fn round(&mut self, _: &Report) -> RoundOutcome {
        let Some(layout) = self.quotas.parts.layout.get() else { return RoundOutcome::Done };
        self.follow(&layout);
        let now = Instant::now();
        if self.next().is_none_or(|next| now < next) {
            return RoundOutcome::Done;
        }
        if now >= self.all_at {
            self.pending =
                layout.state.features.quotas().map(|(bucket, _)| bucket.clone()).collect();
            self.all_at = now + SUM_EVERY;
        }
        let mut sums = self.quotas.sum_all(&layout, &self.pending).await;
        self.pending.retain(|bucket| !sums.contains_key(bucket));
        self.pending_at = Instant::now() + RETRY_AFTER;
        self.update(|used| used.append(&mut sums));
        self.pending.first().map_or(RoundOutcome::Done, |bucket| {
            RoundOutcome::Waiting(format!("the size of bucket {bucket} in every partition"))
        })
    }
}
