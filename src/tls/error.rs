//! Errors in certificates, keys and their files.

use std::path::PathBuf;

use chrono::DateTime;
use rustls::CertificateError;

use super::source::{Instead, Source, Which};
use starling_types::NodeId;

/// An error in certificates or keys.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// The file is missing, or this user may not read it.
    #[error("{} can't be read: {cause}", path.display())]
    Unreadable { path: PathBuf, cause: String },
    #[error("{} can't be written: {cause}", path.display())]
    Unwritable { path: PathBuf, cause: String },
    #[error("{0} holds no certificate in PEM: {1}")]
    NoCertificate(Source, Instead),
    #[error("{0} holds no private key in PEM: {1}")]
    NoKey(Source, Instead),
    /// A certificate or key can't be parsed.
    #[error("{origin} can't be used: {cause}")]
    Unusable { origin: Source, cause: String },
    /// The key matches none of the certificates.
    #[error("the private key in {key} does not belong to {certificate}")]
    Mismatch {
        /// The certificate that the key should match.
        certificate: Box<Which>,
        /// The source of the key.
        key: Source,
    },
    #[error("{0} {1}")]
    Flawed(Box<Which>, Flaw),
    /// The certificate was not issued by the expected CA.
    #[error("the certificate was not issued by the expected certificate authority")]
    OtherFingerprint,
    #[error("can't issue a certificate: {0}")]
    NotIssued(String),
}

/// A problem with one certificate. The message continues a sentence that begins with the certificate's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    /// Holds the day of expiry.
    #[error("has expired, on {0}; renew it")]
    Expired(String),
    /// Holds the first day of validity.
    #[error("is valid only from {0} on; is this machine's clock right?")]
    Early(String),
    #[error("names node {named}, but this node's id is {id}")]
    OtherNode {
        /// The node id in the certificate.
        named: String,
        id: NodeId,
    },
    #[error(
        "is not for nodes: it needs the node id as its common name, and the key usages serverAuth and clientAuth; make \
         one with: starling cert node"
    )]
    NotForNodes,
    #[error(
        "belongs to a certificate authority, not to a node; make one for the node with: starling cert node"
    )]
    OfAuthority,
    /// The certificate matches the key, but is not the first in its file.
    #[error("belongs to the private key, and has to come first in the file")]
    NotFirst,
    /// The issuer's certificate is missing.
    #[error(
        "was issued by {issuer}, whose certificate is neither in {file} nor in {authority}. If that is an intermediate \
         certificate, add it to {file}; otherwise the files come from different certificate authorities"
    )]
    NoIssuer {
        issuer: String,
        /// The file that should hold the intermediate certificates.
        file: Source,
        /// The source of the CA certificates.
        authority: Source,
    },
    #[error("is self-signed, and not in {authority}")]
    SelfSigned {
        /// The source of the CA certificates.
        authority: Source,
    },
    /// The signer is a different CA with the same name.
    #[error("was issued by {issuer}, but not by the one in {authority}, which has another key")]
    OtherKey {
        issuer: String,
        /// The source of the CA certificates.
        authority: Source,
    },
    /// The certificate has signed another one, but is not a CA certificate.
    #[error("can't sign others, as it does not belong to a certificate authority")]
    SignsNothing,
    /// The chain exceeds the CA's path length constraint.
    #[error("was issued by {0}, which allows fewer intermediate certificates")]
    TooLong(String),
    /// Any other error from rustls.
    #[error("is refused: {0}")]
    Refused(String),
}

impl Flaw {
    /// Wraps an error from rustls.
    pub(super) fn refused(error: &rustls::Error) -> Self {
        Self::Refused(match error {
            // Use the inner error. The outer message calls this a peer's certificate, which would mislead.
            rustls::Error::InvalidCertificate(CertificateError::Other(error)) => error.to_string(),
            rustls::Error::InvalidCertificate(error) => error.to_string(),
            error => error.to_string(),
        })
    }

    /// Returns a flaw if `now` is outside the validity period. All times are in seconds since 1970.
    pub(super) fn of_time(not_before: i64, not_after: i64, now: i64) -> Option<Self> {
        match now {
            _ if now > not_after => Some(Self::Expired(day(not_after))),
            _ if now < not_before => Some(Self::Early(day(not_before))),
            _ => None,
        }
    }
}

/// Formats seconds since 1970 as a date, such as `2026-12-20`.
pub(super) fn day(seconds: i64) -> String {
    let time = DateTime::from_timestamp_secs(seconds);
    time.map_or_else(|| "a date out of range".into(), |time| time.date_naive().to_string())
}
