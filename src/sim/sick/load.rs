//! An open load: each request begins at its time, however many still wait. No request is repeated.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::HANDOVER;
use crate::evidence::Violation;
use crate::exact::Stage;
use crate::world::node_number;
use starling_node::Node;
use starling_node::operation::{BucketPatch, Condition, OperationError, Service, Write, WriteKind};
use starling_protocol::causality::{Content, Intent, Shown, Value};
use starling_types::{Bucket, Level, RequestId};

const REQUEST_EVERY: Duration = Duration::from_millis(10);
const RACE_EVERY: Duration = Duration::from_millis(40);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    Get,
    BusyGet,
    Put,
    BusyPut,
    /// With an `Idempotency-Key`.
    NamedPut,
    BusyNamedPut,
    BusyIncrement,
    Create,
    ExactPut,
    /// Needs the sick node, and must not delay the key's other writes.
    BusyPutAtAll,
}

impl RequestKind {
    const ALL: [Self; 10] = [
        Self::Get,
        Self::BusyGet,
        Self::Put,
        Self::BusyPut,
        Self::NamedPut,
        Self::BusyNamedPut,
        Self::BusyIncrement,
        Self::Create,
        Self::ExactPut,
        Self::BusyPutAtAll,
    ];

    pub(super) const fn is_write(self) -> bool {
        !matches!(self, Self::Get | Self::BusyGet)
    }
}

pub(super) struct TimedRequest {
    pub kind: RequestKind,
    pub node: usize,
    pub begun: Instant,
    pub took: Duration,
    pub error: Option<OperationError>,
    /// A plain write through a node that may have no copy. Such a node forwards it without a probe.
    pub may_be_unprobed: bool,
}

/// The sick node is the first replica of the busy keys, and leads the exact bucket.
pub(super) struct OpenLoad {
    exact: Stage,
    ordinary: Stage,
    documents: Stage,
    sick: usize,
    healthy: Vec<usize>,
    busy: String,
    busy_named: String,
    counter: String,
}

/// The keys of a bucket whose first replica is this node.
fn keys_of(stage: &Stage, node: usize, prefix: &str) -> impl Iterator<Item = String> {
    let state = stage.state();
    (0..).map(move |number| format!("{prefix}-{number}")).filter(move |key| {
        let vnode = state.vnode_of(&stage.write_of(key, "").mutation.path);
        let table = state.table(vnode.table).expect("it is in use");
        table.replicas(vnode.partition).next().map(node_number) == Some(node)
    })
}

impl OpenLoad {
    pub(super) async fn prepare(exact: &Stage, sick: usize) -> Result<Arc<Self>, Violation> {
        let ordinary = exact.ordinary();
        let documents = Stage { bucket: Bucket::new("documents").expect("valid"), ..exact.clone() };
        let patch = BucketPatch { documents: Some(Some(true)), ..BucketPatch::default() };
        let set =
            async move |node: Arc<Node>, bucket| node.patch_bucket(bucket, patch).await.is_ok();
        documents.operate("makes a document bucket", set).await?;
        let key = |stage, prefix| keys_of(stage, sick, prefix).next().expect("they never end");
        Ok(Arc::new(Self {
            busy: key(&ordinary, "busy"),
            busy_named: key(&ordinary, "named"),
            counter: key(&documents, "counter"),
            healthy: exact.others(&[sick]),
            exact: exact.clone(),
            ordinary,
            documents,
            sick,
        }))
    }

    /// Sends all kinds of request through the healthy nodes. The level `all` is used only from `all_from` on.
    pub(super) async fn send_until(
        self: &Arc<Self>,
        end: Instant,
        all_from: Instant,
        seed: u64,
    ) -> Vec<TimedRequest> {
        let mut random = StdRng::seed_from_u64(seed);
        let mut sent = Vec::new();
        while Instant::now() < end {
            let kind = RequestKind::ALL[random.random_range(0..RequestKind::ALL.len())];
            if kind == RequestKind::BusyPutAtAll && Instant::now() < all_from {
                continue;
            }
            let node = self.healthy[random.random_range(0..self.healthy.len())];
            let name = random.random();
            let load = Arc::clone(self);
            sent.push(tokio::spawn(async move {
                let begun = Instant::now();
                let error = load.send(kind, node, name).await.err();
                let is_plain = matches!(kind, RequestKind::Put | RequestKind::BusyPut);
                let may_be_unprobed = is_plain && load.healthy.len() > 2;
                TimedRequest { kind, node, begun, took: begun.elapsed(), error, may_be_unprobed }
            }));
            sleep(REQUEST_EVERY).await;
        }
        join_all(sent).await.into_iter().flatten().collect()
    }

