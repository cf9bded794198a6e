//! One run: prepare the buckets, run the workloads, look at the end state, and clean up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join, join_all};
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::client::{Client, OpenWrite};
use crate::follower::Follower;
use crate::history::{History, Operation, Outcome, RunFacts, SiteFacts};
use crate::nodes::{Nodes, Request, Response};
use crate::workloads::{BucketKind, SITE_WORKLOADS, WORKLOADS, Workload};
use crate::{buckets, ending, sites};

/// The timeout of requests that are sent before or after the workloads.
const UNHURRIED: Duration = Duration::from_secs(5);

/// The settings of a run.
pub struct Plan {
    pub nodes: Nodes,
    /// Other clusters that share the buckets. If there are any, the buckets must be new, because the run drops them.
    pub other_sites: Vec<Nodes>,
    /// The ordinary bucket's name. The other buckets append `-exact`, `-documents`, `-indexed` and `-unique` to it.
    pub bucket: String,
    /// How long the workloads run.
    pub duration: Duration,
    /// The time allowed after the workloads for the cluster to answer all requests and for its replicas to agree.
    pub settle: Duration,
    /// The maximum number of operations per second.
    pub rate: u32,
    /// Values of the ordinary bucket are padded to this size.
    pub value_bytes: usize,
    /// Whether GETs use the level `one`.
    pub reads_at_one: bool,
    /// The present time, in seconds since 1970.
    pub now: u64,
    /// A random number. It makes the names of keys and writes unique.
    pub seed: u64,
}

#[derive(Debug, Default)]
pub struct Progress {
    /// The operations that have succeeded.
    pub succeeded: AtomicU64,
    /// The operations that have failed.
    pub failed: AtomicU64,
    /// Signals that the workloads have started: the token is cancelled at that moment.
    pub begun: CancellationToken,
    /// Cancelled when the workloads end. Cancel it to end them early.
    pub stop: CancellationToken,
}

/// The state that the clients of one site share. All sites have the same clock, counter and history.
pub(crate) struct Run {
    pub plan: Arc<Plan>,
    /// The number of the site, from 1, if there are several.
    pub site: Option<usize>,
    pub progress: Arc<Progress>,
    /// The prefix of all keys of the run.
    pub prefix: String,
    /// The workloads that the cluster can run.
    pub workloads: Vec<&'static Workload>,
    /// Writes in exact buckets whose outcome is not known yet.
    pub open_writes: Mutex<Vec<OpenWrite>>,
    begun: Instant,
    counter: Arc<AtomicU64>,
    /// The node that [`Run::insist`] asks first.
    favourite: AtomicUsize,
    history: Arc<Mutex<History>>,
}

/// Runs the plan, and returns what happened.
///
/// # Errors
/// If the buckets can't be prepared. Later failures are part of the history.
pub fn run(
    plan: Plan,
    progress: Arc<Progress>,
) -> LocalBoxFuture<'static, anyhow::Result<History>> {
    // Without the box, the caller's crate would compile all workloads.
    Box::pin(run_plan(plan, progress))
}

async fn run_plan(plan: Plan, progress: Arc<Progress>) -> anyhow::Result<History> {
    let mut runs = Run::at_each_site(plan, &progress);
    match &mut runs[..] {
        [run] => buckets::prepare(run).await?,
        runs => sites::prepare(runs).await?,
    }
    let begun = Instant::now();
    runs.iter_mut().for_each(|run| run.begun = begun);
    progress.begun.cancel();

    let first = &runs[0];
    let has_sites = runs.len() > 1;
    let (followers, ()) = join(join_all(runs.iter().map(Run::work)), first.stop_in_time()).await;
    let can_compare = has_sites && sites::wait(&runs, first.plan.settle).await;
    let deadline = Instant::now() + first.plan.settle;
    join_all(runs.iter().zip(followers).map(|(run, it)| ending::observe(run, it, deadline))).await;
    if can_compare {
        join_all(first.workloads.iter().map(|it| sites::compare(&runs, it, deadline))).await;
    }
    let cleaned =
        if has_sites { sites::clean_up(&runs).await } else { buckets::clean_up(first).await };

    let mut history = std::mem::take(&mut *first.history());
    history.run.workloads = first.workloads.iter().map(|it| it.name.into()).collect();
    history.run.left_behind = cleaned.err().map(|error| error.to_string());
    history.operations.sort_by_key(|operation| operation.begun_us);
    Ok(history)
}

impl Plan {
    pub(crate) fn sites(&self) -> impl Iterator<Item = &Nodes> {
        std::iter::once(&self.nodes).chain(&self.other_sites)
    }
}

impl Run {
    fn at_each_site(plan: Plan, progress: &Arc<Progress>) -> Vec<Self> {
        let prefix = buckets::prefix(plan.now, plan.seed);
        let has_sites = !plan.other_sites.is_empty();
        let sites =
            plan.sites().map(|it| SiteFacts { nodes: it.urls().to_vec(), caught_up_us: None });
        let run = RunFacts {
            begun: plan.now,
            prefix: prefix.clone(),
            bucket: plan.bucket.clone(),
            nodes: plan.sites().flat_map(Nodes::urls).cloned().collect(),
            sites: sites.filter(|_| has_sites).collect(),
            ..RunFacts::default()
        };
        let history = Arc::new(Mutex::new(History { run, operations: Vec::new() }));
        let plan = Arc::new(plan);
        let counter = Arc::new(AtomicU64::new(1));
        let at_site = |site| Self {
            plan: Arc::clone(&plan),
            site: has_sites.then_some(site),
            progress: Arc::clone(progress),
            prefix: prefix.clone(),
            workloads: Vec::from_iter(if has_sites { SITE_WORKLOADS } else { WORKLOADS }),
            open_writes: Mutex::default(),
            begun: Instant::now(),
            counter: Arc::clone(&counter),
            favourite: AtomicUsize::new(0),
            history: Arc::clone(&history),
        };
        (1..=plan.sites().count()).map(at_site).collect()
    }

