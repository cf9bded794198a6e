//! Runs nodes as separate processes, on loopback, with RocksDB. Uses the binary that cargo has built, or
//! `STARLING_BENCH_BINARY`.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use starling_load::connection::Connection;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use super::load::generator::{fill, measure};
use super::load::limit::measure_limits;
use super::load::plan::{Plan, Workload, rows};
use super::load::table::Table;

/// How long a cluster may take to get ready, including any rebuild from its data.
const READY_TIMEOUT: Duration = Duration::from_secs(600);
/// A node promises to end within 10 s of SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Measures a server that stores nothing as the baseline, and then the workloads on a new cluster.
///
/// # Errors
/// If a node can't run, or a request fails.
pub(super) async fn bench(title: &str, nodes: usize, workloads: &[Workload]) -> anyhow::Result<()> {
    let plan = Plan::from_environment()?;
    let rows = rows(workloads, &plan);
    let limits = measure_limits(&rows, &plan).await?;
    let cluster = Cluster::start(nodes).await?;
    fill(&cluster.addresses, 0, plan.keys.into()).await?;
    let mut table = Table::begin(title, limits);
    for row in &rows {
        table.add(row, &measure(row, &cluster.addresses, &plan).await?);
    }
    cluster.stop().await?;
    table.end()
}

/// The processes. They are killed when this is dropped, and when this process ends.
pub(super) struct Cluster {
    /// The nodes' client addresses.
    pub addresses: Vec<SocketAddr>,
    peers: Vec<SocketAddr>,
    nodes: Vec<Node>,
    /// The last field, so that the folder is deleted after the nodes are killed.
    folder: TempDir,
}

struct Node {
    process: Child,
    log: PathBuf,
}

impl Cluster {
    /// Starts `count` founding nodes, and waits until all are ready.
    ///
    /// # Errors
    /// If a node does not get ready. The error includes its log.
    pub(super) async fn start(count: usize) -> anyhow::Result<Self> {
        // The system's temporary folder may be in memory, where fsync is free.
        let folder = TempDir::new_in(env!("CARGO_TARGET_TMPDIR"))?;
        let ports = free_ports(2 * count)?;
        let (clients, peers) = ports.split_at(count);
        let mut nodes = Vec::with_capacity(count);
        for index in 0..count {
            let home = folder.path().join(format!("node-{index}"));
            nodes.push(start(home, &settings(index, clients, peers))?);
        }
        let addresses = clients.to_vec();
        let peers = peers.to_vec();
        let mut cluster = Self { addresses, peers, nodes, folder };
        cluster.wait_until_ready().await?;
        Ok(cluster)
    }

    /// Starts a node that waits to join; returns its name, and the address where peers reach it.
    ///
    /// # Errors
    /// If the process can't start.
    pub(super) fn add_candidate(&mut self) -> anyhow::Result<(String, SocketAddr)> {
        let ports = free_ports(2)?;
        let index = self.nodes.len();
        let id = format!("node-{index}");
        let peers: Vec<String> = self.peers.iter().map(|peer| format!("\"{peer}\"")).collect();
        let settings = format!(
            "id = \"{id}\"\nhttp = \"{}\"\npeer = \"{}\"\ndata_dir = \"data\"\njoin = [{}]\n",
            ports[0],
            ports[1],
            peers.join(", "),
        );
        self.nodes.push(start(self.folder.path().join(&id), &settings)?);
        self.addresses.push(ports[0]);
        Ok((id, ports[1]))
    }

    /// Stops a node, as an operator would.
    ///
    /// # Errors
    /// A node that has ended by itself, or does not end in time.
    pub(super) async fn stop_node(&mut self, index: usize) -> anyhow::Result<()> {
        end(&self.nodes[index])?;
        let ended = timeout(STOP_TIMEOUT, self.nodes[index].process.wait()).await;
        let status = ended.context("a node did not stop in time")??;
        ensure!(status.success(), "a node failed to stop: {status}");
        Ok(())
    }

    /// Kills a node, as kill -9 does.
    ///
    /// # Errors
    /// A process that can't be killed.
    pub(super) async fn kill_node(&mut self, index: usize) -> anyhow::Result<()> {
        Ok(self.nodes[index].process.kill().await?)
    }

    /// A node's data directory.
    pub(super) fn data_of(&self, index: usize) -> PathBuf {
        self.folder.path().join(format!("node-{index}/data"))
    }

    /// Restarts a stopped node, and waits until it is ready.
    ///
    /// # Errors
    /// If the node does not get ready. The error includes its log.
    pub(super) async fn start_node(&mut self, index: usize) -> anyhow::Result<()> {
        self.start_nodes(&[index]).await
    }

