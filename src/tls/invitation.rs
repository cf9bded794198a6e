//! Invitations: all that a new node needs to get a certificate and to find its cluster, as one text.
//!
//! The text has the secret half of a key. The cluster state has the public half, so nobody who sees the state can
//! use an invitation. With its half the new node signs the key that it wants to have certified, and the answer has
//! to come from the authority whose fingerprint the text names. So it matters neither who carries the two nor who
//! reads them.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use serde::{Deserialize, Serialize};

use super::error::TlsError;
use super::provider;
use starling_types::{InvitationId, NodeId};

/// What the text begins with, so that a leaked one is found.
const PREFIX: &str = "starling_invitation_";

/// Keeps a signature from being taken for one of something else.
const PURPOSE: &str = "a node's key for an invitation to Starling";

/// The SHA-256 of a certificate.
pub type Fingerprint = [u8; 32];

/// See the module.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// Its number in the cluster state.
    pub id: InvitationId,
    /// The node that it is for.
    pub node: NodeId,
    /// Where the nodes of the cluster take other nodes' connections.
    pub peers: Vec<String>,
    /// Where they take those of clients: one of them redeems the invitation.
    pub nodes: Vec<String>,
    /// The certificates of the cluster's authority.
    pub authority: Vec<Fingerprint>,
    secret: [u8; 32],
}

/// Why a text is no invitation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this is no invitation; make one with: starling cluster invite NODE. A node that was invited before starts without one"
)]
pub struct InvitationError;

/// What a node asks to have certified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Claim<'a> {
    /// Of which invitation.
    pub id: InvitationId,
    /// Its public key, in DER.
    pub key: &'a [u8],
    /// Where clients reach it.
    pub addresses: &'a [String],
}

impl Claim<'_> {
    fn to_bytes(&self) -> Vec<u8> {
        postcard::to_stdvec(&(PURPOSE, self)).expect("plain data always encodes")
    }

    /// Whether the owner of the invitation with this public key has signed it.
    pub fn is_signed(&self, by: &[u8; 32], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&ED25519, by).verify(&self.to_bytes(), signature).is_ok()
    }
}

impl Invitation {
    /// A new one for a node, without addresses and fingerprints; and the half of its key that the cluster keeps.
    ///
    /// # Errors
    /// The system gives no randomness.
    pub fn new(node: NodeId) -> Result<(Self, [u8; 32]), TlsError> {
        let (mut secret, mut number) = ([0; 32], [0; 8]);
        let random = provider().secure_random;
        let filled = random.fill(&mut secret).and_then(|()| random.fill(&mut number));
        filled.map_err(|_| TlsError::NotIssued("the system gives no randomness".into()))?;
        let id = InvitationId::new(u64::from_be_bytes(number));
        let (peers, nodes, authority) = (Vec::new(), Vec::new(), Vec::new());
        let invitation = Self { id, node, peers, nodes, authority, secret };
        let mut public = [0; 32];
        public.copy_from_slice(invitation.key().public_key().as_ref());
        Ok((invitation, public))
    }

    fn key(&self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&self.secret).expect("any 32 bytes are a seed")
    }

    /// Signs what the node wants to have certified.
    pub fn sign(&self, claim: &Claim<'_>) -> Vec<u8> {
        self.key().sign(&claim.to_bytes()).as_ref().to_vec()
    }

    /// The text.
    pub fn to_text(&self) -> String {
        let bytes = postcard::to_stdvec(self).expect("plain data always encodes");
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Reads the text; white space around it does no harm.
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
    fn an_invitation_comes_back_from_its_text_and_signs_for_its_key_alone() {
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
