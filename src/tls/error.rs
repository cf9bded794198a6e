//! What is wrong with certificates and their files.

use std::path::PathBuf;

use rustls::CertificateError;
use time::OffsetDateTime;

use super::source::{Instead, Source, Which};
use starling_types::NodeId;

/// Why certificates can't be used; each says what is wrong in one sentence.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// The file is missing, or this user may not read it.
    #[error("{} can't be read: {cause}", path.display())]
    Unreadable {
        /// Which file.
        path: PathBuf,
        /// What the system says.
        cause: String,
    },
    /// The file can't be made.
    #[error("{} can't be written: {cause}", path.display())]
    Unwritable {
        /// Which file.
        path: PathBuf,
        /// What the system says.
        cause: String,
    },
    /// There is no certificate.
    #[error("{0} holds no certificate in PEM: {1}")]
    NoCertificate(Source, Instead),
    /// There is no key.
    #[error("{0} holds no private key in PEM: {1}")]
    NoKey(Source, Instead),
    /// A certificate or key can't be understood.
    #[error("{origin} can't be used: {cause}")]
    Unusable {
        /// Where it was read.
        origin: Source,
        /// Why.
        cause: String,
    },
    /// The key belongs to none of the certificates.
    #[error("the private key in {key} does not belong to {certificate}")]
    Mismatch {
        /// The one that it should belong to.
        certificate: Box<Which>,
        /// Where the key was read.
        key: Source,
    },
    /// A certificate can't be used.
    #[error("{0} {1}")]
    Flawed(Box<Which>, Flaw),
    /// None of these certificates belongs to the expected authority.
    #[error("the certificate is of another authority than expected")]
    OtherFingerprint,
    /// Making a certificate has failed.
    #[error("no certificate can be made: {0}")]
    NotIssued(String),
}

/// What is wrong with a certificate. Follows its name in a sentence.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    /// It was valid until this day.
    #[error("has expired, on {0}; renew it")]
    Expired(String),
    /// It will be valid from this day on.
    #[error("is valid only from {0} on; is this machine's clock right?")]
    Early(String),
    /// It is for another node.
    #[error("names node {named}, but this node's id is {id}")]
    OtherNode {
        /// Whom it names.
        named: String,
        /// This node.
        id: NodeId,
    },
    /// It is not of the kind for nodes.
    #[error(
        "is not for nodes: it has to name the node as common name, for the key usages serverAuth and clientAuth; make \
         one with: starling cert node"
    )]
    NotForNodes,
    /// It is that of an authority.
    #[error(
        "belongs to a certificate authority, not to a node; make one for the node with: starling cert node"
    )]
    OfAuthority,
    /// The key belongs to it, and another certificate comes first.
    #[error("belongs to the private key, and has to come first in the file")]
    NotFirst,
    /// Its issuer's certificate is missing.
    #[error(
        "was issued by {issuer}, whose certificate is neither in {file} nor in {authority}. If that is an intermediate \
         certificate, add it to {file}; otherwise the two are of different authorities"
    )]
    NoIssuer {
        /// The issuer's name.
        issuer: String,
        /// Where intermediate certificates belong.
        file: Source,
        /// Where the authority's certificates are.
        authority: Source,
    },
    /// It was signed by nobody else.
    #[error("is self-signed, and not in {authority}")]
    SelfSigned {
        /// Where the authority's certificates are.
        authority: Source,
    },
    /// Another authority of the same name has signed it.
    #[error("was issued by {issuer}, but not by the one in {authority}, which has another key")]
    OtherKey {
        /// The issuer's name.
        issuer: String,
        /// Where the authority's certificates are.
        authority: Source,
    },
    /// It has signed another one, and may not.
    #[error("can't sign others, as it does not belong to a certificate authority")]
    SignsNothing,
    /// The authority allows fewer intermediate certificates.
    #[error("was issued by {0}, which allows fewer intermediate certificates")]
    TooLong(String),
    /// Anything else.
    #[error("is refused: {0}")]
    Refused(String),
}

impl Flaw {
    /// What the library says of a certificate.
    pub(super) fn refused(error: &rustls::Error) -> Self {
        Self::Refused(match error {
            // Without that it was about a peer.
            rustls::Error::InvalidCertificate(CertificateError::Other(error)) => error.to_string(),
            rustls::Error::InvalidCertificate(error) => error.to_string(),
            error => error.to_string(),
        })
    }

    /// What is wrong with a certificate at this time that is valid within these times, all in seconds since 1970.
    pub(super) fn of_time(not_before: i64, not_after: i64, now: i64) -> Option<Self> {
        match now {
            _ if now > not_after => Some(Self::Expired(day(not_after))),
            _ if now < not_before => Some(Self::Early(day(not_before))),
            _ => None,
        }
    }
}

/// The day of a time, in seconds since 1970, as in `2026-12-20`.
pub(super) fn day(seconds: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(seconds);
    time.map_or_else(|_| "a date that nobody lives to see".into(), |time| time.date().to_string())
}
