//! What a client has shown on its connection to prove who it is.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use constant_time_eq::constant_time_eq;
use http::HeaderValue;

use super::access::bearer;
use super::presence::Presence;
use starling_protocol::bearer::BearerToken;
use starling_tls::Visitor;
use starling_types::ClientCertificate;

/// Its certificate, and the last token. Most clients send the same one with each request: it is read and hashed once.
#[derive(Default)]
pub struct Shown {
    /// The other end of the connection.
    pub(super) address: Option<SocketAddr>,
    pub(super) presence: Arc<Presence>,
    visitor: Option<Visitor>,
    last: Mutex<Option<Last>>,
}

struct Last {
    /// The whole header.
    header: Box<[u8]>,
    token: Arc<BearerToken>,
}

impl fmt::Debug for Shown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The header has a secret in it.
        f.debug_struct("Shown").field("visitor", &self.visitor).finish_non_exhaustive()
    }
}

impl Shown {
    /// On a new connection, whose client may have a certificate.
    pub fn new(address: Option<SocketAddr>, visitor: Option<Visitor>) -> Self {
        Self { address, presence: Arc::default(), visitor, last: Mutex::default() }
    }

    /// The certificate, if there is one that counts now.
    pub(super) fn certificate(&self) -> Option<&ClientCertificate> {
        self.visitor.as_ref().and_then(Visitor::certificate).map(|certificate| &**certificate)
    }

    /// The name in its certificate, if that no longer counts.
    pub(super) fn lapsed(&self) -> Option<&str> {
        self.visitor.as_ref().and_then(Visitor::lapsed)
    }

    /// The token in an `Authorization` header. Whether it counts is another question.
    pub(super) fn token(&self, header: &HeaderValue) -> Option<Arc<BearerToken>> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        // Other clients may share the connection, behind a proxy: how long this takes says nothing about their token.
        let known = last.as_ref().filter(|last| constant_time_eq(&last.header, header.as_bytes()));
        if let Some(known) = known {
            return Some(Arc::clone(&known.token));
        }
        let token = Arc::new(bearer(header)?);
        *last = Some(Last { header: header.as_bytes().into(), token: Arc::clone(&token) });
        Some(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_header_has_its_own_token() {
        let shown = Shown::default();
        let header = |id: u8| format!("Bearer starling_00000000000000{id:02x}_{}", "07".repeat(32));
        let read = |text: &str| shown.token(&HeaderValue::from_str(text).expect("a header"));
        let id = |number: u8| read(&header(number)).expect("a token").id().get();
        assert_eq!([id(1), id(1), id(2), id(1)], [1, 1, 2, 1]);
        let (one, again) = (read(&header(3)), read(&header(3)));
        assert!(Arc::ptr_eq(&one.expect("a token"), &again.expect("a token")), "read twice");
        assert!(read("Bearer x").is_none() && read(&header(3)[1..]).is_none());
        assert_eq!(id(3), 3);
    }
}
