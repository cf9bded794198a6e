//! The status of a site: the other direction, unshared buckets, and the other site's clock.

use super::site::Site;
use super::{PATIENCE, put};
use crate::process::eventually;

async fn not_shared(site: &Site) -> Vec<String> {
    let status = site.ok("site status").await;
    status.lines().filter(|line| line.starts_with("not shared")).map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_shows_that_the_other_one_does_not_pull() {
    let [fra, nyc] = Site::pair("").await;
    let link = nyc.link_to(&fra).await;
    fra.share("carts", &nyc).await;
    link.cut();
    fra.wait_pull(&nyc, |pull| {
        let reverse = &pull["reverse"];
        pull["state"] == "following"
            && reverse["state"] == "failing"
            && reverse["error"].is_string()
    })
    .await;
    let status = fra.ok("site status").await;
    let [head, row, note] = status.lines().collect::<Vec<_>>()[..] else { panic!("{status}") };
    let cell = |column| &row[head.find(column).expect(column)..];
    assert!(
        cell("STATE").starts_with("following") && cell("REVERSE").starts_with("failing"),
        "{status}"
    );
    assert!(note.starts_with("nyc can't pull carts from this site"), "{status}");
    nyc.wait_pull(&fra, |pull| pull["state"] == "failing" && pull["reverse"]["state"].is_null())
        .await;

    link.restore();
    fra.wait_pull(&nyc, |pull| {
        pull["reverse"]["state"] == "following" && pull["reverse"]["behind_seconds"].is_number()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_buckets_that_are_not_shared_are_listed_for_each_site() {
    let ([fra, nyc], sfo) = tokio::join!(Site::pair(""), Site::start("sfo", 1, ""));
    tokio::join!(fra.add(&sfo), sfo.add(&fra));
    for bucket in ["carts", "logs", "orders"] {
        fra.ok(&format!("put {bucket} k v")).await;
    }
    tokio::join!(fra.share("carts", &nyc), fra.share("orders", &sfo));
    let expected = [
        "not shared: logs",
        "not shared with nyc: logs, orders",
        "not shared with sfo: carts, logs",
    ];
    assert_eq!(not_shared(&fra).await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_half_shared_bucket_is_still_not_shared_when_its_pull_fails() {
    let [fra, mut nyc] = Site::pair("").await;
    put(&fra.cluster, "ada", "tea").await;
    fra.ok("bucket set carts --sites nyc").await;
    fra.wait_pull(&nyc, |pull| pull["state"] == "waiting").await;
    nyc.stop(0).await;
    fra.wait_pull(&nyc, |pull| pull["state"] == "failing").await;
    assert_eq!(not_shared(&fra).await, ["not shared: carts"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_clock_is_blamed_on_its_site_and_on_no_local_node() {
    let [fra, nyc] = Site::connected(
        Site::start("fra", 2, "replication_factor = 2\n"),
        Site::start("nyc", 1, ""),
    )
    .await;
    fra.share("carts", &nyc).await;
    nyc.shift_clock(3_600_000);
    nyc.fill("k", 5).await;
    fra.wait_for(&nyc).await;
    for (i, node) in fra.cluster.nodes.iter().enumerate() {
        assert_eq!(fra.cluster.metric(i, "starling_clock_drift_seconds").await, 0.0);
        assert!(!node.log().contains("ahead of this node's clock"), "{}", node.log());
    }
    let is_an_hour = |seconds: f64| (3_500.0..3_601.0).contains(&seconds);
    eventually("fra reports the clock", PATIENCE, || async {
        let ahead = fra.json("/v1/sites").await["sites"]["nyc"]["clock_ahead_seconds"].as_f64();
        ahead.is_some_and(is_an_hour)
            && is_an_hour(fra.cluster.metric(0, "starling_site_clock_ahead_seconds").await)
            && fra.json("/v1/cluster").await["verdict"]["code"] == "site-clock-wrong"
    })
    .await;
    let status = fra.ok("site status").await;
    assert!(
        status.contains("the clock of nyc is") && status.contains("ahead of this site's"),
        "{status}"
    );
}
