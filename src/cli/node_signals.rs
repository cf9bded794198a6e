//! A node's signal handling.
//!
//! | signal | effect |
//! |---|---|
//! | SIGTERM | stops the node as `shutdown_keeps_quorum` and `shutdown_delay` say |
//! | SIGINT | stops the node at once |
//! | SIGHUP | reloads the settings of the logs. Stops the node only if its terminal has closed |

use std::fs::File;
use std::pin::pin;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep};

use super::signals::ignores_hangup;
use starling_config::Settings;
use starling_server::{Controls, extend_stop_timeout};

/// The waits between SIGTERM and the stop.
#[derive(Clone, Copy)]
pub(super) struct Termination {
    keeps_quorum: bool,
    delay: Duration,
}

impl Termination {
    pub(super) fn of(settings: &Settings) -> Self {
        Self { keeps_quorum: settings.shutdown_keeps_quorum, delay: settings.shutdown_delay }
    }

    async fn wait(self, controls: &Controls) {
        // This comes before the delay, so that a node stays ready while it waits.
        if self.keeps_quorum {
            controls.until_node_may_stop().await;
        }
        let delay = self.delay;
        // A starting node has no clients to send away, and must not go on to change its data directory.
        if !delay.is_zero() && !controls.is_starting() {
            controls.begin_draining();
            tracing::info!(?delay, "about to stop: /readyz returns 503, requests are still served");
            sleep(delay).await;
        }
    }
}

/// The signal handlers of a node, installed on creation.
pub(super) struct NodeSignals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    /// The node was started in a terminal, and without `nohup`.
    ends_with_terminal: bool,
}

impl NodeSignals {
    pub(super) fn catch() -> std::io::Result<Self> {
        // Check for `nohup` before installing the SIGHUP handler, which erases the "ignored" state that `nohup` sets.
        let ends_with_terminal = has_terminal() && !ignores_hangup();
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            ends_with_terminal,
        })
    }

    /// Handles signals, and returns when the node has to stop.
    pub(super) async fn until_stop(
        mut self,
        controls: &Controls,
        termination: Termination,
        reload: impl Fn(),
    ) {
        // Some supervisors send SIGTERM twice. The second one must not shorten the waits.
        let mut terminated = pin!(async {
            self.terminate.recv().await;
            tokio::select! {
                biased;
                () = termination.wait(controls) => {}
                never = extend_stop_timeout() => match never {},
            }
        });
        loop {
            tokio::select! {
                biased;
                _ = self.interrupt.recv() => return,
                () = &mut terminated => return,
                _ = self.hangup.recv() => {
                    reload();
                    if self.ends_with_terminal && terminal_closes().await {
                        return;
                    }
                }
            }
        }
    }
}

/// Whether the process has a controlling terminal: see tty(4).
fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// Whether the terminal closes within two seconds. The wait is needed because a shell sends SIGHUP to its jobs before
/// it exits.
async fn terminal_closes() -> bool {
    let end = Instant::now() + Duration::from_secs(2);
    while has_terminal() {
        if Instant::now() >= end {
            return false;
        }
        sleep(Duration::from_millis(50)).await;
    }
    true
}