    /// Restarts stopped nodes together, and waits until all are ready.
    ///
    /// # Errors
    /// If a node does not get ready. The error includes its log.
    pub(super) async fn start_nodes(&mut self, indexes: &[usize]) -> anyhow::Result<()> {
        for index in indexes {
            self.nodes[*index] = run(&self.folder.path().join(format!("node-{index}")))?;
        }
        self.wait_until_ready().await
    }

    async fn wait_until_ready(&mut self) -> anyhow::Result<()> {
        let begun = Instant::now();
        for (address, node) in self.addresses.iter().zip(&mut self.nodes) {
            while !is_ready(*address).await {
                let has_ended = node.process.try_wait()?.is_some();
                if has_ended || begun.elapsed() > READY_TIMEOUT {
                    let log = std::fs::read_to_string(&node.log)?;
                    bail!("the node at {address} did not get ready; its log:\n{log}");
                }
                sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(())
    }

    /// Stops all nodes.
    ///
    /// # Errors
    /// If a node failed during the measurement, or fails to stop.
    pub(super) async fn stop(mut self) -> anyhow::Result<()> {
        self.nodes.iter().try_for_each(end)?;
        for index in 0..self.nodes.len() {
            self.stop_node(index).await?;
        }
        Ok(())
    }
}

/// The sum of a metric over its labels and over these nodes.
///
/// # Errors
/// A node that does not answer.
pub(super) async fn metric(nodes: &[SocketAddr], name: &str) -> anyhow::Result<f64> {
    let mut sum = 0.0;
    for node in nodes {
        let mut connection = Connection::open(*node).await?;
        let request = format!("GET /metrics HTTP/1.1\r\nHost: {node}\r\n\r\n");
        let answer = connection.exchange(request.as_bytes()).await?;
        let text = std::str::from_utf8(answer.body)?;
        let is_it =
            |line: &&str| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(['{', ' ']));
        let lines = text.lines().filter(is_it);
        sum += lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>();
    }
    Ok(sum)
}

/// Finds unused ports. Each stays bound until all are found, so that no port is returned twice.
fn free_ports(count: usize) -> anyhow::Result<Vec<SocketAddr>> {
    let listeners: Vec<_> = (0..count)
        .map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
        .collect::<Result<_, _>>()?;
    Ok(listeners.iter().map(TcpListener::local_addr).collect::<Result<_, _>>()?)
}

fn settings(index: usize, clients: &[SocketAddr], peers: &[SocketAddr]) -> String {
    let founder = |(index, peer)| format!("{{ id = \"node-{index}\", peer = \"{peer}\" }}");
    let founders: Vec<String> = peers.iter().enumerate().map(founder).collect();
    format!(
        "id = \"node-{index}\"\nhttp = \"{}\"\npeer = \"{}\"\ndata_dir = \"data\"\n\
         replication_factor = {}\ninitial_nodes = [{}]\n",
        clients[index],
        peers[index],
        peers.len().min(3),
        founders.join(", "),
    )
}

/// Asks a node to stop.
fn end(node: &Node) -> anyhow::Result<()> {
    let pid = node.process.id().context("a node has ended by itself")?;
    let pid = Pid::from_raw(pid.cast_signed()).context("a process id")?;
    Ok(kill_process(pid, Signal::TERM)?)
}

/// Starts a node in a folder of its own.
fn start(home: PathBuf, settings: &str) -> anyhow::Result<Node> {
    std::fs::create_dir(&home)?;
    std::fs::write(home.join("starling.toml"), settings)?;
    run(&home)
}

/// Runs the node of a folder.
fn run(home: &Path) -> anyhow::Result<Node> {
    let log = home.join("log");
    let output = File::options().create(true).append(true).open(&log)?;
    let binary = std::env::var_os("STARLING_BENCH_BINARY");
    let binary = binary.unwrap_or(env!("CARGO_BIN_EXE_starling").into());
    // The path must be absolute, because the node runs in its own folder.
    let binary =
        std::fs::canonicalize(&binary).with_context(|| format!("no program: {binary:?}"))?;
    let mut command = Command::new(binary);
    command.args(["server", "--config", "starling.toml", "--parent-pid"]);
    command.arg(std::process::id().to_string());
    // An inherited environment variable would override the settings of all nodes.
    command.env_clear().current_dir(home).kill_on_drop(true);
    command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
    let process = command.spawn().context("can't start a node")?;
    Ok(Node { process, log })
}

async fn is_ready(address: SocketAddr) -> bool {
    let Ok(mut connection) = Connection::open(address).await else { return false };
    let answer = connection.exchange(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
    answer.is_ok_and(|answer| answer.status == 200)
}
