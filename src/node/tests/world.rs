//! A cluster in one process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::clocks::TestClock;
use super::late_handler::LateHandler;
use super::panics::PanicWatch;
use crate::operation::{
    ChangeRequest, Freshness, Get, GetAnswer, RequestOptions, Service, SiteTransport,
    TopologyError, Write,
};
use crate::view::PlanView;
use crate::{Instruments, Node, PlantedBug, Process, Randomness, Seams, StartError};
use starling_config::{InitialNode, Overrides, Settings};
use starling_peer::PeerAddress;
use starling_peer::loopback::LoopbackNetwork;
use starling_protocol::causality::{Content, Record, Shown, Value};
use starling_protocol::cluster::{ClusterState, Role};
use starling_protocol::operation::{Condition, Mutation, OperationError, Seen, WriteAnswer};
use starling_storage::schema::record_key;
use starling_storage::{Cached, Durability, MemoryStore, Space, Store};
use starling_telemetry::Metrics;
use starling_types::{
    Bucket, Key, KeyPath, Level, NodeId, PartitionCount, Release, RequestId, Weight, Zone,
};

/// One running node.
pub(super) struct Member {
    process: Process,
    pub(super) node: Arc<Node>,
    pub(super) store: Arc<MemoryStore>,
    pub(super) metrics: Arc<Metrics>,
}

/// A cluster, its network and its disks.
pub(super) struct World {
    pub(super) network: LoopbackNetwork,
    members: BTreeMap<usize, Member>,
    /// The disks of nodes that don't run.
    disks: BTreeMap<usize, MemoryStore>,
    template: Settings,
    size: usize,
    starts: u64,
    begun: Instant,
    /// The clocks of the machines, created on first use.
    clocks: Mutex<BTreeMap<usize, Arc<TestClock>>>,
    /// Nodes whose next start fills them from the others.
    to_rebuild: BTreeSet<usize>,
    /// The release of nodes that start from now on.
    release: Release,
    /// For each node, the ranges in which its store has replaced damaged files.
    pub(super) doubts: BTreeMap<usize, Vec<starling_storage::Doubtful>>,
    /// Nodes that are not founders, and whether each joins automatically.
    joiners: BTreeMap<usize, bool>,
    /// The bug of nodes that start from now on.
    pub(super) bug: Option<PlantedBug>,
    /// See [`Instruments::has_short_lists`].
    pub(super) acts_large: bool,
    /// Maps a node to the index of its address, if that differs from the node's number.
    pub(super) places: BTreeMap<usize, usize>,
    pub(super) sites: Option<Arc<dyn SiteTransport>>,
    _panics: PanicWatch,
}

pub(super) fn id(i: usize) -> NodeId {
    NodeId::new(&format!("node-{i}")).expect("valid")
}

pub(super) fn address(i: usize) -> PeerAddress {
    PeerAddress::new(&format!("127.0.0.1:{}", 9000 + i)).expect("valid")
}

pub(super) fn path(bucket: &str, key: &str) -> KeyPath {
    let bucket = Bucket::new(bucket).expect("valid");
    KeyPath { bucket, key: Key::new(key.as_bytes().to_vec()).expect("valid") }
}

/// `count` keys of one bucket.
pub(super) fn keys(count: usize) -> Vec<KeyPath> {
    (0..count).map(|i| path("b", &format!("key-{i}"))).collect()
}

impl World {
    /// `size` nodes, 1 to `size`, not started.
    pub(super) fn new(size: usize) -> Self {
        let loaded = Settings::load(None, std::iter::empty(), Overrides::default());
        let mut template = loaded.expect("the defaults are right").settings;
        template.partitions = PartitionCount::new(16).expect("a power of two");
        template.initial_nodes = (1..=size)
            .map(|i| InitialNode {
                id: id(i),
                peer: address(i),
                zone: Zone::default(),
                weight: Weight::default(),
            })
            .collect();
        Self {
            network: LoopbackNetwork::new(7),
            members: BTreeMap::new(),
            disks: BTreeMap::new(),
            template,
            size,
            starts: 0,
            begun: Instant::now(),
            clocks: Mutex::default(),
            to_rebuild: BTreeSet::new(),
            release: Release::THIS,
            doubts: BTreeMap::new(),
            joiners: BTreeMap::new(),
            bug: None,
            acts_large: false,
            places: BTreeMap::new(),
            sites: None,
            _panics: PanicWatch::begin(),
        }
    }

