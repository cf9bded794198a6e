//! The versions of the peer protocol that this node speaks in its cluster state (correctness, section 23).

use crate::layout::{Layout, Peer};
use crate::peers::Peers;
use crate::peers::calls::PeerFailure;
use starling_peer::messages::Request;
use starling_peer::{Condition, PeerAddress};
use starling_types::{MessageVersions, Release};

impl Peers {
    /// The versions in which this node accepts messages.
    pub(crate) fn accepted_versions(&self) -> MessageVersions {
        self.runtime.release.messages.at(self.layout.needed_level())
    }

    /// The versions in which this node sends messages. With an old state, a node of the previous release would take this
    /// node for its equal. Otherwise such a node can only be an older copy, and a greeting tells it so.
    fn sent_versions(&self) -> MessageVersions {
        if self.layout.is_old() { self.accepted_versions() } else { self.runtime.release.messages }
    }

    /// The versions in which this node sends a request. Any candidate may describe itself, so that the refusal of its join
    /// can name its release.
    pub(super) fn versions_for(&self, request: &Request) -> MessageVersions {
        match request {
            Request::Describe => self.runtime.release.messages,
            _ => self.sent_versions(),
        }
    }

    /// The version in which to encode a one-way message.
    pub(super) fn gossip_version(&self, address: &PeerAddress) -> u8 {
        self.transport.version(address).max(self.sent_versions().oldest())
    }

    /// Whether a call has failed because the node at the address runs a release that is too old. An old state from the
    /// previous release does not decode.
    pub(crate) fn has_failed_for_age(&self, address: &PeerAddress, failure: &PeerFailure) -> bool {
        failure.is_for_version()
            || (*failure == PeerFailure::WrongAnswer && self.runs_previous_release(address))
    }

    /// Whether a call has failed because the process at the address has other TLS settings, or another secret.
    pub(crate) fn has_failed_for_credentials(
        &self,
        address: &PeerAddress,
        failure: &PeerFailure,
    ) -> bool {
        failure.is_for_credentials() || self.transport.has_other_credentials(address)
    }

    /// Whether the last connection to an address spoke the version of the previous release.
    pub(crate) fn runs_previous_release(&self, address: &PeerAddress) -> bool {
        self.transport.version(address) == Release::PREVIOUS.messages.newest()
    }

    /// Whether a peer runs a release that is incompatible with this node's.
    pub(crate) fn has_other_release(&self, peer: &Peer) -> bool {
        let address = peer.address();
        match self.transport.condition(&address) {
            Condition::Foreign => true,
            Condition::Failing => false,
            Condition::Good | Condition::Stalled => {
                self.transport.version(&address) < self.sent_versions().oldest()
            }
        }
    }

    /// Whether most nodes run releases that are incompatible with this node's.
    pub(crate) fn is_alone_for_its_release(&self, layout: &Layout) -> bool {
        layout.others().filter(|peer| self.has_other_release(peer)).count() > layout.peers.len() / 2
    }

    /// Reports a node that runs, and can't work with this one. A starting node says that in its own words.
    pub(super) fn report_other_release(&self, address: &PeerAddress) {
        if self.layout.get().is_none() {
            return;
        }
        self.runtime.metrics.alarm("no-common-version");
        if self.other_releases.lock().insert(address.clone()) {
            let own_release = self.runtime.release.version;
            tracing::error!(peer = %address, own_release, "a peer's release can't work with this one. Run the newer release on both nodes");
        }
    }
}
