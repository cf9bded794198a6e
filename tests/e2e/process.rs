//! A process of the binary: started, signalled, waited for, and never left behind.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tokio::time::{Instant, sleep};

/// The binary under test.
pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_starling");

const POLL: Duration = Duration::from_millis(20);
const THREADS: &str = "TOKIO_WORKER_THREADS";

/// A running process; killed when dropped.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
    log: PathBuf,
}

/// Builds a command for the binary, without the inherited `STARLING_*` environment variables.
pub(crate) fn command(arguments: &[&str]) -> Command {
    let mut command = Command::new(BINARY);
    command.args(arguments).stdin(Stdio::null());
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("STARLING_") {
            command.env_remove(name);
        }
    }
    if arguments.first() == Some(&"server") && uses_four_threads() {
        command.env(THREADS, "4");
    }
    command
}

/// Chooses half of the tests, because a node on two cores has only one request thread, which hides races.
/// The choice depends on the test's name, which its thread has, so that a failure repeats.
fn uses_four_threads() -> bool {
    let thread = std::thread::current();
    let hash: u32 = thread.name().unwrap_or_default().bytes().map(u32::from).sum();
    hash % 2 == 1 && std::env::var_os(THREADS).is_none()
}

/// Runs a command until it exits. A node's log goes to stderr.
pub(crate) async fn run(arguments: &[&str]) -> Output {
    let mut command = tokio::process::Command::from(command(arguments));
    let output = command.kill_on_drop(true).output();
    let output = tokio::time::timeout(Duration::from_secs(180), output).await;
    output.expect("it ends").expect("it starts")
}

impl Process {
    /// Starts a node; its log is appended to.
    pub(crate) fn server(settings: &Path, flags: &[&str], log: &Path) -> Self {
        Self::server_under(settings, flags, log, &[])
    }

    /// Like `server`, with extra environment variables.
    pub(crate) fn server_under(
        settings: &Path,
        flags: &[&str],
        log: &Path,
        variables: &[(&str, &Path)],
    ) -> Self {
        // `--parent-pid` makes the node exit when this process dies, even by SIGKILL. The kernel actually watches the
        // spawning thread, so a test must start nodes from its main thread.
        let parent = std::process::id().to_string();
        let settings = settings.to_str().expect("UTF-8");
        let arguments = ["server", "--config", settings, "--parent-pid", &parent];
        let mut command = command(&[&arguments[..], flags].concat());
        Self::spawn(command.envs(variables.iter().copied()), log)
    }

    /// Starts a command; both its outputs are appended to the log.
    pub(crate) fn start(arguments: &[&str], log: &Path) -> Self {
        Self::spawn(&mut command(arguments), log)
    }

    /// Like `start`, for a prepared [`command`].
    pub(crate) fn spawn(command: &mut Command, log: &Path) -> Self {
        let open = || File::options().append(true).create(true).open(log).expect("the log opens");
        let child = command.stdout(open()).stderr(open()).spawn().expect("it starts");
        Self { child, log: log.to_owned() }
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.child.id().cast_signed()).expect("a process id");
        signal_child(pid, signal);
    }

    /// The status, if it has ended.
    pub(crate) fn try_wait(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("an own child")
    }

    /// Waits until it has ended by itself.
    pub(crate) async fn wait(&mut self, within: Duration) -> ExitStatus {
        let deadline = Instant::now() + within;
        loop {
            if let Some(status) = self.try_wait() {
                return status;
            }
            assert!(Instant::now() < deadline, "did not end within {within:?}: {}", self.log());
            sleep(POLL).await;
        }
    }

    /// Kills it, and waits until it is gone.
    pub(crate) fn kill(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        self.child.wait().expect("an own child");
    }

    pub(crate) fn log(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Waits until a condition holds. Long waits poll less often, because most polls cost a node some work.
pub(crate) async fn eventually<F: Future<Output = bool>>(
    what: &str,
    within: Duration,
    mut holds: impl FnMut() -> F,
) {
    let begun = Instant::now();
    while !holds().await {
        assert!(begun.elapsed() < within, "not within {within:?}: {what}");
        sleep((begun.elapsed() / 10).clamp(POLL, 10 * POLL)).await;
    }
}

/// Signals a child. After SIGSTOP, waits until all its threads have stopped: on a busy machine, they can still serve a request.
pub(crate) fn signal_child(pid: Pid, signal: Signal) {
    kill_process(pid, signal).expect("a child can be signalled");
    if signal == Signal::STOP {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(pid), options).expect("an own child");
    }
}
