//! Who calls, and how that is proven.

use std::fmt;
use std::sync::Arc;

use super::LimitsPatch;
use starling_protocol::bearer::BearerToken;
pub use starling_protocol::cluster::{Grant, GrantError, TokenEntry, TokenError};
use starling_types::{CallerName, ClientCertificate, TokenId};

/// What a request brings to prove who sends it.
#[derive(Clone, Copy, Debug)]
pub enum Proof<'a> {
    /// Nothing.
    Nothing,
    /// Something that is no token.
    Unreadable,
    /// A token.
    Token(&'a BearerToken),
    /// A client's certificate, which the connection has proven.
    Certificate(&'a ClientCertificate),
}

/// Somebody whom the cluster knows.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The id of the token.
    pub id: TokenId,
    /// What is kept of it.
    pub entry: Arc<TokenEntry>,
    /// Whether a certificate stood for it.
    pub by_certificate: bool,
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.entry.name(), self.id)?;
        match &self.entry.certificate {
            Some(certificate) if self.by_certificate => write!(f, ", by certificate {certificate}"),
            _ => Ok(()),
        }
    }
}

/// Why it is not known who calls.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallerError {
    /// The request brings nothing.
    #[error(
        "this call needs a token: send `Authorization: Bearer <token>`, or show a client certificate"
    )]
    Nobody,
    /// What it brings is no token.
    #[error(
        "the Authorization header has no token in it; it reads `Bearer starling_<id>_<secret>`"
    )]
    Unreadable,
    /// It was revoked, never made, or has another secret.
    #[error("token {0} is not known: it was revoked, or belongs to another cluster")]
    Unknown(TokenId),
    /// It was good until then.
    #[error("token {0} expired at {1}; have a new one made")]
    Expired(TokenId, String),
    /// No token has this certificate.
    #[error(
        "no token stands for the certificate {0:?}; make one with `starling token create --certificate`"
    )]
    Certificate(String),
    /// This node has no cluster state yet.
    #[error(
        "this node does not know the cluster's tokens yet; retry in a moment, or ask another one"
    )]
    NoState,
    /// The cluster can't have tokens yet.
    #[error(
        "callers can have tokens only once the upgrade of the cluster is finished: see `starling cluster status`"
    )]
    LevelTooLow,
}

/// A token to be made.
#[derive(Clone, Debug)]
pub struct NewToken {
    /// What it is called.
    pub name: CallerName,
    /// What its holder may do.
    pub grant: Grant,
    /// Until when, in ms since 1970; `None`: without end.
    pub expires_ms: Option<u64>,
    /// The name in the client's certificate that stands for it.
    pub certificate: Option<CallerName>,
    /// Changes the limits that its name has.
    pub limits: LimitsPatch,
}

/// A token that was made. Nobody can find out its secret again.
#[derive(Clone, Debug)]
pub struct MadeToken {
    /// The token with its secret.
    pub token: BearerToken,
    /// What is kept of it.
    pub entry: Arc<TokenEntry>,
}
