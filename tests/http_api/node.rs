//! A scripted node: returns prepared responses, and records the requests.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use starling_api::buckets::BucketContents;
use starling_api::cluster::LimitsView;
use starling_api::log::LogView;
use starling_api::sites::SitesView;
use starling_http::{HttpLimits, Load, Observer, Origins, listen, serve};
use starling_node::memory::Memory;
use starling_node::operation::{
    Acks, Atomic, AtomicAnswer, BucketChange, BucketPatch, Caller, CallerError, ChangeRequest,
    ClusterPatch, EtagSet, ExactFailure, FindError, Follow, FollowError, Follower, Get, GetAnswer,
    IndexQuery, KeyWatch, LimitsPatch, List, ListAnswer, ListError, MadeToken, NewToken,
    OperationError, Proof, Reached, RecoverRequest, ReplicaOutcome, ReplicaReport,
    ReplicationRequest, ReplicationResponse, Service, SiteError, SiteOrder, TokenFailure,
    TopologyError, Tracer, Write, WriteAnswer, WriteKind,
};
use starling_node::view::{
    BalanceView, BucketView, ClusterView, ExplainReplica, ExplainVersion, ExplainView, GroupView,
    HintsView, LevelView, NodeRole, NodeState, NodeView, PairView, PartitionView, PlanView,
    Readiness, RepairView, RingView, TaskState, TaskView, TasksView,
};
use starling_protocol::causality::{
    Content, Context, Dot, Modified, Resolve, Session, Shown, Text, Value, Version,
};
use starling_protocol::cluster::{Invited, TokenEntry, TokenError};
use starling_types::{
    ActorId, AuthMode, Bucket, Epoch, HlcStamp, InvitationId, Key, KeyPath, Limits, NodeId,
    RequestId, Serial, SiteName, TokenId,
};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::client::{Client, head};

pub(crate) const SET: &str = "000000000000000000000000000000ab";
pub(crate) const VERSION_1: &str = "0000000000000001-1";
pub(crate) const VERSION_2: &str = "0000000000000002-1";
pub(crate) const ACKS: Acks = Acks { got: 2, required: 2, n: 3 };

pub(crate) const UNSCRIPTED: &str = "the scripted node has no response to this call";

type BoxFuture<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;

fn unscripted<'a, T: Send + 'a>() -> BoxFuture<'a, Result<T, TopologyError>> {
    Box::pin(std::future::ready(Err(TopologyError::Wrong(UNSCRIPTED.into()))))
}

/// The scripted outcome of one operation.
pub(crate) enum Step {
    Found(Shown, usize),
    /// One value with this ETag.
    FoundSet(EtagSet),
    Wrote(WriteAnswer),
    Fails(OperationError),
    Panics,
    /// Blocks until `go_on` is notified.
    Waits,
}

