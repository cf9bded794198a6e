//! Indexes as clients see them: a query in either kind of bucket, and the states of builds on all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::views::views_of;
use crate::buckets::Buckets;
use crate::layout::{Layout, Peer};
use crate::operation::{
    FindError, FoundPage, IndexQuery, List, ListAnswer, OperationError, ReadFreshness,
    why_unchanged,
};
use crate::view::BucketView;
use starling_api::indexes::IndexState;
use starling_peer::Condition;
use starling_peer::messages::{
    Answer, BuildReport, IndexAnswer, IndexAsk, IndexRange, Refusal, Request,
};
use starling_protocol::cluster::StateStamp;
use starling_protocol::index::{BuildState, DeclaredIndex, positions_after};
use starling_protocol::listing::Cursor;
use starling_protocol::operation::ReplicaOutcome;
use starling_types::{Bucket, PartitionId};

/// The timeout for fetching the states of a node's index builds.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// The builds of all nodes, in one cluster state.
pub(super) struct ClusterBuilds {
    layout: Arc<Layout>,
    reports: BTreeMap<Bucket, Vec<BuildReport>>,
    /// A live, reachable node has not reported.
    lacks_a_node: bool,
}

impl ClusterBuilds {
    fn reports_of(&self, bucket: &Bucket) -> impl Iterator<Item = &BuildReport> {
        self.reports.get(bucket).into_iter().flatten()
    }

    /// `None` while that is not known.
    fn build_of(&self, bucket: &Bucket, index: &DeclaredIndex) -> Option<BuildState> {
        let features = &self.layout.state.features;
        let is_exact = features.exact(bucket).is_some();
        let states = self.reports_of(bucket).filter_map(|report| report.state_of(index.id));
        let unreported = (!is_exact).then_some(BuildState::Built);
        let state = BuildState::of_nodes(states, is_exact).or(unreported);
        state.filter(|_| is_exact || !self.lacks_a_node)
    }

    pub(super) fn has_failed(&self, bucket: &Bucket, index: &DeclaredIndex) -> bool {
        matches!(self.build_of(bucket, index), Some(BuildState::Failed(..)))
    }

    /// An index is not ready while its former index still serves.
    pub(super) fn fill_in(&self, bucket: &Bucket, view: &mut BucketView) {
        let features = &self.layout.state.features;
        view.former_indexes = views_of(features.former_indexes(bucket));
        for name in view.indexes.keys() {
            let index = features.indexes(bucket).iter().find(|index| index.name == *name);
            let has_former = view.former_indexes.contains_key(name);
            let state = match index.and_then(|index| self.build_of(bucket, index)) {
                Some(BuildState::Built) if !has_former => IndexState::Ready,
                Some(BuildState::Failed(one, other)) => {
                    let why = match has_former {
                        true => why_unchanged(name, &one, &other),
                        false => FindError::Failed(name.clone(), one, other).to_string(),
                    };
                    view.index_failures.insert(name.clone(), why);
                    IndexState::Failed
                }
                _ => IndexState::Building,
            };
            view.index_states.insert(name.clone(), state);
        }
    }

    /// Whether a member of an exact bucket still has an index that was dropped. That index may still refuse writes.
    pub(super) fn has_dropped_index(&self, bucket: &Bucket) -> bool {
        let declared = self.layout.state.features.kept_indexes(bucket);
        self.reports_of(bucket)
            .flat_map(|report| &report.indexes)
            .any(|(id, _)| declared.clone().all(|it| it.id != *id))
    }
}

impl Buckets {
    /// One page of a query. Restarts the page if the cluster state changes.
    pub(crate) async fn find(
        &self,
        list: List,
        query: IndexQuery,
    ) -> Result<ListAnswer, FindError> {
        loop {
            let layout = self.layout.serving()?;
            let page = self.find_in(&layout, &list, &query).await;
            let is_outdated = match &page {
                Ok(_) => {
                    layout.state.features.exact(&list.selection.bucket).is_some()
                        != self.exact.has(&list.selection.bucket)
                }
                Err(_) => {
                    self.layout.is_past(&layout.stamp) && Instant::now() < list.terms.deadline
                }
            };
            if !is_outdated {
                self.layout.refuse_reads_of(&list.selection.bucket)?;
                return page;
            }
        }
    }

