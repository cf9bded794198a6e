//! Tells systemd (`Type=notify`) when the node has started, why it does not serve, and that its stop needs more time.

use std::convert::Infallible;
use std::env;
use std::sync::Weak;
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::time::{Instant, sleep};

use starling_node::Node;
use starling_node::operation::Service as _;
use starling_node::view::Readiness;

/// After this time, a node is reported as started even if it is still waiting for other nodes. Otherwise
/// `systemctl start` on the first node of a cluster would block until somebody has started the others.
const LONGEST_WAIT_FOR_PEERS: Duration = Duration::from_secs(10);

const LOOK_EVERY: Duration = Duration::from_millis(250);

/// How long systemd waits for the stop after each extension. It has to cover [`EXTEND_EVERY`] and the stop itself.
const STOP_EXTENSION_USEC: u32 = 60_000_000;

const EXTEND_EVERY: Duration = Duration::from_secs(2);

/// Reports each change of the `/readyz` status, until the node is dropped. It never sends `STOPPING`: a node also stops
/// to reopen its store, and systemd would then end the process.
pub(super) async fn report(node: Weak<Node>) {
    if env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    let began = Instant::now();
    let mut reported = None;
    while let Some(readiness) = node.upgrade().map(|node| node.readiness()) {
        let has_started = reported.is_some()
            || readiness == Readiness::Ready
            || began.elapsed() >= LONGEST_WAIT_FOR_PEERS;
        if has_started && reported.as_ref() != Some(&readiness) {
            notify_started(&readiness);
            reported = Some(readiness);
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Keeps systemd from killing the process after `TimeoutStopSec`, until this future is dropped.
pub async fn extend_stop_timeout() -> Infallible {
    loop {
        notify(&[NotifyState::ExtendTimeoutUsec(STOP_EXTENSION_USEC)]);
        sleep(EXTEND_EVERY).await;
    }
}

fn notify_started(readiness: &Readiness) {
    let status = match readiness {
        Readiness::Ready => "serving".into(),
        Readiness::NotReady(why) => format!("not serving: {}", why.replace('\n', " ")),
    };
    notify(&[NotifyState::Ready, NotifyState::Status(&status)]);
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "can't notify systemd: check NOTIFY_SOCKET");
    }
}