pub(crate) struct Script {
    pub memory: Memory,
    steps: Mutex<VecDeque<Step>>,
    pub gets: Mutex<Vec<Get>>,
    pub writes: Mutex<Vec<Write>>,
    lists: Mutex<Vec<List>>,
    /// The results of the next lists, each with its delay.
    pages: Mutex<VecDeque<(Duration, Result<ListAnswer, ListError>)>>,
    pub not_ready: Mutex<Option<String>>,
    /// Otherwise a touch at the minter is refused, as without a quorum, and takes no step.
    pub takes_touches: Mutex<bool>,
    pub go_on: Notify,
    pub waiting: Notify,
    ids: AtomicU64,
    pub open: AtomicI64,
    pub refused: AtomicU64,
    /// How many partitions the ring shows.
    pub partitions: AtomicU32,
    pub changes: Mutex<Vec<ChangeRequest>>,
    /// The error for the next request to change the ring.
    pub refused_change: Mutex<Option<TopologyError>>,
    pub finished: Mutex<Vec<(&'static str, String, String)>>,
    pub auth: Mutex<AuthMode>,
    /// The limits of every bucket.
    pub bucket_limits: Mutex<Limits>,
    /// The number of authentications that still succeed. After that, all tokens count as revoked.
    pub proofs: AtomicU64,
    /// The number of unauthorized requests that were served anyway.
    pub served_strangers: AtomicU64,
}

pub(crate) fn dot(actor: u64) -> Dot {
    Dot::new(ActorId::new(actor), 1).expect("in range")
}

pub(crate) fn value(body: impl Into<bytes::Bytes>) -> Value {
    Value { body: body.into(), ..Value::default() }
}

/// Written at 1994-11-06T08:49:37.042Z.
pub(crate) fn version(actor: u64, content: Content) -> Version {
    Version::new(dot(actor), HlcStamp::new(784_111_777_042, 0), content)
}

pub(crate) fn one(body: impl Into<bytes::Bytes>) -> Step {
    Step::Found(Shown::One(version(1, Content::Value(value(body)))), 1)
}

pub(crate) fn siblings(body: &'static [u8]) -> Step {
    Step::Found(Shown::Siblings(siblings_of(body)), 2)
}

/// A JPEG with metadata, and a tombstone.
pub(crate) fn siblings_of(body: &'static [u8]) -> Vec<Version> {
    let full = Value {
        content_type: Some(Text::from("image/jpeg")),
        content_encoding: Some(Text::from("gzip")),
        meta: vec![(Text::from("colour"), Text::from("ros\u{e9}"))],
        body: bytes::Bytes::from_static(body),
    };
    vec![version(1, Content::Value(full)), version(2, Content::Tombstone)]
}

pub(crate) fn wrote() -> Step {
    Step::Wrote(WriteAnswer {
        version: dot(1),
        siblings: 1,
        set: Some(EtagSet(0xab)),
        context: "the-new-context-token".into(),
        acks: ACKS,
        epoch: Epoch::new(7),
        is_replay: false,
        expires_ms: None,
        revision: None,
        counters: <_>::default(),
        session: None,
        unused_bound: None,
    })
}

/// Two replicas answered, as [`ACKS`] says.
pub(crate) fn answered() -> Reached {
    Reached { acks: ACKS, ..reached() }
}

pub(crate) fn reached() -> Reached {
    let report =
        |node: &str, outcome| ReplicaReport { node: NodeId::new(node).expect("valid"), outcome };
    Reached {
        acks: Acks { got: 1, required: 2, n: 3 },
        replicas: vec![
            report("a", ReplicaOutcome::Ok),
            report("b", ReplicaOutcome::Timeout),
            report("c", ReplicaOutcome::DiskFull),
        ],
    }
}

impl Script {
    fn with(memory: Memory) -> Self {
        Self {
            memory,
            steps: Mutex::default(),
            gets: Mutex::default(),
            writes: Mutex::default(),
            lists: Mutex::default(),
            pages: Mutex::default(),
            not_ready: Mutex::default(),
            takes_touches: Mutex::default(),
            go_on: Notify::new(),
            waiting: Notify::new(),
            ids: AtomicU64::new(0),
            open: AtomicI64::new(0),
            refused: AtomicU64::new(0),
            partitions: AtomicU32::new(1),
            changes: Mutex::default(),
            refused_change: Mutex::default(),
            finished: Mutex::default(),
            auth: Mutex::default(),
            bucket_limits: Mutex::default(),
            proofs: AtomicU64::new(u64::MAX),
            served_strangers: AtomicU64::new(0),
        }
    }

    pub(crate) fn then(&self, step: Step) {
        self.steps.lock().expect("no panic").push_back(step);
    }

    fn next(&self) -> Step {
        self.steps.lock().expect("no panic").pop_front().unwrap_or_else(|| one("default"))
    }

    pub(crate) fn last_write(&self) -> Write {
        self.writes.lock().expect("no panic").last().expect("a write").clone()
    }

    pub(crate) fn last_get(&self) -> Get {
        self.gets.lock().expect("no panic").last().expect("a read").clone()
    }

