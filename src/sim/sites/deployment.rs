//! The worlds of a run, and the operators who join and remove sites.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::name_of;
use super::network::SiteNetwork;
use crate::disk::Ending;
use crate::evidence::Violation;
use crate::followers::reader::through;
use crate::history::History;
use crate::run::{Options, RunOutcome, with_trace};
use crate::scenario::{Scenario, Workload};
use crate::trace::Trace;
use crate::world::{Selection, Surroundings, World};
use starling_api::replication::HexClusterId;
use starling_node::operation::{
    BucketPatch, ReplicationAsk, ReplicationRequest, Service, SiteChange, SiteError, SiteOrder,
    TopologyError,
};
use starling_node::{Clock, Node};
use starling_protocol::cluster::site_history::SiteHistory;
use starling_storage::MemoryStore;
use starling_types::{Bucket, Release, SiteName};

/// How long operators retry a request. This is longer than all faults and the recovery from them.
const ACCEPTED_WITHIN: Duration = Duration::from_secs(300);

/// The outcome of a part of a run.
pub(crate) type Checked<T = ()> = Result<T, Violation>;

pub(crate) struct Deployment {
    /// Indexed by site.
    pub worlds: Vec<Arc<World>>,
    pub network: Arc<SiteNetwork>,
    pub history: History,
    pub trace: Trace,
    members: RefCell<Vec<usize>>,
}

pub(crate) fn site_name(site: usize) -> SiteName {
    SiteName::new(name_of(site)).expect("a valid name")
}

impl Deployment {
    /// Starts a cluster for each scenario, and calls `play`.
    pub(crate) fn play(
        sites: &[Scenario],
        options: &Options,
        play: impl AsyncFnOnce(&Self) -> RunOutcome,
    ) -> RunOutcome {
        with_trace(options, async |trace| {
            let deployment = Self::start(sites, options, trace.clone());
            (play(&deployment).await, deployment.worlds)
        })
    }

    fn start(sites: &[Scenario], options: &Options, trace: Trace) -> Self {
        let network = SiteNetwork::new(sites[0].seed, trace.clone());
        let history = History::default();
        let start = |(site, scenario): (usize, &Scenario)| {
            let history = history.clone();
            let sites = Some(network.transport_of(site));
            let around = Surroundings { trace: trace.at_site(name_of(site)), history, sites };
            let Scenario { nodes, replication_factor: n, partitions, .. } = scenario;
            around.trace.note("site", &format!("{nodes} nodes, N={n}, {partitions} partitions"));
            let world = World::within(scenario.clone(), Selection::default(), options.bug, around);
            network.attach(site, &world);
            world.power_on_all();
            world
        };
        let worlds = sites.iter().enumerate().map(start).collect();
        Self { worlds, network, history, trace, members: RefCell::default() }
    }

    /// The sites that have joined, and were not removed.
    pub(crate) fn members(&self) -> Vec<usize> {
        self.members.borrow().clone()
    }

    pub(crate) fn buckets(&self) -> BTreeSet<Bucket> {
        let world = &self.worlds[0];
        (0..world.scenario.keys.len()).map(|key| world.path(key).bucket).collect()
    }

    /// Shares all buckets with new sites, in the order that the manual gives.
    pub(crate) async fn join(&self, new: &[usize]) -> Checked {
        let all = [&self.members(), new].concat();
        self.introduce(&all).await?;
        for bucket in self.buckets() {
            for &at in &all {
                let patch = self.list_of_sites(at, &all);
                let share = |node: Arc<Node>| {
                    let bucket = bucket.clone();
                    let patch = patch.clone();
                    async move { node.patch_bucket(bucket, patch).await.map(drop) }
                };
                self.insist(at, &format!("shares {bucket}"), share).await?;
            }
        }
        self.members.replace(all);
        Ok(())
    }

    /// Runs `site add` at each of these sites for all others.
    pub(crate) async fn introduce(&self, sites: &[usize]) -> Checked {
        for &at in sites {
            for &other in sites.iter().filter(|other| **other != at) {
                let change = SiteChange { urls: self.network.urls_of(other), ..<_>::default() };
                self.order(at, other, SiteOrder::Put(change)).await?;
            }
        }
        Ok(())
    }

    /// The bucket patch that makes the site `at` share with the other `sites`.
    pub(crate) fn list_of_sites(&self, at: usize, sites: &[usize]) -> BucketPatch {
        let others = sites.iter().copied().filter(|site| *site != at).map(site_name);
        let has_documents = self.worlds[at].scenario.workload == Workload::Editors;
        BucketPatch {
            sites: Some(Some(others.collect())),
            documents: has_documents.then_some(Some(true)),
            ..BucketPatch::default()
        }
    }

    /// Removes `site` at all other sites, with a pause after each removal. The removed site keeps running.
    pub(crate) async fn remove(&self, site: usize, pause: Duration) -> Checked {
        for at in self.members().into_iter().filter(|at| *at != site) {
            self.order(at, site, SiteOrder::Remove).await?;
            sleep(pause).await;
        }
        self.members.borrow_mut().retain(|member| *member != site);
        Ok(())
    }

