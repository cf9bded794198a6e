//! Buckets as clients see them: their properties, and how many keys they hold.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;

use super::Buckets;
use crate::coordinator::census::count_keys;
use crate::layout::{Layout, of_documents};
use crate::operation::OperationError;
use crate::view::{BucketView, DroppingView};
use starling_api::buckets::BucketContents;
use starling_api::indexes::IndexView;
use starling_config::BucketSettings;
use starling_peer::messages::{BucketCensus, BucketCount};
use starling_protocol::causality::Resolve;
use starling_protocol::cluster::Features;
use starling_protocol::index::DeclaredIndex;
use starling_types::{Bucket, IndexName, Level, Limit};

/// How many groups of exact buckets are asked at once.
const GROUPS_AT_ONCE: usize = 32;

impl Buckets {
    /// A bucket's properties.
    pub(crate) fn view(&self, bucket: &Bucket) -> Result<BucketView, OperationError> {
        Ok(self.view_at(&*self.layout.serving()?, bucket))
    }

    /// A bucket's properties in a layout.
    fn view_at(&self, layout: &Layout, bucket: &Bucket) -> BucketView {
        let n = layout.state.factor_of(bucket).get();
        let features = &layout.state.features;
        let waiting_for = features.is_dropping(bucket).then(|| self.drops.waiting_for(layout));
        let number = features.drops().finished() + 1;
        BucketView {
            next_n: Some(layout.state.next_factor_of(bucket).get()).filter(|next| *next != n),
            used_bytes: features
                .limits(bucket)
                .get(Limit::StoredBytes)
                .and_then(|_| self.quotas.used_bytes(bucket)),
            dropping: waiting_for.map(|waiting_for| DroppingView { number, waiting_for }),
            ..view_of(n, self.layout.bucket_settings(layout, bucket), features, bucket)
        }
    }

    /// The buckets that the cluster state or the settings name.
    pub(crate) fn named(&self) -> Result<Vec<(Bucket, BucketView)>, OperationError> {
        let layout = self.layout.serving()?;
        let dropping = layout.state.features.drops().running();
        let decided = layout.state.buckets_with_properties().chain(dropping);
        let named: BTreeSet<&Bucket> =
            self.runtime.settings.buckets.keys().chain(decided).collect();
        let view = |bucket: &Bucket| (bucket.clone(), self.view_at(&layout, bucket));
        Ok(named.into_iter().map(view).collect())
    }

    /// Whether [`Self::named`] may return more than `count` buckets.
    pub(crate) fn names_more_than(&self, count: usize) -> bool {
        self.layout.serving().is_ok_and(|layout| {
            let set = self.runtime.settings.buckets.keys();
            set.chain(layout.state.buckets_with_properties()).nth(count).is_some()
        })
    }

    /// The buckets that hold keys or expired values.
    pub(crate) async fn census(&self) -> Result<BTreeMap<Bucket, BucketContents>, OperationError> {
        let layout = self.layout.serving()?;
        let mut all = count_keys(&self.peers, &layout).await?;
        all.extend(self.count_exact(&layout).await?);
        let view = |(bucket, BucketCensus { live, expired_bytes })| {
            let BucketCount { keys, bytes, is_estimated: estimated } = live;
            (bucket, BucketContents { keys, bytes, expired_bytes, estimated })
        };
        Ok(all.into_iter().map(view).collect())
    }

    /// Fetches the sizes of the exact buckets. Their Raft groups keep running totals, so no scan is needed.
    async fn count_exact(
        &self,
        layout: &Layout,
    ) -> Result<Vec<(Bucket, BucketCensus)>, OperationError> {
        let exact: Vec<Bucket> =
            layout.state.features.exact_buckets().map(|(it, _)| it.clone()).collect();
        let mut counts = Vec::new();
        for buckets in exact.chunks(GROUPS_AT_ONCE) {
            let groups = join_all(buckets.iter().map(|bucket| self.exact.group_view(bucket))).await;
            for (bucket, group) in buckets.iter().zip(groups) {
                // Don't name the bucket in the error, because the caller's token may not be allowed to see it.
                let silent = "no member of some exact bucket responds; try again later";
                let group = group.ok_or_else(|| OperationError::NotReady(silent.into()))?;
                let live =
                    BucketCount { keys: group.keys, bytes: group.bytes, is_estimated: false };
                counts.push((bucket.clone(), BucketCensus { live, expired_bytes: 0 }));
            }
        }
        Ok(counts)
    }
}

/// Builds a bucket's view from its N, its effective settings and its features.
pub(super) fn view_of(
    n: u8,
    settings: BucketSettings,
    features: &Features,
    bucket: &Bucket,
) -> BucketView {
    let exact = features.exact(bucket).is_some();
    let of_exact = BucketSettings {
        r: Level::Quorum,
        w: Level::Quorum,
        resolve: Resolve::Siblings,
        sloppy: false,
    };
    let documents = features.has_documents(bucket);
    let settings = if documents { of_documents(settings) } else { settings };
    let BucketSettings { r, w, resolve, sloppy } = if exact { of_exact } else { settings };
    let group_by = features.separator(bucket).cloned().map(String::from);
    let ttl = features.ttl(bucket);
    let changes = features.feed(bucket).is_some();
    BucketView {
        n,
        next_n: None,
        r: r.into(),
        w: w.into(),
        resolve,
        sloppy,
        changes,
        ttl,
        group_by,
        exact,
        documents,
        declared: features.is_declared(bucket),
        indexes: views_of(features.indexes(bucket)),
        former_indexes: views_of(features.former_indexes(bucket)),
        index_failures: BTreeMap::new(),
        index_states: <_>::default(),
        limits: features.limits(bucket).into(),
        used_bytes: None,
        sites: features.sites().list_of(bucket).into_keys().collect(),
        dropping: None,
        last_drop: features.drops().last_of(bucket),
        group: None,
        hint: None,
    }
}

pub(super) fn views_of(indexes: &[DeclaredIndex]) -> BTreeMap<IndexName, IndexView> {
    indexes.iter().map(|it| (it.name.clone(), (&it.definition).into())).collect()
}
