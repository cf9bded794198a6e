//! An invitation is one string that lets a new node get a certificate and find its cluster.
//!
//! The string contains a private key. The cluster state has only the public key, so reading the state is not enough to
//! use an invitation. The new node signs its certificate request with the private key. The certificate in the response
//! must come from a CA whose fingerprint is in the invitation. So the request and the response can travel over an
//! untrusted channel.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use serde::{Deserialize, Serialize};

use super::error::TlsError;
use super::provider;
use starling_types::{InvitationId, NodeId};

/// A fixed prefix makes leaked invitations easy to search for.
const PREFIX: &str = "starling_invitation_";

/// Included in the signed bytes of each certificate request, so that the signature is not valid for any other purpose.
const PURPOSE: &str = "a node's key for an invitation to Starling";

/// The SHA-256 of a certificate.
pub type Fingerprint = [u8; 32];

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// Identifies the invitation in the cluster state.
    pub id: InvitationId,
    /// The invited node.
    pub node: NodeId,
    /// The peer addresses of the cluster's nodes.
    pub peers: Vec<String>,
    /// The client addresses of the cluster's nodes. The invitation is redeemed at one of them.
    pub nodes: Vec<String>,
    /// The fingerprints of the cluster's CA certificates.
    pub authority: Vec<Fingerprint>,
    secret: [u8; 32],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this is not a valid invitation; make one with: starling cluster invite NODE. A node that has already used an invitation needs no new one"
)]
pub struct InvitationError;

/// An invited node's request for a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Claim<'a> {
    pub id: InvitationId,
    /// The node's public key, in DER.
    pub key: &'a [u8],
    /// The addresses at which clients reach the node.
    pub addresses: &'a [String],
}

impl Claim<'_> {
    fn to_bytes(&self) -> Vec<u8> {
        postcard::to_vec(&(PURPOSE, self)).expect("plain data always encodes")
    }

    /// Verifies the signature of this claim. `by` is the invitation's public key.
    pub fn is_signed(&self, by: &[u8; 32], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&ED25519, by).verify(&self.to_bytes(), signature).is_ok()
    }
}

impl Invitation {
    /// Creates an invitation without addresses and fingerprints. Also returns the public key for the cluster state.
    ///
    /// # Errors
    /// The system's random number generator failed.
    pub fn new(node: NodeId) -> Result<(Self, [u8; 32]), TlsError> {
        let mut secret = [0; 32];
        let mut number = [0; 8];
        let random = provider().secure_random;
        let filled = random.fill(&mut secret).and_then(|()| random.fill(&mut number));
        filled.map_err(|_| TlsError::NotIssued("the random number generator failed".into()))?;
        let id = InvitationId::new(u64::from_be_bytes(number));
        let peers = Vec::new();
        let nodes = Vec::new();
        let authority = Vec::new();
        let invitation = Self { id, node, peers, nodes, authority, secret };
        let mut public = [0; 32];
        public.copy_from_slice(invitation.key().public_key().as_ref());
        Ok((invitation, public))
    }

    fn key(&self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&self.secret).expect("any 32 bytes are a seed")
    }

    /// Signs a claim with the invitation's private key.
    pub fn sign(&self, claim: &Claim<'_>) -> Vec<u8> {
        self.key().sign(&claim.to_bytes()).as_ref().to_vec()
    }

    pub fn to_text(&self) -> String {
        let bytes = postcard::to_vec(self).expect("plain data always encodes");
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Parses an invitation, ignoring surrounding white space.
    ///
    /// # Errors
    /// [`InvitationError`].
    pub fn parse(text: &str) -> Result<Self, InvitationError> {
        let encoded = text.trim().strip_prefix(PREFIX).ok_or(InvitationError)?;
        let bytes = URL_SAFE_NO_PAD.decode(encoded).map_err(|_| InvitationError)?;
        postcard::from_bytes(&bytes).map_err(|_| InvitationError)
    }
}

impl fmt::Debug for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, node, .. } = self;
        f.debug_struct("Invitation").field("id", id).field("node", node).finish_non_exhaustive()
    }
}

/// The fingerprint of a certificate in DER.
pub fn fingerprint(certificate: &[u8]) -> Fingerprint {
    let mut print = [0; 32];
    print.copy_from_slice(digest(&SHA256, certificate).as_ref());
    print
}

#[cfg(test)]
mod tests {
    use super::{Claim, Invitation, NodeId};

    #[test]
    fn an_invitation_round_trips_and_its_signature_covers_the_claim() {
        let node = NodeId::new("node-4").expect("valid");
        let (mut invitation, public) = Invitation::new(node).expect("random");
        invitation.peers.push("127.0.0.1:7071".into());
        let text = invitation.to_text();
        let read = Invitation::parse(&format!(" {text}\n")).expect("its own text");
        assert_eq!(read, invitation);
        let addresses = ["node-4.internal".to_owned()];
        let claim = Claim { id: invitation.id, key: b"key", addresses: &addresses };
        let signature = read.sign(&claim);
        assert!(claim.is_signed(&public, &signature));
        assert!(!Claim { key: b"other", ..claim.clone() }.is_signed(&public, &signature));
        assert!(!Claim { addresses: &[], ..claim.clone() }.is_signed(&public, &signature));
        assert!(!claim.is_signed(&[7; 32], &signature));
        for wrong in ["", "starling_invitation_", "node-4", &text[..text.len() - 4]] {
            assert!(Invitation::parse(wrong).is_err(), "{wrong}");
        }
        assert!(!format!("{invitation:?}").contains("secret"));
    }
}
