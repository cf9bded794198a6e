//! The credentials that a client has presented on its connection.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use constant_time_eq::constant_time_eq;
use http::HeaderValue;
use parking_lot::Mutex;

use super::access::bearer;
use super::presence::Presence;
use starling_protocol::bearer::BearerToken;
use starling_tls::Visitor;
use starling_types::ClientCertificate;

/// The client's certificate and last token. The token is cached, because most clients send the same one with every
/// request.
#[derive(Default)]
pub struct Shown {
    /// The other end of the connection.
    pub(crate) address: Option<SocketAddr>,
    pub(crate) presence: Arc<Presence>,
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
    pub fn new(address: Option<SocketAddr>, visitor: Option<Visitor>) -> Self {
        Self { address, presence: Arc::default(), visitor, last: Mutex::default() }
    }

    /// The client's certificate, if it is currently valid.
    pub(crate) fn certificate(&self) -> Option<&ClientCertificate> {
        self.visitor.as_ref().and_then(Visitor::certificate).map(|certificate| &**certificate)
    }

    /// The name in the client's certificate, if that was revoked or has expired.
    pub(crate) fn lapsed(&self) -> Option<&str> {
        self.visitor.as_ref().and_then(Visitor::lapsed)
    }

    /// Parses the token in an `Authorization` header, without checking that it is valid.
    pub(crate) fn token(&self, header: &HeaderValue) -> Option<Arc<BearerToken>> {
        let mut last = self.last.lock();
        // Compare in constant time: behind a proxy, the cached token may belong to another client.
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
        let read =
            |text: &str| shown.token(&HeaderValue::from_bytes(text.as_bytes()).expect("a header"));
        let id = |number: u8| read(&header(number)).expect("a token").id().get();
        assert_eq!([id(1), id(1), id(2), id(1)], [1, 1, 2, 1]);
        let one = read(&header(3));
        let again = read(&header(3));
        assert!(Arc::ptr_eq(&one.expect("a token"), &again.expect("a token")), "read twice");
        assert!(read("Bearer x").is_none() && read(&header(3)[1..]).is_none());
        assert_eq!(id(3), 3);
    }
}
