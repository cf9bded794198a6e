//! The credentials that peers have proved to this node (correctness, section 22).

use std::time::Duration;

use tokio::time::Instant;

use crate::layout::{Layout, Unproven};
use crate::peers::Peers;
use crate::peers::calls::Outgoing;
use starling_peer::PeerAddress;
use starling_peer::messages::{Abilities, Answer, Request, UpgradeAsk};
use starling_protocol::cluster::Guard;
use starling_types::{AuthMode, DataIncarnation, NodeId};

const ASK_TIMEOUT: Duration = Duration::from_secs(2);

impl Peers {
    /// Tells the transport whether it may use unproven connections. Call it with each new cluster state.
    pub(crate) fn follow_guard(&self) {
        self.transport.require_proof(self.layout.serves_unproven() == Unproven::None);
    }

    /// Asks a founding or joining node for its admin token, among other things.
    pub(crate) async fn introduce(
        &self,
        address: &PeerAddress,
        to: DataIncarnation,
    ) -> Option<Abilities> {
        let request = Request::Upgrade(UpgradeAsk::Introduce);
        let control = Outgoing::control(request, Instant::now() + ASK_TIMEOUT);
        match self.call_address(address, Outgoing { to: Some(to), ..control }).await {
            Ok(Answer::Upgrade(abilities)) => Some(*abilities),
            _ => None,
        }
    }

    /// The other nodes with which this one has exchanged no proofs.
    pub(crate) fn unproven(&self, layout: &Layout) -> Vec<NodeId> {
        let unproven = layout.others().filter(|peer| !self.transport.is_proven(&peer.address()));
        unproven.map(|peer| peer.id.clone()).collect()
    }

    /// The cluster's guard, made as strict as this node's settings ask for and its peers' proofs allow.
    pub(crate) fn tightened_guard(&self, layout: &Layout) -> Guard {
        let settings = &self.runtime.settings;
        let present = layout.state.features.guard();
        let can_require = settings.auth == Some(AuthMode::Enforce)
            && settings.has_credentials()
            && self.unproven(layout).is_empty();
        Guard {
            auth: present.auth.max(settings.auth),
            requires_proof: present.requires_proof || can_require,
        }
    }
}
