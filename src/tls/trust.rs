//! TLS configurations for clients that connect to nodes.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::SingleCertAndKey;
use rustls::{
    ALL_VERSIONS, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

use super::error::TlsError;
use super::files::{Pair, PairFiles, certificates, read, roots};
use super::provider;
use super::source::Source;

/// Builds a client configuration. `shown` is the client certificate, if any. Blocks.
///
/// `authority` is a file with the trusted CA certificates. With `None`, the system's trust store is used.
///
/// # Errors
/// A file is unreadable or invalid.
pub fn client(
    authority: Option<&Path>,
    shown: Option<&PairFiles>,
) -> Result<ClientConfig, TlsError> {
    let trusted = match authority {
        Some(path) => {
            let source = path.into();
            roots(&source, &certificates(&source, &read(path)?)?)?
        }
        None => {
            let mut roots = RootCertStore::empty();
            // Skip certificates that can't be parsed.
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            roots
        }
    };
    let shown = shown.map(|files| {
        let PairFiles { certificate, key } = files;
        let now = UnixTime::now().as_secs().cast_signed();
        Pair::parse(
            &certificate.as_path().into(),
            &read(certificate)?,
            &key.as_path().into(),
            &read(key)?,
            now,
        )
    });
    Ok(config(trusted, shown.transpose()?))
}

/// Trusts only the certificate authorities in `pem`. `field` names the request field that `pem` came from, for errors.
///
/// # Errors
/// The field holds no certificate, or a damaged one.
pub fn authorities(field: &'static str, pem: &str) -> Result<ClientConfig, TlsError> {
    let source = Source::Field(field);
    Ok(config(roots(&source, &certificates(&source, pem.as_bytes())?)?, None))
}

/// Trusts no server. For clients that connect without TLS, but whose library requires a TLS configuration.
pub fn nobody() -> ClientConfig {
    config(RootCertStore::empty(), None)
}

/// Accepts any server certificate. Safe only if the response is verified separately and the request contains no secret.
pub fn anybody() -> ClientConfig {
    let mut config = nobody();
    config.dangerous().set_certificate_verifier(Arc::new(Anybody));
    config
}

#[derive(Debug)]
struct Anybody;

impl ServerCertVerifier for Anybody {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

fn config(trusted: RootCertStore, shown: Option<Pair>) -> ClientConfig {
    let config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(ALL_VERSIONS)
        .expect("the provider supports all TLS versions")
        .with_root_certificates(trusted);
    match shown {
        Some(pair) => {
            config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair.certified)))
        }
        None => config.with_no_client_auth(),
    }
}
