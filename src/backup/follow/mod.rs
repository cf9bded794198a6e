//! Writes the history of buckets.
//!
//! `nodes` finds the buckets, and `claims` shares them with other followers. For each bucket, `bucket` moves pages from
//! the nodes through a `recorder` into the target, and `keeping` deletes old files. All of this runs in one task.

mod addresses;
pub(crate) mod backups;
mod bucket;
mod claims;
mod clock;
mod events;
mod keeping;
mod metrics;
mod nodes;
mod packing;
mod recorder;
mod retention;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{anyhow, ensure};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::addresses::Addresses;
use self::claims::Claims;
use self::clock::MarkClock;
pub use self::events::{Event, EventLog};
use self::events::{Events, Side, Trouble};
use self::metrics::FollowerMetrics;
use self::nodes::{ClusterFacts, ClusterNews, NodeRotation};
use super::target::{BackupTarget, TargetPlace};
use super::workspace::{InUse, Workspace};
use starling_admin::client::Endpoints;
use starling_api::checkpoints::HistoryReport;

use starling_types::{Bucket, Ttl};

/// How often the parts of a follower look at each other's state.
const TICK: Duration = Duration::from_millis(100);

/// How often the buckets and their properties are polled.
const LOOK_EVERY: Duration = Duration::from_secs(2);

const REPORT_EVERY: Duration = Duration::from_secs(5);

/// How long a follower that stops tries to store its last files, and then its note.
const LAST_FILES: Duration = Duration::from_secs(15);
const LAST_NOTE: Duration = Duration::from_secs(5);

/// A slower renewal of the claims counts as a failure. Requests to S3 are repeated for minutes before they fail.
const LONGEST_RENEWAL: Duration = Duration::from_secs(20);

/// How many pages are fetched at once. Copies and buckets whose last request has failed have places of their own, so
/// that they delay no other bucket's marks.
const PAGES_AT_ONCE: usize = 6;
const COPIES_AT_ONCE: usize = 4;
const RETRIES_AT_ONCE: usize = 2;

/// How many idle buckets are probed at once. That needs little memory.
const PROBES_AT_ONCE: usize = 128;

/// How many buckets use the target at once.
const UPLOADS_AT_ONCE: usize = 32;

/// How many buckets list and read their histories at once. Each needs memory for its list and a file.
const LISTS_AT_ONCE: usize = 4;

pub struct FollowOptions {
    /// Empty for every bucket that has changes on.
    pub bucket: Vec<Bucket>,
    /// How long each moment can be restored.
    pub keep: Ttl,
    /// Uses `keep` even if the target remembers a longer retention.
    pub may_shorten: bool,
    /// How often it makes a backup too.
    pub backup_every: Option<Ttl>,
    /// The address at which metrics are served.
    pub metrics: Option<String>,
    pub work_dir: Option<PathBuf>,
}

/// The state that the buckets of one cluster share.
struct Follower<'a> {
    options: &'a FollowOptions,
    target: &'a BackupTarget,
    nodes: &'a Addresses<'a>,
    events: &'a Events,
    workspace: Workspace,
    cluster: ClusterFacts,
    /// The retention that it has used last.
    keep: Cell<Ttl>,
    clock: MarkClock,
    claims: Claims<'a>,
    /// The buckets to follow, with their properties.
    wanted: RefCell<BTreeMap<Bucket, Value>>,
    /// The buckets whose histories are being written.
    running: RefCell<BTreeSet<Bucket>>,
    /// The size of the changes that are not stored yet.
    buffered_bytes: Cell<usize>,
    pages: Semaphore,
    copies: Semaphore,
    retries: Semaphore,
    /// Has one permit, for a page or a file with a large key.
    large: Semaphore,
    probes: Semaphore,
    uploads: Semaphore,
    lists: Semaphore,
    /// Has one permit, because there is one scratch map.
    upkeep: Semaphore,
    /// The process has to end.
    signalled: CancellationToken,
    /// Like `signalled`, but also cancelled if another cluster responds.
    stop: CancellationToken,
}

/// Writes the history until it is stopped.
pub async fn follow(
    place: &TargetPlace,
    endpoints: &Endpoints,
    options: &FollowOptions,
    log: EventLog,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let nodes = Addresses::new(endpoints)?;
    let events = Events { log, metrics: FollowerMetrics::serve(options.metrics.as_deref()).await? };
    let Some(first) =
        stop.run_until_cancelled(nodes::check_start(endpoints, options, &events)).await
    else {
        return Ok(());
    };
    let mut next = Some(first?);
    let target = place.create()?;
    while let Some(cluster) = next {
        let starting = Follower::start(options, &target, &nodes, &events, cluster, stop.clone());
        let Some(follower) = stop.run_until_cancelled(starting).await else { break };
        next = follower?.run().await?;
    }
    Ok(())
}

