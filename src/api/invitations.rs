//! `/v1/invitations` and `/v1/certificates`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use starling_types::{NodeId, Serial};

/// Whom to invite.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewInvitation {
    /// The node's id.
    pub node: NodeId,
}

/// A new invitation.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Invitation")]
pub struct InvitationView {
    /// Its number, 16 hex digits.
    pub id: String,
    /// The node that it is for.
    pub node: NodeId,
    /// Until when it can be redeemed (RFC 3339).
    pub expires: String,
    /// What `starling server --invitation -` reads. It is told only here.
    pub invitation: String,
}

/// What an invited node asks for.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Redemption {
    /// Its public key: a SubjectPublicKeyInfo in DER, as base64.
    pub key: String,
    /// Where clients reach it: names and IP addresses.
    pub addresses: Vec<String>,
    /// The signature of both by the invitation, as base64.
    pub signature: String,
}

/// What an invited node is given.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Certified {
    /// Its certificate, in PEM.
    pub certificate: String,
    /// The certificates of the cluster's authority, in PEM.
    pub authority: String,
}

/// The certificates that no longer count.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Revoked")]
pub struct RevokedView {
    /// In the order of their serial numbers.
    pub revoked: Vec<RevokedCertificate>,
}

/// One of them.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RevokedCertificate {
    /// Its serial number.
    pub serial: Serial,
    /// From when on it would not count anyway (RFC 3339): then it is forgotten.
    pub forgotten: String,
}