    pub(crate) fn then_list(&self, answer: Result<ListAnswer, ListError>) {
        self.pages.lock().expect("no panic").push_back((Duration::ZERO, answer));
    }

    pub(crate) fn then_list_after(&self, wait: Duration, answer: ListAnswer) {
        self.pages.lock().expect("no panic").push_back((wait, Ok(answer)));
    }

    pub(crate) fn last_list(&self) -> List {
        self.lists.lock().expect("no panic").last().expect("a list").clone()
    }

    async fn wait(&self) {
        self.waiting.notify_one();
        self.go_on.notified().await;
    }
}

fn found(shown: Shown, siblings: usize) -> GetAnswer {
    let context = "a-context-token-made-up".into();
    let set = EtagSet(0xab);
    GetAnswer {
        expires_ms: expiry_of(&shown),
        modified: modified(&shown),
        shown,
        left_out_bytes: None,
        has_rivals: false,
        siblings,
        set,
        context,
        reached: answered(),
        epoch: Epoch::new(7),
        share: None,
        exact: None,
        freshness: <_>::default(),
    }
}

/// The `Last-Modified` date of the latest version, as seen one second after its write.
fn modified(shown: &Shown) -> Option<Modified> {
    let newest = versions_of(shown).iter().max_by_key(|version| version.stamp())?;
    Some(newest.head().modified(newest.stamp().wall_ms() + 1_000))
}

fn versions_of(shown: &Shown) -> &[Version] {
    match shown {
        Shown::Nothing { .. } => &[],
        Shown::One(version) => std::slice::from_ref(version),
        Shown::Siblings(versions) => versions,
    }
}

/// The latest expiry of a key whose values all expire.
fn expiry_of(shown: &Shown) -> Option<u64> {
    let values = versions_of(shown).iter().filter(|version| !version.is_tombstone());
    let expiries: Option<Vec<u64>> = values.map(Version::expires_ms).collect();
    expiries?.into_iter().max()
}

/// Strips the body, as a node does for a HEAD.
fn without_body(mut answer: GetAnswer) -> GetAnswer {
    if let Shown::One(whole) = &answer.shown
        && let Some(value) = whole.value()
    {
        answer.left_out_bytes = Some(value.body.len() as u64);
        let bare = Content::Value(Value { body: Vec::new().into(), ..value.clone() });
        answer.shown = Shown::One(Version::new(whole.dot(), whole.stamp(), bare));
    }
    answer
}

impl Service for Script {
    fn invite(
        &self,
        _: InvitationId,
        _: NodeId,
        _: [u8; 32],
    ) -> BoxFuture<'_, Result<u64, TopologyError>> {
        Box::pin(async { Err(TopologyError::NoMajority("no other node is up".into())) })
    }