    async fn send(&self, kind: RequestKind, node: usize, name: u128) -> Result<(), OperationError> {
        let fresh = format!("{name:x}");
        let get = |key| self.ordinary.get(node, key, Level::Quorum);
        let put = |key| self.ordinary.write_of(key, &fresh);
        let intent = Some(Intent { key: name, request: 1 });
        let write = match kind {
            RequestKind::Get => return get(&fresh).await.map(drop),
            RequestKind::BusyGet => return get(&self.busy).await.map(drop),
            RequestKind::Put => put(&fresh),
            RequestKind::BusyPut => put(&self.busy),
            RequestKind::NamedPut => Write { intent, ..put(&fresh) },
            RequestKind::BusyNamedPut => Write { intent, ..put(&self.busy_named) },
            RequestKind::Create => self.creation(&fresh),
            RequestKind::ExactPut => self.exact.write_of(&fresh, &fresh),
            RequestKind::BusyPutAtAll => {
                let mut write = put(&self.busy);
                write.terms.level = Some(Level::All);
                write
            }
            RequestKind::BusyIncrement => {
                let mut write = self.documents.write_of(&self.counter, "");
                let body = r#"{"increment": {"/n": 1}}"#.into();
                write.mutation.content = Content::Value(Value { body, ..Value::default() });
                Write { kind: WriteKind::Edit, intent, ..write }
            }
        };
        self.write(node, write, name).await
    }

    fn creation(&self, key: &str) -> Write {
        let mut write = self.ordinary.write_of(key, "new");
        write.mutation.conditions.push(Condition::NothingLive);
        write
    }

    async fn write(&self, node: usize, mut write: Write, name: u128) -> Result<(), OperationError> {
        write.terms.request_id = RequestId::from_random(name);
        let written = self.ordinary.through(node, async |node, _| node.write(write).await).await;
        written.ok_or_else(|| OperationError::NotReady("the node is dead".into()))?.map(drop)
    }

    /// Lets the sick node and two healthy ones race to create keys of the sick node. Returns the keys with two winners.
    pub(super) async fn race_until(self: &Arc<Self>, end: Instant, seed: u64) -> Vec<String> {
        let mut random = StdRng::seed_from_u64(seed);
        let mut races = Vec::new();
        for key in keys_of(&self.ordinary, self.sick, "race").take_while(|_| Instant::now() < end) {
            // The sick node's write may be minted long after it began.
            let spread_ms = if random.random_bool(0.5) { 5 } else { 200 };
            let mut healthy = || self.healthy[random.random_range(0..self.healthy.len())];
            let racers = [self.sick, healthy(), healthy()].map(|node| {
                let after = Duration::from_millis(
                    random.random_range(0..if node == self.sick { 5 } else { spread_ms }),
                );
                let name = random.random();
                let write = self.creation(&key);
                let load = Arc::clone(self);
                tokio::spawn(async move {
                    sleep(after).await;
                    load.write(node, write, name).await.is_ok()
                })
            });
            races.push((key, racers));
            sleep(RACE_EVERY).await;
        }
        let mut disputed = Vec::new();
        for (key, racers) in races {
            if join_all(racers).await.into_iter().flatten().filter(|has_won| *has_won).count() > 1 {
                disputed.push(key);
            }
        }
        disputed
    }

    /// Checks that no increment was lost or done twice on its way to another minter.
    pub(super) async fn check_counter(&self, requests: &[TimedRequest]) -> Result<(), Violation> {
        let increments = requests.iter().filter(|it| it.kind == RequestKind::BusyIncrement);
        let acknowledged = increments.clone().filter(|it| it.error.is_none()).count();
        let possible = acknowledged as u64..=increments.count() as u64;
        let read = self.documents.get(self.healthy[0], &self.counter, Level::Quorum).await;
        let count = read.ok().and_then(|read| {
            let Shown::One(version) = read.shown else { return None };
            serde_json::from_slice::<serde_json::Value>(&version.value()?.body).ok()?["n"].as_u64()
        });
        if count.is_some_and(|count| possible.contains(&count)) {
            return Ok(());
        }
        Err(Violation::new(HANDOVER, format!("the counter is {count:?}, not in {possible:?}")))
    }
}
