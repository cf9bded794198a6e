//! The requests of a follower to the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use http::StatusCode;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use starling_client::{Answer, Request};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::time::{Instant, timeout};

use super::FollowHistoryArgs;
use super::events::Events;
use crate::backup::history::file::{Change, KeyState};
use crate::client::{Client, json, problem, read, send};
use crate::dump::Entry;
use crate::node_clock::NodeClock;
use crate::pages::MAX_KEYS;
use starling_api::buckets::GrantView;
use starling_api::feed::DeletedKeyView;
use starling_api::keys::KeyView;
use starling_types::{Bucket, BucketPattern};

/// How long a node may take at first, and at most. The first time is short enough that a hanging node leaves no gap.
const FIRST_PATIENCE: Duration = Duration::from_secs(4);
const MOST_PATIENCE: Duration = Duration::from_secs(60);

/// A longer position is sent as a body, which nodes of 0.4.0 reject.
const LONGEST_IN_URL: usize = 2_000;

/// The fields of a bucket that are not its properties.
const VOLATILE: [&str; 4] = ["used_bytes", "group", "next_n", "last_drop"];

pub struct ClusterFacts {
    pub id: String,
    pub default_n: u8,
    pub clock: NodeClock,
}

impl ClusterFacts {
    /// Reads a response that has just arrived. Keeps `clock` unless the node's time differs from it.
    fn of(view: &Value, asked: Instant, clock: Option<NodeClock>) -> anyhow::Result<Self> {
        let time =
            view["time"].as_str().and_then(|time| OffsetDateTime::parse(time, &Rfc3339).ok());
        let time = time.context("the node does not report its time: upgrade it")?;
        let clock = clock.filter(|clock| clock.agrees_with(time, asked.elapsed()));
        Ok(Self {
            id: read(&view["cluster_id"])?,
            default_n: read(&view["replication_factor"])?,
            clock: clock.unwrap_or_else(|| NodeClock::of_response(time, asked.elapsed())),
        })
    }
}

/// Fetches a node's own view of the cluster. Nodes of 0.4.0 reject `local`, and ask the other nodes too.
async fn cluster_view(
    mut get: impl AsyncFnMut(&str) -> anyhow::Result<Answer>,
) -> anyhow::Result<Value> {
    match get("/v1/cluster?local=true").await? {
        response if response.status == StatusCode::BAD_REQUEST => json(&get("/v1/cluster").await?),
        response => json(&response),
    }
}

/// A page of changes, as the API sends it.
#[derive(Deserialize)]
pub struct FeedPage<T = Change> {
    pub changes: Vec<T>,
    pub next: String,
    pub reset: bool,
    pub caught_up: bool,
    pub revision: Option<u64>,
}

pub fn how_to_switch_on(bucket: &Bucket) -> String {
    format!("switch them on with `starling bucket set {bucket} --changes true`")
}

