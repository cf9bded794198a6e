//! A named cluster that a test operates with commands. Its keys are in the bucket `carts`.

use std::fs;
use std::net::SocketAddr;
use std::ops::Deref;

use serde_json::Value;

use super::link::Link;
use super::{PATIENCE, ask_site, get, put};
use crate::cluster::Cluster;
use crate::http::Request;
use crate::process::eventually;
use crate::site_commands::SiteShell;

pub(super) const DAY_MS: u64 = 24 * 3_600_000;

pub(super) const ONE_REPLICA: &str = "replication_factor = 1\n";

/// Settings with which a deletion is purged once the clocks have moved a few days forward.
pub(super) const SHORT_GRACE: &str = "gc_grace = \"2s\"\nallow_short_gc_grace = true\n";

pub(super) struct Site {
    pub name: &'static str,
    pub cluster: Cluster,
    shell: SiteShell,
    settings: String,
}

impl Deref for Site {
    type Target = SiteShell;

    fn deref(&self) -> &SiteShell {
        &self.shell
    }
}

impl Site {
    pub(super) async fn start(name: &'static str, nodes: usize, settings: &str) -> Self {
        let cluster = Cluster::planned(nodes, "");
        let settings =
            format!("{settings}clock_shift_file = {:?}\n", cluster.folder().join("clock"));
        let mut site = Self { name, shell: SiteShell::at(cluster.http(0)), cluster, settings };
        (0..nodes).for_each(|i| site.launch_with(i, ""));
        site.cluster.wait_ready().await;
        site
    }

    /// Starts fra and nyc with one node each, and adds each to the other.
    pub(super) async fn pair(settings: &str) -> [Self; 2] {
        Self::connected(Self::start("fra", 1, settings), Self::start("nyc", 1, settings)).await
    }

    pub(super) async fn connected(
        one: impl Future<Output = Self>,
        other: impl Future<Output = Self>,
    ) -> [Self; 2] {
        let (one, other) = tokio::join!(one, other);
        one.add(&other).await;
        other.add(&one).await;
        [one, other]
    }

    pub(super) async fn add(&self, other: &Self) {
        self.add_at(other.name, &other.cluster.http_all()).await;
    }

    /// Makes this site pull from the other one through a new link.
    pub(super) async fn link_to(&self, other: &Self) -> Link {
        let mut link = Link::default();
        self.add_at(other.name, &link.to(&other.cluster).await).await;
        link
    }

    async fn add_at(&self, name: &str, nodes: &[SocketAddr]) {
        let urls: Vec<String> = nodes.iter().map(ToString::to_string).collect();
        self.ok(&format!("site add {name} --url {}", urls.join(","))).await;
    }

    /// Shares a bucket, first here and last at the new site, and waits for both copies.
    pub(super) async fn share(&self, bucket: &str, new: &Self) {
        self.ok(&format!("bucket set {bucket} --sites {}", new.name)).await;
        new.ok(&format!("bucket set {bucket} --sites {}", self.name)).await;
        self.exchange(new).await;
    }

    /// Waits until each of the two sites has the other's writes.
    pub(super) async fn exchange(&self, other: &Self) {
        tokio::join!(self.wait_for(other), other.wait_for(self));
    }

    pub(super) async fn wait_for(&self, other: &Self) {
        self.ok(&format!("site wait {} --timeout 55s", other.name)).await;
    }

    pub(super) async fn json(&self, target: &str) -> Value {
        ask_site(&self.cluster, Request::get(target)).await.expect(200).json()
    }

    /// Waits until this site's pull of `carts` from the other one passes a test.
    pub(super) async fn wait_pull(&self, other: &Self, test: impl Fn(&Value) -> bool) {
        let holds = || async {
            test(&self.json("/v1/sites").await["sites"][other.name]["buckets"]["carts"])
        };
        eventually(&format!("{} shows the expected pull", self.name), PATIENCE, holds).await;
    }

    /// Writes the keys `PREFIX-0` and so on.
    pub(super) async fn fill(&self, prefix: &str, count: usize) {
        for number in 0..count {
            put(&self.cluster, &format!("{prefix}-{number}"), "v").await;
        }
    }

    /// The sorted keys that begin with `prefix`.
    pub(super) async fn keys(&self, prefix: &str) -> Vec<String> {
        let list = self.json(&format!("/v1/keys/carts?limit=1000&prefix={prefix}")).await;
        let listed = list["keys"].as_array().expect("keys").iter();
        let mut keys: Vec<String> =
            listed.map(|it| it["key"].as_str().expect("a key").into()).collect();
        keys.sort();
        keys
    }

    /// Each key with its only value, as in `a=1 b=2`.
    pub(super) async fn contents(&self) -> String {
        let mut pairs = Vec::new();
        for key in self.keys("").await {
            pairs.push(format!("{key}={}", get(&self.cluster, &key).await.expect(200).text()));
        }
        pairs.join(" ")
    }

    /// Waits until a site of one node has purged this many keys since its start.
    pub(super) async fn wait_purged(&self, keys: u32) {
        let is_purged = || async {
            self.cluster.metric(0, "starling_purged_keys_total").await >= f64::from(keys)
        };
        eventually(&format!("{} purges", self.name), PATIENCE, is_purged).await;
    }

    /// Sets how far the clocks of all nodes are ahead. Only a stopped node counts the shift as elapsed time.
    pub(super) fn shift_clock(&self, ms: u64) {
        // A node that read a half-written file would see no shift.
        let draft = self.cluster.folder().join("clock.new");
        fs::write(&draft, ms.to_string()).expect("written");
        fs::rename(&draft, draft.with_extension("")).expect("renamed");
    }

    pub(super) async fn stop(&mut self, i: usize) {
        assert!(self.cluster.sigterm(i).await.success());
    }

    pub(super) async fn resume(&mut self, i: usize) {
        self.launch_with(i, "");
        self.cluster.wait_ready().await;
    }

    /// Starts a node whose disk counts as full, and still takes deletions.
    pub(super) async fn resume_full(&mut self, i: usize) {
        let disk = rustix::fs::statvfs(self.cluster.folder()).expect("a file system");
        let least = disk.f_bavail * disk.f_frsize / 10 * 14;
        self.launch_with(i, &format!("storage.min_free_bytes = {least}\n"));
        self.cluster.wait_ready().await;
    }

    /// Waits until full disks make the site refuse values.
    pub(super) async fn wait_full(&self) {
        let is_refused = || async {
            self.cluster.ask(0, Request::put("/v1/kv/probe/k", "v")).await.status > 500
        };
        eventually("values are refused", PATIENCE, is_refused).await;
    }

    fn launch_with(&mut self, i: usize, settings: &str) {
        self.cluster.write_settings(i, &format!("{}{settings}", self.settings));
        self.cluster.launch(i);
    }
}
