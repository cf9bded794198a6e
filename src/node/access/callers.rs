//! Authenticates clients.

use std::sync::Arc;

use super::Access;
use crate::operation::{Caller, CallerError, Proof};
use starling_protocol::bearer::BearerToken;
use starling_protocol::cluster::{Grant, Holder, TokenEntry};
use starling_types::dates;
use starling_types::{CallerName, ClientCertificate, TokenId};

impl Access {
    /// Identifies the caller of a request from its credentials.
    ///
    /// # Errors
    /// [`CallerError`].
    pub(crate) fn identify(&self, proof: Proof<'_>) -> Result<Caller, CallerError> {
        let Some(tokens) = self.tokens() else {
            // Until the cluster state has tokens, accept only this node's own admin token.
            return self.identify_own(proof);
        };
        let (id, entry, by_certificate) = match proof {
            Proof::Nothing => return Err(CallerError::Nobody),
            Proof::Unreadable => return Err(CallerError::Unreadable),
            Proof::Token(token) => {
                let entry = tokens.proven_by(token).ok_or(CallerError::Unknown(token.id()))?;
                (token.id(), entry, false)
            }
            Proof::Certificate(ClientCertificate { name, .. }) => {
                let known = CallerName::new(name).ok();
                let known = known.and_then(|name| tokens.of_certificate(&name));
                let (id, entry) = known.ok_or_else(|| CallerError::Certificate(name.clone()))?;
                (id, entry, true)
            }
        };
        let caller = Caller { id, entry: Arc::clone(entry), by_certificate };
        match entry.expires_ms {
            Some(expires_ms) if entry.is_expired(self.runtime.agreed_ms()) => {
                Err(CallerError::Expired(id, dates::short_rfc3339(expires_ms)))
            }
            _ => Ok(caller),
        }
    }

    fn identify_own(&self, proof: Proof<'_>) -> Result<Caller, CallerError> {
        if let Proof::Token(token) = proof
            && let Some(caller) = self.own_admin(token)
        {
            return Ok(caller);
        }
        match proof {
            Proof::Nothing => Err(CallerError::Nobody),
            Proof::Unreadable => Err(CallerError::Unreadable),
            _ => Err(CallerError::NoState),
        }
    }

    /// The admin caller, if `token` is this node's own token.
    fn own_admin(&self, token: &BearerToken) -> Option<Caller> {
        let own = self.runtime.admin.as_ref()?.token();
        if own.id != token.id() || !own.hash.is_of(token) {
            return None;
        }
        let entry = TokenEntry {
            holder: Holder::Node(self.runtime.settings.id.clone()),
            hash: own.hash,
            grant: Grant::all(),
            expires_ms: None,
            certificate: None,
            created_ms: 0,
        };
        Some(Caller { id: own.id, entry: Arc::new(entry), by_certificate: false })
    }

    /// The stored entries of all tokens, with their ids.
    pub(crate) fn all_tokens(&self) -> Vec<(TokenId, Arc<TokenEntry>)> {
        let tokens = self.tokens().unwrap_or_default();
        tokens.iter().map(|(id, entry)| (id, Arc::clone(entry))).collect()
    }
}
