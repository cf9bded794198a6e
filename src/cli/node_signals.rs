//! A node's signal handling.
//!
//! | signal | effect |
//! |---|---|
//! | SIGTERM | stops the node after `shutdown_delay` |
//! | SIGINT | stops the node without that delay |
//! | SIGHUP | reloads the settings of the logs. Stops the node only if its terminal has closed |

use std::fs::File;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep, sleep_until};

use super::signals::ignores_hangup;
use starling_server::Controls;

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
        delay: Duration,
        reload: impl Fn(),
    ) {
        let mut stop_at = None;
        loop {
            tokio::select! {
                biased;
                _ = self.interrupt.recv() => return,
                () = sleep_until(stop_at.unwrap_or_else(Instant::now)), if stop_at.is_some() => return,
                // Some supervisors send SIGTERM twice. The second one must not shorten the delay.
                _ = self.terminate.recv(), if stop_at.is_none() => {
                    if delay.is_zero() {
                        return;
                    }
                    controls.begin_draining();
                    tracing::info!(?delay, "about to stop: /readyz returns 503, requests are still served");
                    stop_at = Some(Instant::now() + delay);
                }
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
