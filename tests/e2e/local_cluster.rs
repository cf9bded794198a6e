//! `scripts/cluster.sh`: the cluster that people try things out with.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tempfile::TempDir;

use crate::http::{Request, ask};
use crate::ports::Port;
use crate::process::{BINARY, eventually};

const ORIGINS: &str = "STARLING_CORS_ORIGINS";

/// The three nodes of the script. They stop when it is dropped.
struct LocalCluster {
    ports: Vec<Port>,
    folder: TempDir,
}

impl LocalCluster {
    fn new() -> Self {
        let ports = Port::row(&[0, 1, 10, 11, 20, 21, 30, 31, 40, 41]);
        Self { ports, folder: tempfile::tempdir().expect("a folder") }
    }

    fn nodes(&self) -> Vec<SocketAddr> {
        self.ports.iter().step_by(2).take(3).map(Port::address).collect()
    }

    fn command(&self, arguments: &[&str], settings: &[(&str, &str)]) -> std::process::Command {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/cluster.sh");
        let mut command = std::process::Command::new(script);
        command
            .args(arguments)
            .env_remove(ORIGINS)
            .env("CLUSTER_BINARY", BINARY)
            .env("CLUSTER_DIR", self.folder.path().join("cluster"))
            .env("CLUSTER_BASE_PORT", self.ports[0].number().to_string())
            .envs(settings.iter().copied());
        command
    }

    async fn run(&self, arguments: &[&str], settings: &[(&str, &str)]) -> Output {
        let output = tokio::process::Command::from(self.command(arguments, settings)).output();
        output.await.expect("the script runs")
    }

