//! The cluster's status in several situations: through the API, and through `starling cluster status`, once and in
//! watch mode.

use std::fs;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::http::{Request, ask};
use crate::process::{self, Process, eventually};

const WELL: &str = "All data is safe. Nothing to do.";
const JOINING: &str = "All data is safe. node-4 and node-5 are joining, nothing to do.";
const DOWN: &str = "All data is safe. Start node-5 again.";
const AT_RISK: &str = "Data is at risk. Start node-4 or node-5 now.";

/// The sum of the write counts that the nodes report.
async fn written(cluster: &Cluster) -> u64 {
    let view = cluster.ask(0, Request::get("/v1/cluster")).await.expect(200).json();
    let writes = |node: &Value| node["status"]["requests"]["writes"].as_u64();
    view["nodes"].as_array().expect("nodes").iter().filter_map(writes).sum()
}

/// Waits until node i reports this verdict.
async fn says(cluster: &Cluster, i: usize, sentence: &str) {
    eventually(sentence, Duration::from_secs(60), || async {
        let answer = ask(cluster.http(i), &Request::get("/v1/cluster")).await;
        answer.is_ok_and(|answer| answer.json()["verdict"]["sentence"] == sentence)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_begins_with_the_right_verdict_in_every_situation() {
    let mut cluster = Cluster::start(3).await;
    for key in 0..200 {
        let put = Request::put(format!("/v1/kv/b/{key}"), "v");
        cluster.ask(key % 3, put).await.expect(204);
    }
    says(&cluster, 0, WELL).await;
    let node = format!("http://{}", cluster.http(0));
    let log = cluster.folder().join("watch.log");
    let arguments = ["cluster", "status", "--watch", "--node", &node];
    let mut watching = Process::start(&arguments, &log);
    eventually("all nodes tell their writes", Duration::from_secs(20), || async {
        written(&cluster).await == 200
    })
    .await;
    let next = cluster.ask(0, Request::get("/v1/cluster/ring?next=true")).await;
    next.expect_problem(400, "invalid-parameter");

    let joining = [cluster.add_candidate(), cluster.add_candidate()].map(|i| cluster.joiner(i));
    cluster.apply(0, json!({"join": joining})).await;
    says(&cluster, 0, JOINING).await;
    cluster.wait_settled(0).await;
    cluster.wait_ready().await;
    says(&cluster, 0, WELL).await;

    cluster.kill9(4);
    says(&cluster, 0, DOWN).await;
    eventually("the watcher has seen it", Duration::from_secs(20), || async {
        watching.log().contains(DOWN)
    })
    .await;
    cluster.kill9(3);
    says(&cluster, 0, AT_RISK).await;
    let status = process::run(&["cluster", "status", "--node", &node]).await;
    let text = String::from_utf8_lossy(&status.stdout).into_owned();
    assert_eq!(text.lines().next(), Some(AT_RISK), "{text}");
    assert!(text.contains(", as node-1 sees it\n"), "{text}");
    eventually("the watcher has seen that too", Duration::from_secs(20), || async {
        watching.log().contains(AT_RISK)
    })
    .await;
    watching.signal(Signal::INT);
    assert!(watching.wait(Duration::from_secs(5)).await.success());
    let watched = watching.log();
    let lines: Vec<&str> = watched.lines().collect();
    assert_eq!((lines[0], lines[lines.len() - 1]), (WELL, AT_RISK), "{watched}");
    assert!(lines.windows(2).all(|two| two[0] != two[1]), "a line a change: {watched}");

    cluster.launch(3);
    cluster.launch(4);
    cluster.wait_ready().await;
    says(&cluster, 0, WELL).await;
}

/// Waits until the first node reports a situation.
async fn reports(cluster: &Cluster, code: &str, text: &str) {
    eventually(code, Duration::from_secs(60), || async {
        let verdict = &cluster.ask(0, Request::get("/v1/cluster")).await.json()["verdict"];
        verdict["code"] == code && verdict["sentence"].as_str().is_some_and(|it| it.contains(text))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_disk_is_named_until_it_is_fast_again() {
    let mut cluster = Cluster::planned(3, "");
    let library = cluster.compile_library("slow_disk");
    let slow = cluster.folder().join("slow");
    (0..2).for_each(|i| cluster.launch(i));
    cluster.launch_under(2, &[("LD_PRELOAD", &library), ("SLOW_WHILE", &slow)]);
    cluster.wait_ready().await;
    fs::write(&slow, "").expect("written");
    for key in 0..3 {
        cluster
            .ask(2, Request::put(format!("/v1/kv/b/{key}?w=3&timeout=60s"), "v"))
            .await
            .expect(204);
    }
    reports(&cluster, "disk-slow", "node-3").await;
    fs::remove_file(&slow).expect("removed");
    says(&cluster, 0, WELL).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_opens_its_data_is_named_and_scripts_can_wait_for_it() {
    let mut cluster = Cluster::start(3).await;
    let node = format!("http://{}", cluster.http(0));
    let run = async |words: &[&str]| {
        process::run(&[&["cluster"], words, &["--node", &node]].concat()).await
    };
    cluster.kill9(2);
    reports(&cluster, "node-down", "Start node-3 again").await;
    cluster.ask(0, Request::put("/v1/kv/b/missed", "v")).await.expect(204);
    let library = cluster.compile_library("hanging_disk");
    let hangs = cluster.folder().join("hangs");
    fs::write(&hangs, "").expect("written");
    cluster.launch_under(2, &[("LD_PRELOAD", &library), ("HANGS_WHILE", &hangs)]);
    reports(&cluster, "node-opening", "node-3 is opening its data, nothing to do.").await;
    assert_eq!(run(&["status", "--check"]).await.status.code(), Some(4));
    assert_eq!(run(&["wait", "node-9"]).await.status.code(), Some(2));
    let early = run(&["wait", "node-1", "--timeout", "1s"]).await;
    assert_eq!(early.status.code(), Some(1), "node-1 is needed for a quorum: {early:?}");

    fs::remove_file(&hangs).expect("removed");
    let waited = run(&["wait", "node-3"]).await;
    assert!(waited.status.success(), "{waited:?}");
    let explained = cluster.ask(0, Request::get("/v1/explain/b/missed")).await.expect(200).json();
    let has_it = |replica: &Value| replica["versions"].as_array().is_some_and(|it| it.len() == 1);
    assert!(explained["replicas"].as_array().expect("replicas").iter().all(has_it), "{explained}");
    eventually("the check passes", Duration::from_secs(60), || async {
        run(&["status", "--check"]).await.status.success()
    })
    .await;
    assert!(run(&["acknowledge"]).await.status.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_reopens_its_store_to_replace_itself_is_not_called_down() {
    let mut cluster = Cluster::start(3).await;
    cluster.kill9(2);
    cluster.wait_state(0, 2, "down").await;
    fs::remove_dir_all(cluster.nodes[2].data_dir()).expect("removed");
    let library = cluster.compile_library("hanging_disk");
    let hangs = cluster.folder().join("hangs");
    cluster.launch_under(2, &[("LD_PRELOAD", &library), ("HANGS_WHILE", &hangs)]);
    eventually("node-3 waits", Duration::from_secs(60), || async {
        cluster.nodes[2].log().contains("holds none of its data")
    })
    .await;
    fs::write(&hangs, "").expect("written");

    let node = format!("http://{}", cluster.http(0));
    let words =
        ["cluster", "apply", "--replace", "node-3=node-3", "--yes", "--wait", "--node", &node];
    let mut apply = Process::start(&words, &cluster.folder().join("apply.log"));
    eventually("the failure detector gives up", Duration::from_secs(60), || async {
        let view = cluster.ask(0, Request::get("/v1/cluster")).await.json();
        let nodes = view["nodes"].as_array().expect("nodes");
        nodes.iter().any(|node| node["role"] == "joining" && node["state"] == "down")
    })
    .await;
    let late_log = cluster.folder().join("late.log");
    let mut late = Process::start(&words, &late_log);
    eventually("a second command shows the wait", Duration::from_secs(60), || async {
        late.log().contains("waiting for node-3")
    })
    .await;
    fs::remove_file(&hangs).expect("removed");
    for command in [&mut apply, &mut late] {
        assert!(command.wait(Duration::from_secs(120)).await.success(), "{}", command.log());
        assert!(!command.log().contains("--dead"), "{}", command.log());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_shows_its_time_at_the_minimum_rate() {
    let mut cluster = Cluster::with(1, "streaming.min_bytes_per_second = \"1KiB\"\n").await;
    cluster.ask(0, Request::put("/v1/kv/b/k", vec![7; 10_000])).await.expect(204);
    cluster.add_candidate();
    let node = format!("http://{}", cluster.http(0));
    let words = ["cluster", "plan", "--join", "node-2", "--node", &node];
    eventually("node-2 is a candidate", Duration::from_secs(60), || async {
        process::run(&words).await.status.success()
    })
    .await;
    let text = String::from_utf8(process::run(&words).await.stdout).expect("UTF-8");
    assert!(text.contains("slow it to streaming.min_bytes_per_second"), "{text}");
    let plan = process::run(&[&words[..], &["--json"]].concat()).await;
    let plan: Value = serde_json::from_slice(&plan.stdout).expect("JSON");
    let moves = plan["moves"].as_array().expect("moves");
    let bytes: u64 = moves.iter().filter_map(|it| it["bytes_in"].as_u64()).sum();
    assert!(bytes > 1_024, "{plan}");
    assert_eq!(plan["min_rate_eta_seconds"], bytes.div_ceil(1_024), "{plan}");
}