    /// Changes the settings of all nodes that start from now on.
    pub(super) fn configure(mut self, change: impl FnOnce(&mut Settings)) -> Self {
        change(&mut self.template);
        self
    }

    /// Sets the release of nodes that start from now on.
    pub(super) fn running(mut self, release: Release) -> Self {
        self.release = release;
        self
    }

    /// Makes this cluster one of several sites. Each `number` yields different ids and actors.
    pub(super) fn into_site(self, number: u64, transport: Arc<dyn SiteTransport>) -> Self {
        Self { starts: 1_000 * number, sites: Some(transport), ..self }
    }

    /// Lets each node go by its own clock, as if it knew no majority.
    pub(super) fn without_clock_votes(self) -> Self {
        Self { bug: Some(PlantedBug::ClockNotOutvoted), ..self }
    }

    pub(super) fn durability(&self) -> Durability {
        self.template.durability
    }

    /// All nodes, started and serving.
    pub(super) async fn started(mut self) -> Self {
        let all: Vec<usize> = (1..=self.size).collect();
        self.start(&all).await;
        self
    }

    /// Starts nodes concurrently, and expects them to serve.
    pub(super) async fn start(&mut self, which: &[usize]) {
        let mut behind = Vec::new();
        for (i, outcome) in which.iter().zip(self.try_start(which).await) {
            match outcome {
                Err(error) if error.starts_again() => behind.push(*i),
                outcome => outcome.expect("it starts"),
            }
        }
        // Restart the nodes that found themselves behind, as the server does.
        behind.iter().for_each(|i| self.crash(*i));
        for outcome in self.try_start(&behind).await {
            outcome.expect("it starts again");
        }
    }

    /// Starts a node without waiting for it to serve.
    pub(super) async fn launch(&mut self, i: usize) {
        let member = self.open(i).await.expect("it opens");
        let node = Arc::clone(&member.node);
        self.members.insert(i, member);
        tokio::spawn(async move { node.start().await });
    }

    /// Why a node does not serve; empty if it does.
    pub(super) fn why_not(&self, i: usize) -> String {
        self.members[&i]
            .node
            .layout
            .serving()
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default()
    }

    /// Starts a node that waits for a transition to admit it, such as a join. Does not wait for it to serve.
    pub(super) async fn start_candidate(&mut self, i: usize, applies: bool) {
        if i > self.size || applies {
            self.joiners.insert(i, applies);
        }
        self.launch(i).await;
    }

    pub(super) fn serves(&self, i: usize) -> bool {
        *self.members[&i].node.phase().borrow() == super::super::Phase::Serving
    }

    /// The cluster state that a node works with.
    pub(super) fn state(&self, i: usize) -> ClusterState {
        self.members[&i].node.cluster_state().expect("it has one")
    }

    /// Begins a transition through a node.
    pub(super) async fn change(
        &self,
        through: usize,
        request: ChangeRequest,
    ) -> Result<PlanView, TopologyError> {
        self.members[&through].node.apply(request).await
    }

    /// Waits until every serving node knows that the transition and its cleanup have finished.
    pub(super) async fn settled(&self, seconds: u64) {
        let is_settled = |world: &Self| {
            let serving = world.members.keys().filter(|i| world.serves(**i));
            let states: Vec<ClusterState> = serving.map(|i| world.state(*i)).collect();
            let is_quiet = |state: &ClusterState| {
                let leaves = state.nodes.iter().any(|node| node.role == Role::Leaving);
                state.transition.is_none() && state.former.is_empty() && !leaves
            };
            states.iter().all(is_quiet) && states.windows(2).all(|two| two[0] == two[1])
        };
        self.within(seconds, "the transition ends", is_settled).await;
    }