impl<'a> Follower<'a> {
    async fn start(
        options: &'a FollowOptions,
        target: &'a BackupTarget,
        nodes: &'a Addresses<'a>,
        events: &'a Events,
        cluster: ClusterFacts,
        signalled: CancellationToken,
    ) -> anyhow::Result<Self> {
        // Wrong credentials should end the command. Later failures of the target only delay it.
        target.followers(&cluster.id).await?;
        let place = target.folder().map_or(target.name.as_str().into(), |it| it.to_string_lossy());
        let identity = json!(["follow", place, cluster.id, options.bucket]).to_string();
        let mut has_told = false;
        let workspace = loop {
            match Workspace::open(options.work_dir.as_deref(), &identity) {
                Err(error) if error.is::<InUse>() => {}
                opened => break opened?,
            }
            if !std::mem::replace(&mut has_told, true) {
                events.tell(
                    "waiting",
                    None,
                    "the same recorder runs on this machine; this one takes over when it ends",
                );
            }
            sleep(TICK).await;
        };
        Ok(Self {
            claims: Claims::new(target, &cluster.id, &workspace)?,
            clock: MarkClock::new(cluster.clock, &target.progress),
            options,
            target,
            nodes,
            events,
            workspace,
            cluster,
            keep: Cell::new(options.keep),
            wanted: RefCell::default(),
            running: RefCell::default(),
            buffered_bytes: Cell::new(0),
            pages: Semaphore::new(PAGES_AT_ONCE),
            copies: Semaphore::new(COPIES_AT_ONCE),
            large: Semaphore::new(1),
            retries: Semaphore::new(RETRIES_AT_ONCE),
            probes: Semaphore::new(PROBES_AT_ONCE),
            uploads: Semaphore::new(UPLOADS_AT_ONCE),
            lists: Semaphore::new(LISTS_AT_ONCE),
            upkeep: Semaphore::new(1),
            stop: signalled.child_token(),
            signalled,
        })
    }

    /// Runs until it is stopped, or until the nodes belong to another cluster. Returns that cluster.
    async fn run(&self) -> anyhow::Result<Option<ClusterFacts>> {
        let watching = async {
            let other = self.stop.run_until_cancelled(self.watch_cluster()).await;
            self.stop.cancel();
            other
        };
        let following = async {
            tokio::select! {
                is_stored = self.follow_buckets() => is_stored,
                () = self.renew_claims() => false,
                () = self.report_ages() => false,
                () = self.announce_retention() => false,
            }
        };
        let (other, is_stored, ()) = tokio::join!(watching, following, self.make_backups());
        // Without this note, the next follower only waits longer.
        drop(timeout(LAST_NOTE, self.claims.give_up()).await);
        ensure!(
            is_stored,
            "the target has not taken the last changes; the next recorder fetches their keys again"
        );
        Ok(other)
    }

    /// Settles the retention at the start, so that the target remembers it and a warning comes at once. Never returns.
    async fn announce_retention(&self) {
        while self.claims.term().is_none() {
            sleep(TICK).await;
        }
        // Each deletion settles it again, and logs a failure.
        if let Ok(keep) = self.retention().await {
            self.events.tell("keeping", None, &format!("the retention is {keep}"));
        }
        std::future::pending().await
    }

    /// The retention of backups, for a deletion that begins now.
    async fn target_retention(&self) -> anyhow::Result<Ttl> {
        self.claims.refuse_vanished()?;
        retention::settle(self.target, self.options).await
    }

    /// The retention of this follower's histories, for a deletion that begins now.
    async fn retention(&self) -> anyhow::Result<Ttl> {
        let remembered = self.target_retention().await?;
        let asked = self.options.keep;
        let keep = if self.options.may_shorten { asked } else { remembered };
        if self.keep.replace(keep) != keep && keep.ms() > asked.ms() {
            let warning = format!(
                "warning: {} has kept more so far, so the recorder keeps {keep} and not {asked}. Start it \
                 with `--keep {keep}`, or with `--keep {asked} --yes` to delete all that is older",
                self.target.name
            );
            self.events.tell("retention", None, &warning);
        }
        Ok(keep)
    }

