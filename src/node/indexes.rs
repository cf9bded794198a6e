//! Indexes as clients see them: a query in either kind of bucket, and the states of builds on all nodes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::Node;
use crate::layout::{Layout, Peer};
use crate::operation::{
    BucketPatch, FindError, FoundPage, IndexQuery, List, ListAnswer, OperationError, ReadFreshness,
    TopologyError,
};
use crate::view::BucketView;
use starling_api::indexes::{IndexState, parse_indexes};
use starling_peer::Condition;
use starling_peer::messages::{
    Answer, BuildReport, IndexAnswer, IndexAsk, IndexRange, Refusal, Request,
};
use starling_protocol::cluster::{IndexChange, StateStamp};
use starling_protocol::index::{BuildState, DeclaredIndex, positions_after};
use starling_protocol::listing::Cursor;
use starling_protocol::operation::ReplicaOutcome;
use starling_types::{Bucket, INDEXES_SINCE, PartitionId};

/// The timeout for fetching the states of a node's index builds.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a request that declares indexes waits until they are built, and how often it polls their states.
const BUILD_PATIENCE: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(25);

/// The builds of all nodes, in one cluster state.
struct ClusterBuilds {
    layout: Arc<Layout>,
    reports: Vec<BuildReport>,
    /// A live, reachable node has not reported.
    lacks_a_node: bool,
}

impl ClusterBuilds {
    fn state_of(&self, bucket: &Bucket, index: &DeclaredIndex) -> IndexState {
        let is_exact = self.layout.state.features.exact(bucket).is_some();
        let states = self.reports.iter().filter_map(|report| report.state_of(index.id));
        let state =
            BuildState::of_nodes(states, is_exact).filter(|_| is_exact || !self.lacks_a_node);
        state.as_ref().map_or(IndexState::Building, IndexState::from)
    }

    fn fill_in(&self, bucket: &Bucket, view: &mut BucketView) {
        let declared = self.layout.state.features.indexes(bucket);
        for name in view.indexes.keys() {
            let index = declared.iter().find(|index| index.name == *name);
            let state = index.map_or(IndexState::Building, |index| self.state_of(bucket, index));
            view.index_states.insert(name.clone(), state);
        }
    }

    /// Whether a member of an exact bucket still has an index that was dropped. That index may still refuse writes.
    fn has_dropped_index(&self, bucket: &Bucket) -> bool {
        let declared = self.layout.state.features.indexes(bucket);
        let reports = self.reports.iter().filter(|report| report.bucket == *bucket);
        reports
            .flat_map(|report| &report.indexes)
            .any(|(id, _)| declared.iter().all(|it| it.id != *id))
    }
}

impl Node {
    /// One page of a query. Restarts the page if the cluster state changes.
    pub(super) async fn find(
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
        let (state, bucket, order) = (&layout.state, &list.selection.bucket, list.selection.order);
        if state.features.level() < INDEXES_SINCE {
            return Err(OperationError::LevelTooLow("a bucket can have indexes".into()).into());
        }
        let index = state.features.indexes(bucket).iter().find(|index| index.name == query.index);
        let index =
            index.ok_or_else(|| FindError::NoSuchIndex(bucket.clone(), query.index.clone()))?;
        let positions = query.range_in(&index.definition).map_err(FindError::Unfit)?.clone();
        let mut range = IndexRange {
            id: index.id,
            positions,
            order,
            key_prefix: list.selection.prefix.clone(),
        };
        let subject =
            postcard::to_stdvec(&(0_u8, bucket, &range)).expect("plain data always encodes");
        let (key, now_ms) = (self.layout.token_key_of(layout), self.runtime.clock.wall_ms());
        if let Some(cursor) = &list.cursor
            && let Some(last) =
                Cursor::open_for(cursor, &subject, (key, state.cluster), now_ms)?.bound
        {
            range.positions = positions_after(&range.positions, &last, order);
        }
        let FoundPage { keys, last, shares } = match state.features.exact(bucket) {
            Some(_) => self.exact.find(list, &index.name, range).await?,
            None => self.coordinator.find(layout, list, index, &range).await?,
        };
        let next = last.map(|last| {
            let cursor =
                Cursor { made_ms: now_ms, partition: PartitionId::new(0), bound: Some(last) };
            cursor.seal_for(&subject, key, (state.cluster, state.features.level()))
        });
        Ok(ListAnswer {
            keys,
            is_sorted: true,
            is_stale: false,
            is_rounded: query.is_rounded_in(&index.definition),
            next,
            shares,
            freshness: ReadFreshness::default(),
        })
    }

