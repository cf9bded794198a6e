//! Restores of all buckets, from histories and backups together.

use std::fs;

use serde_json::json;

use super::Site;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_takes_each_bucket_from_its_newest_source() {
    let old = Site::start(1, &["followed", "ended"]).await;
    let follower = old.follow();
    follower.logs("ended: moments from").await;
    old.shell.ends(0, "bucket set ended --changes false").await;
    follower.logs("its history stays").await;
    follower.stop().await;
    for bucket in ["followed", "ended", "plain"] {
        old.put(&format!("{bucket}/k"), json!("saved")).await;
    }
    old.backup(0, "create").await;
    assert!(old.backup(1, "restore --at latest").await.1.contains("followed is left out"));
    old.put("followed/k", json!("later")).await;
    let time = old.moment("followed").await;

    let new = Site { target: old.target.clone(), ..Site::start(1, &[]).await };
    let (_, told) = new.backup(4, "restore --at latest").await;
    new.shell
        .ends(0, &told[told.rfind("backup restore").expect("it has the next command")..])
        .await;
    for (bucket, value) in [("followed", "later"), ("ended", "saved"), ("plain", "saved")] {
        assert_eq!(new.values(bucket).await, json!({"k": value}), "{bucket}");
    }
    assert_eq!(new.shell.json("bucket get followed").await["changes"], true);
    assert!(new.backup(0, "restore").await.1.contains("NEWER than this backup: followed."));

    old.shell.ends(0, "bucket set young --changes true").await;
    old.moment("young").await;
    new.shell.ends(0, "bucket drop followed --yes").await;
    assert!(new.backup(4, &format!("restore --at {time}")).await.1.contains("young is left out"));
    assert_eq!(new.values("followed").await, json!({"k": "later"}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verify_notices_the_loss_of_all_backups_or_of_a_whole_history() {
    let site = Site::start(1, &["b"]).await;
    site.moment("b").await;
    site.backup(0, "create").await;
    let aside = site.folder.path().join("aside");
    for folder in [format!("{}/backups", site.target).into(), site.files("b")[0].with_file_name("")]
    {
        fs::rename(&folder, &aside).expect("moved");
        site.backup(1, "verify").await;
        fs::rename(&aside, &folder).expect("moved");
    }
    site.backup(0, "delete --history b").await;
    site.backup(0, "verify").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_continues_keeps_the_writes_of_clients() {
    let old = Site::start(1, &["a", "b --documents true"]).await;
    old.put("a/deleted", json!(1)).await;
    old.edit("b", 0..200, |_| json!({"set": {"/n": 1}})).await;
    old.moment("a").await;
    old.moment("b").await;

    let (new, restore) =
        (Site { target: old.target.clone(), ..Site::start(1, &[]).await }, "restore --at latest");
    new.interrupt_at("7", restore).await;
    assert_eq!(
        new.shell.json("bucket get b").await["changes"],
        false,
        "no follower records half of it"
    );
    new.put("b/7", json!({"n": 2})).await;
    new.delete("a/deleted").await;
    // The follower stores the same state once more.
    old.moment("b").await;
    new.backup(0, &format!("{restore} --bucket b")).await;
    for site in [&old, &new] {
        site.delete("b/8").await;
    }
    new.backup(0, restore).await;
    let mut expected = old.values("b").await;
    expected["7"]["n"] = 2.into();
    assert_eq!([new.values("a").await, new.values("b").await], [json!({}), expected]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_replaces_a_history_that_breaks_off_before_it() {
    let old = Site::start(1, &["b"]).await;
    old.moment("b").await;
    old.put("b/k", json!(1)).await;
    old.backup(0, "create").await;
    old.moment("b").await;
    fs::remove_file(&old.files("b")[0]).expect("deleted");
    let new = Site { target: old.target.clone(), ..Site::start(1, &[]).await };
    let (_, told) = new.backup(1, "restore --at latest").await;
    assert!(told.contains("missing files") && told.contains("--without-history"), "{told}");
    new.backup(0, "restore --without-history").await;
    assert_eq!(new.values("b").await, json!({"k": 1}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_does_not_continue_in_a_bucket_that_was_dropped_and_used_again() {
    let (site, restore) = (Site::start(1, &["b"]).await, "restore --at latest --bucket b --as c");
    site.put("b/old", json!(1)).await;
    site.moment("b").await;
    site.interrupt_at("old", restore).await;
    site.shell.ends(0, "bucket drop c --yes").await;
    site.put("c/new", json!(2)).await;
    assert!(site.backup(1, restore).await.1.contains("there are keys in c"));
}