    fn redeem(&self, _: InvitationId, _: [u8; 32]) -> BoxFuture<'_, Result<(), TopologyError>> {
        Box::pin(async { Err(TopologyError::NoMajority("no other node is up".into())) })
    }

    fn revoke(&self, _: Serial, _: Option<u64>) -> BoxFuture<'_, Result<(), TopologyError>> {
        Box::pin(async { Err(TopologyError::NoMajority("no other node is up".into())) })
    }

    fn get(&self, get: Get) -> BoxFuture<'_, Result<GetAnswer, OperationError>> {
        let with_bodies = get.with_bodies;
        self.gets.lock().expect("no panic").push(get);
        Box::pin(async move {
            match self.next() {
                Step::FoundSet(set) => Ok(GetAnswer {
                    set,
                    ..found(Shown::One(version(1, Content::Value(value("v")))), 1)
                }),
                Step::Found(shown, siblings) if with_bodies => Ok(found(shown, siblings)),
                Step::Found(shown, siblings) => Ok(without_body(found(shown, siblings))),
                Step::Fails(error) => Err(error),
                Step::Panics => panic!("as told"),
                Step::Waits => {
                    self.wait().await;
                    Ok(found(Shown::One(version(1, Content::Value(value("late")))), 1))
                }
                Step::Wrote(_) => panic!("a read met a write's answer"),
            }
        })
    }

    fn write(&self, write: Write) -> BoxFuture<'_, Result<WriteAnswer, OperationError>> {
        if write.kind == WriteKind::Touch && !*self.takes_touches.lock().expect("no panic") {
            return Box::pin(async { Err(OperationError::Level("it needs a quorum".into())) });
        }
        self.writes.lock().expect("no panic").push(write);
        Box::pin(async {
            match self.next() {
                Step::Fails(error) => Err(error),
                Step::Panics => panic!("as told"),
                Step::Wrote(wrote) => Ok(wrote),
                _ => match wrote() {
                    Step::Wrote(wrote) => Ok(wrote),
                    _ => unreachable!("it is one"),
                },
            }
        })
    }

    fn list(&self, list: List) -> BoxFuture<'_, Result<ListAnswer, ListError>> {
        self.lists.lock().expect("no panic").push(list);
        let next = self.pages.lock().expect("no panic").pop_front();
        Box::pin(async move {
            let (wait, answer) = next.unwrap_or((Duration::ZERO, Ok(ListAnswer::default())));
            tokio::time::sleep(wait).await;
            answer
        })
    }

    fn open_context(&self, token: &str, _: &KeyPath) -> Result<Context, TokenFailure> {
        match token {
            "a-good-context-token" | "a-context-token-made-up" => Ok(Context::default()),
            "a-token-before-this-node-serves" => {
                Err(OperationError::NotReady("the node is starting".into()).into())
            }
            _ => Err(TokenFailure::Invalid("the token is not one of this cluster's".into())),
        }
    }

    fn explain(
        &self,
        _: KeyPath,
        _: Instant,
    ) -> BoxFuture<'_, Result<ExplainView, OperationError>> {
        let version = ExplainVersion {
            version: VERSION_1.into(),
            deleted: false,
            bytes: 3,
            modified: "1994-11-06T08:49:37.042Z".into(),
        };
        let replica = ExplainReplica {
            node: NodeId::new("a").expect("valid"),
            reachable: true,
            incomplete: false,
            versions: Some(vec![version]),
            leaf_hash: None,
            hints: 0,
        };
        let token = "00000000000000ff".into();
        let view = ExplainView { token, partition: 5, n: 3, replicas: vec![replica] };
        Box::pin(async { Ok(view) })
    }

    fn cluster(&self) -> Result<ClusterView, OperationError> {
        if let Some(why) = &*self.not_ready.lock().expect("no panic") {
            return Err(OperationError::NotReady(why.clone()));
        }
        let node = |id: &str| NodeView {
            id: NodeId::new(id).expect("valid"),
            zone: "default".into(),
            http: None,
            peer: "127.0.0.1:1".into(),
            weight: 1.0,
            state: NodeState::Up,
            role: NodeRole::Member,
            vnodes: 1,
            software: None,
            since: None,
            may_stop: true,
            stop_waits_while: None,
            tls: None,
            starting: false,
            auth: None,
            status: None,
        };
        Ok(ClusterView {
            cluster_id: "00".into(),
            recovery: 0,
            history: None,
            epoch: 7,
            layout_version: 1,
            replication_factor: 3,
            partitions: self.partitions.load(Ordering::Relaxed).max(1_024),
            this_node: NodeId::new("a").expect("valid"),
            nodes: vec![node("a"), node("b"), node("c")],
            transition: None,
            under_replicated: 0,
            feature_level: 1,
            upgrade: None,
            verdict: None,
            copies: None,
            bucket_copies: Vec::new(),
            limits: LimitsView {
                max_value_bytes: 1 << 20,
                max_siblings: 100,
                max_siblings_bytes: 1 << 24,
            },
            declared_only: false,
            finished_drops: 0,
            last_backup: None,
            time: "2026-01-01T00:00:00Z".into(),
        })
    }

    fn ring(&self, n: Option<u8>, next: bool) -> Result<Option<RingView>, OperationError> {
        let partition = |id| PartitionView {
            id,
            start: "0000000000000000".into(),
            end: "003fffffffffffff".into(),
            replicas: vec![NodeId::new("a").expect("valid")],
        };
        let partitions = (0..self.partitions.load(Ordering::Relaxed)).map(partition).collect();
        let view = RingView { layout_version: 1 + u64::from(next), partitions };
        Ok(matches!(n, None | Some(3)).then_some(view))
    }

    fn bucket(&self, _: &Bucket) -> Result<BucketView, OperationError> {
        Ok(BucketView {
            n: 3,
            r: LevelView::Name("quorum".into()),
            w: LevelView::Count(2),
            resolve: Resolve::Siblings,
            sites: <_>::default(),
            sloppy: false,
            changes: false,
            ttl: None,
            group_by: None,
            exact: false,
            documents: false,
            group: None,
            declared: false,
            indexes: <_>::default(),
            index_states: <_>::default(),
            former_indexes: <_>::default(),
            index_failures: <_>::default(),
            dropping: None,
            last_drop: None,
            next_n: None,
            hint: None,
            limits: <_>::default(),
            used_bytes: None,
        })
    }

    fn repair(&self) -> Result<RepairView, OperationError> {
        let node = NodeId::new("node-2").expect("valid");
        let hints = HintsView { target: "node-2".into(), count: 1, bytes: 10, oldest_seconds: 2 };
        let pair = PairView {
            node,
            vnodes: 1_024,
            oldest_proof_seconds: 1.5,
            records_repaired: 7,
            bytes_moved: 70,
        };
        let hints = vec![hints];
        let pairs = vec![pair];
        Ok(RepairView { debt_seconds: 1.5, hints, pairs, nodes: Vec::new() })
    }

    fn tasks(&self) -> TasksView {
        let task = |name, state, detail: Option<&str>| {
            let detail = detail.map(str::to_owned);
            TaskView { name, state, since_seconds: 2.5, detail }
        };
        TasksView {
            node: NodeId::new("node-1").expect("valid"),
            tasks: vec![
                task("handoff", TaskState::Waiting, Some("node-2")),
                task("scrubbing", TaskState::Idle, None),
            ],
        }
    }

    fn begin_repair(&self, accept_loss: bool) -> BoxFuture<'_, Result<u64, OperationError>> {
        Box::pin(std::future::ready(Ok(if accept_loss { 3 } else { 0 })))
    }

    fn plan(&self, request: ChangeRequest) -> BoxFuture<'_, Result<PlanView, TopologyError>> {
        self.changes.lock().expect("no panic").push(request);
        let refused = self.refused_change.lock().expect("no panic").take();
        let balance = BalanceView { before: 1.25, after: 1.0 };
        let moves = Vec::new();
        let violations = vec!["4 nodes vote".into()];
        let view = PlanView {
            epoch: 7,
            moves,
            balance,
            violations,
            eta_seconds: 9,
            min_rate_eta_seconds: Some(90),
        };
        Box::pin(std::future::ready(refused.map_or(Ok(view), Err)))
    }

    fn apply(&self, request: ChangeRequest) -> BoxFuture<'_, Result<PlanView, TopologyError>> {
        self.plan(request)
    }

    fn abort(&self) -> BoxFuture<'_, Result<(), TopologyError>> {
        let refused = self.refused_change.lock().expect("no panic").take();
        Box::pin(std::future::ready(refused.map_or(Ok(()), Err)))
    }

    fn recover(&self, _: RecoverRequest) -> BoxFuture<'_, Result<(), TopologyError>> {
        self.abort()
    }

    fn change_bucket(
        &self,
        bucket: Bucket,
        change: Option<BucketChange>,
    ) -> BoxFuture<'_, Result<(BucketView, bool), TopologyError>> {
        let n = change.and_then(|change| change.n).unwrap_or(3);
        let view = BucketView { n, ..self.bucket(&bucket).expect("it serves") };
        Box::pin(std::future::ready(Ok((view, n != 3))))
    }

    fn patch_bucket(
        &self,
        bucket: Bucket,
        patch: BucketPatch,
    ) -> BoxFuture<'_, Result<(BucketView, bool), TopologyError>> {
        let n = patch.n.flatten().unwrap_or(3);
        let view = BucketView { n, ..self.bucket(&bucket).expect("it serves") };
        Box::pin(std::future::ready(Ok((view, n != 3))))
    }

    fn buckets(&self) -> Result<Vec<(Bucket, BucketView)>, OperationError> {
        let bucket = Bucket::new("named").expect("valid");
        Ok(vec![(bucket.clone(), self.bucket(&bucket)?)])
    }

    fn has_limited_buckets(&self) -> bool {
        !self.bucket_limits.lock().expect("no panic").is_empty()
    }

    fn used_bytes(&self, _: &Bucket) -> Option<u64> {
        Some(1_000)
    }

    fn limits_of(&self, _: &Bucket) -> Limits {
        *self.bucket_limits.lock().expect("no panic")
    }

    fn auth(&self) -> AuthMode {
        *self.auth.lock().expect("no panic")
    }

    fn identify(&self, proof: Proof<'_>) -> Result<Caller, CallerError> {
        match self.proofs.fetch_sub(1, Ordering::Relaxed) {
            0 => Err(CallerError::Nobody),
            _ => crate::access::identify(proof),
        }
    }

    fn memory(&self) -> &Memory {
        &self.memory
    }

    fn readiness(&self) -> Readiness {
        let why = self.not_ready.lock().expect("no panic").clone();
        why.map_or(Readiness::Ready, Readiness::NotReady)
    }

    fn epoch(&self) -> Epoch {
        Epoch::new(7)
    }

    fn new_request_id(&self) -> RequestId {
        RequestId::from_random(self.ids.fetch_add(1, Ordering::Relaxed).into())
    }

    fn wall_ms(&self) -> u64 {
        784_111_777_042
    }

    fn get_all(&self, gets: Vec<Get>) -> BoxFuture<'_, Vec<Result<GetAnswer, OperationError>>> {
        Box::pin(join_all(gets.into_iter().map(|get| self.get(get))))
    }

    fn write_all(
        &self,
        writes: Vec<Write>,
    ) -> BoxFuture<'_, Vec<Result<WriteAnswer, OperationError>>> {
        Box::pin(join_all(writes.into_iter().map(|write| self.write(write))))
    }

    fn atomic(&self, atomic: Atomic) -> BoxFuture<'_, Result<AtomicAnswer, OperationError>> {
        Box::pin(std::future::ready(Err(ExactFailure::NotExact(atomic.bucket).into())))
    }

    fn exact_group<'a>(&'a self, _: &'a Bucket) -> BoxFuture<'a, Option<GroupView>> {
        Box::pin(std::future::ready(None))
    }

    fn find(&self, list: List, query: IndexQuery) -> BoxFuture<'_, Result<ListAnswer, FindError>> {
        Box::pin(std::future::ready(Err(FindError::NoSuchIndex(
            list.selection.bucket,
            query.index,
        ))))
    }

    fn add_index_states<'a>(
        &'a self,
        _: Vec<(&'a Bucket, &'a mut BucketView)>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(std::future::ready(()))
    }

    fn follow(&self, follow: Follow) -> Result<Box<dyn Follower>, FollowError> {
        Err(FollowError::Off(follow.bucket))
    }

    fn watch_key(&self, _: KeyPath) -> Result<Box<dyn KeyWatch>, FollowError> {
        Err(OperationError::NotReady("it has no keys to watch".into()).into())
    }

    fn open_session(&self, _: &str, _: &Bucket, _: Option<&Key>) -> Result<Session, TokenFailure> {
        Err(OperationError::NotReady("it has no sessions".into()).into())
    }

    fn overview(&self) -> BoxFuture<'_, Result<ClusterView, OperationError>> {
        Box::pin(std::future::ready(self.cluster()))
    }

    fn repair_of_all(&self) -> BoxFuture<'_, Result<RepairView, OperationError>> {
        Box::pin(std::future::ready(self.repair()))
    }

    fn tasks_of(
        &self,
        _: NodeId,
    ) -> BoxFuture<'_, Result<Option<TasksView<String>>, OperationError>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    fn acknowledge_alarms(&self) -> Vec<String> {
        Vec::new()
    }

    fn choose_copy(&self, bucket: Bucket, _: NodeId) -> BoxFuture<'_, Result<(), TopologyError>> {
        let wrong = TopologyError::Wrong(format!("bucket {bucket} is not exact"));
        Box::pin(std::future::ready(Err(wrong)))
    }

    fn has_more_buckets_than(&self, _count: usize) -> bool {
        false
    }

    fn census(&self) -> BoxFuture<'_, Result<BTreeMap<Bucket, BucketContents>, OperationError>> {
        Box::pin(std::future::ready(Ok(BTreeMap::new())))
    }

    fn finish_upgrade(&self) -> BoxFuture<'_, Result<u8, TopologyError>> {
        let no_upgrade = TopologyError::Unfinished("nodes of a later release".into());
        Box::pin(std::future::ready(Err(no_upgrade)))
    }

    fn set_up_bucket(
        &self,
        _: Bucket,
        _: BucketPatch,
        _is_whole: bool,
    ) -> BoxFuture<'_, Result<(BucketView, bool), TopologyError>> {
        unscripted()
    }

    fn drop_bucket(&self, _: Bucket) -> BoxFuture<'_, Result<BucketView, TopologyError>> {
        unscripted()
    }

    fn sites(&self) -> Result<SitesView, OperationError> {
        Ok(SitesView::default())
    }

    fn change_site(
        &self,
        name: SiteName,
        _: SiteOrder,
    ) -> BoxFuture<'_, Result<(), TopologyError>> {
        Box::pin(std::future::ready(Err(SiteError::Unknown(name).into())))
    }

    fn rejoin_sites(&self) -> BoxFuture<'_, Result<(), TopologyError>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn answer_site(
        &self,
        _: Bucket,
        _: ReplicationRequest,
    ) -> BoxFuture<'_, Result<ReplicationResponse, TopologyError>> {
        unscripted()
    }

    fn patch_cluster(&self, _: ClusterPatch) -> BoxFuture<'_, Result<(), TopologyError>> {
        unscripted()
    }

    fn note_backup(&self) -> BoxFuture<'_, Result<(), TopologyError>> {
        unscripted()
    }

    fn note_histories(
        &self,
        _ages_ms: Option<BTreeMap<Bucket, u64>>,
    ) -> BoxFuture<'_, Result<(), TopologyError>> {
        unscripted()
    }

    fn invited(&self, _id: InvitationId) -> Result<Option<Invited>, OperationError> {
        Ok(None)
    }

    fn revoked(&self) -> Result<BTreeMap<Serial, u64>, OperationError> {
        Ok(BTreeMap::new())
    }

    fn tokens(&self) -> Vec<(TokenId, Arc<TokenEntry>)> {
        Vec::new()
    }

    fn create_token(&self, _: NewToken) -> BoxFuture<'_, Result<MadeToken, TopologyError>> {
        unscripted()
    }

    fn limit_token(
        &self,
        id: TokenId,
        _: LimitsPatch,
    ) -> BoxFuture<'_, Result<Arc<TokenEntry>, TopologyError>> {
        Box::pin(std::future::ready(Err(TokenError::Unknown(id).into())))
    }

    fn revoke_token(&self, id: TokenId) -> BoxFuture<'_, Result<(), TopologyError>> {
        Box::pin(std::future::ready(Err(TokenError::Unknown(id).into())))
    }

    fn tracer(&self) -> Option<&Tracer> {
        None
    }
}

