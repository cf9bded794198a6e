//! The URL of a node.

use std::fmt;

use http::{HeaderValue, Uri};

use crate::Error;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) is_tls: bool,
    /// An IPv6 address has no brackets here.
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The prefix of all request paths, without a trailing slash.
    pub(crate) path: String,
    pub(crate) host_header: HeaderValue,
}

impl Address {
    /// Parses comma-separated URLs.
    pub(crate) fn parse_all(text: &str) -> Result<Vec<Self>, Error> {
        let texts = text.split(',').map(str::trim).filter(|text| !text.is_empty());
        let addresses: Vec<_> = texts.map(Self::parse).collect::<Result<_, _>>()?;
        if addresses.is_empty() {
            let why = "name at least one node, such as http://localhost:7070";
            return Err(Error::Invalid(why.into()));
        }
        Ok(addresses)
    }

    fn parse(text: &str) -> Result<Self, Error> {
        let wrong = || {
            let right =
                "write https://HOST:PORT, or http://HOST:PORT to send data and tokens unencrypted";
            Error::Invalid(format!("{text:?} is not a node's address: {right}"))
        };
        let uri: Uri = text.parse().map_err(|_| wrong())?;
        let is_tls = match uri.scheme_str() {
            Some("http") => false,
            Some("https") => true,
            _ => return Err(wrong()),
        };
        let authority = uri.authority().ok_or_else(wrong)?;
        if authority.as_str().contains('@') || uri.query().is_some() || text.contains('#') {
            return Err(Error::Invalid(
                "the address of a node has no user, query or fragment; a token goes to \
                 Builder::token"
                    .into(),
            ));
        }
        let host = authority.host();
        let port = match authority.as_str().strip_prefix(host) {
            Some("" | ":") if is_tls => 443,
            Some("" | ":") => 80,
            _ => authority.port_u16().filter(|port| *port > 0).ok_or_else(wrong)?,
        };
        Ok(Self {
            is_tls,
            host: host.trim_matches(['[', ']']).into(),
            port,
            path: uri.path().trim_end_matches('/').into(),
            host_header: HeaderValue::try_from(format!("{host}:{port}")).map_err(|_| wrong())?,
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_tls { "https" } else { "http" };
        let host = self.host_header.to_str().unwrap_or(&self.host);
        write!(f, "{scheme}://{host}{}", self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_urls_are_parsed() {
        let read = |text| Address::parse_all(text).map(|all| all[0].clone());
        assert_eq!(read("http://a:7070").unwrap().to_string(), "http://a:7070");
        assert_eq!(read("https://a/").unwrap().to_string(), "https://a:443");
        assert_eq!(read("http://[::1]:7070/db/").unwrap().to_string(), "http://[::1]:7070/db");
        assert_eq!(read("http://[::1]:7070").unwrap().host, "::1");
        assert_eq!(Address::parse_all("http://a, http://b,").unwrap().len(), 2);
        let wrong = ["", "localhost:7070", "ftp://a", "http://", "http://a:0", "http://a:70700"];
        for text in wrong.into_iter().chain(["http://u:p@a", "http://a?b", "http://a/#b"]) {
            assert!(matches!(read(text), Err(Error::Invalid(_))), "{text}");
        }
    }

    #[test]
    fn an_address_without_a_scheme_is_refused_with_both_remedies() {
        for text in ["db-1:7070", "10.0.0.1:7070", "//db-1:7070", "https://db-1:7070,db-2:7070"] {
            let error = Address::parse_all(text).unwrap_err().to_string();
            assert!(error.contains("write https://HOST:PORT, or http://HOST:PORT"), "{error}");
        }
    }
}
