//! Clusters of earlier releases that were killed in the middle of something. They serve without their third node, and
//! then finish what they had begun.

use std::time::Duration;

use serde_json::{Value, json};
use starling_types::Release;

use super::contents::{assert_values, get};
use super::{Fixture, launch};
use crate::cluster::Cluster;
use crate::http::Request;
use crate::load::reached;
use crate::ports::Port;
use crate::process::eventually;
use crate::site_commands::SiteShell;

const THIRD: usize = 2;
const PATIENCE: Duration = Duration::from_secs(60);

/// The nodes of a fixture.
struct Reopened {
    fixture: Fixture,
    cluster: Cluster,
}

impl Reopened {
    /// Starts all nodes except the third, and checks that they serve.
    async fn open(name: &str) -> Self {
        let fixture = Fixture::named(&format!("interrupted/{name}"));
        let mut cluster = fixture.cluster().await;
        let others: Vec<usize> = (0..cluster.nodes.len()).filter(|i| *i != THIRD).collect();
        let clock = fixture.clock(&cluster);
        launch(&mut cluster, &others, &clock).await;
        for bucket in ["before", "after", "exact"] {
            // An exact bucket first elects a leader.
            reached(&cluster, 0, &Request::get(format!("/v1/kv/{bucket}/2"))).await;
            assert_values(&cluster, bucket).await;
            cluster.ask(0, Request::put(format!("/v1/kv/{bucket}/new"), "new")).await.expect(204);
        }
        // A directory below feature level 5 has no `SYNCED`, and that is no lost file.
        let alarm = r#"starling_alarms_total{kind="missing-file"}"#;
        assert_eq!(cluster.metric(0, alarm).await, 0.0);
        Self { fixture, cluster }
    }

    async fn view(&self) -> Value {
        get(&self.cluster, "cluster").await.expect(200).json()
    }

    /// Starts the third node, finishes the upgrade, and checks that all replicas have all writes.
    async fn complete(&mut self) {
        let cluster = &mut self.cluster;
        let clock = self.fixture.clock(cluster);
        launch(cluster, &[THIRD], &clock).await;
        cluster.wait_settled(0).await;
        finish_upgrade(cluster).await;
        for bucket in ["before", "after"] {
            for key in ["1", "2", "expiring", "new"] {
                assert_replicas_are_equal(cluster, bucket, key).await;
            }
        }
        for bucket in ["before", "after", "exact"] {
            assert_values(cluster, bucket).await;
            let new = reached(cluster, THIRD, &Request::get(format!("/v1/kv/{bucket}/new"))).await;
            assert_eq!(new.expect(200).text(), "new");
        }
    }
}

async fn finish_upgrade(cluster: &Cluster) {
    let shell = SiteShell::at(cluster.http(0));
    shell.ok("cluster wait").await;
    shell.ok("cluster upgrade --finish").await;
    let view = get(cluster, "cluster").await.expect(200).json();
    assert_eq!(view["feature_level"], Release::THIS.level.get());
}

async fn assert_replicas_are_equal(cluster: &Cluster, bucket: &str, key: &str) {
    eventually(&format!("the replicas of {bucket}/{key} are equal"), PATIENCE, || async {
        let explained = get(cluster, &format!("explain/{bucket}/{key}")).await.expect(200).json();
        let versions = |i: usize| &explained["replicas"][i]["versions"];
        versions(0)[0].is_object() && versions(0) == versions(1) && versions(0) == versions(2)
    })
    .await;
}

