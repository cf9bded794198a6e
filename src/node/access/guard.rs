//! Keeps the cluster's [`Guard`] in line with this node's `auth` (correctness, section 22).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::Access;
use crate::layout::{Layout, Peer};
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_peer::messages::{Answer, Request};
use starling_protocol::cluster::{ChangeError, Guard, StateStamp};
use starling_types::{AuthMode, GUARD_SINCE};

/// The pause while the work waits for other nodes. Also the timeout for asking them.
const LOOK_AGAIN: Duration = Duration::from_secs(2);

/// The work of a node whose settings have `auth`.
pub(super) struct GuardRounds {
    access: Arc<Access>,
    own: AuthMode,
    /// The last cluster state in which nothing was left to do.
    settled_at: Option<StateStamp>,
    /// This start has compared all members' modes with the cluster's. Modes are lowered by restarts, so the node that
    /// restarts last sees the result.
    has_compared: bool,
}

impl Recurring for GuardRounds {
    const NAME: &'static str = "auth";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        match self.settled_at {
            Some(at) => self.access.layout.present.wait_for(|present| *present != Some(at)).await,
            None => sleep(LOOK_AGAIN).await,
        }
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        let layout = self.access.layout.get().expect("a serving node has a layout");
        if layout.state.features.level() < GUARD_SINCE {
            self.settled_at = Some(layout.stamp);
            return RoundOutcome::Waiting("the end of the upgrade".into());
        }
        let outcome = self.adjust(&layout).await;
        self.settled_at = (outcome == RoundOutcome::Done).then_some(layout.stamp);
        outcome
    }
}

impl GuardRounds {
    pub(super) fn new(access: &Arc<Access>, own: AuthMode) -> Self {
        Self { access: Arc::clone(access), own, settled_at: None, has_compared: false }
    }

    async fn adjust(&mut self, layout: &Arc<Layout>) -> RoundOutcome {
        let present = layout.state.features.guard();
        let mut wanted = self.access.peers.tightened_guard(layout);
        if present.auth > Some(self.own) && !self.has_compared {
            let Some(strictest) = self.strictest_in_use(layout).await else {
                return RoundOutcome::Waiting("the status of all nodes".into());
            };
            if Some(strictest) < present.auth {
                wanted = Guard { auth: Some(strictest), requires_proof: false };
            }
        }
        if wanted != present
            && let Err(why) = self.replace(present, wanted).await
        {
            return RoundOutcome::Failed(why);
        }
        self.has_compared = true;
        let is_alone = layout.others().next().is_none();
        if self.own == AuthMode::Enforce && !wanted.requires_proof && !is_alone {
            return RoundOutcome::Waiting("the credentials of all nodes".into());
        }
        RoundOutcome::Done
    }

    /// The strictest mode in which a node runs. Inherited modes count, so that one node's `off` opens no other node.
    /// `None` if a node does not tell.
    async fn strictest_in_use(&self, layout: &Arc<Layout>) -> Option<AuthMode> {
        let peers = &self.access.peers;
        let deadline = Instant::now() + LOOK_AGAIN;
        let ask = async |peer: &Arc<Peer>| match peers
            .call_in_ring(layout, peer, &Request::Status, deadline)
            .await
        {
            Ok(Answer::Status(status)) => AuthMode::named(&status.auth),
            _ => None,
        };
        let modes = join_all(layout.others().map(ask)).await;
        modes.into_iter().try_fold(self.own, |strictest, mode| Some(strictest.max(mode?)))
    }

    /// Changes nothing if another node has changed the guard meanwhile. That new state starts the next round.
    async fn replace(&self, present: Guard, wanted: Guard) -> Result<(), String> {
        let edited = self.access.register.edit(|features| {
            if features.guard() != present {
                return Err(ChangeError::Nothing);
            }
            features.set_guard(wanted);
            Ok(())
        });
        edited.await.map_err(|error| error.to_string())
    }
}
