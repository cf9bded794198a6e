//! Unusual restores: after mistakes, into clusters that are in use, and in a terminal.

use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, Method, Response, Uri};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::{Shell, contents, fill, filling, with_json, write_all_kinds};
use crate::cluster::Cluster;
use crate::http::Request;

/// Starts one node. Also returns a shell that connects to it, and a folder for backups.
async fn start() -> (Cluster, Shell, String) {
    let cluster = Cluster::start(1).await;
    let shell = Shell::new(cluster.folder()).at(&cluster, 0);
    let target = cluster.folder().join("b");
    (cluster, shell, target.display().to_string())
}

async fn value(cluster: &Cluster, path: &str) -> String {
    cluster.ask(0, Request::get(format!("/v1/kv/{path}"))).await.expect(200).text()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stray_write_fails_only_its_bucket_and_the_next_run_checks_what_the_first_wrote() {
    let (old, at_old, target) = start().await;
    at_old.ends(0, "bucket set locks --exact true").await;
    for bucket in ["early", "locks", "orders"] {
        fill(&old, bucket, 120, "quorum").await;
    }
    write_all_kinds(&old).await;
    at_old.ends(0, &format!("backup create {target}")).await;

    let (new, shell, _) = start().await;
    new.ask(0, Request::put("/v1/kv/locks/job", "stray")).await.expect(204);
    let (result, told) = shell.ends(1, &format!("backup restore {target} --json --yes")).await;
    let result: Value = serde_json::from_str(&result).expect("JSON");
    assert!(told.contains("starling bucket drop locks --yes"), "{told}");
    assert!(
        result["failed"]["locks"].is_string() && result["buckets"]["orders"]["keys"] == 120,
        "{result}"
    );

    assert!(shell.ends(2, "bucket drop locks").await.1.contains("its 1 key "));
    shell.ends(0, "bucket drop locks --yes").await;
    assert!(shell.ends(2, "bucket clear early").await.1.contains("its 120 keys"));
    shell.ends(0, "bucket clear early --yes").await;
    new.ask(0, Request::put("/v1/kv/orders/7", "changed")).await.expect(204);
    let other_type =
        Request::put("/v1/kv/orders/8", filling(8)).header("Content-Type", "text/html");
    new.ask(0, other_type).await.expect(204);
    let result = shell.json(&format!("backup restore {target} --yes")).await;
    assert_eq!(
        result["buckets"]["orders"],
        json!({"keys": 2, "present": 118, "expired": 0, "refused": 0})
    );
    assert_eq!(result["buckets"]["kinds"]["present"], 7, "siblings are compared too: {result}");
    for bucket in ["early", "kinds", "locks", "orders"] {
        assert_eq!(contents(&shell, bucket).await, contents(&at_old, bucket).await, "{bucket}");
    }
    assert_eq!(shell.json("bucket get locks").await["exact"], true);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_mistake_only_the_wanted_keys_come_back() {
    let (cluster, shell, target) = start().await;
    fill(&cluster, "orders", 30, "quorum").await;
    let good = shell.json(&format!("backup create {target}")).await;
    let good = format!("{target} {}", good["name"].as_str().expect("a name"));
    shell.ends(0, "bucket clear orders --yes").await;
    shell.ends(0, &format!("backup create {target}")).await;
    assert!(
        shell.ends(0, &format!("backup restore {target}")).await.1.contains("NO KEY WAS RESTORED")
    );
    assert_eq!(shell.json(&format!("backup show {target}")).await["buckets"], json!({}));
    let shown = shell.json(&format!("backup show {good}")).await;
    assert_eq!(
        [&shown["buckets"]["orders"]["keys"], &shown["buckets"]["orders"]["bytes"]],
        [30, 30 * 1_024]
    );
    assert_eq!(
        shell.ends(0, &format!("backup show {good} --bucket orders --prefix 9 --keys")).await.0,
        "9\n"
    );

    shell.ends(0, "bucket set orders --ttl 5m --resolve lww").await;
    cluster.ask(0, Request::put("/v1/kv/orders/5", "newer")).await.expect(204);
    assert_eq!(shell.json(&format!("backup restore {good} --prefix 1")).await["keys"], 11);
    assert_eq!(contents(&shell, "orders").await.len(), 12);
    let (result, _) = shell.ends(0, &format!("backup restore {good} --only-missing")).await;
    assert!(
        result.contains("restored 18 keys") && result.contains("12 were there already"),
        "{result}"
    );
    assert_eq!(value(&cluster, "orders/5").await, "newer");
    assert_eq!(shell.json("bucket get orders").await["ttl"], "5m");

    shell.ends(0, &format!("backup restore {good} --yes")).await;
    assert_eq!(value(&cluster, "orders/5").await, filling(5));
    assert_eq!(shell.json("bucket list").await, json!({"buckets": {}}));
    assert_eq!(shell.ends(0, &format!("backup restore {good} --yes")).await.1, "");
}

/// Runs a command in a terminal, and types `answer` at its prompt. Returns whether it succeeded, and its output.
async fn in_terminal(
    shell: &Shell,
    line: &str,
    answer: impl AsyncFnOnce() -> &'static str,
) -> (bool, String) {
    let inner = shell.command(line);
    let inner = inner.as_std();
    let mut script = tokio::process::Command::new("script");
    script.args(["-qec", &format!("{} {line}", inner.get_program().display()), "/dev/null"]);
    script.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let spawned = script.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn();
    let mut running = spawned.expect("`script` of util-linux is installed");
    let (mut keyboard, mut screen) =
        running.stdin.take().zip(running.stdout.take()).expect("piped");
    let mut shown = Vec::new();
    let mut answer = Some(answer);
    while screen.read_buf(&mut shown).await.expect("it is read") > 0 {
        if let Some(answer) = answer.take_if(|_| String::from_utf8_lossy(&shown).contains("[y/N]"))
        {
            keyboard.write_all(answer().await.as_bytes()).await.expect("it is typed");
        }
    }
    (running.wait().await.expect("it ends").success(), String::from_utf8_lossy(&shown).into_owned())
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_a_terminal_it_asks_before_it_replaces_values() {
    let (cluster, shell, target) = start().await;
    fill(&cluster, "orders", 3, "quorum").await;
    shell.ends(0, &format!("backup create {target}")).await;
    cluster.ask(0, Request::put("/v1/kv/orders/1", "newer")).await.expect(204);
    let restore = format!("backup restore {target}");
    let (is_done, shown) = in_terminal(&shell, &restore, async || "\n").await;
    let parts =
        [" s old, of cluster", "(this cluster)", "has keys", "[y/N]", "nothing was changed"];
    assert!(!is_done && parts.iter().all(|part| shown.contains(part)), "{shown}");
    assert_eq!(value(&cluster, "orders/1").await, "newer");
    for harmless in ["--bucket orders --as copy", "--only-missing"] {
        let (is_done, shown) =
            in_terminal(&shell, &format!("{restore} {harmless}"), async || "\n").await;
        assert!(is_done && !shown.contains("[y/N]"), "{shown}");
    }
    assert!(in_terminal(&shell, &restore, async || "y\n").await.0);
    assert_eq!(value(&cluster, "orders/1").await, filling(1));
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_that_is_dropped_during_the_restore_gets_its_properties_again() {
    let (cluster, shell, target) = start().await;
    shell.ends(0, "bucket set stock --exact true").await;
    fill(&cluster, "stock", 3, "quorum").await;
    shell.ends(0, &format!("backup create {target}")).await;
    let drop_first = async || {
        shell.ends(0, "bucket drop stock --yes").await;
        "y\n"
    };
    assert!(in_terminal(&shell, &format!("backup restore {target}"), drop_first).await.0);
    assert_eq!(shell.json("bucket get stock").await["exact"], true);
    assert_eq!(contents(&shell, "stock").await.len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_restore_does_not_switch_to_a_backup_of_the_damage() {
    let (cluster, shell, target) = start().await;
    shell.ends(0, "bucket set stock --exact true").await;
    fill(&cluster, "stock", 3, "quorum").await;
    let good = shell.json(&format!("backup create {target}")).await;
    let good = good["name"].as_str().expect("a name");
    let restore = format!("backup restore {target} --yes");
    assert_eq!(shell.ends(0, "bucket drop stock --yes").await.1, "");
    assert!(shell.ends(0, "bucket drop stokc --yes").await.1.contains("had no values"));
    let (_, why) = shell.ends(1, &format!("{restore} --only-missing")).await;
    assert!(why.contains("another kind of bucket"), "{why}");
    assert!(why.contains("lacks the backup's exact") && contents(&shell, "stock").await.is_empty());

    cluster.ask(0, Request::put("/v1/kv/stock/stray", "v")).await.expect(204);
    assert!(shell.ends(1, &restore).await.1.contains(&format!("restore the backup {good} again")));
    shell.ends(0, &format!("backup create {target}")).await;
    shell.ends(0, "bucket drop stock --yes").await;
    assert!(shell.ends(2, &restore).await.1.contains(&format!("{good} is unfinished")));
    assert_eq!(shell.json(&format!("{restore} {good}")).await["keys"], 3);
    shell.ends(0, &format!("{restore} --bucket stock --as copy")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_default_n_is_not_restored_and_a_stuck_transition_fails_only_its_bucket() {
    let mut old = Cluster::with(2, "replication_factor = 1\n").await;
    let at_old = Shell::new(old.folder()).at(&old, 0);
    let target = old.folder().join("b");
    let target = target.display();
    at_old.ends(0, "bucket set sessions --ttl 1h").await;
    at_old.ends(0, "bucket set pairs --n 2").await;
    old.wait_settled(0).await;
    fill(&old, "sessions", 40, "quorum").await;
    at_old.ends(0, &format!("backup create {target}")).await;

    let mut new = Cluster::start(3).await;
    let shell = at_old.at(&new, 0);
    shell.ends(0, &format!("backup restore {target} --bucket sessions --yes")).await;
    assert_eq!(shell.json("bucket get sessions").await["n"], 3);
    new.kill9(2);
    new.wait_state(0, 2, "down").await;
    let (result, told) = shell.ends(1, &format!("backup restore {target} --yes")).await;
    assert!(
        told.contains("node-3, which is down") && result.contains("40 there already"),
        "{told}"
    );

    old.kill9(1);
    at_old.ends(0, &format!("backup create {target} --partial")).await;
    let (_, why) = at_old.ends(1, &format!("backup verify {target} --max-age 1h")).await;
    assert!(why.contains("needs a complete one"), "{why}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_waits_for_a_running_change_of_n_and_then_undoes_it() {
    let mut cluster = Cluster::start(3).await;
    let shell = Shell::new(cluster.folder()).at(&cluster, 0);
    let target = cluster.folder().join("b").display().to_string();
    shell.ends(0, "bucket set orders --ttl 1h").await;
    fill(&cluster, "orders", 10, "all").await;
    shell.ends(0, &format!("backup create {target}")).await;
    cluster.kill9(2);
    cluster.wait_state(0, 2, "down").await;
    shell.ends(0, "bucket set orders --n 1 --yes").await;
    let restore = format!("backup restore {target} --yes");
    assert!(shell.ends(1, &restore).await.1.contains("node-3, which is down"));
    let shown = shell.json("bucket get orders").await;
    assert_eq!([&shown["n"], &shown["next_n"]], [3, 1]);

    cluster.launch(2);
    cluster.wait_ready().await;
    shell.ends(0, &restore).await;
    cluster.wait_settled(0).await;
    let shown = shell.json("bucket get orders").await;
    assert_eq!((&shown["n"], &shown["next_n"]), (&json!(3), &Value::Null));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_below_the_oldest_feature_level_is_refused() {
    let (cluster, at_cluster, target) = start().await;
    fill(&cluster, "orders", 3, "quorum").await;
    at_cluster.ends(0, &format!("backup create {target}")).await;
    let export = cluster.folder().join("orders.jsonl").display().to_string();
    at_cluster.ends(0, &format!("export orders {export}")).await;

    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let shell =
        Shell::new(cluster.folder()).with("STARLING_NODE", listener.local_addr().expect("bound"));
    let node = || async { ([("content-type", "application/json")], r#"{"feature_level": 4}"#) };
    tokio::spawn(axum::serve(listener, Router::new().fallback(node)).into_future());
    for line in [
        format!("backup create {target}"),
        format!("backup follow {target}"),
        format!("backup restore {target} --yes"),
        format!("backup restore {target} --at latest --yes"),
        format!("backup recover {target} --yes"),
        format!(
            "backup undo {target} orders --from 2020-01-01T00:00:00Z --to 2020-01-02T00:00:00Z --yes"
        ),
        format!("import orders {export}"),
    ] {
        let (_, stderr) = shell.ends(1, &line).await;
        assert!(stderr.contains("has feature level 4") && stderr.contains("0.6.0"), "{stderr}");
    }
}

#[tokio::test]
async fn a_stale_node_does_not_make_a_drop_look_finished() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let shell = Shell::default().with("STARLING_NODE", listener.local_addr().expect("bound"));
    let asked = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&asked);
    let node = move |uri: Uri| {
        let mut body = json!({"n": 3, "r": 1, "w": 1, "resolve": "lww", "sloppy": false, "buckets": {}, "keys": []});
        if uri.path().ends_with("/drop") {
            body["dropping"] = json!({"number": 3, "waiting_for": ["node-2"]});
        } else if uri.path() == "/v1/cluster" {
            body["finished_drops"] = counter.fetch_add(1, Ordering::Relaxed).into();
        }
        std::future::ready(([("content-type", "application/json")], body.to_string()))
    };
    tokio::spawn(axum::serve(listener, Router::new().fallback(node)).into_future());
    shell.ends(0, "bucket drop b --yes").await;
    assert_eq!(asked.load(Ordering::Relaxed), 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_target_of_two_clusters_needs_a_name_and_a_restore_declares_its_buckets() {
    let (old, at_old, target) = start().await;
    fill(&old, "orders", 3, "quorum").await;
    let lost = at_old.json(&format!("backup create {target}")).await;
    let lost = lost["name"].as_str().expect("a name");
    let (new, shell, _) = start().await;
    for _ in 0..2 {
        shell.ends(0, &format!("backup create {target}")).await;
        shell.ends(0, &format!("backup delete {target} --keep 1 --yes")).await;
    }
    let (_, why) = shell.ends(2, &format!("backup restore {target} --yes")).await;
    assert!(why.contains("several clusters") && why.contains(lost), "{why}");

    new.ask(0, Request::put("/v1/kv/stray/k", "v")).await.expect(204);
    assert!(
        shell.ends(2, "cluster set --declared-only true").await.1.contains("hold keys: stray.")
    );
    shell.ends(0, "bucket create stray").await;
    assert_eq!(shell.json("cluster set --declared-only true").await["declared_only"], true);
    new.ask(0, Request::put("/v1/kv/orders/k", "v")).await.expect_problem(409, "bucket-undeclared");
    assert_eq!(shell.json(&format!("backup restore {target} {lost} --yes")).await["keys"], 3);
    assert_eq!(shell.json("bucket get orders").await["declared"], true);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_leaves_out_a_bucket_that_is_being_dropped() {
    let (cluster, shell, target) = start().await;
    cluster.ask(0, with_json("PUT", "/v1/buckets/gone", &json!({"r": "one"}))).await.expect(200);
    for bucket in ["gone", "kept"] {
        fill(&cluster, bucket, 3, "quorum").await;
    }
    // Keep the drop unfinished: a node removes no data while a backup hold is active.
    let hold = format!("/v1/holds/{}", "1".repeat(32));
    cluster.ask(0, Request::put(&hold, "")).await.expect(200);
    let begun =
        cluster.ask(0, Request::new("POST", "/v1/buckets/gone/drop")).await.expect(202).json();
    assert_eq!(begun["dropping"], json!({"number": 1, "waiting_for": ["node-1"]}));
    cluster.ask(0, Request::get("/v1/kv/gone/1")).await.expect_problem(503, "not-ready");
    assert!(
        shell.ends(0, &format!("backup create {target}")).await.1.contains("lacks bucket gone")
    );
    cluster.ask(0, Request::delete(&hold)).await.expect(204);
    shell.ends(0, "bucket drop gone --yes").await;
    let restored = shell.json(&format!("backup restore {target} --yes")).await;
    assert_eq!(
        (&restored["present"], shell.json("bucket list").await),
        (&json!(3), json!({"buckets": {}}))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simultaneous_shares_restore_each_key_once_with_all_properties() {
    let (old, at_old, target) = start().await;
    let grouped = json!({"group_by": "/", "limits": {"stored_bytes": 1 << 30}});
    old.ask(0, with_json("PATCH", "/v1/buckets/orders", &grouped)).await.expect(200);
    at_old.ends(0, "bucket set locks --exact true").await;
    at_old.ends(0, "bucket set empty --ttl 1h").await;
    for bucket in ["locks", "orders"] {
        fill(&old, bucket, 300, "quorum").await;
    }
    let backup = at_old.json(&format!("backup create {target}")).await;
    let restore = format!("backup restore {target} {}", backup["name"].as_str().unwrap());

    let (new, shell, _) = start().await;
    assert!(shell.ends(2, &format!("{restore} --only 4/3")).await.1.contains("1/3, 2/3 and 3/3"));
    let share = async |number| shell.json(&format!("{restore} --only {number}/3 --yes")).await;
    let results = futures_util::future::join_all([1, 2, 3].map(share)).await;
    let keys = results.iter().map(|result| result["keys"].as_u64().unwrap());
    assert!(keys.clone().all(|keys| keys > 50) && keys.sum::<u64>() == 600, "{results:?}");
    for bucket in ["locks", "orders"] {
        assert_eq!(contents(&shell, bucket).await, contents(&at_old, bucket).await, "{bucket}");
    }
    for (bucket, property) in
        [("orders", "limits"), ("orders", "group_by"), ("locks", "exact"), ("empty", "ttl")]
    {
        let get = format!("bucket get {bucket}");
        assert_eq!(shell.json(&get).await[property], at_old.json(&get).await[property]);
    }

    // The advice to drop a bucket would cost the keys of the other shares.
    fill(&new, "plain", 1, "all").await;
    let into_plain = format!("{restore} --bucket orders --as plain --only 1/3 --yes");
    assert!(shell.ends(1, &into_plain).await.1.contains("run ALL shares again"));
}

/// Passes requests on to a node. It refuses the first change of `group_by` and the first batch, as the node does if another share
/// has just begun or ended.
async fn beside_another_share(node: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    let pending = Arc::new(AtomicU64::new(3));
    let relay = async move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| {
        let is_first = |fault: u64| pending.fetch_and(!fault, Ordering::Relaxed) & fault != 0;
        let sent: Value = serde_json::from_slice(&body).unwrap_or_default();
        let respond = |status: u16, code: Option<&str>, body: Vec<u8>| {
            let mut response =
                Response::builder().status(status).header("content-type", "application/json");
            if let Some(code) = code {
                response = response.header("starling-error", code);
            }
            response.body(Body::from(body)).expect("valid")
        };
        if let Some(operations) =
            sent["operations"].as_array().filter(|it| it[0]["method"] == "PUT" && is_first(1))
        {
            let refused = json!({"status": 403, "code": "quota-exceeded", "detail": "it is full", "maybe_applied": false});
            let results =
                json!({"failed": operations.len(), "results": vec![refused; operations.len()]});
            return respond(200, None, results.to_string().into());
        }
        let mut request = Request::new(method.as_str(), uri.to_string()).body(body);
        if let Some(kind) = headers.get("content-type") {
            request = request.header("Content-Type", kind.to_str().expect("text"));
        }
        let answer = crate::http::ask(node, &request).await.expect("the node responds");
        if sent["group_by"].is_string() && is_first(2) {
            return respond(409, Some("bucket-not-empty"), b"{}".into());
        }
        respond(answer.status, answer.header("starling-error"), answer.body.clone())
    };
    tokio::spawn(axum::serve(listener, Router::new().fallback(relay)).into_future());
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_share_goes_on_when_another_one_sets_the_kind_or_the_limits_of_its_bucket() {
    let (old, at_old, target) = start().await;
    let grouped = json!({"group_by": "/", "limits": {"stored_bytes": 1 << 30}});
    old.ask(0, with_json("PATCH", "/v1/buckets/orders", &grouped)).await.expect(200);
    fill(&old, "orders", 100, "quorum").await;
    let backup = at_old.json(&format!("backup create {target}")).await;
    let restore = format!("backup restore {target} {} --yes", backup["name"].as_str().unwrap());

    let (new, shell, _) = start().await;
    let relay = beside_another_share(new.http(0)).await;
    shell.ends(0, &format!("{restore} --only 1/2 --node {relay}")).await;
    shell.ends(0, &format!("{restore} --only 2/2")).await;
    assert_eq!(contents(&shell, "orders").await, contents(&at_old, "orders").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_writes_only_the_keys_that_differ() {
    let (cluster, shell, target) = start().await;
    write_all_kinds(&cluster).await;
    shell.ends(0, &format!("backup create {target}")).await;
    cluster.ask(0, Request::put("/v1/kv/kinds/empty", "damaged")).await.expect(204);
    let list = async || {
        cluster.ask(0, Request::get("/v1/keys/kinds")).await.expect(200).json()["keys"].take()
    };
    let before = list().await;
    shell.ends(0, &format!("backup restore {target} --yes")).await;
    let after = list().await;
    let written = (0..7).filter(|at| before[at]["etag"] != after[at]["etag"]);
    assert_eq!(written.map(|at| &after[at]["key"]).collect::<Vec<_>>(), ["empty"]);
    cluster.ask(0, Request::put("/v1/kv/kinds/expiring?ttl=59m", "soon")).await.expect(204);
    assert_eq!(
        shell.json(&format!("backup restore {target} --yes")).await["keys"],
        1,
        "it would expire too early"
    );
    assert_eq!(shell.json(&format!("backup restore {target} --fresh --yes")).await["keys"], 7);
}