    /// Runs a `starling site` command at the site `at`, with the site `about` as its argument.
    pub(crate) async fn order(&self, at: usize, about: usize, order: SiteOrder) -> Checked {
        let is_gone = || {
            let state = self.worlds[at].observer.latest_state();
            state.is_some_and(|state| state.features.sites().named(&site_name(about)).is_err())
        };
        let request = |node: Arc<Node>| {
            // An earlier attempt may have removed the site, although no response arrived.
            let is_done = matches!(order, SiteOrder::Remove) && is_gone();
            let order = order.clone();
            async move {
                match node.change_site(site_name(about), order).await {
                    Err(TopologyError::Site(SiteError::Unknown(_))) if is_done => Ok(()),
                    outcome => outcome,
                }
            }
        };
        self.insist(at, &format!("site {} {order:?}", name_of(about)), request).await
    }

    /// Copies the disks of all machines of a site at one moment.
    pub(crate) fn snapshots(&self, site: usize) -> Vec<MemoryStore> {
        self.worlds[site].machines.iter().map(|machine| machine.snapshot()).collect()
    }

    /// Cuts a machine's power, and starts it on a snapshot of its disk.
    pub(crate) fn restore(&self, site: usize, number: usize, snapshot: MemoryStore) {
        let world = Arc::clone(&self.worlds[site]);
        world.common.trace.note(&world.machines[number].name, "is restored from a snapshot");
        world.machines[number].end(Ending::PowerCut, &world.common);
        world.machines[number].with_disk_at_rest(|disk| *disk = snapshot);
        tokio::spawn(async move { world.power_on(number).await });
    }

    /// Restores all machines of a site.
    pub(crate) fn roll_back(&self, site: usize, snapshots: Vec<MemoryStore>) {
        self.worlds[site].observer.roll_back(&snapshots);
        snapshots.into_iter().enumerate().for_each(|(number, it)| self.restore(site, number, it));
        // Late messages arrive while all machines are off. No connection outlives the restore, so none may tell the
        // restored nodes of their future.
        self.worlds[site].common.network.hurry();
    }

    /// Waits until a site has stored that it was rolled back. If a node looks older than its peers, that begins an era.
    pub(crate) async fn halts(&self, site: usize) -> Checked {
        let observer = &self.worlds[site].observer;
        let until = Instant::now() + ACCEPTED_WITHIN;
        let has_noticed = |history: &SiteHistory| history.halt.is_some() || history.era > 0;
        while !observer
            .latest_state()
            .is_some_and(|state| has_noticed(state.features.site_history()))
        {
            if Instant::now() >= until {
                return Err(at_site(
                    site,
                    Violation::new("P20 noticed rollbacks", "the site goes on sharing"),
                ));
            }
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// Runs `starling site rejoin`.
    pub(crate) async fn rejoin(&self, site: usize) -> Checked {
        self.insist(site, "site rejoin", |node| async move { node.rejoin_sites().await }).await
    }

    /// Waits until each other site would tell the rejoin of `site` that it has all writes made so far.
    pub(crate) async fn pulled_from(&self, site: usize) -> Checked {
        let cluster_of = |at: usize| {
            HexClusterId(self.worlds[at].observer.latest_state().expect("it has formed").cluster)
        };
        let now_ms = self.worlds[site].machines[0].clock.wall_ms();
        for at in self.members().into_iter().filter(|at| *at != site) {
            let check = ReplicationRequest {
                from: cluster_of(site),
                to: cluster_of(at),
                feature_level: Release::THIS.level.get(),
                seen: None,
                is_check: true,
                era: None,
                ask: ReplicationAsk::Describe { count: false },
            };
            for bucket in self.buckets() {
                let request = |node: Arc<Node>| {
                    let bucket = bucket.clone();
                    let check = check.clone();
                    async move {
                        let has_all =
                            node.answer_site(bucket, check).await?.caught_up_ms >= Some(now_ms);
                        has_all.then_some(()).ok_or(TopologyError::Wrong("not caught up".into()))
                    }
                };
                self.insist(at, "a check", request).await?;
            }
        }
        Ok(())
    }

    /// Sends a request to one node after the other, until it succeeds.
    async fn insist<F: Future<Output = Result<(), TopologyError>> + Send + 'static>(
        &self,
        at: usize,
        what: &str,
        request: impl Fn(Arc<Node>) -> F,
    ) -> Checked {
        let world = &self.worlds[at];
        let until = Instant::now() + ACCEPTED_WITHIN;
        let mut last = "no response".to_owned();
        for number in (0..world.machines.len()).cycle().take_while(|_| Instant::now() < until) {
            let send = |node| futures_util::FutureExt::map(request(node), Some);
            if let Some(outcome) = through(world, number, send).await {
                world.common.trace.note("operator", &format!("{what}: {outcome:?}"));
                let Err(error) = outcome else { return Ok(()) };
                last = error.to_string();
            }
            sleep(Duration::from_millis(300)).await;
        }
        Err(at_site(at, Violation::new("operators succeed", format!("{what}: {last}"))))
    }
}

/// Adds the site's name to a violation.
pub(crate) fn at_site(site: usize, Violation { property, text }: Violation) -> Violation {
    Violation::new(property, format!("at site {}: {text}", name_of(site)))
}
