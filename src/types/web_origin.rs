//! The origin of a web page.

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

/// Default ports, which browsers omit.
const OWN_PORTS: [(&str, u16); 2] = [("http", 80), ("https", 443)];

/// The text is not a valid origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an origin is scheme://host or scheme://host:port, without a path")]
pub struct WebOriginError;

/// `scheme://host[:port]`, as browsers write it in the `Origin` header (RFC 6454, section 6.2): in lower case, and
/// without a default port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WebOrigin {
    text: String,
    /// The host's offset in `text`.
    host_at: usize,
    host_end: usize,
}

impl WebOrigin {
    /// Parses and normalizes an origin. Accepts upper case, a default port and a trailing slash.
    ///
    /// # Errors
    /// [`WebOriginError`] for anything else, such as `null`, `*`, or a URL with a path or a user.
    pub fn new(text: &str) -> Result<Self, WebOriginError> {
        let (scheme, rest) = text.split_once("://").ok_or(WebOriginError)?;
        let (host, port) = host_and_port(rest.trim_suffix('/'))?;
        if !is_scheme(scheme) || !is_host(host) {
            return Err(WebOriginError);
        }
        let mut text = format!("{scheme}://{host}").to_ascii_lowercase();
        let own_port = OWN_PORTS.iter().find(|(of, _)| scheme.eq_ignore_ascii_case(of));
        if let Some(port) = port.filter(|port| own_port.is_none_or(|(_, own)| own != port)) {
            text = format!("{text}:{port}");
        }
        let host_at = scheme.len() + "://".len();
        Ok(Self { text, host_at, host_end: host_at + host.len() })
    }

    /// The text, as browsers write it.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The host name or IP address. An IPv6 address includes its brackets.
    pub fn host(&self) -> &str {
        &self.text[self.host_at..self.host_end]
    }

    /// Whether the header `Host: <host>` matches this origin, assuming the same scheme.
    pub fn is_at(&self, host: &str) -> bool {
        let scheme = &self.text[..self.host_at];
        Self::new(&format!("{scheme}{host}")).is_ok_and(|other| other == *self)
    }
}

impl fmt::Display for WebOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl FromStr for WebOrigin {
    type Err = WebOriginError;

    fn from_str(text: &str) -> Result<Self, WebOriginError> {
        Self::new(text)
    }
}

/// Splits `host[:port]`.
fn host_and_port(text: &str) -> Result<(&str, Option<u16>), WebOriginError> {
    // An IPv6 address has colons of its own.
    let host_end = text.find(']').map_or(0, |bracket| bracket + 1);
    let Some(colon) = text[host_end..].find(':') else { return Ok((text, None)) };
    let host = &text[..host_end + colon];
    let port = &text[host_end + colon + 1..];
    let is_plain = port.bytes().all(|b| b.is_ascii_digit());
    let port = port.parse().ok().filter(|port| is_plain && *port != 0).ok_or(WebOriginError)?;
    Ok((host, Some(port)))
}

fn is_scheme(scheme: &str) -> bool {
    let tail = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'+' | b'-' | b'.');
    scheme.starts_with(|c: char| c.is_ascii_alphabetic()) && scheme.bytes().all(tail)
}

fn is_host(host: &str) -> bool {
    if let Some(inner) = host.strip_prefix('[') {
        let inner = inner.strip_suffix(']');
        return inner.is_some_and(|text| text.parse::<Ipv6Addr>().is_ok());
    }
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
    !host.is_empty() && host.bytes().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_read_as_browsers_write_it() {
        for (given, meant) in [
            ("https://shop.example", "https://shop.example"),
            ("HTTPS://Shop.Example/", "https://shop.example"),
            ("https://shop.example:443", "https://shop.example"),
            ("http://shop.example:443", "http://shop.example:443"),
            ("http://localhost:3000", "http://localhost:3000"),
            ("http://[::1]:3000", "http://[::1]:3000"),
            ("http://[::1]", "http://[::1]"),
            ("capacitor://localhost", "capacitor://localhost"),
            ("moz-extension://0aF-9", "moz-extension://0af-9"),
        ] {
            assert_eq!(given.parse::<WebOrigin>().expect(given).as_str(), meant);
        }
    }

    #[test]
    fn invalid_origins_are_rejected() {
        for bad in [
            "",
            "null",
            "*",
            "shop.example",
            "localhost:3000",
            "https://",
            "https:///",
            "https://*.shop.example",
            "https://shop.example/cart",
            "https://shop.example//",
            "https://shop.example?a",
            "https://shop.example#a",
            "https://ada@shop.example",
            "https://shop.example:",
            "https://shop.example:0",
            "https://shop.example:+1",
            "https://shop.example:65536",
            "https://shop.example:1:2",
            "https://[::1",
            "https://[::1]x",
            "https://[shop]",
            "https://a https://b",
            "https://a,https://b",
            "3://a",
            "://a",
        ] {
            assert_eq!(bad.parse::<WebOrigin>(), Err(WebOriginError), "{bad:?}");
        }
    }

    #[test]
    fn a_host_is_compared_with_its_port() {
        for (origin, host, is_at) in [
            ("http://localhost:7070", "localhost:7070", true),
            ("http://localhost:7070", "LOCALHOST:7070", true),
            ("http://localhost:7070", "localhost:7080", false),
            ("http://localhost:7070", "localhost", false),
            ("http://localhost", "localhost:80", true),
            ("https://localhost", "localhost", true),
            ("https://localhost", "localhost:80", false),
            ("http://[::1]:7070", "[::1]:7070", true),
            ("http://localhost", "", false),
        ] {
            let origin = WebOrigin::new(origin).expect("valid");
            assert_eq!(origin.is_at(host), is_at, "{origin} at {host}");
        }
    }

    #[test]
    fn the_host_has_no_port() {
        for (origin, host) in [
            ("http://127.0.0.1:7070", "127.0.0.1"),
            ("https://[fe80::1]", "[fe80::1]"),
            ("http://localhost", "localhost"),
        ] {
            let origin = WebOrigin::new(origin).expect("valid");
            assert_eq!(origin.host(), host);
        }
    }
}
