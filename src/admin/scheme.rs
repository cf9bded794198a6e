//! Chooses between http and https for an address without a scheme.
//!
//! Beyond loopback, a token travels unencrypted only if the user has written `http://`.

use std::net::IpAddr;

use http::Uri;

/// The facts that decide the scheme.
#[derive(Clone, Copy, Debug)]
pub struct SchemeRule {
    /// The user has shown that the nodes use TLS, for example by naming a certificate authority.
    pub has_tls: bool,
    /// Requests carry a token.
    pub has_token: bool,
}

impl SchemeRule {
    /// Completes an address to a URL. A URL stays as it is.
    pub fn url(self, address: &str) -> String {
        if address.contains("://") {
            address.into()
        } else if self.has_tls || (self.has_token && !is_loopback(address)) {
            format!("https://{address}")
        } else {
            format!("http://{address}")
        }
    }

    /// Returns the rule for the addresses that a cluster advertises. `typed` has the addresses by which the user has named
    /// it, separated by commas. Their schemes hold for all its nodes.
    pub(crate) fn for_members(self, typed: &str) -> Self {
        let addresses = typed.split(',').map(str::trim).filter(|address| !address.is_empty());
        let urls: Vec<String> = addresses.map(|address| self.url(address)).collect();
        let allows_plain = typed.to_ascii_lowercase().contains("http://");
        Self { has_tls: self.has_tls || has_tls(&urls), has_token: self.has_token && !allows_plain }
    }
}

pub fn has_tls(urls: &[String]) -> bool {
    urls.iter().any(|url| url.to_ascii_lowercase().starts_with("https://"))
}

/// Whether a URL or `HOST:PORT` names the machine that uses it.
pub(crate) fn is_loopback(address: &str) -> bool {
    let Ok(uri) = address.trim_end_matches('/').parse::<Uri>() else { return false };
    let host = uri.host().unwrap_or_default();
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || ip.is_ok_and(|ip| ip.is_loopback())
}

/// Whether the text of an error shows that TLS has met a port without TLS.
pub fn has_met_plain_port(error: &str) -> bool {
    error.contains("received corrupt message")
}

/// The advice if [`has_met_plain_port`]. `flag` names the addresses.
pub fn plain_port_advice(flag: &str) -> String {
    format!(
        "does the node speak no TLS? Then name it as http://HOST:PORT in {flag}, and a token travels unencrypted"
    )
}

/// Adds [`plain_port_advice`] to an error that needs it.
pub fn advise_on_plain_port(error: anyhow::Error, flag: &str) -> anyhow::Error {
    let text = format!("{error:#}");
    let advice = plain_port_advice(flag);
    if has_met_plain_port(&text) { anyhow::anyhow!("{text}; {advice}") } else { error }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITH_TOKEN: SchemeRule = SchemeRule { has_tls: false, has_token: true };

    #[test]
    fn a_token_implies_https_beyond_loopback() {
        for local in ["localhost:7070", "127.0.0.2:7070/", "[::1]:7070", "[::1]", "LOCALHOST"] {
            assert_eq!(WITH_TOKEN.url(local), format!("http://{local}"));
        }
        for other in ["db-1:7070", "10.0.0.1:7070", "localhost.example:1", "localhost:1@db-1"] {
            assert_eq!(WITH_TOKEN.url(other), format!("https://{other}"));
            let anonymous = SchemeRule { has_token: false, ..WITH_TOKEN };
            assert_eq!(anonymous.url(other), format!("http://{other}"));
        }
        assert_eq!(WITH_TOKEN.url("http://db-1:7070"), "http://db-1:7070");
    }

    #[test]
    fn members_get_a_token_in_plain_only_if_http_is_written_out() {
        let member = |given: &str| WITH_TOKEN.for_members(given).url("db-2:7070");
        assert_eq!(member("http://db-1:7070"), "http://db-2:7070");
        assert_eq!(member("https://db-1:7070"), "https://db-2:7070");
        assert_eq!(member("http://127.0.0.1:7070"), "http://db-2:7070");
        assert_eq!(member("127.0.0.1:7070"), "https://db-2:7070");
        assert_eq!(member("http://127.0.0.1:7070,db-1:7070"), "https://db-2:7070");
    }
}