    /// Starts nodes concurrently.
    pub(super) async fn try_start(&mut self, which: &[usize]) -> Vec<Result<(), StartError>> {
        let mut opened = Vec::new();
        for i in which {
            opened.push(self.open(*i).await);
        }
        let starts = opened.iter().map(|outcome| async move {
            match outcome {
                Ok(member) => member.node.start().await,
                Err(_) => Ok(()),
            }
        });
        let started = join_all(starts).await;
        let mut outcomes = Vec::new();
        for ((i, opened), started) in which.iter().zip(opened).zip(started) {
            let kept = opened.map(|member| drop(self.members.insert(*i, member)));
            outcomes.push(kept.and(started));
        }
        outcomes
    }

    async fn open(&mut self, i: usize) -> Result<Member, StartError> {
        let disk = self.disks.remove(&i).unwrap_or_else(|| MemoryStore::new(self.durability()));
        self.open_at(i, self.place(i), disk).await
    }

    fn place(&self, i: usize) -> usize {
        self.places.get(&i).copied().unwrap_or(i)
    }

    /// Starts node `of` from a copy of its disk, at `address(place)`.
    pub(super) async fn start_copy(
        &mut self,
        of: usize,
        copy: MemoryStore,
        place: usize,
    ) -> (Member, Result<(), StartError>) {
        let member = self.open_at(of, place, copy).await.expect("it opens");
        let started = member.node.start().await;
        (member, started)
    }

    /// Opens a disk for node `i`, at the address of node `place`.
    pub(super) async fn open_at(
        &mut self,
        i: usize,
        place: usize,
        disk: MemoryStore,
    ) -> Result<Member, StartError> {
        let store = Arc::new(disk);
        let handler = Arc::new(LateHandler::default());
        let mut settings = self.template.clone();
        settings.id = id(i);
        settings.advertise_peer = address(place);
        if let Some(applies) = self.joiners.get(&i) {
            settings.join = settings.initial_nodes.drain(..).map(|node| node.peer).collect();
            settings.auto_join = *applies;
        }
        self.network.set_secret(&address(place), settings.has_credentials());
        self.starts += 1;
        let metrics = Arc::new(Metrics::new());
        let process = Process::simulated(tracing::Span::none());
        let seams = Seams {
            store: Arc::clone(&store) as Arc<dyn Store>,
            transport: self.network.attach_speaking(
                self.release.messages,
                address(place),
                Arc::clone(&handler) as _,
            ),
            sites: self.sites.clone(),
            clock: self.clock(i),
            random: Randomness::from_seed(1_000 * self.starts + i as u64),
            metrics: Arc::clone(&metrics),
            tracer: None,
            admin: super::access::admin_file(i, settings.auth),
            process: process.clone(),
            release: self.release,
            instruments: Instruments {
                bug: self.bug,
                has_short_lists: self.acts_large,
                ..Instruments::default()
            },
            has_lost_data: false,
            doubts: self.doubts.remove(&i).unwrap_or_default(),
            rebuild: self.to_rebuild.remove(&i),
        };
        let node = Node::open(Arc::new(settings), seams).await?;
        let is_first = handler.0.set(Arc::downgrade(&node)).is_ok();
        assert!(is_first, "a handler serves one node");
        Ok(Member { process, node, store, metrics })
    }

    /// The clocks of a machine, whether its node runs or not.
    pub(super) fn clock(&self, i: usize) -> Arc<TestClock> {
        let mut clocks = self.clocks.lock();
        Arc::clone(clocks.entry(i).or_insert_with(|| Arc::new(TestClock::new(self.begun))))
    }

    pub(super) fn member(&self, i: usize) -> &Member {
        &self.members[&i]
    }

    /// Pulls the plug: only what was synced survives.
    pub(super) fn crash(&mut self, i: usize) {
        let member = self.members.remove(&i).expect("it runs");
        member.process.kill();
        self.network.detach(&address(self.place(i)));
        self.disks.insert(i, member.store.crash());
    }

