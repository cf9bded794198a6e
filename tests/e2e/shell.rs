//! Runs shell lines against one node, for tests that need pipes, a umask or a terminal.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use crate::cluster::Cluster;
use crate::process::BINARY;

/// A node, and a folder in which bash runs `starling` with the node's admin token.
pub(crate) struct NodeShell {
    pub cluster: Cluster,
}

impl NodeShell {
    pub(crate) async fn start() -> Self {
        Self::of(Cluster::start(1).await)
    }

    pub(crate) fn of(cluster: Cluster) -> Self {
        fs::create_dir(cluster.folder().join("work")).expect("a new folder");
        Self { cluster }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.cluster.folder().join("work").join(name)
    }

    pub(crate) async fn run(&self, line: &str) -> Output {
        let programs = Path::new(BINARY).parent().expect("a folder").display();
        let mut bash = tokio::process::Command::new("bash");
        bash.args(["-euo", "pipefail", "-c", &format!("umask 022; {line}")])
            .current_dir(self.path(""))
            .env_clear()
            .env("PATH", format!("{programs}:{}", std::env::var("PATH").expect("it is set")))
            .env("SHELL", "/bin/bash")
            .env("HOME", self.path(""))
            .env("STARLING_NODE", self.cluster.http(0).to_string())
            .env("STARLING_TOKEN_FILE", self.cluster.nodes[0].data_dir().join("admin-token"))
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let ended = tokio::time::timeout(Duration::from_secs(180), bash.output()).await;
        ended.expect("it ends").expect("it starts")
    }

    /// Runs a line that has to succeed, and returns its stdout.
    pub(crate) async fn ok(&self, line: &str) -> String {
        let output = self.run(line).await;
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).expect("UTF-8")
    }

    /// Runs a line that has to fail, and returns its stderr.
    pub(crate) async fn fails(&self, line: &str) -> String {
        let output = self.run(line).await;
        assert!(!output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stderr).expect("UTF-8")
    }

    /// Returns all that a line writes to a terminal.
    pub(crate) async fn on_terminal(&self, line: &str) -> String {
        fs::write(self.path("typed"), line).expect("written");
        let output = self.run("script -qc 'bash typed' /dev/null").await;
        String::from_utf8(output.stdout).expect("UTF-8").replace("\r\n", "\n")
    }
}
