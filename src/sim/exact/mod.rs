//! Simulates an exact bucket under continuous load, through a series of fault episodes.
//!
//! | property | what must hold |
//! |---|---|
//! | E1 one history | one order of all commands explains every response (`checkers/exact.rs`) |
//! | E2 failover | with one node down, hanging, cut off, or with a hanging disk, a write through another succeeds within a second |
//! | E3 settling | after each episode the group's members match the ring, and it was founded again only if necessary |
//! | E4 equal members | in the end all members have the same rows, and no other node has any |
//! | E5 plots | each plot injects faults at a chosen moment, and checks the documented guarantee (`plots/`) |
//! | E6 shop | exactly one client ships each order, counts are right, and indexes ignore keys outside their prefixes (`shop.rs`) |
//! | E7 unique index | no duplicate gets in while the index is changed, or after a change has failed (`shop/badges.rs`) |

mod clients;
mod episodes;
mod plots;
mod sessions;
mod shop;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use self::clients::ExactClients;
use self::episodes::Episodes;
pub use self::plots::PLOT_COUNT;
use self::shop::Shop;
use super::evidence::Violation;
use super::run::{Options, RunOutcome, guarded, in_world};
use super::scenario::{
    FINDERS_FROM, Following, PLOTS_FROM, SESSIONS_FROM, Scenario, Weather, Workload,
};
use super::sick::{self, SICK_FROM};
use super::world::{World, node_number};
use starling_checkers::exact::{Contradiction, ExactCall, one_history};
use starling_node::Node;
use starling_node::operation::{BucketPatch, ChangeRequest, Service};
use starling_protocol::cluster::groups::partition_of_exact;
use starling_protocol::cluster::{ClusterState, Role};
use starling_storage::schema::CopyKeys;
use starling_storage::{Durability, Space};
use starling_types::Bucket;

const ONE_HISTORY: &str = "E1 one history";
const FAILOVER: &str = "E2 failover";
const SETTLING: &str = "E3 settling";
const EQUAL: &str = "E4 equal members";

/// How many episodes a run has.
const EPISODES: usize = 4;

/// How long a cluster has to settle after an episode.
const SETTLES_WITHIN: Duration = Duration::from_secs(60);

/// Runs one seed. Seeds from [`PLOTS_FROM`] on play one scripted plot each. Those from [`FINDERS_FROM`] on add a shop to
/// a random run, and those from [`SESSIONS_FROM`] on add clients with sessions. From [`SICK_FROM`] on, a node is sick instead.
pub fn run(seed: u64, options: &Options) -> RunOutcome {
    if seed >= SICK_FROM {
        return sick::run(seed, options);
    }
    if (PLOTS_FROM..FINDERS_FROM).contains(&seed) {
        return plots::run(seed, options);
    }
    let mut random = StdRng::seed_from_u64(seed);
    let scenario = scenario(seed, &mut random);
    guarded(|| {
        in_world(scenario, options, async |world| {
            let stage =
                Stage { world: Arc::clone(world), bucket: Bucket::new("exact").expect("valid") };
            let clients = ExactClients::new(&stage);
            let mut violations = Vec::from_iter(play(&stage, &clients, random).await.err());
            let calls = clients.calls();
            if violations.is_empty() {
                violations.extend(
                    one_history(&calls, clients::expires).err().map(|it| violation(&it, &calls)),
                );
            }
            let succeeded = calls.iter().filter(|call| call.is_answered()).count();
            RunOutcome { violations, operations: calls.len(), succeeded, ..RunOutcome::default() }
        })
    })
}

fn violation(found: &Contradiction, calls: &[ExactCall]) -> Violation {
    let calls: String = found.calls.iter().map(|at| format!("\n{:?}", calls[*at])).collect();
    Violation::new(ONE_HISTORY, format!("{}{calls}", found.fault))
}

pub(crate) fn scenario(seed: u64, random: &mut StdRng) -> Scenario {
    let nodes = [3, 4, 5, 5][random.random_range(0..4)];
    let spares = 2;
    Scenario {
        seed,
        nodes,
        partitions: 16,
        replication_factor: 3,
        durability: if random.random_bool(0.8) { Durability::Sync } else { Durability::Os },
        gc_grace: Duration::from_secs(60),
        weather: Weather::FAIR,
        clocks: (0..nodes + spares).map(|_| (random.random_range(-300..300), 0)).collect(),
        upgraded_at_ms: vec![0; nodes + spares],
        keys: Vec::new(),
        clients: Vec::new(),
        faults: Vec::new(),
        is_lazy: false,
        spares,
        operators: Vec::new(),
        victim: 0,
        has_least_tokens: false,
        following: Following::Nobody,
        workload: Workload::Listed,
        has_short_lists: random.random_bool(0.8),
        gathers_for: std::time::Duration::ZERO,
        are_snapshots_noticed: true,
    }
}

