//! TLS with rustls. The crypto provider is explicit, so other providers in the same program have no effect.

use std::path::Path;
use std::sync::Arc;

use rustls::crypto::ring::{self, kx_group};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{CipherSuite, ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

use super::connector::{Stream, innermost};
use crate::{Error, Silence};

/// The source of the trusted certificate authorities.
#[derive(Clone, Debug, Default)]
pub(crate) enum Trust {
    /// The system's trust store.
    #[default]
    System,
    /// The contents of a PEM file.
    Pem(Vec<u8>),
    /// A configuration from the caller.
    Config(Arc<ClientConfig>),
}

impl Trust {
    /// Reads a file of certificates.
    pub(crate) fn read(file: &Path) -> Result<Self, Error> {
        let read = std::fs::read(file);
        let wrong = |error| Error::Invalid(format!("can't read {}: {error}", file.display()));
        read.map(Self::Pem).map_err(wrong)
    }

    pub(crate) fn connector(self) -> Result<TlsConnector, Error> {
        let mut config = match self {
            Self::System => trusting(system_authorities()?)?,
            Self::Pem(text) => trusting(authorities_of(&text)?)?,
            Self::Config(config) => Arc::unwrap_or_clone(config),
        };
        config.alpn_protocols = vec![b"http/1.1".into()];
        Ok(Arc::new(config).into())
    }
}

fn trusting(authorities: RootCertStore) -> Result<ClientConfig, Error> {
    #[expect(deprecated, reason = "the one with post-quantum algorithms brings a large C library")]
    let mut provider = ring::default_provider();
    // The handshake sends a key share only for the first algorithm. List the one that nodes choose first, to save a
    // round trip.
    provider.kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    // Nodes use the client's first cipher suite. This one is fastest on processors with AES instructions.
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    let builder = ClientConfig::builder_with_provider(Arc::new(provider));
    let builder = builder.with_safe_default_protocol_versions().map_err(invalid)?;
    Ok(builder.with_root_certificates(authorities).with_no_client_auth())
}

fn system_authorities() -> Result<RootCertStore, Error> {
    let found = rustls_native_certs::load_native_certs();
    let mut authorities = RootCertStore::empty();
    let (added, _) = authorities.add_parsable_certificates(found.certs);
    if added > 0 {
        return Ok(authorities);
    }
    let why = found.errors.first().map_or_else(|| "there are none".into(), ToString::to_string);
    Err(Error::Invalid(format!(
        "the system's certificate authorities can't be read ({why}): name a file with \
         Builder::ca_file"
    )))
}

fn authorities_of(pem: &[u8]) -> Result<RootCertStore, Error> {
    let mut authorities = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(pem) {
        authorities.add(certificate.map_err(invalid)?).map_err(invalid)?;
    }
    if authorities.is_empty() {
        let why = "there is no certificate in PEM, which begins with -----BEGIN CERTIFICATE-----";
        return Err(Error::Invalid(why.into()));
    }
    Ok(authorities)
}

fn invalid(error: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("the certificate authorities can't be used: {error}"))
}

/// Performs the TLS handshake on a connection.
pub(crate) async fn connect(
    tls: &TlsConnector,
    host: &str,
    stream: Box<dyn Stream>,
) -> Result<Box<dyn Stream>, Silence> {
    let name = ServerName::try_from(host.to_owned());
    let name = name.map_err(|error| Silence::unreached(error.to_string()))?;
    let secured = tls.connect(name, stream).await.map_err(|error| {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
        let is_untrusted = matches!(cause, Some(rustls::Error::InvalidCertificate(_)));
        Silence { is_untrusted, ..Silence::unreached(innermost(&error)) }
    })?;
    Ok(Box::new(secured))
}
