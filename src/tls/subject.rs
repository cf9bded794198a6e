//! Reading what a certificate says of its owner.

use x509_parser::parse_x509_certificate;

use starling_types::Serial;

/// What a certificate is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A node of the cluster, towards other nodes.
    Node,
    /// A client.
    Client,
}

/// The owner of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    /// What it is for; `None` for neither, such as that of a web server.
    pub kind: Option<Kind>,
    /// Its common name, if it has exactly one.
    pub name: Option<String>,
    /// Its number.
    pub serial: Serial,
    /// When it begins to be valid, in seconds since 1970.
    pub not_before: i64,
    /// When it ceases to be valid, in seconds since 1970.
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
