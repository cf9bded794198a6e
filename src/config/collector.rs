//! Where traces are sent.

use std::str::FromStr;

use ::http::Uri;

/// OTLP's path for traces. It is used if the URL has no path.
const PATH: &str = "/v1/traces";

/// The URL of a collector that speaks OTLP over HTTP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectorUrl(String);

/// The text is not a valid collector URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CollectorUrlError;

impl CollectorUrl {
    /// The URL, with its path.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the URL ends in OTLP's path for traces, after any prefix.
    pub(super) fn is_for_traces(&self) -> bool {
        self.0.ends_with(PATH)
    }

    /// Whether the URL has the default port of OTLP over gRPC.
    pub(super) fn is_for_grpc(&self) -> bool {
        self.0.parse::<Uri>().is_ok_and(|uri| uri.port_u16() == Some(4317))
    }
}

impl FromStr for CollectorUrl {
    type Err = CollectorUrlError;

    fn from_str(text: &str) -> Result<Self, CollectorUrlError> {
        let uri: Uri = text.parse().map_err(|_| CollectorUrlError)?;
        let authority = uri.authority().ok_or(CollectorUrlError)?;
        // Passwords belong in OTEL_EXPORTER_OTLP_HEADERS, because settings are displayed.
        let has_user = authority.as_str().contains('@');
        let is_good = uri.scheme_str() == Some("http")
            && !authority.host().is_empty()
            && !has_user
            && uri.query().is_none();
        let path = if uri.path() == "/" { PATH } else { uri.path() };
        is_good.then(|| Self(format!("http://{authority}{path}"))).ok_or(CollectorUrlError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_without_a_path_gets_the_traces_path() {
        for (given, meant) in [
            ("http://127.0.0.1:4318", "http://127.0.0.1:4318/v1/traces"),
            ("http://collector:4318/", "http://collector:4318/v1/traces"),
            ("http://[::1]:4318", "http://[::1]:4318/v1/traces"),
            ("http://collector/otlp/v1/traces", "http://collector/otlp/v1/traces"),
        ] {
            assert_eq!(given.parse::<CollectorUrl>().expect("good").as_str(), meant);
        }
    }

    #[test]
    fn only_plain_http_urls_are_accepted() {
        for bad in [
            "",
            "127.0.0.1:4318",
            "localhost:4318",
            "https://collector:4318",
            "grpc://collector:4317",
            "http://",
            "http://:4318",
            "http://user:secret@collector:4318",
            "http://collector:4318/?key=1",
            "http://two words",
        ] {
            assert_eq!(bad.parse::<CollectorUrl>(), Err(CollectorUrlError), "{bad:?}");
        }
    }
}
