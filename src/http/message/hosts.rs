//! The names under which a node serves clients without a token.
//!
//! A website can point its own name at a node (DNS rebinding). The browser then lets the site's pages read the node's
//! responses, and only the `Host` header tells such a request apart. So that header has to have a name that no
//! stranger can control.

use std::net::Ipv4Addr;

use http::HeaderMap;
use http::header::HOST;

use super::error::{Code, Failure};

/// Domains that are reserved for private use, so nobody can register a name below them.
const PRIVATE_DOMAINS: [&str; 4] = [".localhost", ".local", ".internal", ".home.arpa"];

/// The node's own names, and those of `allowed_hosts`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hosts(Vec<String>);

impl Hosts {
    pub(crate) fn new<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        Self(names.into_iter().map(|name| name.trim_suffix('.').to_owned()).collect())
    }

    /// Whether a host is an IP address, or a name that no stranger can point at this node.
    pub(crate) fn trusts(&self, host: &str) -> bool {
        let name = host.trim_suffix('.');
        let is_below = |domain: &&str| {
            let end = name.len().checked_sub(domain.len()).and_then(|start| name.get(start..));
            end.is_some_and(|end| end.eq_ignore_ascii_case(domain))
        };
        !name.contains('.')
            || name.starts_with('[')
            || name.parse::<Ipv4Addr>().is_ok()
            || PRIVATE_DOMAINS.iter().any(is_below)
            || self.0.iter().any(|known| known.eq_ignore_ascii_case(name))
    }

    /// Rejects a request for a foreign name. Browsers always send `Host`.
    ///
    /// # Errors
    /// `foreign-host`.
    pub(crate) fn check(&self, headers: &HeaderMap) -> Result<(), Failure> {
        let Some(header) = headers.get(HOST) else { return Ok(()) };
        let header = String::from_utf8_lossy(header.as_bytes());
        let host = header.rsplit_once(':').map_or(&*header, |(host, _port)| host);
        if self.trusts(host) {
            return Ok(());
        }
        let detail = format!(
            "this node needs no token, so it serves only its own names, and {host} is none of them. If that name is \
             yours, add it to STARLING_ALLOWED_HOSTS (allowed_hosts) on all nodes, or send a token"
        );
        Err(Failure::new(Code::ForeignHost, detail))
    }
}