    /// Stops a node cleanly.
    pub(super) async fn stop(&mut self, i: usize) {
        let member = self.members.remove(&i).expect("it runs");
        member.node.stop().await;
        self.network.detach(&address(self.place(i)));
        self.disks.insert(i, member.store.crash());
    }

    /// Takes the disk out of a node that does not run.
    pub(super) fn take_disk(&mut self, i: usize) -> MemoryStore {
        self.disks.remove(&i).expect("it stopped")
    }

    /// Puts a disk into a node that does not run.
    pub(super) fn put_disk(&mut self, i: usize, disk: MemoryStore) {
        assert!(!self.members.contains_key(&i), "it runs");
        self.disks.insert(i, disk);
    }

    /// Gives a stopped node an empty disk, which its next start rebuilds from the other nodes.
    pub(super) fn wipe(&mut self, i: usize) {
        self.put_disk(i, MemoryStore::new(self.durability()));
        self.to_rebuild.insert(i);
    }

    /// Waits until a condition holds, for at most `seconds`.
    pub(super) async fn within(&self, seconds: u64, what: &str, is_so: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(seconds);
        while !is_so(self) {
            assert!(Instant::now() < deadline, "not within {seconds} s: {what}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// The record of a key on a node's disk; `None` if it has none.
    pub(super) fn stored(&self, i: usize, key: &KeyPath) -> Option<Record> {
        let member = &self.members[&i];
        let vnode = member.node.layout.get()?.state.vnode_of(key);
        match member.store.get_cached(Space::Records, &record_key(vnode, key)) {
            Ok(Cached::Hit(Some(bytes))) => Record::from_stored_bytes(bytes).ok(),
            _ => None,
        }
    }

    /// How many entries a node's disk has in a space.
    pub(super) fn count(&self, i: usize, space: Space) -> usize {
        self.members[&i].store.entries(space).len()
    }

    /// Whether all nodes hold the same record of a key.
    pub(super) fn is_everywhere(&self, key: &KeyPath) -> bool {
        let mut stored = self.members.keys().map(|i| self.stored(*i, key));
        let first = stored.next().flatten();
        first.is_some() && stored.all(|other| other == first)
    }

    /// Asserts that every node's trees match its records.
    pub(super) async fn assert_trees_are_right(&self) {
        for (i, member) in &self.members {
            assert_eq!(member.node.wrong_trees().await, Vec::<String>::new(), "node-{i}");
        }
    }

    /// Gives the failure detectors time to agree.
    pub(super) async fn settle(&self) {
        tokio::time::sleep(Duration::from_secs(5)).await;
    }

    /// How often actors were retired on a node.
    pub(super) fn retired(&self, i: usize) -> f64 {
        self.metric(i, "starling_actors_retired_total")
    }

    /// The sum of a metric over its labels.
    pub(super) fn metric(&self, i: usize, name: &str) -> f64 {
        let text = self.members[&i].metrics.encode();
        let is_it =
            |line: &&str| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(['{', ' ']));
        let value = |line: &str| line.rsplit(' ').next().and_then(|v| v.parse::<f64>().ok());
        text.lines().filter(is_it).filter_map(value).sum()
    }

    pub(super) fn put(&self, through: usize, key: &KeyPath, value: &str) -> Request<'_> {
        let body = Bytes::copy_from_slice(value.as_bytes());
        let content = Content::Value(Value { body, ..Value::default() });
        self.request(through, key, content)
    }

    pub(super) fn delete(&self, through: usize, key: &KeyPath) -> Request<'_> {
        self.request(through, key, Content::Tombstone)
    }

