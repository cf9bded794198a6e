//! `Idempotency-Key`: identifies a write, so that a retry has no second effect.

use http::{HeaderMap, Method};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use crate::message::error::{Code, Failure};
use crate::message::headers::{self, IDEMPOTENCY_KEY};
use starling_protocol::causality::{Content, Intent};
use starling_protocol::document::Sender;
use starling_types::Lifespan;

const MAX_CHARS: usize = 255;

/// Hashes the idempotency key and the request; `None` without the header.
///
/// # Errors
/// `invalid-request` unless the key is one line of 1 to 255 visible characters.
pub(super) fn intent(
    headers: &HeaderMap,
    method: &Method,
    content: &Content,
    lifespan: Lifespan,
) -> Result<Option<Intent>, Failure> {
    let key = key_in(headers)?;
    key.map(|key| named("Idempotency-Key", key, method, content, lifespan)).transpose()
}

/// Hashes an atomic batch's `Idempotency-Key` and the `parts` of its body; `None` without the header. The token's key
/// prefix is mixed in, so that tenants who choose the same idempotency key don't collide.
///
/// # Errors
/// `invalid-request`, as for [`intent`].
pub(crate) fn intent_of_batch(
    headers: &HeaderMap,
    prefix: Option<&str>,
    parts: &[&[u8]],
) -> Result<Option<Intent>, Failure> {
    let of = |key| {
        let mut request = Xxh3::new();
        parts.iter().for_each(|part| request.update(part));
        let key = hashed("Idempotency-Key", key)?;
        let key = prefix
            .map_or(key, |prefix| xxh3_128(&[&key.to_be_bytes(), prefix.as_bytes()].concat()));
        Ok(Intent { key, request: request.digest() })
    };
    key_in(headers)?.map(of).transpose()
}

fn key_in(headers: &HeaderMap) -> Result<Option<&[u8]>, Failure> {
    if !headers::has(headers, &IDEMPOTENCY_KEY) {
        return Ok(None);
    }
    let mut lines = headers.get_all(&IDEMPOTENCY_KEY).iter();
    match (lines.next(), lines.next()) {
        (key, None) => Ok(key.map(|key| key.as_bytes())),
        _ => Err(unusable("Idempotency-Key")),
    }
}

fn hashed(name: &str, key: &[u8]) -> Result<u128, Failure> {
    let is_usable = (1..=MAX_CHARS).contains(&key.len()) && key.iter().all(u8::is_ascii_graphic);
    is_usable.then(|| xxh3_128(key)).ok_or_else(|| unusable(name))
}

/// Like `intent`, but takes the idempotency key directly. `name` is the header or JSON field that the key came from,
/// for error messages.
///
/// # Errors
/// `invalid-request`, as for [`intent`].
pub(crate) fn named(
    name: &str,
    key: &[u8],
    method: &Method,
    content: &Content,
    lifespan: Lifespan,
) -> Result<Intent, Failure> {
    let mut request = Xxh3::new();
    request.update(method.as_str().as_bytes());
    request.update(&content.checksum().to_be_bytes());
    request.update(lifespan.to_string().as_bytes());
    Ok(Intent { key: hashed(name, key)?, request: request.digest() })
}

/// Hashes the sender name that a client gave. `field` is the header or JSON field that it came from, for error
/// messages.
///
/// # Errors
/// `invalid-request`, as for [`intent`].
pub(crate) fn sender(field: &str, name: Option<&str>) -> Result<Option<Sender>, Failure> {
    name.map(|name| hashed(field, name.as_bytes()).map(|hash| Sender(hash as u64))).transpose()
}

fn unusable(name: &str) -> Failure {
    let detail =
        format!("{name} is 1 to 255 visible ASCII characters, such as a UUID, and comes once");
    Failure::new(Code::InvalidRequest, detail)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;
    use starling_protocol::causality::Value;

    fn of(key: &[u8], method: &Method, body: &'static str) -> Option<Intent> {
        let value = HeaderValue::from_bytes(key).expect("a header");
        let headers = [(IDEMPOTENCY_KEY.clone(), value)].into_iter().collect();
        let content = Content::Value(Value { body: body.into(), ..Value::default() });
        intent(&headers, method, &content, Lifespan::default()).ok().flatten()
    }

    #[test]
    fn another_ttl_is_another_request() {
        let headers =
            [(IDEMPOTENCY_KEY.clone(), HeaderValue::from_static("a"))].into_iter().collect();
        let request = |ttl: &str| {
            let lifespan = ttl.parse().unwrap_or_default();
            let intent = intent(&headers, &Method::PUT, &Content::Tombstone, lifespan);
            intent.expect("usable").expect("a key").request
        };
        let all = ["", "none", "keep", "60s", "1m"].map(request);
        assert_eq!(std::collections::BTreeSet::from(all).len(), all.len());
    }

    #[test]
    fn keys_and_requests_are_told_apart() {
        let first = of(b"a", &Method::PUT, "1").expect("usable");
        assert_eq!(of(b"a", &Method::PUT, "1"), Some(first));
        let other = of(b"a", &Method::PUT, "2").expect("usable");
        assert!(other.key == first.key && other.request != first.request);
        assert_ne!(of(b"a", &Method::DELETE, "1"), Some(first));
        assert_ne!(of(b"b", &Method::PUT, "1").map(|intent| intent.key), Some(first.key));
    }

    #[test]
    fn only_visible_characters_make_a_key() {
        assert!(of(&[b'x'; 255], &Method::PUT, "").is_some());
        for bad in [&b""[..], b"a b", b"\xc3\xa4", &[b'x'; 256]] {
            assert_eq!(of(bad, &Method::PUT, ""), None, "{bad:?}");
        }
    }
}
