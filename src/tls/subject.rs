//! Reads the owner's identity from a certificate.

use x509_parser::parse_x509_certificate;

use starling_types::Serial;

/// The role of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Identifies a node to its peers.
    Node,
    Client,
}

/// The owner of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    /// `None` for any other certificate, such as a web server's.
    pub kind: Option<Kind>,
    /// The common name, if there is exactly one.
    pub name: Option<String>,
    pub serial: Serial,
    /// The start of validity, in seconds since 1970.
    pub not_before: i64,
    /// The expiry, in seconds since 1970.
    pub not_after: i64,
}

impl Subject {
    /// Reads a certificate in DER; `None` if it can't be read.
    pub fn of(certificate: &[u8]) -> Option<Self> {
        let (_, certificate) = parse_x509_certificate(certificate).ok()?;
        let usages = certificate.extended_key_usage().ok()?;
        let (server, client) = usages
            .map_or((false, false), |usages| (usages.value.server_auth, usages.value.client_auth));
        let mut names = certificate.subject().iter_common_name();
        let name = names.next().filter(|_| names.next().is_none());
        let name = name.and_then(|name| name.as_str().ok()).map(str::to_owned);
        let validity = certificate.validity();
        Some(Self {
            kind: match (server, client) {
                (true, true) => Some(Kind::Node),
                (false, true) => Some(Kind::Client),
                _ => None,
            },
            name,
            serial: Serial::from_bytes(certificate.raw_serial()),
            not_before: validity.not_before.timestamp(),
            not_after: validity.not_after.timestamp(),
        })
    }
}
