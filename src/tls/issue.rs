//! Makes authorities and certificates.

use std::net::IpAddr;
use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber,
    SubjectPublicKeyInfo,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use time::{Duration, OffsetDateTime};

use super::error::TlsError;
use super::files::{certificates, without_mark};
use super::provider;
use super::source::{Instead, Source, Which};
use super::subject::{Kind, Subject};
use starling_types::Serial;

/// Certificates begin to be valid a little before they are made: clocks differ.
const LEEWAY: Duration = Duration::hours(1);

/// What every node can be reached at, on its own machine.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// A certificate, in PEM, with what people need to know of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issued {
    /// In PEM.
    pub certificate: String,
    /// Its number.
    pub serial: Serial,
    /// When it ceases to be valid, in seconds since 1970.
    pub not_after: i64,
}

/// What a certificate is to say.
#[derive(Clone, Debug)]
pub struct Wanted<'a> {
    /// What it is for.
    pub kind: Kind,
    /// Whom it names.
    pub name: &'a str,
    /// Where a node is reached by clients: names and IP addresses. Loopback is always among them.
    pub addresses: &'a [String],
    /// For how many days it is valid, though never for longer than the authority.
    pub days: u32,
}

/// A private key that is made here, and leaves this process only as text for its owner.
pub struct PrivateKey(KeyPair);

impl PrivateKey {
    /// A new one.
    ///
    /// # Errors
    /// The system gives no randomness.
    pub fn generate() -> Result<Self, TlsError> {
        // All clients know P-256, and ring signs with it far faster than with P-384.
        KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map(Self).map_err(not_issued)
    }

    /// One that was written by [`Self::to_pem`].
    ///
    /// # Errors
    /// It is none.
    pub fn from_pem(pem: &str) -> Result<Self, TlsError> {
        KeyPair::from_pem(pem).map(Self).map_err(not_issued)
    }

    /// In PEM.
    pub fn to_pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// What may be shown of it, in DER.
    pub fn public(&self) -> Vec<u8> {
        self.0.subject_public_key_info()
    }
}

fn not_issued(error: impl ToString) -> TlsError {
    TlsError::NotIssued(error.to_string())
}

/// Makes the certificate of a new authority.
///
/// # Errors
/// [`TlsError::NotIssued`].
pub fn authority(key: &PrivateKey, days: u32) -> Result<Issued, TlsError> {
    let (serial, mut params) = params(days)?;
    // Its name tells one authority from another, and nothing of the cluster: strangers see it.
    let name = format!("Starling authority {}", &serial.as_str()[..8]);
    params.distinguished_name = common_name(&name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let certificate = params.self_signed(&key.0).map_err(not_issued)?;
    let not_after = params.not_after.unix_timestamp();
    Ok(Issued { certificate: certificate.pem(), serial, not_after })
}

pub(super) fn common_name(name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    subject
}

/// A serial number that nobody has used, and the time of a certificate from now on.
fn params(days: u32) -> Result<(Serial, CertificateParams), TlsError> {
    let mut number = [0; 16];
    provider().secure_random.fill(&mut number).map_err(|_| not_issued("no randomness"))?;
    // Positive, and always of the same length.
    number[0] = number[0] & 0x7f | 0x40;
    let now = OffsetDateTime::from_unix_timestamp(UnixTime::now().as_secs().cast_signed());
    let now = now.map_err(not_issued)?;
    let mut params = CertificateParams::default();
    params.serial_number = Some(SerialNumber::from_slice(&number));
    params.not_before = now - LEEWAY;
    params.not_after = now + Duration::days(days.into());
    Ok((Serial::from_bytes(&number), params))
}

/// An authority with its key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    not_after: i64,
}

impl Authority {
    /// Takes the one certificate of several that belongs to the key. Both are in PEM; the path is for errors.
    ///
    /// # Errors
    /// [`TlsError::NoKey`]; [`TlsError::NotIssued`] if no certificate belongs to the key.
    pub fn open(
        path: &Path,
        pem: &[u8],
        (key_path, key): (&Path, &[u8]),
    ) -> Result<Self, TlsError> {
        let pair = PrivateKeyDer::from_pem_slice(without_mark(key)).ok();
        let pair = pair.and_then(|key| KeyPair::try_from(&key).ok());
        let key = pair.ok_or_else(|| TlsError::NoKey(key_path.into(), Instead::of_key(key)))?;
        let public = key.subject_public_key_info();
        let source = Source::from(path);
        let all = certificates(&source, pem)?;
        let own = all.iter().find(|one| key_of(one).is_some_and(|found| found == public));
        let own = own.ok_or_else(|| TlsError::Mismatch {
            certificate: Box::new(Which::new(&source, &all, 0)),
            key: key_path.into(),
        })?;
        let subject = Subject::of(own).ok_or_else(|| source.unusable("it is no certificate"))?;
        let issuer = Issuer::from_ca_cert_der(own, key).map_err(not_issued)?;
        Ok(Self { issuer, not_after: subject.not_after })
    }

    /// Makes a certificate for the owner of this public key, in DER.
    ///
    /// # Errors
    /// [`TlsError::NotIssued`].
    pub fn issue(&self, wanted: &Wanted<'_>, public_key: &[u8]) -> Result<Issued, TlsError> {
        let Wanted { kind, name, addresses, days } = wanted;
        let key = SubjectPublicKeyInfo::from_der(public_key).map_err(not_issued)?;
        let (serial, mut params) = params(*days)?;
        let end = OffsetDateTime::from_unix_timestamp(self.not_after).map_err(not_issued)?;
        params.not_after = params.not_after.min(end);
        params.distinguished_name = common_name(name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        if *kind == Kind::Node {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
            let all = LOOPBACK.into_iter().chain(addresses.iter().map(String::as_str));
            for address in all {
                let address = address_of(address)?;
                if !params.subject_alt_names.contains(&address) {
                    params.subject_alt_names.push(address);
                }
            }
        }
        let certificate = params.signed_by(&key, &self.issuer).map_err(not_issued)?;
        let not_after = params.not_after.unix_timestamp();
        Ok(Issued { certificate: certificate.pem(), serial, not_after })
    }
}

fn address_of(address: &str) -> Result<SanType, TlsError> {
    let wrong = || not_issued(format!("{address} is neither a host's name nor an IP address"));
    if let Ok(ip) = address.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(SanType::IpAddress(ip));
    }
    let is_name =
        |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_' | b'*');
    match !address.is_empty() && address.len() <= 253 && address.bytes().all(is_name) {
        true => Ok(SanType::DnsName(address.try_into().map_err(|_| wrong())?)),
        false => Err(wrong()),
    }
}

/// The public key of a certificate, in DER.
fn key_of(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some(certificate.public_key().raw.to_vec())
}