/// The script as an [`Observer`] of the server.
pub(crate) struct Counts(Arc<Script>);

impl Observer for Counts {
    fn request_finished(
        &self,
        operation: &'static str,
        level: &'static str,
        outcome: &'static str,
        _: f64,
    ) {
        let seen = (operation, level.to_owned(), outcome.to_owned());
        self.0.finished.lock().expect("no panic").push(seen);
    }

    fn connection_opened(&self) {
        self.0.open.fetch_add(1, Ordering::Relaxed);
    }

    fn connection_closed(&self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }

    fn connection_refused(&self) {
        self.0.refused.fetch_add(1, Ordering::Relaxed);
    }

    fn access_refused(&self, is_served: bool) {
        self.0.served_strangers.fetch_add(is_served.into(), Ordering::Relaxed);
    }

    fn load(&self, _: Load) {}

    fn metrics_text(&self) -> String {
        "# TYPE starling_up gauge\nstarling_up 1\n".into()
    }

    fn log(&self) -> LogView {
        let node = NodeId::new("node-1").expect("valid");
        LogView { node, filter: "info".into(), configured: "info".into() }
    }

    fn set_log_filter(&self, _: Option<&str>) -> Result<(), String> {
        Ok(())
    }
}

/// A server, for one test.
pub(crate) struct Server {
    pub address: SocketAddr,
    pub script: Arc<Script>,
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<()>,
}

