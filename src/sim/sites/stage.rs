//! The steps of plots: writes, waits, and the checks at the end.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::deployment::{Checked, Deployment, at_site, site_name};
use super::network::{Blockage, Gate};
use crate::disk::{DiskFaults, Ending};
use crate::evidence::Violation;
use crate::followers::reader::{quorum_terms, through};
use crate::history::{ValueId, value_id};
use crate::phases::{last_state, recovered, serving};
use crate::properties::p20_equal_sites as p20;
use crate::world::node_number;
use starling_api::sites::PullView;
use starling_node::Node;
use starling_node::operation::{
    BucketPatch, Get, GetAnswer, Mutation, RequestOptions, Seen, Service, SiteError, TopologyError,
    Write,
};
use starling_protocol::causality::{Content, Intent, Liveness, Record, Shown, Value};
use starling_storage::Space;
use starling_types::{KeyPath, Level};

/// The property that fails if a plot can't set up its situation. Such a failure does not count as finding a planted
/// bug.
const STAGED: &str = "the plot is played";

const AT_LAST: Duration = Duration::from_secs(40);

/// Long enough for an unobstructed purge, but shorter than the timeout of a held fetch.
pub(super) const PURGE_TIME: Duration = Duration::from_secs(6);

/// Long enough for a long poll of changes to end, and for a pull's progress note to reach all nodes.
pub(super) const ROUND_TIME: Duration = Duration::from_secs(2);

/// Sites of three nodes, with one key.
pub(super) struct SiteStage<'a> {
    pub sites: &'a Deployment,
}

fn content(value: ValueId) -> Content {
    Content::Value(Value { body: format!("v{value}").into(), ..Value::default() })
}

fn at_all() -> RequestOptions {
    RequestOptions { level: Some(Level::All), ..quorum_terms() }
}