    /// Keeps the clock and the wanted buckets up to date. Returns if another cluster responds.
    async fn watch_cluster(&self) -> ClusterFacts {
        let mut nodes = NodeRotation::new(self.nodes);
        let mut trouble = Trouble::new(self.events, Side::Cluster, None);
        loop {
            match trouble.check(nodes.look(&self.cluster.id, &self.clock).await) {
                Some(ClusterNews::OtherCluster(cluster)) => {
                    let news = format!(
                        "the nodes now belong to cluster {:.8}, which gets a history of its own",
                        cluster.id
                    );
                    self.events.tell("other-cluster", None, &news);
                    return cluster;
                }
                Some(ClusterNews::Same(listed)) => {
                    let mut buckets = listed.followable();
                    self.claims.note_off(|bucket| {
                        listed.may_read(bucket) && !buckets.contains_key(bucket)
                    });
                    buckets.retain(|bucket, _| {
                        self.options.bucket.is_empty() || self.options.bucket.contains(bucket)
                    });
                    self.wanted.replace(buckets);
                }
                None => {
                    nodes.turn();
                    // The old clients stay if a file is just being replaced.
                    drop(self.nodes.connect());
                }
            }
            sleep(LOOK_EVERY).await;
        }
    }

    async fn renew_claims(&self) {
        let mut trouble = Trouble::new(self.events, Side::Target, None);
        let mut awaited = BTreeSet::new();
        loop {
            sleep(TICK).await;
            let mut needed = self.running.borrow().clone();
            needed.extend(self.wanted.borrow().keys().cloned());
            let watched =
                needed.iter().chain(&self.options.bucket).filter(|it| !awaited.contains(*it));
            self.events.metrics.set_buckets(needed.len(), &watched.collect());
            if self.claims.is_due(&needed) {
                let quiet = self.claims.quiet_marks();
                let renewed =
                    timeout(LONGEST_RENEWAL, self.claims.renew(&needed, &self.workspace)).await;
                let renewed = renewed
                    .unwrap_or_else(|_| Err(anyhow!("{} does not respond", self.target.name)));
                let Some(taken) = trouble.check(renewed) else {
                    sleep(LOOK_EVERY).await;
                    continue;
                };
                for bucket in taken.difference(&awaited) {
                    self.events.tell(
                        "waiting",
                        Some(bucket),
                        "another recorder has it; this one takes over when that one ends",
                    );
                }
                awaited = taken;
                quiet.iter().for_each(|(bucket, ms)| self.note_stored(bucket, *ms));
            }
        }
    }

    /// Keeps telling the cluster how old the histories are, so that its status can warn when they stop.
    async fn report_ages(&self) {
        let mut nodes = NodeRotation::new(self.nodes);
        let mut has_told = false;
        loop {
            sleep(REPORT_EVERY).await;
            let mut ages_ms = self.events.metrics.ages_ms();
            ages_ms.retain(|bucket, _| self.claims.holds(bucket));
            if ages_ms.is_empty() {
                continue;
            }
            match nodes.report(&HistoryReport { ages_ms }).await {
                Ok(false) if !std::mem::replace(&mut has_told, true) => {
                    self.events.tell("unwatched", None, "the cluster can't warn when this history stops, because the token lacks the right admin");
                }
                Ok(_) => {}
                // The other requests of the follower log the cause.
                Err(_) => nodes.turn(),
            }
        }
    }

    /// Notes the time of a bucket's latest mark in the target.
    fn note_stored(&self, bucket: &Bucket, ms: u64) {
        self.events.metrics.set_age(bucket, self.clock.get().now_ms().saturating_sub(ms));
    }

    /// Follows each bucket that is wanted and claimed, until the follower is stopped. Returns whether all is stored.
    async fn follow_buckets(&self) -> bool {
        let mut buckets = FuturesUnordered::new();
        while !self.stop.is_cancelled() {
            for bucket in self.wanted.borrow().keys().filter(|bucket| self.claims.holds(bucket)) {
                if self.running.borrow_mut().insert(bucket.clone()) {
                    buckets.push(bucket::follow(self, bucket.clone()));
                }
            }
            tokio::select! {
                Some(bucket) = buckets.next() => drop(self.running.borrow_mut().remove(&bucket)),
                () = sleep(TICK) => {}
            }
        }
        // After the loss of a cluster, these changes may exist nowhere else.
        let time_is_up = async {
            self.signalled.cancelled().await;
            sleep(LAST_FILES).await;
        };
        tokio::select! {
            _ = buckets.count() => true,
            () = time_is_up => false,
        }
    }
}
