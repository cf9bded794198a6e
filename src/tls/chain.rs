//! Checks that peers will accept a node's certificate, and explains why if they won't.

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;

use super::credentials::seconds;
use super::error::{Flaw, TlsError};
use super::judge::{NodeJudge, node_of};
use super::source::{Source, Which};
use starling_types::NodeId;

/// Certificates with their source.
pub(super) type Read<'a> = (&'a Source, &'a [CertificateDer<'static>]);

/// Checks that the first certificate in `own` names this node, and that the rest of `own` links it to the certificate
/// authority.
pub(super) fn check(
    node: &NodeId,
    own: Read<'_>,
    authority: Read<'_>,
    judge: &NodeJudge,
    now: UnixTime,
) -> Result<(), TlsError> {
    let (source, chain) = own;
    let flawed = |index, flaw| TlsError::Flawed(Box::new(Which::new(source, chain, index)), flaw);
    let [certificate, intermediates @ ..] = chain else {
        return Err(source.unusable("it holds no certificate"));
    };
    match node_of(certificate) {
        Some((id, _)) if id == *node => {}
        Some((id, _)) => {
            return Err(flawed(0, Flaw::OtherNode { named: id.to_string(), id: node.clone() }));
        }
        None if is_of_authority(certificate) => return Err(flawed(0, Flaw::OfAuthority)),
        None => return Err(flawed(0, Flaw::NotForNodes)),
    }
    judge.check(certificate, intermediates, now).map_err(|error| {
        let (index, flaw) = broken_link(own, authority, &error, seconds(now));
        flawed(index, flaw)
    })
}

/// Whether this is a CA certificate.
pub(super) fn is_of_authority(certificate: &[u8]) -> bool {
    parse_x509_certificate(certificate).is_ok_and(|(_, certificate)| certificate.is_ca())
}

/// Finds the certificate that breaks a chain, and returns its index and flaw. `error` is the verifier's error for the
/// whole chain.
fn broken_link(
    (source, chain): Read<'_>,
    (authority_source, authority): Read<'_>,
    error: &Error,
    now: i64,
) -> (usize, Flaw) {
    let refused = || Flaw::refused(error);
    let Some(chain) = chain.iter().map(parse).collect::<Option<Vec<_>>>() else {
        return (0, refused());
    };
    let authority: Vec<_> = authority.iter().filter_map(parse).collect();
    let mut at = 0;
    // The loop is bounded because issuers can form a cycle.
    for intermediates in 0..chain.len() {
        let certificate = &chain[at];
        let validity = certificate.validity();
        let begin = validity.not_before.timestamp();
        let end = validity.not_after.timestamp();
        if let Some(flaw) = Flaw::of_time(begin, end, now) {
            return (at, flaw);
        }
        if intermediates > 0 && !certificate.is_ca() {
            return (at, Flaw::SignsNothing);
        }
        let is_issuer = |one: &X509Certificate<'_>| one.subject() == certificate.issuer();
        let issuer = certificate.issuer().to_string();
        if let Some(root) = authority.iter().find(|one| is_issuer(one)) {
            let flaw = match error {
                Error::InvalidCertificate(CertificateError::BadSignature) => {
                    Flaw::OtherKey { issuer, authority: authority_source.clone() }
                }
                _ if most_intermediates(root) < intermediates => Flaw::TooLong(issuer),
                _ => refused(),
            };
            return (at, flaw);
        }
        if is_issuer(certificate) {
            return (at, Flaw::SelfSigned { authority: authority_source.clone() });
        }
        let Some(next) = chain.iter().position(is_issuer) else {
            let file = source.clone();
            let authority = authority_source.clone();
            return (at, Flaw::NoIssuer { issuer, file, authority });
        };
        at = next;
    }
    (at, refused())
}

/// Detects a possibly missing intermediate certificate. Returns the issuer's name if `chain` has only one certificate,
/// and its issuer is neither in `authority` nor in the system's trust store. If that issuer is an intermediate CA,
/// clients reject the certificate. Blocks.
pub(super) fn unknown_issuer(
    chain: &[CertificateDer<'_>],
    authority: &[CertificateDer<'_>],
) -> Option<String> {
    let [certificate] = chain else { return None };
    let certificate = parse(certificate)?;
    let is_issuer = |one: &CertificateDer<'_>| {
        parse(one).is_some_and(|one| one.subject() == certificate.issuer())
    };
    let is_known = certificate.subject() == certificate.issuer()
        || authority.iter().any(is_issuer)
        || rustls_native_certs::load_native_certs().certs.iter().any(is_issuer);
    (!is_known).then(|| certificate.issuer().to_string())
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    parse_x509_certificate(certificate).ok().map(|(_, certificate)| certificate)
}

/// The number of intermediate certificates that this CA allows (its path length constraint).
fn most_intermediates(authority: &X509Certificate<'_>) -> usize {
    let constraints = authority.basic_constraints().ok().flatten();
    let most = constraints.and_then(|constraints| constraints.value.path_len_constraint);
    most.map_or(usize::MAX, |most| most as usize)
}
