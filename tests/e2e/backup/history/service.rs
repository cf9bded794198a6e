//! The follower as the one service that protects a cluster.

use std::fs;

use serde_json::json;

use super::{Follower, PATIENCE, Site};
use crate::backup::flip;
use crate::process::eventually;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_goes_on_through_another_member_and_reports_its_age() {
    let mut site = Site::start(3, &["b"]).await;
    let follower = Follower::start(&site.shell.at(&site.cluster, 2), &site.target);
    eventually("the cluster knows the history", PATIENCE, || async {
        site.shell.json("cluster status").await["history"]["buckets"] == 1
    })
    .await;
    assert!(site.cluster.sigterm(2).await.success());
    site.put("b/k", json!(1)).await;
    site.next_moment("b").await;
    follower.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_copies_a_bucket_again_after_a_damaged_file() {
    let site = Site::start(1, &["b"]).await;
    site.put("b/old", json!(1)).await;
    site.moment("b").await;
    let first = site.files("b").remove(0);
    site.put("b/new", json!(2)).await;
    site.moment("b").await;
    flip(&first);
    let follower = Follower::start(&site.shell, &format!("{} --keep 1m", site.target));
    follower.logs("copying all keys").await;
    let moment = site.next_moment("b").await;
    site.backup(0, &format!("restore --bucket b --at {moment} --as c")).await;
    assert_eq!(site.values("c").await, json!({"old": 1, "new": 2}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_continues_the_history_of_a_target_that_is_mounted_late() {
    let site = Site::start(1, &["b"]).await;
    site.put("b/old", json!(1)).await;
    let early = site.moment("b").await;
    let [disk, below] = ["disk", "below"].map(|name| site.folder.path().join(name));
    fs::rename(&site.target, &disk).unwrap();
    let follower = site.follow();
    follower.logs("can be restored").await;
    fs::rename(&site.target, below).unwrap();
    fs::rename(disk, &site.target).unwrap();
    site.put("b/new", json!(2)).await;
    let late = site.next_moment("b").await;
    follower.stop().await;
    site.backup(0, "verify").await;
    site.backup(0, &format!("restore --bucket b --at {early} --as early")).await;
    site.backup(0, &format!("restore --bucket b --at {late} --as late")).await;
    assert_eq!(site.values("early").await, json!({"old": 1}));
    assert_eq!(site.values("late").await, json!({"old": 1, "new": 2}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_service_protects_a_cluster_and_one_command_brings_it_back() {
    let site = Site::start(1, &["followed"]).await;
    site.put("plain/k", json!(1)).await;
    site.put("plain/early", json!(1)).await;
    let follower =
        Follower::start(&site.shell, &format!("{} --keep 4s --backup-every 4s", site.target));
    follower.logs("deleted 1 older").await;
    follower.stop().await;
    assert!(site.json(0, "list").await["backups"].as_array().unwrap().len() <= 3);
    assert!(!site.shell.json("cluster status").await["last_backup"].is_null());
    site.put("followed/k", json!(2)).await;
    site.moment("followed").await;

    let new = Site { target: site.target.clone(), ..Site::start(1, &[]).await };
    // The new cluster's own backup must not be taken for the lost one's.
    new.backup(0, "create").await;
    new.backup(0, "recover --dry-run").await;
    assert_eq!(new.values("plain").await, json!({}));
    new.put("followed/early", json!(3)).await;
    new.put("plain/early", json!(3)).await;
    assert!(new.backup(1, "recover").await.1.contains("add --yes"));
    let (_, told) = new.backup(4, "recover --yes").await;
    assert!(told.contains(r#"key "early" of plain keeps"#), "{told}");
    assert_eq!(
        [new.values("plain").await, new.values("followed").await],
        [json!({"k": 1, "early": 3}), json!({"k": 2, "early": 3})]
    );
    assert!(new.backup(1, "recover").await.1.contains("there are keys in followed"));
    // A repeat takes no restored key for somebody else's.
    new.backup(0, "restore --bucket followed --at latest --only-missing").await;

    let third = Site { target: site.target.clone(), ..Site::start(1, &[]).await };
    let id = new.shell.json("cluster status").await["cluster_id"].as_str().unwrap().to_owned();
    third.backup(0, &format!("recover --cluster {id}")).await;
    assert_eq!(third.values("plain").await, json!({"k": 1, "early": 3}));
}
