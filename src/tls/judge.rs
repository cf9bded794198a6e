//! Verifies the certificates of nodes and clients.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};

use super::provider;
use super::revoked::Revoked;
use super::subject::{Kind, Subject};
use starling_types::{ClientCertificate, NodeId};

/// Verifies node certificates, on both incoming and outgoing connections.
///
/// A node is identified by the id in its certificate, and host names are not checked. So a node can move, and can be
/// listed under any of its addresses.
#[derive(Clone, Debug)]
pub(super) struct NodeJudge {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
    revoked: Revoked,
}

impl NodeJudge {
    pub(super) fn new(roots: Arc<RootCertStore>, revoked: Revoked) -> Self {
        Self { roots, algorithms: provider().signature_verification_algorithms, revoked }
    }

    /// Checks that a certificate was issued by the CA, is valid at `now`, names a node, and is not revoked.
    pub(super) fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let algorithms = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            algorithms,
        )?;
        let (_, subject) = node_of(certificate).ok_or(CertificateError::InvalidPurpose)?;
        match self.revoked.has(&subject.serial) {
            true => Err(CertificateError::Revoked.into()),
            false => Ok(()),
        }
    }
}

/// Returns the node id and subject of a node certificate, or `None` for any other certificate.
pub(super) fn node_of(certificate: &CertificateDer<'_>) -> Option<(NodeId, Subject)> {
    let subject = Subject::of(certificate).filter(|subject| subject.kind == Some(Kind::Node))?;
    Some((NodeId::new(subject.name.as_deref()?).ok()?, subject))
}

impl ServerCertVerifier for NodeJudge {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(certificate, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for NodeJudge {
    /// Names no CAs, so an unauthenticated caller does not learn which ones are trusted.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(certificate, intermediates, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Verifies client certificates.
///
/// A client certificate is optional. An invalid one must not abort the handshake: the client would only see a broken
/// connection, while an HTTP response can explain the problem. So the handshake only proves that the client has the
/// certificate's key, and [`client`](Self::client) verifies the certificate afterwards.
#[derive(Clone, Debug)]
pub(super) struct ClientJudge(Arc<dyn ClientCertVerifier>);

impl ClientJudge {
    /// Returns `None` if `roots` is empty. No client certificate is accepted then.
    pub(super) fn new(roots: &Arc<RootCertStore>) -> Option<Self> {
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), provider()).build();
        verifier.ok().map(Self)
    }

    /// Verifies that `chain` begins with a client certificate from the CA that is valid at `now`. Returns the client's
    /// identity and the expiry, in seconds since 1970.
    pub(super) fn client(
        &self,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Option<(ClientCertificate, i64)> {
        let (certificate, intermediates) = chain.split_first()?;
        self.0.verify_client_cert(certificate, intermediates, now).ok()?;
        let subject = Subject::of(certificate)?;
        let name = subject.name.filter(|_| subject.kind == Some(Kind::Client))?;
        Some((ClientCertificate { name, serial: subject.serial }, subject.not_after))
    }
}

impl ClientCertVerifier for ClientJudge {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// Names the CA, so that browsers offer only certificates that it has signed.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
