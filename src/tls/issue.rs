//! Creates certificate authorities (CAs) and issues certificates.

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber,
    SubjectPublicKeyInfo,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};

use super::error::TlsError;
use super::files::{certificates, without_mark};
use super::provider;
use super::source::{Instead, Source, Which};
use super::subject::{Kind, Subject};
use starling_types::Serial;

/// Certificates are backdated by this much, to allow for clock skew.
const LEEWAY: Duration = Duration::from_hours(1);

/// Every node certificate includes these addresses.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// A newly issued certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issued {
    /// In PEM.
    pub certificate: String,
    pub serial: Serial,
    /// The expiry, in seconds since 1970.
    pub not_after: i64,
}

/// The contents of a certificate to issue.
#[derive(Clone, Debug)]
pub struct Wanted<'a> {
    pub kind: Kind,
    /// The common name.
    pub name: &'a str,
    /// The host names and IP addresses at which clients reach a node. The loopback addresses are always added.
    pub addresses: &'a [String],
    /// The lifetime. It is shortened if the CA expires earlier.
    pub days: u32,
}

/// A locally generated private key. It leaves this process only as PEM text for its owner.
pub struct PrivateKey(KeyPair);

impl PrivateKey {
    /// Generates a P-256 key.
    ///
    /// # Errors
    /// The system's random number generator failed.
    pub fn generate() -> Result<Self, TlsError> {
        // All clients support P-256, and the `ring` crate signs with it far faster than with P-384.
        KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map(Self).map_err(not_issued)
    }

    /// Parses the output of [`Self::to_pem`].
    ///
    /// # Errors
    /// The text is not a supported private key.
    pub fn from_pem(pem: &str) -> Result<Self, TlsError> {
        KeyPair::from_pem(pem).map(Self).map_err(not_issued)
    }

    pub fn to_pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// The public key, in DER.
    pub fn public(&self) -> Vec<u8> {
        self.0.subject_public_key_info()
    }
}

fn not_issued(error: impl ToString) -> TlsError {
    TlsError::NotIssued(error.to_string())
}

/// Creates the self-signed certificate of a new CA.
///
/// # Errors
/// [`TlsError::NotIssued`].
pub fn authority(key: &PrivateKey, days: u32) -> Result<Issued, TlsError> {
    let (serial, mut params) = params(days)?;
    // Anyone who connects sees this name, so it identifies the CA but reveals nothing about the cluster.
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

/// Creates parameters with a random serial number and a lifetime of `days` from now.
fn params(days: u32) -> Result<(Serial, CertificateParams), TlsError> {
    let mut number = [0; 16];
    provider().secure_random.fill(&mut number).map_err(|_| not_issued("can't get random bytes"))?;
    // Make the number positive, and give it a fixed length.
    number[0] = number[0] & 0x7f | 0x40;
    let now = UNIX_EPOCH + Duration::from_secs(UnixTime::now().as_secs());
    let mut params = CertificateParams::default();
    params.serial_number = Some(SerialNumber::from_slice(&number));
    params.not_before = (now - LEEWAY).into();
    params.not_after = (now + Duration::from_hours(24 * u64::from(days))).into();
    Ok((Serial::from_bytes(&number), params))
}

/// A CA with its private key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    not_after: i64,
}

impl Authority {
    /// Loads the certificate in `pem` that matches `key`. Both are in PEM. The paths are only used in errors.
    ///
    /// # Errors
    /// [`TlsError::NoKey`], or `TlsError::Mismatch` if no certificate matches the key.
    pub fn open(path: &Path, pem: &[u8], key_path: &Path, key: &[u8]) -> Result<Self, TlsError> {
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
        let subject =
            Subject::of(own).ok_or_else(|| source.unusable("the certificate is malformed"))?;
        let issuer = Issuer::from_ca_cert_der(own, key).map_err(not_issued)?;
        Ok(Self { issuer, not_after: subject.not_after })
    }

    /// Issues a certificate for a DER-encoded public key.
    ///
    /// # Errors
    /// [`TlsError::NotIssued`].
    pub fn issue(&self, wanted: &Wanted<'_>, public_key: &[u8]) -> Result<Issued, TlsError> {
        let Wanted { kind, name, addresses, days } = wanted;
        let key = SubjectPublicKeyInfo::from_der(public_key).map_err(not_issued)?;
        let (serial, mut params) = params(*days)?;
        let end = UNIX_EPOCH + Duration::from_secs(self.not_after.try_into().map_err(not_issued)?);
        params.not_after = params.not_after.min(end.into());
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
    let wrong = || not_issued(format!("{address} is neither a host name nor an IP address"));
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