impl SiteStage<'_> {
    fn path(&self) -> KeyPath {
        self.sites.worlds[0].path(0)
    }

    pub(super) fn block(&self, from: usize, to: usize, blockage: Blockage) -> Gate {
        self.sites.network.block(from, to, blockage)
    }

    pub(super) async fn until(&self, what: &str, is_so: impl Fn() -> bool) -> Checked {
        let until = Instant::now() + AT_LAST;
        while !is_so() {
            if Instant::now() >= until {
                return Err(Violation::new(STAGED, format!("waited {AT_LAST:?} for: {what}")));
            }
            sleep(Duration::from_millis(100)).await;
        }
        self.sites.trace.note("plot", what);
        Ok(())
    }

    /// Sends a request to a site's first node.
    async fn request<T: Send + 'static, F: Future<Output = Option<T>> + Send + 'static>(
        &self,
        site: usize,
        what: &str,
        work: impl FnOnce(Arc<Node>, KeyPath) -> F,
    ) -> Checked<T> {
        let world = &self.sites.worlds[site];
        world.common.trace.note("client", what);
        let response = through(world, 0, |node| work(node, self.path())).await;
        response.ok_or_else(|| at_site(site, Violation::new(STAGED, format!("{what} has failed"))))
    }

    /// Writes a value as a sibling of any others. Returns its context.
    pub(super) async fn put(&self, site: usize, value: ValueId) -> Checked<String> {
        self.write(site, content(value), None).await
    }

    /// Deletes the value with this context, which may come from another site.
    pub(super) async fn delete(&self, site: usize, context: String) -> Checked {
        self.write(site, Content::Tombstone, Some(context)).await.map(drop)
    }

    async fn write(&self, site: usize, content: Content, token: Option<String>) -> Checked<String> {
        self.request(site, "a write", |node, path| async move {
            let seen = match token {
                Some(token) => Seen::Token(node.open_context(&token, &path).ok()?),
                None => Seen::Nothing,
            };
            let mutation = Mutation { path, content, seen, conditions: Vec::new() };
            Some(node.write(Write::new(mutation, at_all())).await.ok()?.context)
        })
        .await
    }

    /// Writes a value with a `ttl`, as the clients do. A second call with the same value is a retry.
    pub(super) async fn put_expiring(&self, site: usize, value: ValueId, ttl: &str) -> Checked {
        let lifespan = ttl.parse().expect("plots have valid ttls");
        let intent = Some(Intent { key: value as u128, request: 0 });
        self.request(site, "a write with a ttl", |node, path| async move {
            let content = content(value);
            let conditions = Vec::new();
            let mutation = Mutation { path, content, seen: Seen::Nothing, conditions };
            node.write(Write { lifespan, intent, ..Write::new(mutation, at_all()) })
                .await
                .ok()
                .map(drop)
        })
        .await
    }

    pub(super) async fn put_on_one_replica(&self, site: usize, value: ValueId) -> Checked {
        self.request(site, "a lone write", |node, path| async move {
            node.write_alone(path, content(value).into(), false).await.map(drop)
        })
        .await
    }

    /// Writes a value, and waits until all sites have pulled it and echoed it back.
    pub(super) async fn put_everywhere(&self, site: usize, value: ValueId) -> Checked<String> {
        let context = self.put(site, value).await?;
        self.all_catch_up().await?;
        self.all_catch_up().await?;
        Ok(context)
    }

    async fn get(&self, site: usize) -> Checked<GetAnswer> {
        self.request(site, "a read", |node, path| async move {
            node.get(Get { path, version: None, with_bodies: true, terms: at_all() }).await.ok()
        })
        .await
    }

    /// Each node's view of a pull.
    fn pulls(&self, at: usize, from: usize) -> impl Iterator<Item = Option<PullView>> {
        serving(&self.sites.worlds[at]).map(move |(_, node)| {
            node.sites().ok()?.sites.remove(&site_name(from))?.buckets.remove(&self.path().bucket)
        })
    }

    /// Waits like `starling site wait`.
    pub(super) async fn catches_up(&self, at: usize, from: usize) -> Checked {
        let begun = Instant::now();
        let is_past = |pull: Option<PullView>| {
            pull.and_then(|it| it.behind_seconds)
                .is_some_and(|it| it < begun.elapsed().as_secs_f64())
        };
        self.until("a site has caught up", || self.pulls(at, from).all(is_past)).await
    }

    pub(super) async fn all_catch_up(&self) -> Checked {
        let members = self.sites.members();
        let pairs = members.iter().flat_map(|at| members.iter().map(move |from| (*at, *from)));
        let waits =
            pairs.filter(|(at, from)| at != from).map(|(at, from)| self.catches_up(at, from));
        futures_util::future::try_join_all(waits).await.map(drop)
    }

    /// The number of the node that pulls.
    pub(super) fn puller(&self, at: usize, from: usize) -> usize {
        node_number(&self.pulls(at, from).flatten().next().expect("the bucket is shared").node)
    }

    /// Cuts a machine's power. It starts again before the checks at the end.
    pub(super) fn kill(&self, site: usize, machine: usize) {
        let world = &self.sites.worlds[site];
        world.machines[machine].end(Ending::PowerCut, &world.common);
    }

    /// Damages the key on all replicas of a site.
    pub(super) async fn damage_key(&self, site: usize) -> Checked {
        let world = &self.sites.worlds[site];
        for running in world.machines.iter().filter_map(|machine| machine.running()) {
            for (key, value) in running.disk.memory().entries(Space::Records) {
                running.disk.memory().damage(Space::Records, key, value.slice(1..));
            }
        }
        match self.is_readable(site).await {
            true => Err(Violation::new(STAGED, "a damaged key was read")),
            false => Ok(()),
        }
    }

    pub(super) async fn is_readable(&self, site: usize) -> bool {
        self.get(site).await.is_ok()
    }

    /// Has operators accept the loss of all damaged keys.
    pub(super) async fn accept_loss(&self, site: usize) {
        let world = &self.sites.worlds[site];
        for number in 0..world.machines.len() {
            through(
                world,
                number,
                |node| async move { Service::begin_repair(&node, true).await.ok() },
            )
            .await;
        }
    }

    /// Leaves a site with one replica of the key, and waits until its data has moved.
    pub(super) async fn keep_one_replica(&self, site: usize) -> Checked {
        let patch = BucketPatch { n: Some(Some(1)), ..BucketPatch::default() };
        let resize = |node: Arc<Node>, path: KeyPath| async move {
            node.patch_bucket(path.bucket, patch).await.ok()
        };
        self.request(site, "n = 1", resize).await?;
        self.recovers(site).await
    }

    /// Waits until all nodes of a site serve, and its ring no longer changes.
    pub(super) async fn recovers(&self, site: usize) -> Checked {
        sleep(ROUND_TIME).await;
        recovered(&self.sites.worlds[site]).await
    }

    /// The first machine of a site that stores the key.
    pub(super) fn holder(&self, site: usize) -> usize {
        let mut disks = self.sites.snapshots(site).into_iter();
        disks.position(|disk| !disk.entries(Space::Records).is_empty()).expect("the key is stored")
    }

    pub(super) fn move_clocks(&self, site: usize, by_ms: i64) {
        self.sites.worlds[site].machines.iter().for_each(|machine| machine.clock.jump(by_ms));
    }

    /// Fills the disks of all machines of a site except the first, or gives them room again.
    pub(super) fn fill_other_disks(&self, site: usize, is_full: bool) {
        let free_bytes = if is_full { 0 } else { DiskFaults::default().free_bytes };
        let others = self.sites.worlds[site].machines.iter().skip(1);
        others.for_each(|machine| machine.set_disk_faults(|faults| faults.free_bytes = free_bytes));
    }

    /// Gives a site's later values a `ttl` of an hour.
    pub(super) async fn expire_in_an_hour(&self, site: usize) -> Checked {
        let patch = BucketPatch { ttl: Some("1h".parse().ok()), ..BucketPatch::default() };
        let set = |node: Arc<Node>, path: KeyPath| async move {
            node.patch_bucket(path.bucket, patch).await.ok()
        };
        self.request(site, "a ttl", set).await.map(drop)
    }

    /// Tries to share the bucket again between two sites that removed each other. Returns whether both accepted.
    pub(super) async fn share_again(&self, both: [usize; 2]) -> Checked<bool> {
        self.sites.introduce(&both).await?;
        for at in both {
            let patch = self.sites.list_of_sites(at, &both);
            let is_accepted = self.request(at, "sharing", |node, path| async move {
                match node.patch_bucket(path.bucket, patch).await {
                    Err(TopologyError::Site(SiteError::Conflict(_))) => Some(false),
                    outcome => outcome.ok().map(|_| true),
                }
            });
            if !is_accepted.await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn all_hold(&self, site: usize, test: fn(&Record) -> bool) -> bool {
        last_state(&self.sites.worlds[site])[0].finals.iter().all(|(_, record)| test(record))
    }

    pub(super) async fn strips(&self, site: usize) -> Checked {
        self.until("a site has stripped", || self.all_hold(site, |it| it.versions().is_empty()))
            .await
    }

    /// Waits until no replica of a site has the bytes of a value.
    pub(super) async fn frees(&self, site: usize) -> Checked {
        let is_freed = |record: &Record| !record.versions().is_empty() && !record.has_live_value();
        self.until("a site has freed the value", || self.all_hold(site, is_freed)).await
    }

    pub(super) async fn purges(&self, site: usize) -> Checked {
        self.until("a site has purged", || self.all_hold(site, Record::is_absent)).await
    }

    /// Releases the messages that `gate` holds. If the site had purged the key, checks that they bring no record back,
    /// not even a tombstone.
    pub(super) async fn nothing_returns(&self, site: usize, gate: Gate) -> Checked {
        let was_purged = self.all_hold(site, Record::is_absent);
        let begun = Instant::now();
        drop(gate);
        while was_purged && begun.elapsed() < ROUND_TIME {
            sleep(Duration::from_millis(100)).await;
            if !self.all_hold(site, Record::is_absent) {
                return Err(at_site(
                    site,
                    Violation::new("P4 no resurrection", "a purged record is back"),
                ));
            }
        }
        Ok(())
    }

    /// Checks P20, and that each remaining site shows exactly these values.
    pub(super) async fn ends_with(&self, expected: &[ValueId]) -> Checked {
        p20::check(self.sites, AT_LAST).await?;
        self.shows(expected).await
    }

    /// Checks that each remaining site shows exactly these values now.
    pub(super) async fn shows(&self, expected: &[ValueId]) -> Checked {
        for site in self.sites.members() {
            let shown: Vec<ValueId> = match self.get(site).await?.shown {
                Shown::Nothing { .. } => Vec::new(),
                Shown::One(version) => Vec::from_iter(value_id(&version)),
                Shown::Siblings(versions) => versions.iter().filter_map(value_id).collect(),
            };
            let property = if expected.iter().any(|value| !shown.contains(value)) {
                "P1 no acknowledged write lost"
            } else if shown.len() > expected.len() {
                "P4 no resurrection"
            } else {
                continue;
            };
            let text = format!("a read shows the values {shown:?}, not {expected:?}");
            return Err(at_site(site, Violation::new(property, text)));
        }
        Ok(())
    }
}