async fn play(
    stage: &Stage,
    clients: &Arc<ExactClients>,
    mut random: StdRng,
) -> Result<(), Violation> {
    stage.begin(None).await?;
    let running: Vec<_> =
        (0..3).map(|_| tokio::spawn(Arc::clone(clients).run(random.random()))).collect();
    let count = if stage.world.scenario.seed >= SESSIONS_FROM { 2 } else { 0 };
    let reader =
        |_| tokio::spawn(sessions::read(stage.clone(), Arc::clone(clients), random.random()));
    let mut checkers: Vec<_> = (0..count).map(reader).collect();
    if (FINDERS_FROM..SESSIONS_FROM).contains(&stage.world.scenario.seed) {
        let shop = Shop::open(stage, &mut random).await?;
        checkers.push(tokio::spawn(shop.run(Arc::clone(clients), random.random())));
    }
    let mut episodes =
        Episodes { stage, clients, random, next_spare: stage.world.scenario.nodes, generation: 0 };
    for number in 1..=EPISODES {
        sleep(Duration::from_millis(episodes.random.random_range(200..1_000))).await;
        // Settle before the episode too: a recently restarted node may just have found that it must copy the bucket.
        stage.settle(episodes.generation).await?;
        episodes.play(number == EPISODES).await?;
        stage.settle(episodes.generation).await?;
    }
    clients.are_done.store(true, Ordering::Relaxed);
    for client in running {
        client.await.expect("a client does not panic");
    }
    for checker in checkers {
        checker.await.expect("a client does not panic")?;
    }
    // Wait until delayed requests have arrived, and the leader has removed all values with a `ttl`.
    stage.world.common.network.hurry();
    sleep(Duration::from_secs(6)).await;
    stage.compare_members()?;
    clients
        .list_all()
        .await
        .then_some(())
        .ok_or_else(|| Violation::new(SETTLING, "the last list has failed"))
}

/// The world, and the bucket in it.
#[derive(Clone)]
pub(crate) struct Stage {
    pub world: Arc<World>,
    pub bucket: Bucket,
}

impl Stage {
    pub(crate) fn note(&self, what: &str) {
        self.world.common.trace.note("episode", what);
    }

    fn power_on(&self, number: usize) {
        let world = Arc::clone(&self.world);
        tokio::spawn(async move { world.power_on(number).await });
    }

    /// Starts the nodes, and makes the bucket exact, with `n` replicas if that is given.
    pub(crate) async fn begin(&self, n: Option<u8>) -> Result<(), Violation> {
        (0..self.world.scenario.nodes).for_each(|number| self.power_on(number));
        let patch =
            BucketPatch { exact: Some(Some(true)), n: n.map(Some), ..BucketPatch::default() };
        let make_exact =
            async move |node: Arc<Node>, bucket| node.patch_bucket(bucket, patch).await.is_ok();
        self.operate("makes the bucket exact", make_exact).await?;
        self.settle(0).await
    }

    async fn apply(&self, what: &str, request: ChangeRequest) -> Result<(), Violation> {
        self.operate(what, async move |node, _| node.apply(request).await.is_ok()).await
    }

    pub(crate) fn state(&self) -> ClusterState {
        self.world.observer.latest_state().expect("the cluster has formed")
    }

    /// The nodes that should hold the bucket.
    fn holders(&self) -> Vec<usize> {
        let state = self.state();
        let table = state.table(state.factor_of(&self.bucket)).expect("it is in use");
        let replicas = table.replicas(partition_of_exact(&state, &self.bucket));
        let may_live = |id: &&_| state.node(id).is_some_and(|node| state.may_live(node));
        replicas.filter(may_live).map(node_number).collect()
    }

    /// The nodes that hold data.
    fn members(&self) -> Vec<usize> {
        let nodes = self.state().nodes;
        nodes
            .iter()
            .filter(|node| node.role == Role::Member)
            .map(|node| node_number(&node.id))
            .collect()
    }

