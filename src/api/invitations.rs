//! `/v1/invitations` and `/v1/certificates`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use starling_types::{NodeId, Serial};

/// A request to invite a node.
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
    /// The invitation's id, 16 hex digits.
    pub id: String,
    /// The node that it is for.
    pub node: NodeId,
    /// Until when it can be redeemed (RFC 3339).
    pub expires: String,
    /// The secret for `starling server --invitation -`. It is returned only once.
    pub invitation: String,
}

/// An invited node's request for a certificate.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Redemption {
    /// The node's public key: a SubjectPublicKeyInfo in DER, as base64.
    pub key: String,
    /// Where clients reach it: names and IP addresses.
    pub addresses: Vec<String>,
    /// The signature of `key` and `addresses`, made with the invitation, as base64.
    pub signature: String,
}

/// The certificates for an invited node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Certified {
    /// The node's certificate, in PEM.
    pub certificate: String,
    /// The certificates of the cluster's authority, in PEM.
    pub authority: String,
}

/// The revoked certificates.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Revoked")]
pub struct RevokedView {
    /// In the order of their serial numbers.
    pub revoked: Vec<RevokedCertificate>,
}

/// A revoked certificate.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RevokedCertificate {
    /// The certificate's serial number.
    pub serial: Serial,
    /// When this entry is removed, because the certificate has expired by then (RFC 3339).
    pub forgotten: String,
}
