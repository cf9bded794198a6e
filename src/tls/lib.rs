//! TLS for the client port and the peer port: certificates, their files, and their verification.
//!
//! The cluster has its own certificate authority (CA). A certificate's key usages determine its role:
//!
//! | certificate | key usages | common name | accepted on |
//! |---|---|---|---|
//! | node | server and client | the node's id | the peer port |
//! | client | client only | the client's name | the client port |
//!
//! Both ports get their configuration from [`Credentials`] for each new connection, so reloaded files apply from the
//! next connection on (`credentials.rs`). `judge.rs` verifies certificates. `revoked.rs` tracks revocations, which also
//! affect open connections. [`issue`] creates certificates, [`invitation`] delivers them to new nodes, and [`trust`]
//! configures clients.
//!
//! [`Newcomers`] is here because both ports need it. It tracks connections that have not identified themselves yet, and
//! evicts them when a port is full.
//!
//! This crate must never contain knowledge of requests, messages or stored data, or use a global provider of
//! cryptography.

mod chain;
mod credentials;
mod error;
pub mod files;
pub mod invitation;
pub mod issue;
mod judge;
mod newcomers;
mod proof;
mod revoked;
pub mod source;
mod stream;
mod subject;
#[cfg(test)]
mod tests;
pub mod trust;

use std::sync::Arc;

use rustls::CipherSuite;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{self, kx_group};

pub use credentials::{Credentials, Node, Visitor, speaks_no_tls};
pub use error::{Flaw, TlsError};
pub use files::{Files, PUBLIC, PairFiles, SECRET, certificate_in, write_file};
pub use newcomers::{Newcomer, Newcomers};
pub use proof::proven;
pub use revoked::{Revoked, Standing};
pub use source::{Instead, Source, Which};
pub use stream::{Heard, Opening, Stream, opening};
pub use subject::{Kind, Subject};

/// The crypto provider of all connections. It is always passed explicitly, because other code could set the
/// process-wide default.
#[expect(
    deprecated,
    reason = "ring has no post-quantum algorithms; the provider that has them takes minutes to build"
)]
pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = ring::default_provider();
    // Leave out P-384. In `ring`, it would take most of a handshake's time. rustls also chooses P-384 whenever the
    // other side supports it, which forces most clients to send a second hello.
    provider.kx_groups = vec![kx_group::X25519, kx_group::SECP256R1];
    // Prefer AES-128: it is secure too, and faster than AES-256. Servers follow the client's order.
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}
