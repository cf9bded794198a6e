//! Parts of error messages that identify a certificate and its source.

use std::fmt;
use std::path::{Path, PathBuf};

use memchr::memmem;
use rustls::pki_types::CertificateDer;
use x509_parser::parse_x509_certificate;

use super::error::TlsError;

/// The origin of certificates or of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    File(PathBuf),
    /// The response of a node to an invitation.
    Response,
    /// A field of a request.
    Field(&'static str),
}

impl From<&Path> for Source {
    fn from(path: &Path) -> Self {
        Self::File(path.into())
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.display().fmt(f),
            Self::Response => f.write_str("the response to the invitation"),
            Self::Field(name) => f.write_str(name),
        }
    }
}

impl Source {
    pub(super) fn unusable(&self, cause: impl ToString) -> TlsError {
        TlsError::Unusable { origin: self.clone(), cause: cause.to_string() }
    }
}

/// Identifies one certificate in an error message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Which {
    subject: String,
    number: usize,
    count: usize,
    source: Source,
}

impl Which {
    /// Describes `all[index]`, where `all` holds the certificates of `source`.
    pub(super) fn new(source: &Source, all: &[CertificateDer<'_>], index: usize) -> Self {
        let subject = all.get(index).map_or_else(String::new, |certificate| {
            let parsed = parse_x509_certificate(certificate);
            parsed.map_or_else(|_| String::new(), |(_, parsed)| parsed.subject().to_string())
        });
        Self { subject, number: index + 1, count: all.len(), source: source.clone() }
    }
}

impl fmt::Display for Which {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the certificate ")?;
        if !self.subject.is_empty() {
            write!(f, "{} ", self.subject)?;
        }
        if self.count > 1 {
            write!(f, "({} of {}) ", self.number, self.count)?;
        }
        write!(f, "in {}", self.source)
    }
}

/// Explains what a file contains instead of the expected certificate or key, and how to fix it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Instead(&'static str);

impl fmt::Display for Instead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl Instead {
    /// Diagnoses a file that should hold certificates.
    pub(super) fn of_certificate(bytes: &[u8]) -> Self {
        let has = |label: &str| has_label(bytes, label);
        Self(match bytes {
            _ if has("PRIVATE KEY") => "it holds a private key: are the files swapped?",
            _ if has("CERTIFICATE REQUEST") => {
                "it holds a certificate request, which an authority has to sign first"
            }
            _ if has("PKCS7") => {
                "it is in PKCS #7; convert it with: openssl pkcs7 -print_certs -in FILE"
            }
            _ if has("CERTIFICATE") => {
                "its PEM label is not CERTIFICATE; convert it with: openssl x509 -in FILE"
            }
            _ if parse_x509_certificate(bytes).is_ok() => {
                "it is in DER; convert it with: openssl x509 -inform der -in FILE"
            }
            _ => Self::of_any(bytes).0,
        })
    }

    /// Diagnoses a file that should hold a private key.
    pub(super) fn of_key(bytes: &[u8]) -> Self {
        let has = |label: &str| has_label(bytes, label);
        let is_encrypted =
            has("ENCRYPTED PRIVATE KEY") || contains(bytes, "Proc-Type: 4,ENCRYPTED");
        Self(match bytes {
            _ if is_encrypted => {
                "it is encrypted with a password; remove that with: openssl pkey -in FILE"
            }
            _ if has("PRIVATE KEY") => {
                "the key is damaged, or is not a PKCS #8 key for RSA, P-256, P-384 or Ed25519"
            }
            _ if has("CERTIFICATE") => "it holds a certificate: are the files swapped?",
            _ if has("PUBLIC KEY") => "it holds the public key",
            _ => Self::of_any(bytes).0,
        })
    }

    fn of_any(bytes: &[u8]) -> Self {
        // DER-encoded certificates and keys begin with this byte.
        const SEQUENCE: u8 = 0x30;
        Self(match bytes {
            [] => "it is empty",
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => "it is in UTF-16; save it as UTF-8",
            [SEQUENCE, ..] if std::str::from_utf8(bytes).is_err() => {
                "it is in DER or PKCS #12; convert it with openssl pkey -inform der, or openssl pkcs12 -nodes"
            }
            _ => "it has no line that begins with -----BEGIN",
        })
    }
}

/// Whether a PEM file has a section whose label ends with `label`.
pub(super) fn has_label(bytes: &[u8], label: &str) -> bool {
    contains(bytes, &format!("{label}-----"))
}

fn contains(bytes: &[u8], text: &str) -> bool {
    memmem::find(bytes, text.as_bytes()).is_some()
}
