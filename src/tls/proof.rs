//! Verifies that the response to an invitation comes from the inviting cluster.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::{CertificateDer, UnixTime};

use super::chain;
use super::credentials::seconds;
use super::error::{Flaw, TlsError};
use super::files::{Pair, certificates, roots};
use super::invitation::{Fingerprint, fingerprint};
use super::judge::NodeJudge;
use super::revoked::Revoked;
use super::source::Source;
use starling_types::NodeId;

/// The length of a base64 line in PEM (RFC 7468).
const PEM_WIDTH: usize = 64;

/// Checks that a new node's certificate matches its key, names the node, and was issued by a CA with one of these
/// fingerprints. Returns the CA certificates with matching fingerprints, in PEM.
///
/// # Errors
/// The first check that fails.
pub fn proven(
    certificate: &str,
    key: &str,
    authority: &str,
    node: &NodeId,
    fingerprints: &[Fingerprint],
) -> Result<String, TlsError> {
    let now = UnixTime::now();
    let source = &Source::Response;
    let pair = Pair::parse(source, certificate.as_bytes(), source, key.as_bytes(), seconds(now))?;
    let mut known = certificates(source, authority.as_bytes())?;
    known.retain(|one| fingerprints.contains(&fingerprint(one)));
    if known.is_empty() {
        return Err(TlsError::OtherFingerprint);
    }
    let judge = NodeJudge::new(Arc::new(roots(source, &known)?), Revoked::default());
    let own = (source, &*pair.certified.cert);
    chain::check(node, own, (source, &known), &judge, now).map_err(|error| match error {
        TlsError::Flawed(_, Flaw::OtherNode { .. }) => error,
        // The other errors advise fixing a file, but no file is involved here.
        _ => TlsError::OtherFingerprint,
    })?;
    Ok(to_pem(&known))
}

pub(super) fn to_pem(certificates: &[CertificateDer<'_>]) -> String {
    certificates.iter().map(|one| one_to_pem(one)).collect()
}

fn one_to_pem(certificate: &CertificateDer<'_>) -> String {
    let encoded = STANDARD.encode(certificate);
    let lines: Vec<&str> = (0..encoded.len())
        .step_by(PEM_WIDTH)
        .map(|at| &encoded[at..encoded.len().min(at + PEM_WIDTH)])
        .collect();
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}
