//! Restores of all buckets, from histories and backups together.

use std::fs;
use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use super::{PATIENCE, Site};
use crate::http::Request;
use crate::process::eventually;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_takes_each_bucket_from_its_newest_source() {
    let old = Site::start(1, &["followed", "ended"]).await;
    let follower = old.follow();
    follower.logs("ended: moments from").await;
    old.shell.ends(0, "bucket set ended --changes false --yes").await;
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
    let preview = &told[told.rfind("backup restore").expect("it has the next command")..];
    new.shell.ends(0, preview).await;
    assert_eq!(new.values("plain").await, json!({}));
    new.shell.ends(0, &preview.replace(" --dry-run", "")).await;
    for (bucket, value) in [("followed", "later"), ("ended", "saved"), ("plain", "saved")] {
        assert_eq!(new.values(bucket).await, json!({"k": value}), "{bucket}");
    }
    assert_eq!(new.shell.json("bucket get followed").await["changes"], true);
    assert!(new.backup(0, "restore --yes").await.1.contains("NEWER than this backup: followed."));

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
    site.backup(0, "delete --history b --yes").await;
    site.backup(0, "verify").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_continues_keeps_the_writes_of_clients() {
    let old = Site::start(1, &["a", "b --documents true"]).await;
    old.put("a/deleted", json!(1)).await;
    old.edit("b", 0..200, |_| json!({"set": {"/n": 1}})).await;
    old.moment("a").await;
    old.moment("b").await;

    let new = Site { target: old.target.clone(), ..Site::start(1, &[]).await };
    let restore = "restore --at latest";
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
    assert_eq!(new.json(4, &format!("{restore} --bucket b")).await["differing"], 1);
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
    let (states, _) = new.backup(4, "recover --yes").await;
    assert!(states.contains("b: LACKS all writes since the backup"), "{states}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_does_not_continue_in_a_bucket_that_was_dropped_and_used_again() {
    let site = Site::start(1, &["b"]).await;
    let restore = "restore --at latest --bucket b --as c";
    site.put("b/old", json!(1)).await;
    site.moment("b").await;
    site.interrupt_at("old", restore).await;
    site.shell.ends(0, "bucket drop c --yes").await;
    site.put("c/new", json!(2)).await;
    assert!(site.backup(1, restore).await.1.contains("there are keys in c"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_continues_revives_deleted_keys_only_on_request() {
    for bucket in ["b", "b --exact true", "b --documents true"] {
        let site = Site::start(1, &[bucket]).await;
        let restore = "restore --at latest --bucket b --as c";
        for key in ["b/deleted", "b/missing"] {
            site.put(key, json!({"n": 1})).await;
        }
        site.moment("b").await;
        site.interrupt_at("missing", restore).await;
        site.put("c/deleted", json!({"n": 1})).await;
        site.delete("c/deleted").await;
        assert!(site.backup(4, restore).await.1.contains(r#""deleted" of c stays deleted"#));
        assert_eq!(site.values("c").await, json!({"missing": {"n": 1}}));
        assert_eq!(site.shell.json("bucket set c --ttl 7d").await["changes"], false);
        site.backup(0, &format!("{restore} --with-deleted")).await;
        let properties = site.shell.json("bucket get c").await;
        assert_eq!(json!([properties["changes"], properties["ttl"]]), json!([true, "7d"]));
        assert_eq!(site.values("c").await, site.values("b").await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partial_restore_leaves_out_a_damaged_history() {
    let old = Site::start(1, &["damaged", "sound"]).await;
    for bucket in ["damaged", "sound"] {
        old.put(&format!("{bucket}/k"), json!(1)).await;
        old.moment(bucket).await;
    }
    fs::write(&old.files("damaged")[0], "rot").expect("written");
    let new = Site { target: old.target.clone(), ..Site::start(1, &[]).await };
    assert!(new.backup(1, "restore --at latest").await.1.contains("--partial"));
    assert_eq!(new.values("sound").await, json!({}));
    assert!(new.backup(4, "restore --at latest --partial").await.1.contains("damaged is left out"));
    assert_eq!(new.values("sound").await, json!({"k": 1}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_written_siblings_are_completed_although_they_exceed_a_batch() {
    let site = Site::start(1, &["b"]).await;
    let restore = "restore --at latest --bucket b --as c --jobs 1";
    let write_siblings = async |bucket: &str, count: u8| {
        for byte in 0..count {
            let sibling =
                Request::put(format!("/v1/kv/{bucket}/large?timeout=30s"), vec![byte; 7 << 20]);
            site.cluster.ask(0, sibling.context("none")).await.expect(204);
        }
    };
    write_siblings("b", 3).await;
    let follower = site.follow();
    follower.logs("moments from").await;
    // The latest change is restored first.
    site.put("b/small", json!(1)).await;
    site.next_moment("b").await;
    follower.stop().await;
    site.interrupt_at("small", restore).await;
    write_siblings("c", 2).await;
    assert_eq!(site.json(0, restore).await["keys"], 2);
    let listed = site.cluster.ask(0, Request::get("/v1/keys/c?timeout=30s")).await;
    assert_eq!(listed.expect(200).json()["keys"][0]["siblings"], 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_key_is_restored_once_the_cluster_takes_it() {
    let mut site = Site::start(1, &["b"]).await;
    let restore = "restore --at latest --bucket b --as c";
    site.put("b/large", json!("x".repeat(200_000))).await;
    site.put("b/small", json!(1)).await;
    site.moment("b").await;
    for (settings, code) in [("max_value_bytes = \"100KiB\"", 1), ("", 0)] {
        site.cluster.sigterm_all().await;
        site.cluster.write_settings(0, settings);
        site.cluster.launch(0);
        site.cluster.wait_ready().await;
        site.backup(code, restore).await;
        assert_eq!(site.shell.json("bucket get c").await["changes"], code == 0);
    }
    assert_eq!(site.values("c").await, site.values("b").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_written_siblings_are_completed_after_one_has_expired() {
    let site = Site::start(1, &["b"]).await;
    let restore = "restore --at latest --bucket b --as c";
    let write_siblings = async |bucket: &str, ttls: &[&str]| {
        for (value, ttl) in ttls.iter().enumerate() {
            let sibling = Request::put(format!("/v1/kv/{bucket}/k?ttl={ttl}"), value.to_string());
            site.cluster.ask(0, sibling.context("none")).await.expect(204);
        }
    };
    let siblings = async |bucket| {
        site.cluster.ask(0, Request::get(format!("/v1/kv/{bucket}/k"))).await.text().to_owned()
    };
    write_siblings("b", &["15s", "none", "none"]).await;
    site.moment("b").await;
    site.interrupt_at("k", restore).await;
    write_siblings("c", &["1ms", "none"]).await;
    let has_expired = || async { siblings("b").await.contains(r#""deleted":true"#) };
    eventually("the sibling has expired", PATIENCE, has_expired).await;
    // The command's estimate of the nodes' clock may lag.
    sleep(Duration::from_secs(2)).await;
    site.backup(0, restore).await;
    assert_eq!(siblings("c").await.matches(r#""deleted":false"#).count(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_goes_on_after_a_failed_bucket_and_shows_the_state_of_each() {
    let old = Site::start(1, &["fine", "shop --exact true"]).await;
    let index = "index create shop by-mail /mail --unique";
    old.shell.ends(0, index).await;
    for key in ["fine/k", "invoices/k", "shop/ada"] {
        old.put(key, json!({"mail": "a"})).await;
    }
    old.put("shop/bob", json!({"mail": "b"})).await;
    old.backup(0, "create").await;
    old.moment("fine").await;
    old.moment("shop").await;

    let new = Site { target: old.target.clone(), ..Site::start(1, &["shop --exact true"]).await };
    new.shell.ends(0, index).await;
    new.put("shop/early", json!({"mail": "a"})).await;
    let (states, told) = new.backup(1, "recover --yes").await;
    assert_eq!(new.values("invoices").await, json!({"k": {"mail": "a"}}));
    for state in ["fine: 1 key\n", "invoices: 1 key\n", "shop: 1 key; 1 LACKING"] {
        assert!(states.contains(state), "{states}");
    }
    assert!(told.contains("`starling backup recover` with --yes"), "{told}");

    new.put("shop/early", json!({"mail": "c"})).await;
    let (states, _) = new.backup(0, "recover --yes").await;
    assert!(states.contains("fine: restored by an earlier run"), "{states}");
    assert_eq!(new.values("shop").await["ada"], json!({"mail": "a"}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_without_any_sound_history_does_not_end_as_whole() {
    let old = Site::start(1, &["damaged"]).await;
    old.put("plain/k", json!(1)).await;
    old.backup(0, "create").await;
    old.put("damaged/k", json!(1)).await;
    old.moment("damaged").await;
    for file in old.files("damaged") {
        fs::write(file, "rot").expect("written");
    }
    let new = Site { target: old.target.clone(), ..Site::start(1, &[]).await };
    let (states, _) = new.backup(4, "recover --partial").await;
    assert!(states.contains("damaged: LEFT OUT") && states.contains("plain: 1 key"), "{states}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_of_another_kind_stops_no_other_history() {
    let old = Site::start(1, &["exact --exact true", "fine"]).await;
    for bucket in ["exact", "fine"] {
        old.put(&format!("{bucket}/k"), json!(1)).await;
        old.moment(bucket).await;
    }
    let new = Site { target: old.target.clone(), ..Site::start(1, &[]).await };
    new.put("exact/early", json!(2)).await;
    new.put("fine/k", json!(3)).await;
    let (states, told) = new.backup(1, "recover --yes").await;
    assert!(states.contains("exact: FAILED") && !states.contains("earlier run"), "{states}");
    assert!(told.contains("starling export exact"), "{told}");
    assert!(states.contains("fine: 0 keys; 1 with another value"), "{states}");
    assert_eq!(new.values("exact").await, json!({"early": 2}));

    new.shell.ends(0, "bucket drop exact --yes").await;
    let (_, told) = new.backup(4, "recover --yes").await;
    assert!(told.contains(r#"key "k" of fine keeps"#), "{told}");
    assert_eq!(new.values("exact").await, json!({"k": 1}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_names_replaced_properties_and_misses_lost_backups() {
    let old = Site::start(1, &["b"]).await;
    old.moment("b").await;
    old.backup(0, "create").await;
    old.moment("b").await;
    fs::remove_dir_all(format!("{}/backups", old.target)).expect("deleted");
    let new = Site { target: old.target.clone(), ..Site::start(1, &["b --ttl 1h"]).await };
    assert!(new.backup(1, "recover").await.1.contains("--yes to set ttl=none"));
    assert!(new.backup(4, "recover --yes").await.1.contains("has no complete backup"));
}
