//! The requests of a follower to the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use http::StatusCode;

use serde_json::Value;
use starling_client::{Answer, Request};
use tokio::time::{Instant, timeout};

use super::FollowOptions;
use super::addresses::Addresses;
use super::clock::{MarkClock, ReportedTime};
use super::events::Events;
use crate::history::feed::{FeedPage, PageBounds, PageSize, empty_page_in, page_in, page_request};
use crate::properties::UntypedBuckets;
use starling_admin::client::{Client, Endpoints, json, problem, read, send};
use starling_admin::node_clock::NodeClock;
use starling_admin::progress::Progress;
use starling_admin::supported::read_supported;
use starling_api::buckets::GrantView;
use starling_api::checkpoints::HistoryReport;
use starling_api::cluster::{ClusterView, NodeRole, NodeState};
use starling_types::{Bucket, BucketPattern};

/// How long a node may take at first, and at most. The first time is short enough that a hanging node leaves no gap.
const FIRST_PATIENCE: Duration = Duration::from_secs(4);
const MOST_PATIENCE: Duration = Duration::from_secs(60);

/// The fields of a bucket that are not its properties.
const VOLATILE: [&str; 4] = ["used_bytes", "group", "next_n", "last_drop"];

pub(super) struct ClusterFacts {
    pub id: String,
    pub default_n: u8,
    pub clock: NodeClock,
}

impl ClusterFacts {
    /// Reads a response that has just arrived.
    pub(super) fn of(
        view: &ClusterView,
        asked: Instant,
        progress: &Progress,
    ) -> anyhow::Result<Self> {
        let clock = ReportedTime::of(view, asked)?.clock(progress);
        Ok(Self { id: view.cluster_id.clone(), default_n: view.replication_factor, clock })
    }
}

/// Whether a node reaches most members. Otherwise it may not know of the latest buckets.
fn has_majority(view: &ClusterView) -> bool {
    let members = view.nodes.iter().filter(|node| node.role == NodeRole::Member);
    2 * members.clone().filter(|node| node.state == NodeState::Down).count()
        < members.count().max(1)
}

/// Fetches a node's view of the cluster, and returns when it was asked for. The node asks the others only if its clock
/// is in doubt.
async fn cluster_view(
    mut get: impl AsyncFnMut(&str) -> anyhow::Result<Answer>,
) -> anyhow::Result<(ClusterView, Instant)> {
    let asked = Instant::now();
    let response = get("/v1/cluster?local=true").await?;
    let view = read_supported(&json(&response)?)?;
    if ReportedTime::of(&view, asked)?.agrees_with(NodeClock::local()) {
        return Ok((view, asked));
    }
    let asked = Instant::now();
    Ok((read(&json(&get("/v1/cluster").await?)?)?, asked))
}

/// Checks the arguments against the cluster, and names the buckets that are left out.
pub(super) async fn check_start(
    endpoints: &Endpoints,
    options: &FollowOptions,
    events: &Events,
) -> anyhow::Result<ClusterFacts> {
    let client = endpoints.client()?;
    let (view, asked) = cluster_view(async |path| send(client.request("GET", path)).await).await?;
    let cluster = ClusterFacts::of(&view, asked, &client.progress)?;
    let listed: UntypedBuckets = client.get("/v1/buckets").await?;
    let mut names = options.bucket.clone();
    if names.is_empty() {
        // This list needs the other nodes, and the history must not wait for them.
        let all = timeout(FIRST_PATIENCE / 2, client.get("/v1/buckets?all=true"))
            .await
            .ok()
            .and_then(Result::ok);
        names.extend(all.as_ref().unwrap_or(&listed).buckets.keys().cloned());
    }
    let followed = listed.followable();
    for bucket in names.iter().filter(|bucket| !followed.contains_key(bucket)) {
        let why = match listed.may_read(bucket) {
            true => format!(
                "its changes are off; switch them on with `starling bucket set {bucket} --changes true`"
            ),
            false => "the token may not read all its keys".into(),
        };
        events.tell("left-out", Some(bucket), &format!("left out, because {why}"));
    }
    if !names.iter().any(|bucket| followed.contains_key(bucket)) {
        ensure!(options.bucket.is_empty(), "none of the named buckets can be followed");
        events.tell(
            "waiting",
            None,
            "no bucket can be followed yet; waiting for one that has changes on",
        );
    }
    // A follower that waits for another one on its machine has these buckets too.
    events
        .metrics
        .set_buckets(names.iter().filter(|it| followed.contains_key(it)).count(), &BTreeSet::new());
    Ok(cluster)
}

impl UntypedBuckets {
    /// Whether the token may read all keys of a bucket.
    pub fn may_read(&self, bucket: &Bucket) -> bool {
        let Some(GrantView { rights, buckets, prefix }) = &self.grant else { return true };
        let has = |right| rights.iter().any(|it| it == right);
        let mut patterns = buckets.iter().filter_map(|it| it.parse::<BucketPattern>().ok());
        has("admin") || (has("read") && prefix.is_none() && patterns.any(|it| it.has(bucket)))
    }

    /// The buckets that can be followed, with their properties.
    pub fn followable(&self) -> BTreeMap<Bucket, Value> {
        let readable = self.buckets.iter().filter(|(bucket, _)| self.may_read(bucket));
        readable
            .filter_map(|(bucket, view)| Some((bucket.clone(), properties_in(view.clone())?)))
            .collect()
    }
}