async fn assert_join_ends(name: &str) {
    let mut reopened = Reopened::open(name).await;
    assert!(reopened.view().await["transition"].is_object(), "it waits for the third node");
    reopened.complete().await;
    assert_eq!(reopened.view().await["nodes"][3]["role"], "member");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_goes_on_from_the_phase_prepare() {
    assert_join_ends("join-in-prepare").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_goes_on_from_the_phase_switch() {
    assert_join_ends("join-in-switch").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_accepted_state_is_decided_before_the_next_one() {
    let mut reopened = Reopened::open("open-vote").await;
    let next = Request::json("PUT", "/v1/buckets/next", &json!({"resolve": "lww"}));
    reached(&reopened.cluster, 0, &next).await.expect(200);
    reopened.complete().await;
    for bucket in ["voted", "next"] {
        let properties = get(&reopened.cluster, &format!("buckets/{bucket}")).await;
        assert_eq!(properties.expect(200).json()["resolve"], "lww", "{bucket}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_last_ran_different_releases_open_whole() {
    Reopened::open("unfinished-upgrade").await.complete().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_missed_the_last_raise_catches_up() {
    let mut reopened = Reopened::open("missed-raise").await;
    assert_eq!(reopened.view().await["feature_level"], 5);
    reopened.complete().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_missed_the_last_raise_keeps_its_way_back_if_it_starts_first() {
    let fixture = Fixture::named("interrupted/missed-raise");
    let mut cluster = fixture.cluster().await;
    let clock = fixture.clock(&cluster);
    cluster.launch_under(THIRD, &clock.each_ref().map(|(name, value)| (*name, value.as_path())));
    eventually("it names the silent nodes", PATIENCE, || async {
        cluster.nodes[THIRD].log().contains("Not responding: node-1, node-2")
    })
    .await;
    launch(&mut cluster, &[0, 1], &clock).await;
    let view = || async { get(&cluster, "cluster").await.expect(200).json() };
    eventually("the upgrade waits for its hold", PATIENCE, || async {
        view().await["upgrade"]["hold_seconds"].is_u64()
    })
    .await;
    assert_eq!(view().await["feature_level"], 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_directory_of_an_old_cluster_opens_as_a_new_cluster() {
    let fixture = Fixture::named("0.4.0");
    let mut cluster = fixture.cluster().await;
    cluster.launch_with(0, &["--new-cluster", "rest", "--missing", "node-2,node-3"]);
    cluster.wait_ready().await;
    let read = get(&cluster, "kv/files/3?consistency=one").await;
    assert_eq!(read.expect(200).text(), "value 3");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_nodes_find_each_other_at_new_addresses() {
    let fixture = Fixture::named("0.5.0");
    let mut cluster = fixture.cluster().await;
    let clock = fixture.clock(&cluster);
    // The first node stays, and knows only the old addresses of the others.
    for moved in [1, THIRD] {
        cluster.nodes[moved].peer = Port::any();
    }
    for moved in [1, THIRD] {
        cluster.write_settings(moved, "");
    }
    launch(&mut cluster, &[1, THIRD], &clock).await;
    launch(&mut cluster, &[0], &clock).await;
    finish_upgrade(&cluster).await;
    assert_values(&cluster, "files").await;
}

/// Starts a site, and checks that it serves its own writes.
async fn open_site(name: &str) -> Cluster {
    let fixture = Fixture::named(&format!("interrupted/two-sites/{name}"));
    let mut site = fixture.cluster().await;
    let clock = fixture.clock(&site);
    launch(&mut site, &[0], &clock).await;
    assert_values(&site, "shared").await;
    assert_eq!(get(&site, &format!("kv/shared/only-{name}")).await.expect(200).text(), name);
    site
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_sites_pull_the_writes_that_they_missed() {
    let fra = open_site("fra").await;
    let nyc = open_site("nyc").await;
    for (site, other) in [(&fra, "nyc"), (&nyc, "fra")] {
        SiteShell::at(site.http(0)).ok(&format!("site wait {other}")).await;
        finish_upgrade(site).await;
        assert_eq!(get(site, &format!("kv/shared/only-{other}")).await.expect(200).text(), other);
        let mut siblings = get(site, "kv/shared/both").await.expect(300).values();
        siblings.sort();
        assert_eq!(siblings, [b"fra", b"nyc"]);
        assert_eq!(get(site, "kv/counters/visits").await.expect(200).json(), json!({"n": 21}));
    }
}