    /// Responds to a node that works with the same cluster state.
    pub(super) async fn answer_index(
        &self,
        at: &StateStamp,
        ask: IndexAsk,
    ) -> Result<IndexAnswer, Refusal> {
        match ask {
            IndexAsk::Rows(bucket, range, limit) => {
                self.replica.index_rows(at, &bucket, &range, limit as usize).await
            }
            IndexAsk::Builds => {
                Ok(IndexAnswer::Builds(self.overview.own_builds(&*self.layout.serving_at(at)?)))
            }
        }
    }

    /// Fills in the states of the buckets' indexes.
    pub(super) async fn add_index_states(&self, buckets: Vec<(&Bucket, &mut BucketView)>) {
        if buckets.iter().any(|(_, view)| !view.indexes.is_empty())
            && let Ok(builds) = self.cluster_builds().await
        {
            buckets.into_iter().for_each(|(bucket, view)| builds.fill_in(bucket, view));
        }
    }

    /// Changes a bucket's properties; `None` resets all to their defaults. With `is_whole`, the patch's indexes, if
    /// given, replace all existing ones. Waits a few seconds for new indexes to be built. The returned flag is true if
    /// work continues in the background.
    pub(super) async fn edit_bucket(
        &self,
        bucket: Bucket,
        patch: Option<BucketPatch>,
        is_whole: bool,
    ) -> Result<(BucketView, bool), TopologyError> {
        let until = Instant::now() + BUILD_PATIENCE;
        let mut change = match patch.as_ref().map(|patch| &patch.indexes) {
            Some(Some(indexes)) => {
                parse_indexes(indexes, is_whole).map_err(TopologyError::Wrong)?
            }
            Some(None) => IndexChange::default(),
            None => IndexChange { drops_others: true, ..IndexChange::default() },
        };
        let layout = self.layout.serving()?;
        let before = layout.state.features.indexes(&bucket);
        if before.iter().any(|it| it.definition.is_unique() && change.named.contains_key(&it.name))
        {
            let builds = self.cluster_builds().await?;
            let failed =
                before.iter().filter(|it| builds.state_of(&bucket, it) == IndexState::Failed);
            change.failed = failed.map(|index| index.id).collect();
        }
        let sites = self.sharing.check_list(&bucket, patch.as_ref()).await?;
        let (mut view, moves) = self
            .cluster
            .topology
            .edit_bucket(bucket.clone(), patch, &change, sites.as_ref())
            .await?;
        view.used_bytes = self.bucket_view(&bucket).ok().and_then(|it| it.used_bytes);
        if before.is_empty() && view.indexes.is_empty() {
            return Ok((view, moves));
        }
        loop {
            let builds = self.cluster_builds().await?;
            builds.fill_in(&bucket, &mut view);
            let is_building = |name| view.index_states.get(name) == Some(&IndexState::Building);
            let goes_on = change.named.keys().any(is_building);
            if !(goes_on || builds.has_dropped_index(&bucket)) || Instant::now() >= until {
                return Ok((view, moves || goes_on));
            }
            sleep(LOOK_EVERY).await;
        }
    }

    async fn cluster_builds(&self) -> Result<ClusterBuilds, OperationError> {
        let (layout, deadline) = (self.layout.serving()?, Instant::now() + ASK_TIMEOUT);
        let up = layout.peers.iter().filter(|peer| layout.is_up(peer));
        let answers = join_all(up.map(|peer| self.builds_of(&layout, peer, deadline))).await;
        let lacks_a_node = answers.contains(&None);
        Ok(ClusterBuilds {
            layout,
            reports: answers.into_iter().flatten().flatten().collect(),
            lacks_a_node,
        })
    }

    /// Fetches a node's build reports. Empty if the node does not serve or is unreachable, because it then takes no
    /// part in this node's queries. `None` if the node is only late, or in another cluster state.
    async fn builds_of(
        &self,
        layout: &Layout,
        peer: &Arc<Peer>,
        deadline: Instant,
    ) -> Option<Vec<BuildReport>> {
        let request = Request::Index(Box::new(IndexAsk::Builds));
        match self.peers.call(&layout.stamp, peer, request, deadline, None).await {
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
