//! An undo or a restore harms neither the writes of clients nor the history.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use super::Site;
use crate::http::{Answer, Request, ask};

/// Sends a client's request from within a proxy.
fn send(node: SocketAddr, request: &Request) -> Answer {
    block_in_place(|| Handle::current().block_on(ask(node, request))).expect("it runs")
}

fn replaced(body: &[u8], old: &str, new: &str) -> Vec<u8> {
    String::from_utf8_lossy(body).replace(old, new).into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_that_an_undo_or_a_restore_has_not_seen_win() {
    for kind in ["--resolve lww", "--documents true"] {
        let buckets = ["b", "at", "missing"].map(|name| format!("{name} {kind}"));
        let mut site = Site::start(3, &buckets.each_ref().map(String::as_str)).await;
        let keys = ["b/written", "b/deleted", "b/left"];
        for key in keys {
            site.put(key, json!({"title": "old", "more": 1})).await;
        }
        site.backup(0, "create").await;
        let from = site.moment("b").await;
        for key in keys {
            site.put(key, json!({"title": "damaged"})).await;
        }
        let to = site.moment("b").await;
        site.shell.ends(0, "cluster wait").await;

        // Only the third node gets the clients' writes, and only the others get the later ones of the commands.
        for i in 0..2 {
            site.cluster.kill9(i);
            site.cluster.wait_state(2, i, "down").await;
        }
        let client = json!({"title": "client"});
        for bucket in ["b", "at", "missing"] {
            let put = Request::json("PUT", &format!("/v1/kv/{bucket}/written?w=1"), &client);
            site.cluster.ask(2, put).await.expect(204);
        }
        site.cluster.ask(2, Request::delete("/v1/kv/b/deleted?w=1")).await.expect(204);
        site.cluster.kill9(2);
        (0..2).for_each(|i| site.cluster.launch(i));
        site.cluster.wait_ready().await;
        site.backup(0, &format!("undo b --from {from} --to {to} --yes")).await;
        site.backup(0, &format!("restore --at {from} --bucket b --as at")).await;
        site.backup(0, "restore --only-missing --bucket b --as missing").await;
        site.cluster.launch(2);
        site.shell.ends(0, "cluster wait").await;

        let old = json!({"title": "old", "more": 1});
        let mut written = client.clone();
        if kind.contains("documents") {
            // The client has neither set nor removed this field.
            written["more"] = 1.into();
        }
        assert_eq!(site.values("b").await, json!({"written": written, "left": old}), "{kind}");
        for bucket in ["at", "missing"] {
            let expected = json!({"written": written, "deleted": old, "left": old});
            assert_eq!(site.values(bucket).await, expected, "{bucket} {kind}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_yields_to_a_repeated_deletion_and_names_the_key() {
    let site = Site::start(1, &["b --resolve lww"]).await;
    let keys = ["b/again", "b/once"];
    for key in keys {
        site.put(key, json!("old")).await;
    }
    let from = site.moment("b").await;
    for key in keys {
        site.delete(key).await;
    }
    let line = format!("undo b --from {from} --to {} --yes", site.moment("b").await);
    let (shown, _) = site.pause_at("again", 4, &line, site.delete("b/again")).await;
    assert!(shown.contains("skipped \"again\": a client wrote it during the undo"), "{shown}");
    assert!(shown.contains("put back 1 key,"), "{shown}");
    assert_eq!(site.values("b").await, json!({"once": "old"}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_document_that_is_deleted_again_just_before_the_undo_reads_it_stays_deleted() {
    let site = Site::start(1, &["b --documents true"]).await;
    site.put("b/k", json!({"a": 1})).await;
    let from = site.moment("b").await;
    site.delete("b/k").await;
    let line = format!("undo b --from {from} --to {} --yes", site.moment("b").await);
    let node = site.cluster.http(0);
    let delete_first = move |body: &str| {
        if body.contains("\"GET\"") {
            send(node, &Request::delete("/v1/kv/b/k")).expect(204);
        }
        None
    };
    let shell = site.shell.clone().with("STARLING_NODE", site.proxy(delete_first).await);
    shell.ends(4, &site.with_target(&line)).await;
    assert_eq!(site.values("b").await, json!({}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_revives_no_key_after_a_reset_of_the_changes() {
    let site = Site::start(1, &["b"]).await;
    site.put("b/k", json!("old")).await;
    let from = site.moment("b").await;
    site.delete("b/k").await;
    let line = format!("undo b --from {from} --to {} --yes", site.moment("b").await);
    let has_read = Arc::new(AtomicBool::new(false));
    let reset_after_read = move |body: Vec<u8>| {
        let is_batch = String::from_utf8_lossy(&body).contains("\"results\"");
        let resets = has_read.fetch_or(is_batch, Ordering::Relaxed);
        replaced(&body, "\"reset\":false", &format!("\"reset\":{resets}"))
    };
    let proxy = site.editing_proxy(|_| None, reset_after_read).await;
    let shell = site.shell.clone().with("STARLING_NODE", proxy);
    let (shown, _) = shell.ends(4, &site.with_target(&line)).await;
    assert!(shown.contains("--with-deleted puts it back"), "{shown}");
    assert_eq!(site.values("b").await, json!({}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_of_values_ends_although_the_changes_never_catch_up() {
    let site = Site::start(1, &["b --resolve lww"]).await;
    site.put("b/k", json!("old")).await;
    let from = site.moment("b").await;
    site.put("b/k", json!("damaged")).await;
    let line = format!("undo b --from {from} --to {} --yes", site.moment("b").await);
    let node = site.cluster.http(0);
    let write_first = move |_: &str| {
        send(node, &Request::json("PUT", "/v1/kv/b/busy", &json!(1))).expect(204);
        None
    };
    let stay_behind = |body: Vec<u8>| replaced(&body, "\"caught_up\":true", "\"caught_up\":false");
    let proxy = site.editing_proxy(write_first, stay_behind).await;
    site.shell.clone().with("STARLING_NODE", proxy).ends(0, &site.with_target(&line)).await;
    assert_eq!(site.values("b").await, json!({"k": "old", "busy": 1}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_document_that_is_created_again_during_an_undo_gets_no_old_field() {
    create_again_during_undo("b --documents true", 4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exact_key_that_is_created_again_during_an_undo_gets_no_old_field() {
    create_again_during_undo("b --exact true", 1).await;
}

async fn create_again_during_undo(bucket: &str, exit_code: i32) {
    let site = Site::start(1, &[bucket]).await;
    site.put("b/k", json!({"name": "Ada", "email": "ada@example.org"})).await;
    let from = site.moment("b").await;
    site.put("b/k", json!({"name": "Ada"})).await;
    let line = format!("undo b --from {from} --to {} --yes", site.moment("b").await);
    // The history ends before this deletion.
    site.delete("b/k").await;
    let node = site.cluster.http(0);
    let create_first = move |body: &str| {
        if body.contains("\"GET\"") {
            let put = Request::json("PUT", "/v1/kv/b/k", &json!({"name": "Bob"}));
            send(node, &put.header("If-None-Match", "*"));
        }
        None
    };
    let shell = site.shell.clone().with("STARLING_NODE", site.proxy(create_first).await);
    let (shown, _) = shell.ends(exit_code, &site.with_target(&line)).await;
    assert!(shown.contains("after --to"), "{shown}");
    assert_eq!(site.values("b").await, json!({"k": {"name": "Bob"}}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_changes_nothing_and_a_restore_leaves_changes_on() {
    let site = Site::start(1, &[]).await;
    site.shell.ends(0, "bucket set own --resolve lww").await;
    for key in ["own/k", "plain/k"] {
        site.put(key, json!("old")).await;
    }
    site.backup(0, "create").await;
    for bucket in ["own", "plain"] {
        site.shell.ends(0, &format!("bucket set {bucket} --changes true --ttl 9d")).await;
        site.put(&format!("{bucket}/k"), json!("new")).await;
    }
    let moment = site.moment("own").await;
    let (shown, _) = site.backup(0, "restore --dry-run --yes").await;
    assert!(shown.contains("replaces the values or properties of own, plain"), "{shown}");
    let plan =
        site.json(0, &format!("restore --at {moment} --bucket own --as copy --dry-run")).await;
    assert_eq!(plan["buckets"]["copy"]["properties"]["resolve"], "lww");
    assert_eq!(
        [site.values("own").await, site.values("copy").await],
        [json!({"k": "new"}), json!({})]
    );

    site.backup(0, "restore --yes").await;
    for bucket in ["own", "plain"] {
        assert_eq!(site.values(bucket).await, json!({"k": "old"}));
        let properties =
            site.cluster.ask(0, Request::get(format!("/v1/buckets/{bucket}"))).await.json();
        assert!(properties["changes"] == true && properties["ttl"].is_null(), "{properties}");
    }
}
