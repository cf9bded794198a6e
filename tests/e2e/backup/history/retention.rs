//! The backups and moments that a recorder deletes.

use serde_json::{Value, json};

use super::{Follower, PATIENCE, Site};
use crate::process::eventually;

async fn made_by_hand(site: &Site) -> Vec<Value> {
    let listed = site.json(0, "list").await;
    let backups = listed["backups"].as_array().expect("a list").iter();
    backups.filter(|it| it["by_recorder"] != true).map(|it| it["name"].clone()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recorder_deletes_only_its_own_backups() {
    let site = Site::start(1, &[]).await;
    let name = site.json(0, "create").await["name"].clone();
    let follower =
        Follower::start(&site.shell, &format!("{} --keep 2s --backup-every 2s", site.target));
    follower.logs("deleted 1 older").await;
    follower.stop().await;
    assert_eq!(made_by_hand(&site).await, std::slice::from_ref(&name));
    site.backup(0, &format!("verify {}", name.as_str().expect("a name"))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shorter_retention_applies_only_with_consent() {
    let site = Site::start(1, &["b"]).await;
    let follow = |flags| Follower::start(&site.shell, &format!("{} {flags}", site.target));
    let follower = follow("--keep 90d");
    follower.logs("moments from").await;
    let first = site.files("b").remove(0);
    site.put("b/k", json!(1)).await;
    site.next_moment("b").await;
    follower.stop().await;

    let follower = follow("--keep 1s --backup-every 1s");
    follower.logs("keeps 90d and not 1s").await;
    // Each write takes a file, and upkeep runs as often as files are stored.
    for value in 2..6 {
        site.put("b/k", json!(value)).await;
        site.next_moment("b").await;
    }
    assert!(first.exists());
    assert!(follower.log().contains("deleted 0") && !follower.log().contains("deleted 1"));
    follower.stop().await;

    let follower = follow("--keep 1s --yes --bucket b --backup-every 1s");
    eventually("a copy replaces the first file", PATIENCE, || async { !first.exists() }).await;
    follower.logs("deleted 0").await;
    follower.stop().await;

    let follower = follow("--keep 1s --yes");
    follower.logs("the retention is 1s").await;
    follower.stop().await;
    let follower = follow("--keep 1ms");
    follower.logs("keeps 1s and not 1ms").await;
}
