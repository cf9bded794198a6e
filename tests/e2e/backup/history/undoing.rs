//! `starling backup undo`.

use std::time::Duration;

use axum::http::StatusCode;
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{PATIENCE, Site};
use crate::backup::{contents, write_all_kinds};
use crate::http::Request;
use crate::process::eventually;

fn counts(result: &Value) -> [&Value; 4] {
    ["put_back", "deleted", "skipped", "present"].map(|name| &result["keys"][name])
}

/// Deploys a bad edit to 500 of 600 issues, and then votes on 30 damaged and 30 other ones. Returns the undo's command.
async fn the_night_before(site: &Site, deployed: Value) -> String {
    site.edit(
        "issues",
        0..600,
        |key| json!({"set": {"/title": format!("issue {key}"), "/votes": 3}}),
    )
    .await;
    site.backup(0, "create").await;
    site.moment("issues").await;
    site.edit("issues", 0..20, |key| json!({"set": {"/title": format!("edited {key}")}})).await;
    let from = site.moment("issues").await;
    site.edit("issues", 0..500, |_| json!({"set": deployed})).await;
    let to = site.moment("issues").await;
    site.edit("issues", 470..530, |_| json!({"increment": {"/votes": 1}})).await;
    format!("undo issues --from {from} --to {to}")
}

