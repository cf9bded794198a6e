//! Finds headers in the raw bytes of a request that is rejected before parsing.

use http::{HeaderName, HeaderValue};

/// The headers are incomplete, so the wanted one may still follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unfinished;

/// Finds a header in the raw bytes; `None` if the request does not have it.
///
/// # Errors
/// [`Unfinished`].
pub(crate) fn header(came: &[u8], name: &HeaderName) -> Result<Option<HeaderValue>, Unfinished> {
    for line in came.split_inclusive(|b| *b == b'\n').skip(1) {
        // The last line may be cut.
        let line = line.strip_suffix(b"\n").ok_or(Unfinished)?.trim_ascii_end();
        if line.is_empty() {
            return Ok(None);
        }
        let colon = line.iter().position(|b| *b == b':').unwrap_or(line.len());
        if line[..colon].eq_ignore_ascii_case(name.as_str().as_bytes()) {
            let value = line.get(colon + 1..).unwrap_or_default().trim_ascii();
            return Ok(HeaderValue::from_bytes(value).ok());
        }
    }
    Err(Unfinished)
}
