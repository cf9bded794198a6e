//! Runs the programs in `examples/` that need no library, as their docstrings describe. The others are tested in
//! `examples/tests`.

use std::path::Path;
use std::process::Command;

use crate::cluster::Cluster;

/// Runs an example with the cluster's nodes and returns what it prints.
async fn run(cluster: &Cluster, name: &str) -> String {
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples").join(name);
    let mut command = Command::new("python3");
    let nodes = cluster.http_all().into_iter().map(|node| format!("http://{node}"));
    command.arg(example).args(nodes);
    let run = tokio::task::spawn_blocking(move || command.output());
    let output = run.await.expect("no panic").expect("python3 starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orders_come_by_customer_and_date() {
    let cluster = Cluster::start(3).await;
    let printed = run(&cluster, "orders.py").await;
    let pages = [
        "page 1: 10 orders, ada/2026-12-28/55 to ada/2026-12-19/46",
        "page 2: 10 orders, ada/2026-12-18/45 to ada/2026-12-09/36",
        "page 3: 8 orders, ada/2026-12-08/35 to ada/2026-12-01/28",
    ];
    assert_eq!(printed.lines().collect::<Vec<_>>(), pages);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_job_runs_once() {
    let cluster = Cluster::start(3).await;
    assert_eq!(run(&cluster, "jobs.py").await, "{\"jobs\": 100, \"runs\": 100}\n");
}