async fn assert_issues(site: &Site, votes: impl Fn(usize) -> u64) {
    let values = site.values("issues").await;
    for key in 0..600 {
        let title = format!("{} {key}", if key < 20 { "edited" } else { "issue" });
        assert_eq!(values[key.to_string()], json!({"title": title, "votes": votes(key)}));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_morning_after_one_undo_brings_all_titles_back_and_keeps_all_votes() {
    let site = Site::start(3, &["issues --documents true"]).await;
    let undo = the_night_before(&site, json!({"/title": "undefined"})).await;
    let damaged = site.values("issues").await;
    let (shown, _) = site.backup(0, &undo).await;
    assert!(
        shown.contains(r#""0" /title: "undefined" -> "edited 0""#)
            && shown.contains("would put back 500 keys"),
        "{shown}"
    );
    assert_eq!(site.values("issues").await, damaged);

    let before = site.moment("issues").await;
    let command = &shown[shown.rfind("backup undo").expect("it has the command")..];
    assert_eq!(counts(&site.shell.json(command).await), [500, 0, 0, 0]);
    assert_issues(&site, |key| if (470..530).contains(&key) { 4 } else { 3 }).await;
    let after = site.moment("issues").await;
    assert_eq!(counts(&site.shell.json(command).await), [0, 0, 0, 500]);

    site.backup(0, &format!("undo issues --from {before} --to {after} --yes")).await;
    assert_eq!(site.values("issues").await, damaged, "an undo can be undone");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn votes_that_were_reset_and_changed_later_are_named() {
    let site = Site::start(1, &["issues --documents true"]).await;
    let undo = the_night_before(&site, json!({"/title": "undefined", "/votes": 0})).await;
    let result = site.json(4, &format!("{undo} --yes")).await;
    let reason = "it was changed after --to";
    let named = (470..500).map(|key| json!({"key": key.to_string(), "field": "/votes", "reason": reason, "from": 3, "to": 0, "now": 1}));
    assert_eq!(result["skipped"], named.collect::<Value>());
    let votes = |key| match key {
        470..500 => 1,
        500..530 => 4,
        _ => 3,
    };
    assert_issues(&site, votes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_later_write_is_overwritten() {
    let site = Site::start(1, &["b"]).await;
    for key in ["plain", "gone", "twice", "again", "back", "removed"] {
        site.put(&format!("b/{key}"), json!(1)).await;
    }
    let from = site.moment("b").await;
    for key in ["plain", "again", "back", "removed", "new", "adopted"] {
        site.put(&format!("b/{key}"), json!(2)).await;
    }
    site.delete("b/gone").await;
    site.delete("b/twice").await;
    let to = site.moment("b").await;
    site.put("b/back", json!(3)).await;
    site.moment("b").await;
    for (key, value) in [("again", 2), ("back", 2), ("adopted", 3)] {
        site.put(&format!("b/{key}"), json!(value)).await;
    }
    site.delete("b/removed").await;
    site.delete("b/twice").await;
    assert_eq!(
        counts(&site.json(4, &format!("undo b --from {from} --to {to} --yes")).await),
        [2, 1, 5, 0]
    );
    assert_eq!(
        site.values("b").await,
        json!({"plain": 1, "gone": 1, "again": 2, "back": 2, "adopted": 3})
    );

    let states = site.json(0, "history b back").await;
    let values: Vec<&Value> = states["states"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|it| &it["entry"]["json"])
        .collect();
    assert_eq!((json!(values), &states["states"][0]["until"]), (json!([1, 2, 3]), &json!(from)));
    assert!(site.backup(1, "history b never").await.1.contains("no value at any moment"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn field_and_prefix_keep_the_good_writes_of_the_window() {
    let site = Site::start(1, &["b"]).await;
    for key in ["b/a1", "b/z"] {
        site.put(key, json!({"title": "good", "votes": 1})).await;
    }
    let from = site.moment("b").await;
    let bad = json!({"title": "bad", "votes": 2});
    for key in ["b/a1", "b/a2", "b/z"] {
        site.put(key, bad.clone()).await;
    }
    let undo = format!("undo b --from {from} --to {} --yes", site.moment("b").await);
    assert!(site.backup(0, &format!("{undo} --field /titel")).await.1.contains("NOTHING TO UNDO"));
    site.backup(0, &format!("{undo} --field /title --prefix a")).await;
    assert_eq!(
        site.values("b").await,
        json!({"a1": {"title": "good", "votes": 2}, "a2": bad, "z": bad})
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_kinds_of_values_come_back_also_across_a_reset() {
    let site = Site::start(1, &["kinds"]).await;
    write_all_kinds(&site.cluster).await;
    site.shell.ends(0, "bucket set kinds --ttl 7d").await;
    let expected = contents(&site.shell, "kinds").await;
    let from = site.moment("kinds").await;
    site.shell.ends(0, "bucket set kinds --changes false --yes").await;
    site.shell.ends(0, "bucket clear kinds --yes").await;
    site.cluster.ask(0, Request::put("/v1/kv/kinds/siblings", "bad")).await.expect(204);
    site.shell.ends(0, "bucket set kinds --changes true --ttl 1d").await;
    let undo = format!("undo kinds --from {from} --to {} --yes", site.moment("kinds").await);
    assert_eq!(counts(&site.json(0, &undo).await), [7, 0, 0, 0]);
    assert_eq!(counts(&site.json(0, &undo).await), [0, 0, 0, 7]);
    site.backup(0, &format!("restore --at {from} --bucket kinds --as copy")).await;
    for bucket in ["kinds", "copy"] {
        assert_eq!(contents(&site.shell, bucket).await, expected, "{bucket}");
    }
    assert_eq!(site.shell.json("bucket get copy").await["ttl"], "7d");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_undo_of_an_exact_bucket_makes_no_money() {
    let site = Site::start(1, &["bank --exact true"]).await;
    let set = async |balances: [u64; 3]| {
        site.edit("bank", 0..3, |key| json!({"set": {"/n": balances[key]}})).await;
        site.values("bank").await
    };
    let first = set([100, 100, 100]).await;
    let from = site.moment("bank").await;
    set([50, 150, 100]).await;
    let undo = format!("undo bank --from {from} --to {} --yes", site.moment("bank").await);
    site.backup(0, &undo).await;
    assert_eq!(site.values("bank").await, first);
    assert_eq!(counts(&site.json(0, &undo).await), [0, 0, 0, 2]);

    for (balances, why) in [([50, 100, 150], "coincidence"), ([50, 140, 110], "all or nothing")] {
        let later = set(balances).await;
        assert!(site.backup(1, &undo).await.1.contains(why));
        assert_eq!(site.values("bank").await, later);
    }
    assert_eq!(counts(&site.json(4, &format!("{undo} --partial")).await), [1, 0, 1, 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_that_is_too_large_for_one_batch_says_to_stop_the_clients() {
    let site = Site::start(1, &["bank --exact true"]).await;
    let from = site.moment("bank").await;
    site.edit("bank", 0..1_001, |_| json!({"set": {"/n": 1}})).await;
    let undo = format!("undo bank --from {from} --to {}", site.moment("bank").await);
    assert!(site.backup(0, &undo).await.1.contains("clients have to be stopped"));
    site.interrupt_at("600", &format!("{undo} --yes")).await;
    site.backup(0, &format!("{undo} --yes")).await;
    assert_eq!(site.values("bank").await, json!({}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_undo_trusts_only_the_keys_that_it_has_written() {
    let site = Site::start(1, &["bank --exact true"]).await;
    site.edit("bank", 0..1_100, |_| json!({"set": {"/n": 100}})).await;
    let from = site.moment("bank").await;
    site.edit("bank", 0..1_100, |_| json!({"set": {"/n": 150}})).await;
    let undo = format!("undo bank --from {from} --to {} --yes", site.moment("bank").await);
    let key = |n| site.put("bank/601", json!({"n": n}));
    site.interrupt_at("600", &undo).await;
    assert_eq!(site.values("bank").await["0"]["n"], 100);
    key(100).await;
    assert!(site.backup(1, &undo).await.1.contains("coincidence"));
    key(150).await;
    site.backup(0, &undo).await;
    assert!(
        site.values("bank").await.as_object().expect("an object").values().all(|it| it["n"] == 100)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_that_have_grown_beyond_a_batch_are_undone() {
    let site = Site::start(1, &["b"]).await;
    let write_all = async |value: Value| {
        for key in 0..3 {
            site.put(&format!("b/{key}"), value.clone()).await;
        }
    };
    write_all(json!({"n": 1})).await;
    let from = site.moment("b").await;
    write_all(json!({"n": 2})).await;
    for byte in [1, 2] {
        let sibling = Request::put("/v1/kv/b/new?timeout=30s", vec![byte; 7 << 20]).context("none");
        site.cluster.ask(0, sibling).await.expect(204);
    }
    let follower = site.follow();
    let to = site.next_moment("b").await;
    let text = "x".repeat(3 << 20);
    drop(follower);
    write_all(json!({"n": 2, "text": text})).await;
    site.backup(0, &format!("undo b --from {from} --to {to} --yes")).await;
    let merged = json!({"n": 1, "text": text});
    assert!(site.values("b").await == json!({"0": merged, "1": merged, "2": merged}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_deletion_counts_as_a_later_write_in_exact_and_document_buckets() {
    for bucket in ["b --exact true", "b --documents true"] {
        let site = Site::start(1, &[bucket]).await;
        site.edit("b", 0..2, |_| json!({"set": {"/n": 1}})).await;
        let from = site.moment("b").await;
        site.shell.ends(0, "bucket clear b --yes").await;
        let to = site.moment("b").await;
        site.delete("b/1").await;
        site.backup(4, &format!("undo b --from {from} --to {to} --yes --partial")).await;
        assert_eq!(site.values("b").await, json!({"0": {"n": 1}}), "{bucket}");
        // A document bucket may also repeat a change, so there the operator can decide.
        let code = if bucket.contains("documents") { 0 } else { 4 };
        site.backup(
            code,
            &format!("undo b --from {from} --to {to} --yes --with-deleted --partial"),
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reset_may_hide_a_repeated_deletion() {
    let site = Site::start(1, &["b"]).await;
    site.put("b/k", json!(1)).await;
    let from = site.moment("b").await;
    site.delete("b/k").await;
    let undo = format!("undo b --from {from} --to {} --yes", site.moment("b").await);
    site.shell.ends(0, "bucket set b --changes false --yes").await;
    site.shell.ends(0, "bucket set b --changes true").await;
    // At first only the nodes know of the reset, and then the history has it.
    for _ in 0..2 {
        assert!(site.backup(4, &undo).await.0.contains("--with-deleted"));
        site.moment("b").await;
    }
    assert_eq!(site.values("b").await, json!({}));
    site.backup(0, &format!("{undo} --with-deleted")).await;
    assert_eq!(site.values("b").await, json!({"k": 1}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_ttl_is_undone_after_it_has_ended() {
    let undo_in = async |bucket| {
        let site = Site::start(1, &[bucket]).await;
        let keys = ["b/expired", "b/deleted-before", "b/deleted-after"];
        for key in keys {
            site.put(key, json!({"n": 1})).await;
        }
        let from = site.moment("b").await;
        for key in keys {
            site.shell.ends(0, &format!("touch {} 30s", key.replace('/', " "))).await;
        }
        let undo = format!("undo b --from {from} --to {} --yes --partial", site.moment("b").await);
        site.delete("b/deleted-before").await;
        site.moment("b").await;
        let has_expiry = || async {
            tokio::time::sleep(Duration::from_secs(2)).await;
            site.moment("b").await;
            site.json(0, "history b deleted-after").await["states"][2].is_object()
        };
        eventually("the history has the expiry", PATIENCE, has_expiry).await;
        site.put("b/deleted-after", json!({"n": 2})).await;
        site.moment("b").await;
        site.delete("b/deleted-after").await;
        assert_eq!(site.backup(4, &undo).await.0.matches("--with-deleted").count(), 1, "{bucket}");
        assert_eq!(site.values("b").await, json!({}));
        site.backup(4, &format!("{undo} --with-deleted")).await;
        assert_eq!(site.values("b").await, json!({"expired": {"n": 1}}), "{bucket}");
    };
    join_all(["b", "b --exact true", "b --documents true"].map(&undo_in)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_and_a_restore_leave_a_node_that_reaches_no_replicas() {
    let mut site = Site::start(1, &["b"]).await;
    site.put("b/k", json!(1)).await;
    let from = site.moment("b").await;
    site.put("b/k", json!(2)).await;
    let to = site.moment("b").await;
    let isolated = site.proxy(|body| {
        let failed =
            json!({"status": 503, "code": "unavailable", "detail": "", "maybe_applied": false});
        let results = json!({"results": [failed], "failed": 1}).to_string();
        body.contains("method").then(|| (StatusCode::OK, results.into()))
    });
    let nodes = format!("{},{}", isolated.await, site.cluster.http(0));
    site.shell = site.shell.with("STARLING_NODE", nodes);
    site.backup(0, &format!("undo b --from {from} --to {to} --yes")).await;
    site.backup(0, &format!("restore --at {from} --bucket b --as c")).await;
    assert_eq!(
        [site.values("b").await, site.values("c").await],
        [json!({"k": 1}), json!({"k": 1})]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_expiry_of_a_sibling_is_no_later_write() {
    let site = Site::start(1, &["b"]).await;
    let keys = ["b/resolved", "b/untouched"];
    for key in keys {
        site.put(key, json!("good")).await;
    }
    let from = site.moment("b").await;
    for key in keys {
        site.put(key, json!("bad")).await;
        let sibling = Request::put(format!("/v1/kv/{key}?ttl=15s"), "0").context("none");
        site.cluster.ask(0, sibling).await.expect(204);
    }
    let undo = format!("undo b --from {from} --to {} --yes", site.moment("b").await);
    site.put("b/resolved", json!("bad")).await;
    eventually("the sibling has expired", PATIENCE, || async {
        let read = site.cluster.ask(0, Request::get("/v1/kv/b/untouched")).await;
        read.text().contains(r#""deleted":true"#)
    })
    .await;
    site.moment("b").await;
    site.backup(4, &undo).await;
    assert_eq!(site.values("b").await, json!({"resolved": "bad", "untouched": "good"}));
}