/// The properties in a bucket's view. `None` if the bucket can't be followed.
fn properties_in(mut view: Value) -> Option<Value> {
    view.as_object_mut()?.retain(|name, _| !VOLATILE.contains(&name.as_str()));
    (view["changes"] == true && view["dropping"].is_null()).then_some(view)
}

pub(super) enum ClusterNews {
    Same(UntypedBuckets),
    OtherCluster(ClusterFacts),
}

/// Asks one node until that fails, and then the next one.
pub(super) struct NodeRotation<'a> {
    nodes: &'a Addresses<'a>,
    current: usize,
    patience: Duration,
}

impl<'a> NodeRotation<'a> {
    pub(super) const fn new(nodes: &'a Addresses<'a>) -> Self {
        Self { nodes, current: 0, patience: FIRST_PATIENCE }
    }

    pub(super) const fn turn(&mut self) {
        self.current += 1;
    }

    async fn send(&mut self, request: impl FnOnce(&Client) -> Request) -> anyhow::Result<Answer> {
        let asked = Instant::now();
        let patience = self.patience;
        let response = timeout(patience, send(request(&self.nodes.client(self.current)))).await;
        // A large page on a slow line needs more time.
        self.patience = (2 * asked.elapsed()).clamp(FIRST_PATIENCE, MOST_PATIENCE);
        response
            .ok()
            .with_context(|| format!("a node has not responded within {} s", patience.as_secs()))?
    }

    async fn get(&mut self, path: &str) -> anyhow::Result<Value> {
        json(&self.send(|node| node.request("GET", path)).await?)
    }

    async fn cluster(&mut self) -> anyhow::Result<(ClusterView, Instant)> {
        cluster_view(async |path| self.send(|node| node.request("GET", path)).await).await
    }

    /// Fetches the buckets of a cluster, and compares the clock with the node's.
    pub(super) async fn look(
        &mut self,
        cluster: &str,
        clock: &MarkClock,
    ) -> anyhow::Result<ClusterNews> {
        let (mut view, asked) = self.cluster().await?;
        if view.cluster_id != cluster {
            ensure!(
                self.nodes.is_given(self.current),
                "the address of a member belongs to another cluster now"
            );
            return ClusterFacts::of(&view, asked, &self.nodes.endpoints.progress)
                .map(ClusterNews::OtherCluster);
        }
        self.nodes.endpoints.locate(&mut view).await;
        self.nodes.learn(&view)?;
        ensure!(
            has_majority(&view),
            "the node reaches too few other nodes; see `starling cluster status`"
        );
        clock.compare(ReportedTime::of(&view, asked)?);
        let buckets = read(&self.get("/v1/buckets").await?)?;
        Ok(ClusterNews::Same(buckets))
    }

    /// Fetches a bucket's properties after a reset. Fails if the reset has come from another cluster.
    pub(super) async fn properties(
        &mut self,
        bucket: &Bucket,
        cluster: &str,
    ) -> anyhow::Result<Value> {
        let view = self.get(&format!("/v1/buckets/{bucket}")).await?;
        ensure!(
            self.cluster().await?.0.cluster_id == cluster,
            "a node in --node belongs to another cluster"
        );
        properties_in(view).context("its changes are off")
    }

    /// Tells the cluster how old the latest stored moments are. Returns false if the token lacks the right.
    pub(super) async fn report(&mut self, report: &HistoryReport) -> anyhow::Result<bool> {
        let response = self.send(|node| node.request("POST", "/v1/histories").json(report)).await?;
        let is_forbidden = response.status == StatusCode::FORBIDDEN;
        ensure!(response.status.is_success() || is_forbidden, problem(&response));
        Ok(!is_forbidden)
    }

    /// Fetches the page after a position. Without a valid one, the page is a reset. `None` if it needs a larger size.
    pub(super) async fn page(
        &mut self,
        bucket: &Bucket,
        mut position: Option<&str>,
        bounds: PageBounds,
    ) -> anyhow::Result<Option<FeedPage>> {
        loop {
            let since = position.unwrap_or("beginning");
            let seconds = self.patience.as_secs() - 1;
            let response =
                self.send(|node| page_request(node, bucket, since, bounds, seconds)).await?;
            if response.header("starling-error") == Some("invalid-position")
                && position.take().is_some()
            {
                continue;
            }
            ensure!(response.status.is_success(), problem(&response));
            let page = match bounds.size {
                PageSize::Usual if response.body.is_empty() => Ok(None),
                PageSize::Usual | PageSize::Large => page_in(response.body).map(Some),
                PageSize::Probe => empty_page_in(&response.body),
            };
            return page.context("the response can't be read");
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_isolated_node_has_no_majority() {
        let view = |states: [&str; 3]| crate::tests::cluster_view(&states);
        assert!(
            has_majority(&view(["up", "suspect", "down"]))
                && !has_majority(&view(["up", "down", "down"]))
        );
    }

    #[test]
    fn only_buckets_that_the_token_may_read_whole_are_followed() {
        for (right, prefix, count) in
            [("read", None, 1), ("write", None, 0), ("read", Some("a"), 0), ("admin", None, 2)]
        {
            let buckets = json!({"shop-a": {"changes": true}, "shop-b": {"changes": false}, "other": {"changes": true}});
            let listed = json!({"buckets": buckets, "grant": {"rights": [right], "buckets": ["shop-*"], "prefix": prefix}});
            assert_eq!(
                read::<UntypedBuckets>(&listed).unwrap().followable().len(),
                count,
                "{listed}"
            );
        }
    }
}