/// Limits that no test reaches by accident.
pub(crate) fn limits() -> HttpLimits {
    HttpLimits { max_value_bytes: 1_000_000, ..HttpLimits::default() }
}

pub(crate) const SHORT: Duration = Duration::from_millis(300);

impl Server {
    pub(crate) async fn start() -> Self {
        Self::with(limits()).await
    }

    pub(crate) async fn with(limits: HttpLimits) -> Self {
        Self::within(Memory::new(512 << 20), limits).await
    }

    /// A server with this memory budget for requests.
    pub(crate) async fn within(memory: Memory, limits: HttpLimits) -> Self {
        Self::begin(memory, limits, Origins::default())
    }

    /// A server that lets in pages of other origins.
    pub(crate) async fn open_to(origins: Origins, limits: HttpLimits) -> Self {
        Self::begin(Memory::new(512 << 20), limits, origins)
    }

    fn begin(memory: Memory, limits: HttpLimits, origins: Origins) -> Self {
        let listener = listen(([127, 0, 0, 1], 0).into()).expect("a free port");
        let address = listener.local_addr().expect("bound");
        let script = Arc::new(Script::with(memory));
        let (stop, stopped) = oneshot::channel::<()>();
        let observer = Arc::new(Counts(Arc::clone(&script)));
        let service = Arc::clone(&script);
        let stopped = async move {
            let _ = stopped.await;
        };
        let task = tokio::spawn(serve(listener, service, observer, limits, origins, stopped));
        Self { address, script, stop: Some(stop), task }
    }

    pub(crate) async fn client(&self) -> Client {
        Client::connect(self.address).await
    }

    /// Sends `count` concurrent requests, and returns how many are accepted.
    pub(crate) async fn answers_at_once(&self, count: usize) -> usize {
        let mut clients = Vec::new();
        for _ in 0..count {
            let mut client = self.client().await;
            self.script.then(Step::Waits);
            client.send(head("GET", "/v1/kv/b/k", &[])).await;
            clients.push(client);
        }
        let releasing = async {
            loop {
                self.script.go_on.notify_waiters();
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let counting = async {
            let mut taken = 0;
            for client in &mut clients {
                taken += usize::from(client.reply("GET").await.status == 200);
            }
            taken
        };
        tokio::select! {
            () = releasing => unreachable!("it goes on"),
            taken = counting => taken,
        }
    }

    pub(crate) fn begin_stop(&mut self) {
        drop(self.stop.take());
    }

    pub(crate) async fn stopped(self) {
        let limit = Duration::from_secs(10);
        tokio::time::timeout(limit, self.task).await.expect("it stops").expect("no panic");
    }
}
