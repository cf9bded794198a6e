//! Waits until every live node has adopted a decided state. A node that is down learns the state when it greets the
//! others, before it serves.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::Register;
use super::register::ProposeError;
use crate::layout::Peer;
use crate::operation::TopologyError;
use crate::peers::calls::StateOrder;
use starling_peer::messages::Resource;
use starling_protocol::cluster::{ChangeError, ClusterState, Features, StampedState, edited};
use starling_types::NodeId;

/// How long a live node may take to adopt an update. A crashed node is known to be down by then.
const CONFIRM_WITHIN: Duration = Duration::from_secs(10);

/// The same for a node that has stepped aside because its disk writes slowly. If the disk hangs, waiting is in vain.
const SLOW_DISK_WITHIN: Duration = Duration::from_secs(1);

/// The timeout of one attempt to send the state to a node.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay between attempts to send the state.
const SEND_AGAIN: Duration = Duration::from_millis(100);

/// Nodes that seem to be up, but did not confirm an update in time. The update is committed regardless.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "these nodes may still use the previous state"]
pub(crate) struct Unconfirmed(Vec<NodeId>);

impl Unconfirmed {
    /// Fails if any node has not confirmed the update.
    pub(crate) fn refuse(self) -> Result<(), TopologyError> {
        if self.0.is_empty() { Ok(()) } else { Err(TopologyError::Unconfirmed(self.0)) }
    }
}

impl Register {
    /// Changes features of the cluster state, and tells all nodes that are up.
    pub(crate) async fn edit(
        self: &Arc<Self>,
        edit: impl Fn(&mut Features) -> Result<(), ChangeError> + Sync,
    ) -> Result<(), TopologyError> {
        self.layout.refuse_stuck()?;
        match self.propose(|state| edited(state, &edit)).await {
            Ok(state) => drop(self.confirm(&state).await),
            Err(ProposeError::Change(ChangeError::Nothing)) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Waits until every other live node has adopted `state` or a later one.
    pub(crate) async fn confirm(&self, state: &ClusterState) -> Unconfirmed {
        let Some(layout) = self.layout.get() else { return Unconfirmed(Vec::new()) };
        let state =
            &match (layout.state.recovery, layout.state.epoch) >= (state.recovery, state.epoch) {
                true => layout.stamped(),
                false => StampedState::new(state.clone()),
            };
        let sends = layout.others().map(|peer| async move {
            let has_confirmed = self.send_state(peer, state).await;
            (!has_confirmed).then(|| peer.id.clone())
        });
        Unconfirmed(join_all(sends).await.into_iter().flatten().collect())
    }

    /// Resends a state to a node until the node has adopted it, or is known to be down.
    async fn send_state(&self, peer: &Peer, state: &StampedState) -> bool {
        let begun = Instant::now();
        loop {
            let writes_slowly = peer.health.slow() == Some(Resource::DiskWrites);
            let deadline = begun + if writes_slowly { SLOW_DISK_WITHIN } else { CONFIRM_WITHIN };
            let until = deadline.min(Instant::now() + SEND_TIMEOUT);
            match self.peers.tell(&peer.address(), state, StateOrder::Learn, until).await {
                true => return true,
                false if !peer.is_up() => return true,
                false if Instant::now() + SEND_AGAIN >= deadline => return false,
                false => sleep(SEND_AGAIN).await,
            }
        }
    }
}
