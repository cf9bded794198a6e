//! TLS: certificates and their files, and who may speak on either port.
//!
//! The cluster has an authority of its own. A certificate says by its key usages what it is for:
//!
//! | certificate | key usages | common name | counts on |
//! |---|---|---|---|
//! | a node's | server and client | the node's id | the peer port |
//! | a client's | client alone | the client's name | the client port |
//!
//! [`Credentials`] is what both ports use: they ask it for each new connection, so files that have changed
//! count from the next one on (`credentials.rs`). `judge.rs` says which certificates count, `revoked.rs` which
//! no longer do, also on connections that are open. [`issue`] makes certificates, [`invitation`] gets them to new
//! nodes, [`trust`] is for clients.
//!
//! [`Newcomers`] belongs here, as both ports need it: connections that have yet to say who they are, and so
//! give way to others where there are too many.
//!
//! This crate must never contain knowledge of requests, messages or stored data, or use a global provider of
//! cryptography.

mod chain;
mod credentials;
mod error;
#[doc(hidden)]
pub mod files;
pub mod invitation;
pub mod issue;
mod judge;
mod newcomers;
mod proof;
mod revoked;
#[doc(hidden)]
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

/// The cryptography of all connections. It is always handed over: a process-wide default could be set by
/// somebody else.
#[expect(
    deprecated,
    reason = "ring has no post-quantum algorithms; the provider that has them takes minutes to build"
)]
pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = ring::default_provider();
    // Without P-384, on which ring spends most of a handshake. rustls takes it wherever the other side knows it, and
    // has most clients begin again for it.
    provider.kx_groups = vec![kx_group::X25519, kx_group::SECP256R1];
    // Nobody can break AES with the shorter key either, and it takes less time. Servers take what clients name first.
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}
