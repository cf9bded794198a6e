//! Tells systemd (`Type=notify`) when the node has started, and why it does not serve. Without `NOTIFY_SOCKET`, nothing is
//! sent.

use std::time::Duration;

use sd_notify::NotifyState;
use tokio::time::timeout;

use crate::node::{Phase, Watched};

/// A node that still waits for other nodes after this time counts as started. Otherwise `systemctl start` on the first node
/// of a cluster would block until somebody has started the others.
const LONGEST_WAIT_FOR_PEERS: Duration = Duration::from_secs(10);

/// Reports each phase until the node stops. It never sends `STOPPING`: a node also stops to reopen its store, and systemd would
/// then end the process.
pub(super) async fn report(phase: Watched<Phase>) {
    let has_started = phase.wait_for(|phase| !matches!(phase, Phase::Starting(_)));
    // An error only means that the node still waits.
    drop(timeout(LONGEST_WAIT_FOR_PEERS, has_started).await);
    loop {
        let reported = phase.borrow().clone();
        match &reported {
            Phase::Serving => notify_ready("serving"),
            Phase::Starting(why) | Phase::Refusing(why) => {
                notify_ready(&format!("not serving: {}", why.replace('\n', " ")));
            }
            Phase::Stopping => return,
        }
        phase.wait_for(|phase| *phase != reported).await;
    }
}

fn notify_ready(status: &str) {
    if let Err(error) = sd_notify::notify(&[NotifyState::Ready, NotifyState::Status(status)]) {
        tracing::warn!(%error, "can't notify systemd: check NOTIFY_SOCKET");
    }
}