    /// Runs a command that has to succeed, and returns what it prints.
    async fn say(&self, command: &str) -> String {
        let output = self.run(&command.split(' ').collect::<Vec<_>>(), &[]).await;
        assert!(output.status.success(), "{command}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Waits until each node reaches exactly the expected number of replicas.
    async fn assert_reach(&self, expected: [usize; 3]) {
        let reached = async |node| {
            let explain = Request::get("/v1/explain/a/b?timeout=1s");
            let view = ask(node, &explain).await.expect("an answer").json();
            let replicas = view["replicas"].as_array().into_iter().flatten();
            replicas.filter(|replica| replica["reachable"] == true).count()
        };
        eventually(&format!("the nodes reach {expected:?}"), Duration::from_secs(60), || async {
            futures_util::future::join_all(self.nodes().into_iter().map(reached)).await == expected
        })
        .await;
    }

    /// Whether each node lets in pages of this origin.
    async fn lets_in(&self, origin: &str) -> Vec<bool> {
        let mut all = Vec::new();
        for node in self.nodes() {
            let get = Request::get("/v1/kv/a/b").header("Origin", origin);
            let answer = ask(node, &get).await.expect("an answer");
            all.push(answer.header("access-control-allow-origin") == Some(origin));
        }
        all
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        let _ = self.command(&["down"], &[]).output();
    }
}

/// Writes until it is told to stop, each time through the first node that answers.
async fn write(nodes: Vec<SocketAddr>, is_over: Arc<AtomicBool>) {
    for i in 0_u32.. {
        if is_over.load(Ordering::SeqCst) {
            return;
        }
        let mut is_done = false;
        for node in &nodes {
            let put = Request::put(format!("/v1/kv/load/{}", i % 50), "value");
            is_done = is_done || ask(*node, &put).await.is_ok_and(|answer| answer.status == 204);
        }
        assert!(is_done, "no node takes write {i}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_reach_nodes_that_run_and_stay_after_restarts() {
    const SHOP: &str = "https://shop.example";
    let cluster = LocalCluster::new();
    assert!(cluster.run(&["up"], &[]).await.status.success());
    assert_eq!(cluster.lets_in(SHOP).await, [false; 3]);

    let is_over = Arc::new(AtomicBool::new(false));
    let load = tokio::spawn(write(cluster.nodes(), Arc::clone(&is_over)));
    let up = cluster.run(&["up"], &[(ORIGINS, SHOP)]).await;
    is_over.store(true, Ordering::SeqCst);
    assert!(up.status.success(), "{up:?}");
    load.await.expect("requests go on");
    assert_eq!(cluster.lets_in(SHOP).await, [true; 3]);

    assert!(cluster.run(&["restart", "1"], &[]).await.status.success());
    assert_eq!(cluster.lets_in(SHOP).await, [true; 3], "a restart keeps them");
    let wrong = cluster.run(&["up"], &[(ORIGINS, "no origin")]).await;
    assert!(!wrong.status.success(), "{wrong:?}");
    assert_eq!(cluster.lets_in(SHOP).await, [true; 3], "wrong ones stop no node");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn network_faults_affect_the_named_links_until_they_are_healed() {
    let cluster = LocalCluster::new();
    cluster.say("up").await;
    for wrong in
        ["cut 1", "cut 1 1", "cut 1 4", "isolate", "split 1,2", "split 1,2 2,3", "slow 1 soon"]
    {
        let output = cluster.run(&wrong.split(' ').collect::<Vec<_>>(), &[]).await;
        assert!(output.stderr.starts_with(b"error: "), "{wrong}: {output:?}");
    }
    assert!(!cluster.say("status").await.contains("relay"), "a wrong command restarts no node");

    for (fault, reach) in [
        ("cut 1 2", [2, 2, 3]),
        ("cut 2 3 --one-way", [3, 2, 2]),
        ("split 1,3 2", [2, 1, 2]),
        ("slow 1 2000", [1, 2, 2]),
        ("isolate 3", [2, 2, 1]),
    ] {
        cluster.say("heal").await;
        cluster.assert_reach([3; 3]).await;
        cluster.say(fault).await;
        cluster.assert_reach(reach).await;
    }
    cluster.say("restart 3").await;
    cluster.assert_reach([2, 2, 1]).await;
    assert!(cluster.say("status").await.contains("node-1 and node-3 can't reach each other"));

    let up = cluster.run(&["up"], &[]).await;
    assert!(up.stderr.starts_with(b"faults are in effect"), "{up:?}");

    cluster.say("down").await;
    cluster.say("up").await;
    cluster.assert_reach([3; 3]).await;
    assert!(!cluster.say("status").await.contains("relay"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sick_node_stays_sick_until_it_is_healed_or_stopped() {
    let cluster = LocalCluster::new();
    cluster.say("up").await;
    for wrong in ["hang", "hang 1 5", "slow-sync 1", "starve 1 100", "slow-read 1 5 --flap 2s"] {
        let output = cluster.run(&wrong.split(' ').collect::<Vec<_>>(), &[]).await;
        assert!(output.stderr.starts_with(b"error: "), "{wrong}: {output:?}");
    }
    let all_replicas_write = || async {
        let put = Request::put("/v1/kv/a/b?consistency=all&timeout=1s", "value");
        ask(cluster.nodes()[0], &put).await.expect("an answer").status == 204
    };

    cluster.say("hang 3").await;
    assert!(!all_replicas_write().await);
    let restart = cluster.run(&["restart", "3"], &[]).await;
    assert!(restart.stderr.ends_with(b" heal 3\n"), "{restart:?}");
    cluster.say("heal 3").await;
    eventually("the disk works again", Duration::from_secs(60), all_replicas_write).await;

    cluster.say("starve 2 20 --flap 500").await;
    cluster.say("hang 3").await;
    assert!(!cluster.run(&["pause", "2"], &[]).await.status.success());
    let status = cluster.run(&["status"], &[]).await;
    for fault in ["the fsyncs of node-3 hang", "20 % of the time, on and off every 500 ms"] {
        assert!(String::from_utf8_lossy(&status.stdout).contains(fault), "{status:?}");
    }
    cluster.say("down").await;
    cluster.say("up").await;
    eventually("a stop ends the faults", Duration::from_secs(60), all_replicas_write).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_nodes_are_added_in_one_transition() {
    let cluster = LocalCluster::new();
    cluster.say("up").await;
    cluster.say("add 2").await;
    let view =
        ask(cluster.nodes()[0], &Request::get("/v1/cluster")).await.expect("an answer").json();
    assert_eq!(
        (view["nodes"].as_array().map(Vec::len), view["layout_version"].as_u64()),
        (Some(5), Some(2))
    );
}