    /// Runs `work` in a node's process. Returns `None` if the node is not serving, dies, or times out.
    pub(crate) async fn through<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        number: usize,
        work: impl FnOnce(Arc<Node>, Bucket) -> F,
    ) -> Option<T> {
        let running = self.world.machines[number].running()?;
        super::operators::in_process(&running, work(running.serving()?, self.bucket.clone())).await
    }

    /// Tries an operator's request on one node after another, until it succeeds.
    pub(crate) async fn operate<F: Future<Output = bool> + Send + 'static>(
        &self,
        what: &str,
        work: impl FnOnce(Arc<Node>, Bucket) -> F + Clone,
    ) -> Result<(), Violation> {
        let until = Instant::now() + SETTLES_WITHIN;
        for number in (0..self.world.machines.len()).cycle().take_while(|_| Instant::now() < until)
        {
            if self.through(number, work.clone()).await == Some(true) {
                self.note(&format!("an operator {what}"));
                return Ok(());
            }
            sleep(Duration::from_millis(100)).await;
        }
        Err(Violation::new(SETTLING, format!("timed out while an operator {what}")))
    }

    /// The node that leads the group.
    pub(crate) async fn leader(&self) -> Result<usize, Violation> {
        for holder in self.holders().into_iter().cycle().take(50) {
            let view =
                self.through(holder, async |node, bucket| node.exact_group(&bucket).await).await;
            if let Some(leader) = view.flatten().and_then(|view| view.leader) {
                return Ok(node_number(&leader));
            }
            sleep(Duration::from_millis(100)).await;
        }
        Err(Violation::new(SETTLING, "the group has no leader"))
    }

    /// Waits until no node has anything left to do for the ring or the group.
    async fn settle(&self, generation: u32) -> Result<(), Violation> {
        let until = Instant::now() + SETTLES_WITHIN;
        while let Some(why) = self.unsettled(generation) {
            if Instant::now() >= until {
                return Err(Violation::new(SETTLING, why));
            }
            sleep(Duration::from_millis(200)).await;
        }
        self.note("the cluster has settled");
        match self.state().features.exact(&self.bucket).map(|group| group.generation) {
            Some(found) if found == generation => Ok(()),
            found => Err(Violation::new(
                SETTLING,
                format!("the group has generation {found:?}, not {generation}"),
            )),
        }
    }

    fn unsettled(&self, generation: u32) -> Option<String> {
        let state = self.state();
        if state.transition.is_some() || !state.former.is_empty() {
            return Some("the transition does not end".into());
        }
        if state.features.exact(&self.bucket).is_none_or(|group| group.generation < generation) {
            return Some("the group is not founded again".into());
        }
        self.members().into_iter().find_map(|number| {
            let machine = &self.world.machines[number];
            let Some(node) = machine.running().and_then(|running| running.serving()) else {
                return Some(format!("{} does not serve", machine.name));
            };
            let is_ready = node.cluster_state().as_ref() == Some(&state)
                && node
                    .peers_taken_for_down()
                    .iter()
                    .all(|id| !self.members().contains(&node_number(id)));
            let troubles = node.exact_troubles();
            (!is_ready || !troubles.is_empty())
                .then(|| format!("{} is not settled: {troubles:?}", machine.name))
        })
    }

    fn compare_members(&self) -> Result<(), Violation> {
        let rows_of = |number: usize| -> Vec<(Bytes, Bytes)> {
            let rows = self.world.machines[number]
                .running()
                .map(|it| it.disk.memory().entries(Space::Exact));
            rows.into_iter().flatten().map(|(key, row)| (CopyKeys::rest_of(&key), row)).collect()
        };
        let holders = self.holders();
        let first = rows_of(holders[0]);
        for number in self.members() {
            let rows = rows_of(number);
            let name = &self.world.machines[number].name;
            let expected = if holders.contains(&number) { &first[..] } else { &[] };
            if rows != expected {
                let differing = rows
                    .iter()
                    .zip(expected)
                    .find(|(one, other)| one != other)
                    .map(|(it, _)| &it.0);
                let text = format!(
                    "{name} has {} rows, not {}; the first to differ: {differing:?}",
                    rows.len(),
                    expected.len()
                );
                return Err(Violation::new(EQUAL, text));
            }
        }
        Ok(())
    }
}