    async fn find_in(
        &self,
        layout: &Layout,
        list: &List,
        query: &IndexQuery,
    ) -> Result<ListAnswer, FindError> {
        let state = &layout.state;
        let features = &state.features;
        let bucket = &list.selection.bucket;
        // A former index comes first, so it serves until it is removed.
        let index = features.kept_indexes(bucket).find(|index| index.name == query.index);
        let index =
            index.ok_or_else(|| FindError::NoSuchIndex(bucket.clone(), query.index.clone()))?;
        let order = list.selection.order;
        let positions = query.range_in(&index.definition).map_err(FindError::Unfit)?.clone();
        let mut range = IndexRange {
            id: index.id,
            positions,
            order,
            key_prefix: list.selection.prefix.clone(),
        };
        let subject = postcard::to_vec(&(0_u8, bucket, &range)).expect("plain data always encodes");
        let key = self.layout.token_key_of(layout);
        let now_ms = self.runtime.agreed_ms();
        if let Some(cursor) = &list.cursor
            && let Some(last) =
                Cursor::open_for(cursor, &subject, (key, state.cluster), now_ms)?.bound
        {
            range.positions = positions_after(&range.positions, &last, order);
        }
        let FoundPage { keys, counted, last, shares } = match state.features.exact(bucket) {
            Some(_) => self.exact.find(list, &index.name, range).await?,
            None => self.coordinator.find(layout, list, index, &range).await?,
        };
        let next = last.map(|last| {
            let cursor =
                Cursor { made_ms: now_ms, partition: PartitionId::new(0), bound: Some(last) };
            cursor.seal_for(&subject, key, state.cluster)
        });
        Ok(ListAnswer {
            keys,
            counted,
            is_sorted: true,
            is_stale: false,
            is_rounded: query.is_rounded_in(&index.definition),
            next,
            shares,
            freshness: ReadFreshness::default(),
        })
    }

    /// Responds to a node that works with the same cluster state.
    pub(crate) async fn answer_index(
        &self,
        at: &StateStamp,
        ask: IndexAsk,
    ) -> Result<IndexAnswer, Refusal> {
        match ask {
            IndexAsk::Rows(bucket, range, limit) => {
                self.replica.index_rows(at, &bucket, &range, limit as usize).await
            }
            IndexAsk::Builds => {
                Ok(IndexAnswer::Builds(self.own_builds(&*self.layout.serving_at(at)?)))
            }
        }
    }

    /// Fills in the states of the buckets' indexes.
    pub(crate) async fn add_index_states(&self, buckets: Vec<(&Bucket, &mut BucketView)>) {
        if buckets.iter().any(|(_, view)| !view.indexes.is_empty())
            && let Ok(builds) = self.cluster_builds().await
        {
            buckets.into_iter().for_each(|(bucket, view)| builds.fill_in(bucket, view));
        }
    }

    /// The states of this node's indexes.
    pub(crate) fn own_builds(&self, layout: &Layout) -> Vec<BuildReport> {
        [self.replica.indexes.reports(layout), self.exact.build_reports(layout)].concat()
    }

    pub(super) async fn cluster_builds(&self) -> Result<ClusterBuilds, OperationError> {
        let layout = self.layout.serving()?;
        let deadline = Instant::now() + ASK_TIMEOUT;
        let up = layout.peers.iter().filter(|peer| layout.is_up(peer));
        let answers = join_all(up.map(|peer| self.builds_of(&layout, peer, deadline))).await;
        let lacks_a_node = answers.contains(&None);
        let mut reports: BTreeMap<Bucket, Vec<BuildReport>> = BTreeMap::new();
        for report in answers.into_iter().flatten().flatten() {
            reports.entry(report.bucket.clone()).or_default().push(report);
        }
        Ok(ClusterBuilds { layout, reports, lacks_a_node })
    }

    /// Fetches a node's build reports. Empty if the node does not serve or is unreachable, because it then takes no
    /// part in this node's queries. `None` if the node is only late, or has another ring.
    async fn builds_of(
        &self,
        layout: &Arc<Layout>,
        peer: &Arc<Peer>,
        deadline: Instant,
    ) -> Option<Vec<BuildReport>> {
        let request = Request::Index(Box::new(IndexAsk::Builds));
        match self.peers.call_in_ring(layout, peer, &request, deadline).await {
            Ok(Answer::Index(answer)) => match *answer {
                IndexAnswer::Builds(reports) => Some(reports),
                _ => None,
            },
            Ok(_) => None,
            Err(failure) => {
                let is_reached = self.peers.transport.condition(&peer.address()) == Condition::Good;
                let is_late =
                    matches!(failure.outcome(), ReplicaOutcome::Timeout | ReplicaOutcome::Stale);
                (!is_reached || !is_late).then(Vec::new)
            }
        }
    }
}
