//! The credentials that peers have proved to this node (correctness, section 22).

use crate::layout::{Layout, Unproven};
use crate::peers::Peers;
use starling_protocol::cluster::Guard;
use starling_types::{AuthMode, NodeId};

impl Peers {
    /// Tells the transport whether it may use unproven connections. Call it with each new cluster state.
    pub fn follow_guard(&self) {
        self.transport.require_proof(self.layout.serves_unproven() == Unproven::None);
    }

    /// The other nodes with which this one has exchanged no proofs.
    pub fn unproven(&self, layout: &Layout) -> Vec<NodeId> {
        let unproven = layout.others().filter(|peer| !self.transport.is_proven(&peer.address()));
        unproven.map(|peer| peer.id.clone()).collect()
    }

    /// The cluster's guard, made as strict as this node's settings ask for and its peers' proofs allow.
    pub fn tightened_guard(&self, layout: &Layout) -> Guard {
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