    fn request(&self, through: usize, key: &KeyPath, content: Content) -> Request<'_> {
        Request {
            world: self,
            through,
            write: Write::new(
                Mutation {
                    path: key.clone(),
                    content,
                    seen: Seen::OwnRead,
                    conditions: Vec::new(),
                },
                terms(None),
            ),
        }
    }

    /// Reads at a level.
    pub(super) async fn get_at(
        &self,
        through: usize,
        key: &KeyPath,
        level: Level,
    ) -> Result<GetAnswer, OperationError> {
        self.read(through, reading(key, level)).await
    }

    /// Reads without bodies, as a HEAD does.
    pub(super) async fn head_at(&self, through: usize, key: &KeyPath, level: Level) -> GetAnswer {
        let get = Get { with_bodies: false, ..reading(key, level) };
        self.read(through, get).await.expect("the read succeeds")
    }

    pub(super) async fn read(&self, through: usize, get: Get) -> Result<GetAnswer, OperationError> {
        self.members[&through].node.get(get).await
    }

    /// Reads at quorum.
    pub(super) async fn get(&self, through: usize, key: &KeyPath) -> GetAnswer {
        self.get_at(through, key, Level::Quorum).await.expect("the read succeeds")
    }

    /// The values that a quorum read shows, sorted.
    pub(super) async fn values(&self, through: usize, key: &KeyPath) -> Vec<String> {
        values_of(&self.get(through, key).await)
    }
}

/// Runs the scenario `holds` twice on three nodes. It must return true without the planted bug, and false with it.
pub(super) async fn needs_rule(bug: PlantedBug, holds: impl AsyncFn(World) -> bool) {
    for bug in [None, Some(bug)] {
        let world = World { bug, ..World::new(3) }.started().await;
        world.settle().await;
        assert_eq!(holds(world).await, bug.is_none(), "{bug:?}");
    }
}

/// Asserts that a scenario passes, and that it fails with each of these bugs.
pub(super) async fn assert_finds(
    bugs: &[PlantedBug],
    ends_well: impl AsyncFn(Option<PlantedBug>) -> bool,
) {
    assert!(ends_well(None).await);
    for bug in bugs {
        assert!(!ends_well(Some(*bug)).await, "{bug:?} was not found");
    }
}

/// The sorted values of a response; `-` stands for a tombstone sibling.
pub(super) fn values_of(answer: &GetAnswer) -> Vec<String> {
    let versions = match &answer.shown {
        Shown::Nothing { .. } => Vec::new(),
        Shown::One(version) => vec![version],
        Shown::Siblings(versions) => versions.iter().collect(),
    };
    let text = |value: &Value| String::from_utf8_lossy(&value.body).into_owned();
    let mut values: Vec<String> =
        versions.into_iter().map(|v| v.value().map_or("-".into(), text)).collect();
    values.sort();
    values
}

/// A read at a level.
pub(super) fn reading(key: &KeyPath, level: Level) -> Get {
    Get { path: key.clone(), version: None, with_bodies: true, terms: terms(Some(level)) }
}

pub(super) fn terms(level: Option<Level>) -> RequestOptions {
    RequestOptions {
        level,
        sloppy: None,
        deadline: Instant::now() + Duration::from_secs(5),
        request_id: RequestId::from_random(1),
        freshness: Freshness::default(),
    }
}

/// A write to be sent.
pub(super) struct Request<'a> {
    world: &'a World,
    through: usize,
    pub(super) write: Write,
}

impl Request<'_> {
    pub(super) fn level(mut self, level: Level) -> Self {
        self.write.terms.level = Some(level);
        self
    }

    pub(super) fn within(mut self, timeout: Duration) -> Self {
        self.write.terms.deadline = Instant::now() + timeout;
        self
    }

    /// Sets the context token from an earlier response.
    pub(super) fn context(mut self, token: &str) -> Self {
        let node = &self.world.members[&self.through].node;
        let context = node.open_context(token, &self.write.mutation.path).expect("our own token");
        self.write.mutation.seen = Seen::Token(context);
        self
    }

    pub(super) fn sloppy(mut self) -> Self {
        self.write.terms.sloppy = Some(true);
        self
    }

    pub(super) fn seen_nothing(mut self) -> Self {
        self.write.mutation.seen = Seen::Nothing;
        self
    }

    pub(super) fn only_if(mut self, condition: Condition) -> Self {
        self.write.mutation.conditions.push(condition);
        self
    }

    pub(super) async fn send(self) -> Result<WriteAnswer, OperationError> {
        self.world.members[&self.through].node.write(self.write).await
    }

    pub(super) async fn ok(self) -> WriteAnswer {
        self.send().await.expect("the write succeeds")
    }
}
