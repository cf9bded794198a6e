//! A node's handling of signals.

use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::Cluster;
use crate::http::{Request, ask};
use crate::process::{BINARY, eventually};

const WITHIN: Duration = Duration::from_secs(60);

/// Runs a command in a new terminal. Sends SIGHUP when it reads a line, and closes the terminal at the end of its input.
const TERMINAL: &str = "
import os, pty, signal, sys
pid, terminal = pty.fork()
if pid == 0:
    os.dup2(os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT), 2)
    os.execv(sys.argv[2], sys.argv[2:] + ['--parent-pid', str(os.getppid())])
for _ in sys.stdin:
    os.kill(pid, signal.SIGHUP)
os.close(terminal)
sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
";

async fn logs(cluster: &Cluster, text: &str) {
    eventually(text, WITHIN, || async { cluster.nodes[0].log().contains(text) }).await;
}

#[tokio::test]
async fn during_the_shutdown_delay_a_node_is_not_ready_and_serves() {
    let mut cluster = Cluster::with(1, "shutdown_delay = \"1h\"\n").await;
    for _ in 0..2 {
        cluster.signal(0, Signal::TERM);
        logs(&cluster, "about to stop").await;
        cluster.ask(0, Request::get("/readyz")).await.expect_problem(503, "not-ready");
        cluster.ask(0, Request::get("/healthz")).await.expect(200);
        cluster.ask(0, Request::put("/v1/kv/b/k", "v")).await.expect(204);
    }
    cluster.signal(0, Signal::INT);
    assert!(cluster.ended(0).await.success());

    cluster.write_settings(0, "shutdown_delay = \"200ms\"\n");
    cluster.launch(0);
    cluster.wait_ready().await;
    assert!(cluster.sigterm(0).await.success());
}

#[tokio::test]
async fn a_starting_node_stops_without_the_shutdown_delay() {
    let mut cluster = Cluster::planned(2, "shutdown_delay = \"1h\"\n");
    cluster.launch(0);
    logs(&cluster, "forming the cluster").await;
    assert!(cluster.sigterm(0).await.success());
}

#[tokio::test]
async fn a_node_that_keeps_the_quorum_stops_only_when_the_others_can_do_without_it() {
    let mut cluster = Cluster::with(3, "shutdown_keeps_quorum = true\n").await;
    cluster.kill9(2);
    cluster.wait_state(0, 2, "down").await;
    cluster.signal(0, Signal::TERM);
    logs(&cluster, "can't stop while node-3 is not up").await;
    cluster.ask(0, Request::get("/readyz")).await.expect(200);
    cluster.ask(1, Request::put("/v1/kv/b/k", "v")).await.expect(204);
    cluster.launch(2);
    cluster.wait_node_ready(2).await;
    assert!(cluster.ended(0).await.success());

    cluster.wait_state(1, 0, "down").await;
    cluster.signal(1, Signal::TERM);
    cluster.signal(1, Signal::INT);
    assert!(cluster.ended(1).await.success());
    // The last node has no quorum to keep.
    assert!(cluster.sigterm(2).await.success());
}

#[tokio::test]
async fn the_command_in_the_log_ends_a_waiting_stop() {
    let mut cluster = Cluster::with(3, "shutdown_keeps_quorum = true\n").await;
    cluster.kill9(2);
    cluster.wait_state(0, 2, "down").await;
    cluster.signal(0, Signal::TERM);
    logs(&cluster, "can't stop while node-3 is not up").await;
    let log = cluster.nodes[0].log();
    let line = log.lines().find(|line| line.contains("the stop waits")).expect("it is logged");
    let command = line.split('`').nth(1).expect("the line has a command");
    assert!(Command::new("sh").args(["-c", command]).status().expect("it runs").success());
    assert!(cluster.ended(0).await.success());
}

#[tokio::test]
async fn sighup_reloads_the_filter_and_wrong_settings_change_nothing() {
    let cluster = Cluster::start(1).await;
    cluster.write_settings(0, "log.filter = \"info,starling_http=debug\"\n");
    cluster.signal(0, Signal::HUP);
    logs(&cluster, "reloaded log.filter").await;
    cluster.write_settings(0, "log.filter = 5\n");
    cluster.signal(0, Signal::HUP);
    logs(&cluster, "the settings were not reloaded").await;
    let request = Request::get("/readyz").header("Starling-Request-Id", "after-reload");
    cluster.ask(0, request).await.expect(200);
    logs(&cluster, "after-reload").await;
}

#[tokio::test]
async fn a_node_in_a_terminal_survives_sighup_and_ends_with_the_terminal() {
    use std::io::Write as _;
    let cluster = Cluster::planned(1, "");
    let node = &cluster.nodes[0];
    let mut python = Command::new("python3");
    python.args(["-c", TERMINAL]).arg(node.folder.join("log"));
    python.args([BINARY, "server", "--config"]).arg(node.settings());
    let mut terminal = python.stdin(Stdio::piped()).spawn().expect("python3 starts");
    let is_ready = || async {
        ask(cluster.http(0), &Request::get("/readyz")).await.is_ok_and(|it| it.status == 200)
    };
    eventually("the node is ready", WITHIN, is_ready).await;
    let mut input = terminal.stdin.take().expect("piped");
    // The node handles the second signal only if it has survived the first one.
    for reloads in 1..=2 {
        writeln!(input).expect("the terminal is open");
        eventually("the node reloads", WITHIN, || async {
            node.log().matches("reloaded log.filter").count() == reloads
        })
        .await;
    }
    assert!(is_ready().await);
    drop(input);
    logs(&cluster, "stopped").await;
    assert!(terminal.wait().expect("an own child").success());
}
