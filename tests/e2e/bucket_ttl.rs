//! A new `ttl` of a bucket that has keys.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use chrono::Utc;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::http::Request;
use crate::shell::NodeShell;
use starling_types::dates;

/// The days that each key of a bucket has left, rounded.
async fn days_left(shell: &NodeShell, bucket: &str) -> Value {
    let page = shell.cluster.ask(0, Request::get(format!("/v1/keys/{bucket}"))).await;
    let mut days = BTreeMap::new();
    for key in page.expect(200).json()["keys"].as_array().unwrap() {
        let expires = key["expires"].as_str().map(|it| dates::parse(it).unwrap());
        let left = expires.map(|it| ((it - Utc::now()).num_hours() + 12) / 24);
        days.insert(key["key"].as_str().unwrap().to_owned(), left);
    }
    json!(days)
}

async fn told(shell: &NodeShell, line: &str) -> String {
    shell.ok(&format!("starling {line} 2>&1 >/dev/null")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_ttl_names_the_command_that_applies_it_to_stored_keys() {
    let shell = NodeShell::start().await;
    for (bucket, kind) in [
        ("plain", "--resolve siblings"),
        ("lww", "--resolve lww"),
        ("exact", "--exact true"),
        ("documents", "--documents true"),
    ] {
        assert_eq!(told(&shell, &format!("bucket set {bucket} {kind} --ttl 9d")).await, "");
        for (key, ttl) in [("never", "none"), ("late", "9d"), ("soon", "1d")] {
            let put =
                Request::json("PUT", &format!("/v1/kv/{bucket}/{key}?ttl={ttl}"), &json!({"n": 1}));
            shell.cluster.ask(0, put).await.expect(204);
        }
        let apply = format!("starling bucket apply-ttl {bucket}");
        let shorter = format!("bucket set {bucket} --ttl 3d");
        assert!(told(&shell, &shorter).await.contains(&format!("`{apply}`")));
        assert_eq!(told(&shell, &shorter).await, "");
        assert!(shell.fails(&apply).await.contains("its 3 keys expire in 3d or sooner"));
        assert_eq!(days_left(&shell, bucket).await, json!({"never": null, "late": 9, "soon": 1}));

        assert!(shell.ok(&format!("{apply} --yes")).await.contains("2 keys"));
        assert!(shell.ok(&format!("{apply} --yes")).await.contains("0 keys"));
        assert_eq!(days_left(&shell, bucket).await, json!({"never": 3, "late": 3, "soon": 1}));

        for (ttl, days) in [("5d", json!(5)), ("none", json!(null))] {
            let longer = told(&shell, &format!("bucket set {bucket} --ttl {ttl}")).await;
            assert!(longer.contains(&format!("`{apply} --extend`")), "{longer}");
            shell.ok(&format!("{apply} --extend --yes")).await;
            let all = json!({"never": days, "late": days, "soon": days});
            assert_eq!(days_left(&shell, bucket).await, all);
        }
        assert!(shell.fails(&format!("{apply} --yes")).await.contains("has no ttl"));
        assert_eq!(shell.ok(&format!("starling get {bucket} never")).await, r#"{"n":1}"#);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_with_siblings_are_named_and_the_others_get_the_ttl() {
    let shell = NodeShell::start().await;
    shell.ok("for v in 1 2; do starling put b two $v --context none; done").await;
    shell.ok("starling put b one 1; starling bucket set b --ttl 2d").await;
    let output = shell.run("starling bucket apply-ttl b --yes").await;
    assert_eq!(output.status.code(), Some(4), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains(r#""two" has siblings"#));
    assert_eq!(days_left(&shell, "b").await, json!({"one": 2, "two": null}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_counter_gets_the_ttl_and_loses_no_increment() {
    let shell = NodeShell::of(Cluster::start(3).await);
    shell.ok("starling bucket set b --documents true; starling edit b k --increment /n=1").await;
    shell.ok("starling bucket set b --ttl 2d").await;
    let is_applied = AtomicBool::new(false);
    let count = async |node| {
        let mut increments = 0;
        while !is_applied.load(Ordering::Relaxed) {
            let edit =
                Request::json("POST", "/v1/kv/b/k?timeout=30s", &json!({"increment": {"/n": 1}}));
            shell.cluster.ask(node, edit).await.expect(200);
            increments += 1;
        }
        increments
    };
    let apply = async {
        shell.ok("starling bucket apply-ttl b --yes").await;
        is_applied.store(true, Ordering::Relaxed);
    };
    let (one, other, ()) = tokio::join!(count(1), count(2), apply);
    assert_eq!(shell.ok("starling get b k").await, format!(r#"{{"n":{}}}"#, 1 + one + other));
    assert_eq!(days_left(&shell, "b").await, json!({"k": 2}));
}
