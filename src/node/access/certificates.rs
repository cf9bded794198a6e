//! Stores invitations and revoked certificates in the cluster state.

use std::sync::Arc;

use super::Access;
use crate::operation::TopologyError;
use starling_protocol::cluster::{INVITED_FOR_MS, Invited};
use starling_types::{InvitationId, NodeId, Serial};

/// How long a revocation is kept if the certificate authority is unknown, in ms: ten years.
const LONG_MS: u64 = 10 * 365 * 24 * 3_600_000;

impl Access {
    /// Invites a node. Returns the invitation's expiry, in ms since 1970.
    pub(crate) async fn invite(
        self: &Arc<Self>,
        id: InvitationId,
        node: NodeId,
        key: [u8; 32],
        now_ms: u64,
    ) -> Result<u64, TopologyError> {
        let expires_ms = now_ms + INVITED_FOR_MS;
        let invited = Invited { node, key, expires_ms, used_for: None };
        let decided = self.decide(|features| features.invite(id, &invited, now_ms)).await?;
        // Don't fail: the caller would lose the invitation's text, and the other nodes will soon learn of it.
        if let Err(error) = decided.refuse() {
            tracing::warn!(%error, "a new invitation is not known to all nodes yet");
        }
        Ok(expires_ms)
    }

    /// Marks an invitation as used, and binds it to the joining node's `key`.
    pub(crate) async fn redeem(
        self: &Arc<Self>,
        id: InvitationId,
        key: [u8; 32],
        now_ms: u64,
    ) -> Result<(), TopologyError> {
        let decided = self.decide(|features| features.redeem(id, key, now_ms));
        // A majority has decided that the invitation is spent, so unconfirmed nodes don't matter.
        decided.await.map(drop)
    }

    /// Revokes a certificate: every node that is up refuses it from then on.
    pub(crate) async fn revoke_certificate(
        self: &Arc<Self>,
        serial: &Serial,
        until_ms: Option<u64>,
        now_ms: u64,
    ) -> Result<(), TopologyError> {
        let until_ms = until_ms.unwrap_or(now_ms + LONG_MS);
        let decided = self.decide(|features| features.revoke(serial, until_ms, now_ms));
        decided.await?.refuse()
    }
}
