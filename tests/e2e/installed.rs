//! The parts of the binary that packages use: notifications for systemd, completions and man pages.

use std::time::Duration;

use rustix::process::Signal;
use tokio::net::UnixDatagram;
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::http::Request;
use crate::process;

const SERVING: &str = "READY=1\nSTATUS=serving\n";

/// Starts the first node as systemd does. Returns the socket that receives its notifications.
fn launch_as_service(cluster: &mut Cluster) -> UnixDatagram {
    let path = cluster.folder().join("notify");
    let socket = UnixDatagram::bind(&path).expect("a socket");
    cluster.launch_under(0, &[("NOTIFY_SOCKET", &path)]);
    socket
}

async fn notification(socket: &UnixDatagram) -> String {
    let mut buffer = [0; 4096];
    let received = timeout(Duration::from_secs(60), socket.recv(&mut buffer)).await;
    let length = received.expect("a notification").expect("readable");
    String::from_utf8_lossy(&buffer[..length]).into_owned()
}

#[tokio::test]
async fn a_node_that_waits_for_peers_counts_as_started_and_reports_when_it_serves() {
    let mut cluster = Cluster::planned(2, "");
    let socket = launch_as_service(&mut cluster);
    let first = notification(&socket).await;
    assert!(first.starts_with("READY=1\nSTATUS=not serving: "), "{first}");

    cluster.launch(1);
    while notification(&socket).await != SERVING {}
}

#[tokio::test]
async fn a_node_that_reports_that_it_serves_is_ready() {
    let mut cluster = Cluster::planned(1, "");
    let socket = launch_as_service(&mut cluster);
    while notification(&socket).await != SERVING {}
    cluster.ask(0, Request::get("/readyz")).await.expect(200);
}

#[tokio::test]
async fn a_node_extends_the_timeout_of_systemd_for_as_long_as_its_stop_waits() {
    let mut cluster = Cluster::planned(1, "shutdown_delay = \"1h\"\n");
    let socket = launch_as_service(&mut cluster);
    while notification(&socket).await != SERVING {}
    cluster.signal(0, Signal::TERM);
    for _ in 0..2 {
        while notification(&socket).await != "EXTEND_TIMEOUT_USEC=60000000\n" {}
    }
    cluster.signal(0, Signal::INT);
    assert!(cluster.ended(0).await.success());
}

#[test]
fn systemd_does_not_restart_a_node_with_wrong_settings() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("starling.toml");
    std::fs::write(&file, "partitions = 3").expect("written");
    let mut server = process::command(&["server", "--config", file.to_str().expect("UTF-8")]);
    let ended =
        server.env("NOTIFY_SOCKET", folder.path().join("notify")).output().expect("it runs");
    assert_eq!(ended.status.code(), Some(78), "{ended:?}");
    let unit = include_str!("../../deploy/systemd/starling.service");
    assert!(unit.contains("\nRestartPreventExitStatus=2 78\n"));
}

#[tokio::test]
async fn completions_know_the_flags_of_subcommands() {
    for shell in ["bash", "zsh", "fish"] {
        let output = process::run(&["completions", shell]).await;
        assert!(output.status.success(), "{shell}: {output:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains("accept-loss"), "{shell}");
    }
}

#[tokio::test]
async fn each_command_has_a_man_page() {
    let folder = tempfile::tempdir().expect("a folder");
    let pages = folder.path().join("man/man1");
    let output = process::run(&["man", pages.to_str().expect("UTF-8")]).await;
    assert!(output.status.success(), "{output:?}");
    for (page, word) in [("starling.1", "cluster"), ("starling-cluster-apply.1", "accept\\-loss")] {
        let text = std::fs::read_to_string(pages.join(page)).expect("the page exists");
        assert!(text.contains(word), "{page}: {text}");
    }

    let below_a_file = pages.join("starling.1/pages");
    let output = process::run(&["man", below_a_file.to_str().expect("UTF-8")]).await;
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("can't write man pages into"));
}
