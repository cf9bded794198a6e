//! Runs the behaviours against a real cluster, and kills nodes between their steps. `CLUSTER_BINARY` names the server.

use std::env;
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use starling_client::Client;

use crate::player::behaviours;
use crate::readme;
use crate::scripted::play;
use crate::servers::Script;

/// Machines that run tests may be slow.
const TIMEOUT: Duration = Duration::from_secs(20);
const NODES: u16 = 3;

/// Runs `scripts/cluster.sh`.
pub(crate) struct Cluster {
    folder: tempfile::TempDir,
    base_port: u16,
    _reserved: Vec<UdpSocket>,
}

impl Cluster {
    fn start() -> Self {
        let (base_port, reserved) = reserve_ports();
        let cluster = Self { folder: tempfile::tempdir().unwrap(), base_port, _reserved: reserved };
        cluster.run(&["up", &NODES.to_string()]);
        cluster
    }

    pub(crate) fn urls(&self) -> String {
        let ports = (0..NODES).map(|node| self.base_port + 10 * node);
        ports.map(|port| format!("http://127.0.0.1:{port}")).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn run(&self, command: &[&str]) {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/cluster.sh");
        let done = Command::new(script)
            .args(command)
            .env("CLUSTER_DIR", self.folder.path().join("cluster"))
            .env("CLUSTER_BASE_PORT", self.base_port.to_string())
            .stdin(Stdio::null())
            .output()
            .expect("the script runs");
        let said = String::from_utf8_lossy(&done.stderr);
        assert!(done.status.success(), "{command:?}: {said}");
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.run(&["down"]);
    }
}

/// Reserves a cluster's ports, as `tests/e2e/ports.rs` does. Returns the first port, and the reservations.
fn reserve_ports() -> (u16, Vec<UdpSocket>) {
    let reserve = |port| {
        let reserved = UdpSocket::bind(("127.0.0.1", port)).ok()?;
        TcpListener::bind(("127.0.0.1", port)).ok().map(|_| reserved)
    };
    let reserve_from = |base: u16| {
        let ports = (0..NODES).flat_map(|node| [base + 10 * node, base + 10 * node + 1]);
        Some((base, ports.map(reserve).collect::<Option<_>>()?))
    };
    (21_000..32_000).step_by(100).find_map(reserve_from).expect("free ports")
}

#[tokio::test]
#[ignore = "needs the server's binary: run scripts/test.sh rust-cluster"]
async fn behaviours_hold_while_nodes_die() {
    assert!(env::var_os("CLUSTER_BINARY").is_some(), "set CLUSTER_BINARY to the server's binary");
    let cluster = Arc::new(Cluster::start());
    let mut wrong = Vec::new();
    for (number, (name, behaviour)) in behaviours("cluster").into_iter().enumerate() {
        let client = Client::builder(cluster.urls()).timeout(TIMEOUT);
        let bucket = behaviour["bucket"]["name"].as_str().unwrap_or("carts");
        // A separate bucket isolates each run.
        let bucket = format!("{bucket}-{number}");
        let stage = (Arc::new(Script::default()), Some(cluster.clone()));
        if let Err(why) = play(&behaviour, client, &bucket, stage).await {
            wrong.push(format!("{name}\n  {why}\n"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let client = Client::builder(cluster.urls()).timeout(TIMEOUT).build().unwrap();
    readme::run(&client).await.expect("the examples of the README work");
}