/// Checks the arguments against the cluster, and names the buckets that are left out.
pub async fn check_start(
    args: &FollowHistoryArgs,
    events: &Events,
) -> anyhow::Result<ClusterFacts> {
    let (client, asked) = (args.node.client()?, Instant::now());
    let cluster = ClusterFacts::of(
        &cluster_view(async |path| send(client.request("GET", path)).await).await?,
        asked,
        None,
    )?;
    let listed: BucketList = client.get("/v1/buckets").await?;
    let mut names = args.bucket.clone();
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
            true => format!("its changes are off; {}", how_to_switch_on(bucket)),
            false => "the token may not read all its keys".into(),
        };
        events.tell("left-out", Some(bucket), &format!("left out, because {why}"));
    }
    if !names.iter().any(|bucket| followed.contains_key(bucket)) {
        ensure!(args.bucket.is_empty(), "none of the named buckets can be followed");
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

/// A response of `GET /v1/buckets`.
#[derive(Deserialize)]
pub struct BucketList {
    buckets: BTreeMap<Bucket, Value>,
    grant: Option<GrantView>,
}

impl BucketList {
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

/// Asks one node until that fails, and then the next one.
pub struct NodeRotation<'a> {
    nodes: &'a [Client],
    current: usize,
    patience: Duration,
}

impl<'a> NodeRotation<'a> {
    pub const fn new(nodes: &'a [Client]) -> Self {
        Self { nodes, current: 0, patience: FIRST_PATIENCE }
    }

    pub const fn turn(&mut self) {
        self.current = (self.current + 1) % self.nodes.len();
    }

    async fn send(&mut self, request: impl FnOnce(&Client) -> Request) -> anyhow::Result<Answer> {
        let (asked, patience) = (Instant::now(), self.patience);
        let response = timeout(patience, send(request(&self.nodes[self.current]))).await;
        // A large page on a slow line needs more time.
        self.patience = (2 * asked.elapsed()).clamp(FIRST_PATIENCE, MOST_PATIENCE);
        response
            .ok()
            .with_context(|| format!("a node has not responded within {} s", patience.as_secs()))?
    }

    async fn get(&mut self, path: &str) -> anyhow::Result<Value> {
        json(&self.send(|node| node.request("GET", path)).await?)
    }

    async fn cluster(&mut self) -> anyhow::Result<Value> {
        cluster_view(async |path| self.send(|node| node.request("GET", path)).await).await
    }

    /// Fetches the cluster's facts and its buckets.
    pub async fn look(&mut self, clock: NodeClock) -> anyhow::Result<(ClusterFacts, BucketList)> {
        let asked = Instant::now();
        let cluster = ClusterFacts::of(&self.cluster().await?, asked, Some(clock))?;
        Ok((cluster, read(&self.get("/v1/buckets").await?)?))
    }

    /// Fetches a bucket's properties after a reset. Fails if the reset has come from another cluster.
    pub async fn properties(&mut self, bucket: &Bucket, cluster: &str) -> anyhow::Result<Value> {
        let view = self.get(&format!("/v1/buckets/{bucket}")).await?;
        ensure!(
            self.cluster().await?["cluster_id"] == cluster,
            "a node in --node belongs to another cluster"
        );
        properties_in(view).context("its changes are off")
    }

    /// Fetches the page after a position. Without a valid one, the page is a reset.
    pub async fn page(
        &mut self,
        bucket: &Bucket,
        mut position: Option<String>,
    ) -> anyhow::Result<FeedPage> {
        let seconds = self.patience.as_secs() - 1;
        let path = format!("/v1/changes/{bucket}?values=true&limit={MAX_KEYS}&timeout={seconds}s");
        loop {
            let since = position.as_deref().unwrap_or("beginning");
            let request = |node: &Client| match since.len() > LONGEST_IN_URL {
                true => node
                    .request("POST", &path)
                    .header("content-type", "text/plain")
                    .body(since.to_owned()),
                false => node.request("GET", &format!("{path}&since={since}")),
            };
            let response = self.send(request).await?;
            match response.header("starling-error") {
                _ if response.status.is_success() => {
                    return page_in(&response.body).context("the response can't be read");
                }
                Some("invalid-position") if position.is_some() => position = None,
                _ => bail!(problem(&response)),
            }
        }
    }
}

fn page_in(body: &[u8]) -> anyhow::Result<FeedPage> {
    let FeedPage::<&RawValue> { changes, next, reset, caught_up, revision } =
        serde_json::from_slice(body)?;
    let changes = changes.into_iter().map(change_of).collect::<anyhow::Result<_>>()?;
    Ok(FeedPage { changes, next, reset, caught_up, revision })
}

fn change_of(json: &RawValue) -> anyhow::Result<Change> {
    let DeletedKeyView { key, key64, deleted, .. } = serde_json::from_str(json.get())?;
    let key = Bytes::copy_from_slice(Entry { key, key64, ..Entry::default() }.name()?.as_bytes());
    if deleted {
        return Ok(Change { key, state: Bytes::new() });
    }
    let state = KeyState::try_from(serde_json::from_str::<KeyView>(json.get())?)?;
    Ok(Change { key, state: serde_json::to_vec(&state)?.into() })
}
