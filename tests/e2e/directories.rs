//! Data directories and ports that a node must not take: exit code 1, and one clear line.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::Cluster;
use crate::http::{Request, ask};
use crate::process::{self, Process, eventually};

/// Runs node i with `flags` until it exits. Returns the last line of its output.
async fn refusal(cluster: &Cluster, i: usize, flags: &[&str]) -> String {
    let settings = cluster.nodes[i].settings();
    let mut arguments = vec!["server", "--config", settings.to_str().expect("UTF-8")];
    arguments.extend(flags);
    let output = process::run(&arguments).await;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(!stderr.contains("panicked"), "{stderr}");
    let said: Vec<&str> = stderr.lines().filter(|line| line.starts_with("starling: ")).collect();
    assert_eq!(said.len(), 1, "one clear line: {stderr}");
    assert_eq!(stderr.lines().last(), said.first().copied(), "{stderr}");
    said[0].to_owned()
}

fn text(path: PathBuf) -> String {
    path.into_os_string().into_string().expect("UTF-8")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_of_another_node_is_refused() {
    let mut cluster = Cluster::start(2).await;
    cluster.ask(0, Request::put("/v1/kv/b/k?consistency=all", "value")).await.expect(204);
    assert!(cluster.sigterm(1).await.success());
    assert!(cluster.sigterm(0).await.success());
    let others = text(cluster.nodes[1].data_dir());
    let said = refusal(&cluster, 0, &["--data-dir", &others]).await;
    assert!(said.contains("belongs to node node-2"), "{said}");
    // The directory is unchanged.
    (0..2).for_each(|i| cluster.launch(i));
    cluster.wait_ready().await;
    let read = cluster.ask(1, Request::get("/v1/kv/b/k?consistency=all")).await;
    assert_eq!(read.expect(200).text(), "value");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_of_another_cluster_is_refused() {
    let mut one = Cluster::start(1).await;
    assert!(one.sigterm(0).await.success());
    let mut other = Cluster::start(3).await;
    assert!(other.sigterm(0).await.success());
    let foreign = text(one.nodes[0].data_dir());
    let said = refusal(&other, 0, &["--data-dir", &foreign]).await;
    assert!(said.contains("the data directory belongs to cluster"), "{said}");
    assert!(said.contains("keep this directory"), "{said}");
    other.launch(0);
    other.wait_ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_or_a_port_in_use_is_refused() {
    let cluster = Cluster::start(1).await;
    // A failed start must not overwrite the running node's pid file.
    let pid_file = cluster.folder().join("pid");
    fs::write(&pid_file, "1\n").expect("written");
    let spare = Cluster::planned(1, &format!("pid_file = {pid_file:?}\n"));
    let used = text(cluster.nodes[0].data_dir());
    let said = refusal(&spare, 0, &["--data-dir", &used]).await;
    assert!(said.contains("in use by another process"), "{said}");
    assert_eq!(fs::read_to_string(&pid_file).expect("it is still there"), "1\n");
    let settings = spare.nodes[0].settings();
    let right = fs::read_to_string(&settings).expect("settings");
    let mine = &spare.nodes[0];
    let theirs = &cluster.nodes[0];
    for (what, free, taken) in
        [("clients", &mine.http, &theirs.http), ("peers", &mine.peer, &theirs.peer)]
    {
        let free = free.address().to_string();
        let taken = taken.address().to_string();
        fs::write(&settings, right.replace(&free, &taken)).expect("written");
        let said = refusal(&spare, 0, &[]).await;
        assert!(said.contains(&format!("can't listen for {what} on {taken}")), "{said}");
    }
    cluster.ask(0, Request::put("/v1/kv/b/k", "value")).await.expect(204);
}

/// Simulates a full disk under the log file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_node_serves_even_if_its_log_is_unwritable() {
    let cluster = Cluster::planned(1, "");
    let node = &cluster.nodes[0];
    let mut process = Process::server(&node.settings(), &[], Path::new("/dev/full"));
    eventually("it takes writes", Duration::from_secs(60), || async {
        let answer = ask(cluster.http(0), &Request::put("/v1/kv/b/k", "v")).await;
        answer.is_ok_and(|answer| answer.status == 204)
    })
    .await;
    process.signal(Signal::TERM);
    assert!(process.wait(Duration::from_secs(20)).await.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unusable_data_directory_path_is_rejected() {
    let cluster = Cluster::planned(1, "");
    let file = cluster.folder().join("file");
    fs::write(&file, "not a directory").expect("written");
    let said = refusal(&cluster, 0, &["--data-dir", &text(file)]).await;
    assert!(said.contains("file"), "{said}");
    let below_proc = refusal(&cluster, 0, &["--data-dir", "/proc/starling"]).await;
    assert!(below_proc.contains("/proc/starling"), "{below_proc}");
}
