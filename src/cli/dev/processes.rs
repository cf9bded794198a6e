//! The nodes' processes: starting them, seeing them end, stopping them.

use std::fs::{self, File};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::{join_all, pending, select_all};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::folder::Folder;
use super::plan::NodePlan;
use crate::output::tell;

/// A node promises to end within 10 s of SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Environment variables that nodes must not inherit, because they would give all nodes the same identity and
/// certificate.
const IDENTITY: [&str; 18] = [
    "STARLING_ID",
    "STARLING_HTTP",
    "STARLING_PEER",
    "STARLING_ADVERTISE_HTTP",
    "STARLING_ADVERTISE_PEER",
    "STARLING_DATA_DIR",
    "STARLING_PID_FILE",
    "STARLING_ZONE",
    "STARLING_WEIGHT",
    "STARLING_INITIAL_NODES",
    "STARLING_JOIN",
    "STARLING_TLS_CERTIFICATE",
    "STARLING_TLS_KEY",
    "STARLING_TLS_AUTHORITY",
    "STARLING_TLS_AUTHORITY_KEY",
    "STARLING_TLS_PEER_CERTIFICATE",
    "STARLING_TLS_PEER_KEY",
    "STARLING_TLS_PLAIN",
];

/// The nodes that run.
#[derive(Debug, Default)]
pub(super) struct Processes {
    running: Vec<(NodePlan, Child)>,
}

/// A node that has ended by itself or was killed.
#[derive(Debug)]
pub(super) struct EndedProcess {
    pub(super) node: NodePlan,
    pub(super) status: ExitStatus,
}

impl Processes {
    /// Starts a node and writes its pid file. Call this on the longest-lived thread: the kernel signals the nodes to
    /// exit when that thread ends.
    pub(super) fn start(&mut self, node: &NodePlan, folder: &Folder) -> anyhow::Result<()> {
        let binary = std::env::current_exe().context("can't find this program's binary")?;
        let log = folder.log(node);
        let log = File::options().append(true).create(true).open(&log);
        let log = log.with_context(|| format!("can't open the log of {node}"))?;
        let mut command = Command::new(binary);
        command.arg("server").arg("--config").arg(folder.settings(node));
        command.arg("--parent-pid").arg(std::process::id().to_string());
        IDENTITY.iter().for_each(|name| {
            command.env_remove(name);
        });
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        // Give each node its own process group. Ctrl-C in a terminal then reaches only this process, which stops the
        // nodes itself.
        command.process_group(0).kill_on_drop(true);
        let child = command.spawn().with_context(|| format!("can't start {node}"))?;
        let pid = child.id().context("the node has no process id")?;
        self.running.push((node.clone(), child));
        fs::write(folder.pid(node), format!("{pid}\n"))
            .with_context(|| format!("can't note the process id of {node}"))
    }

    /// Waits until a node exits. Never returns if none is running.
    pub(super) async fn any_ended(&mut self) -> EndedProcess {
        if self.running.is_empty() {
            return pending().await;
        }
        let waits = self.running.iter_mut().map(|(_, child)| Box::pin(child.wait()));
        let (status, index, _) = select_all(waits).await;
        let (node, _) = self.running.remove(index);
        // Waiting for a child fails only if it was already reaped.
        EndedProcess { node, status: status.unwrap_or_default() }
    }

    /// Sends SIGTERM to all nodes, and kills those that outlast `STOP_TIMEOUT`.
    pub(super) async fn stop(&mut self) {
        for (node, child) in &self.running {
            signal(node, child, Signal::TERM);
            // A paused process handles the signal only once it continues.
            signal(node, child, Signal::CONT);
        }
        join_all(self.running.iter_mut().map(|(node, child)| end(node, child))).await;
        self.running.clear();
    }
}

fn signal(node: &NodePlan, child: &Child, signal: Signal) {
    // `None`: the child has exited, and its pid may have been reused.
    let pid = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()));
    if let Some(Err(error)) = pid.map(|pid| kill_process(pid, signal)) {
        tell!("starling: can't signal {node}: {error}");
    }
}

async fn end(node: &NodePlan, child: &mut Child) {
    if timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
        tell!("starling: {node} did not stop within {STOP_TIMEOUT:?} and is killed");
        if let Err(error) = child.kill().await {
            tell!("starling: can't kill {node}: {error}");
        }
    }
}
