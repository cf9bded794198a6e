//! Callers and their credentials.

use std::fmt;
use std::sync::Arc;

use super::LimitsPatch;
use starling_protocol::bearer::BearerToken;
pub use starling_protocol::cluster::{Grant, GrantError, TokenEntry, TokenError};
use starling_types::{CallerName, ClientCertificate, TokenId};

/// The credentials of a request.
#[derive(Clone, Copy, Debug)]
pub enum Proof<'a> {
    Nothing,
    /// Credentials that can't be parsed as a token.
    Unreadable,
    Token(&'a BearerToken),
    /// A client certificate that the connection has verified.
    Certificate(&'a ClientCertificate),
}

/// An authenticated caller.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The id of the token.
    pub id: TokenId,
    /// The token's stored entry.
    pub entry: Arc<TokenEntry>,
    /// Whether the caller authenticated with a certificate that is mapped to the token.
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

/// Why authentication failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallerError {
    /// The request has no credentials.
    #[error(
        "this call needs a token: send `Authorization: Bearer <token>`, or show a client certificate"
    )]
    Nobody,
    /// The credentials are not a token.
    #[error(
        "the Authorization header has no token in it; it reads `Bearer starling_<id>_<secret>`"
    )]
    Unreadable,
    /// The token was revoked, never existed, or has another secret.
    #[error("token {0} is not known: it was revoked, or belongs to another cluster")]
    Unknown(TokenId),
    /// The token expired at this time.
    #[error("token {0} expired at {1}; create a new one")]
    Expired(TokenId, String),
    /// No token has this certificate.
    #[error(
        "no token is mapped to the certificate {0:?}; make one with `starling token create --certificate`"
    )]
    Certificate(String),
    /// This node has no cluster state yet.
    #[error(
        "this node does not know the cluster's tokens yet; retry in a moment, or ask another one"
    )]
    NoState,
}

/// The parameters of a new token.
#[derive(Clone, Debug)]
pub struct NewToken {
    pub name: CallerName,
    /// The holder's permissions.
    pub grant: Grant,
    /// The expiry, in ms since 1970; `None` means never.
    pub expires_ms: Option<u64>,
    /// The name in a client certificate that authenticates as this token.
    pub certificate: Option<CallerName>,
    /// An edit of the limits of all tokens with this name.
    pub limits: LimitsPatch,
}

/// A newly created token. The secret can't be retrieved later.
#[derive(Clone, Debug)]
pub struct MadeToken {
    /// The token with its secret.
    pub token: BearerToken,
    /// The token's stored entry.
    pub entry: Arc<TokenEntry>,
}