    /// The index of this site among all sites.
    pub(crate) fn place(&self) -> usize {
        self.site.map_or(0, |site| site - 1)
    }

    /// The nodes of this site. A client never switches sites, because a write that is retried at another site could be
    /// applied twice.
    pub(crate) fn nodes(&self) -> &Nodes {
        self.plan.sites().nth(self.place()).expect("each run is made for a site of its plan")
    }

    /// Runs this site's clients and followers until the run stops.
    async fn work(&self) -> Vec<Follower<'_>> {
        let mut random = StdRng::seed_from_u64(self.plan.seed ^ self.place() as u64);
        let clients = self.workloads.iter().flat_map(|workload| {
            let count = self.clients(workload);
            (0..count).map(move |number| (*workload, self.place() * count + number))
        });
        let clients = clients
            .map(|(workload, number)| Client::new(self, workload, number, random.random()).run());
        let mut followers: Vec<Follower> =
            self.workloads.iter().map(|it| Follower::new(self, it)).collect();
        join(join_all(clients), join_all(followers.iter_mut().map(Follower::run))).await;
        followers
    }

    async fn stop_in_time(&self) {
        self.progress.stop.run_until_cancelled(sleep(self.plan.duration)).await;
        self.progress.stop.cancel();
        self.history().run.duration_us = self.now_us();
    }

    /// The number of clients of a workload at each site: at least one for each node.
    pub(crate) fn clients(&self, workload: &Workload) -> usize {
        let share = workload.fewest_clients().div_ceil(self.plan.sites().count());
        self.plan.sites().map(|nodes| nodes.urls().len()).fold(share, usize::max)
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.begun.elapsed().as_micros() as u64
    }

    /// A number that no other call returns.
    pub(crate) fn unique(&self) -> u64 {
        self.counter.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn bucket(&self, kind: BucketKind) -> String {
        let suffix = match kind {
            BucketKind::Ordinary => "",
            BucketKind::Exact => "-exact",
            BucketKind::Documents => "-documents",
            BucketKind::Indexed => "-indexed",
            BucketKind::Unique => "-unique",
        };
        format!("{}{suffix}", self.plan.bucket)
    }

    /// The buckets that the workloads use, in setup order. `scripts/chaos.sh` starts injecting faults as soon as the
    /// ordinary bucket is set up. So the indexed buckets, whose setup takes longest, come first.
    pub(crate) fn kinds(&self) -> impl Iterator<Item = BucketKind> {
        let all = [
            BucketKind::Unique,
            BucketKind::Indexed,
            BucketKind::Exact,
            BucketKind::Ordinary,
            BucketKind::Documents,
        ];
        all.into_iter().filter(|kind| self.workloads.iter().any(|it| it.bucket == *kind))
    }

    /// The prefix of a workload's keys.
    pub(crate) fn prefix_of(&self, workload: &Workload) -> String {
        format!("{}{}/", self.prefix, workload.name)
    }

    /// The URL path of a key. `call` names the endpoint, such as `kv`. The run's keys never need percent-encoding.
    pub(crate) fn path(&self, call: &str, workload: &Workload, key: &str) -> String {
        format!("/v1/{call}/{}/{}{key}", self.bucket(workload.bucket), self.prefix_of(workload))
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    pub(crate) fn record(&self, operation: Operation) {
        if operation.is_load() {
            let count = match operation.outcome {
                Outcome::Ok | Outcome::Refused => &self.progress.succeeded,
                Outcome::Failed | Outcome::Unknown => &self.progress.failed,
            };
            count.fetch_add(1, Ordering::Relaxed);
        }
        self.history().operations.push(Operation { site: self.site, ..operation });
    }

    /// Tries the nodes in turn until one succeeds or fails permanently, or until the deadline has passed and each node
    /// was tried. Returns the last response. Only for idempotent requests.
    pub(crate) async fn insist(&self, request: &Request, deadline: Instant) -> Response {
        self.insist_on(request, deadline, |response| response.error().is_none()).await
    }

    /// Like `insist`, but the caller decides which response counts as success.
    pub(crate) async fn insist_on(
        &self,
        request: &Request,
        deadline: Instant,
        is_good: impl Fn(&Response) -> bool,
    ) -> Response {
        let first = self.favourite.load(Ordering::Relaxed);
        let nodes = self.nodes().urls().len();
        let mut node = first;
        loop {
            let response = self.nodes().send(node, request, UNHURRIED).await;
            if is_good(&response) || response.is_final() {
                self.favourite.store(node % nodes, Ordering::Relaxed);
                return response;
            }
            node += 1;
            if (node - first).is_multiple_of(nodes) {
                if Instant::now() >= deadline {
                    return response;
                }
                sleep(Duration::from_millis(250)).await;
            }
        }
    }
}
