//! Keys: any bytes, most often a text.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use crate::Error;

/// Percent-encodes everything except the unreserved characters, which no proxy rewrites (RFC 3986, section 2.3).
pub(crate) const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const ENCODED_IN_PATHS: &AsciiSet = &ENCODED.remove(b'/');

const MOST_BYTES: usize = 2048;
const MOST_BYTES_OF_A_BUCKET: usize = 128;

/// A key: 1 to 2,048 bytes, most often a text. Calls take `&str`, `String`, `&[u8]` and `Vec<u8>` for it, too.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Vec<u8>);

impl Key {
    /// The key's bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the key as text, or `None` if it is not UTF-8.
    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        std::str::from_utf8(&self.0).ok()
    }

    /// Returns this key's path for [`Client::request`], encoded so that no proxy changes it. `call` is an endpoint such
    /// as `kv` or `explain`.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the key or the bucket name is invalid.
    ///
    /// [`Client::request`]: crate::Client::request
    pub fn path(&self, call: &str, bucket: &str) -> Result<String, Error> {
        check_bucket(bucket)?;
        self.check()?;
        // HTTP libraries and proxies normalize away empty, `.` and `..` path segments, so such keys are sent in base64.
        let is_shortened =
            self.0.split(|byte| *byte == b'/').any(|part| matches!(part, b"" | b"." | b".."));
        Ok(if is_shortened {
            format!("/v1/{call}64/{bucket}/{}", URL_SAFE_NO_PAD.encode(&self.0))
        } else {
            format!("/v1/{call}/{bucket}/{}", percent_encode(&self.0, ENCODED_IN_PATHS))
        })
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        if (1..=MOST_BYTES).contains(&self.0.len()) {
            return Ok(());
        }
        Err(Error::Invalid(format!("a key has 1 to {MOST_BYTES} bytes, not {}", self.0.len())))
    }
}

pub(crate) fn check_bucket(name: &str) -> Result<(), Error> {
    check_name("bucket", name)
}

/// Checks the name of a bucket or an index.
pub(crate) fn check_name(kind: &str, name: &str) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    let begins_well = name.bytes().next().is_some_and(|first| first.is_ascii_alphanumeric());
    if begins_well && name.len() <= MOST_BYTES_OF_A_BUCKET && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "{name:?} is not a valid {kind} name: use 1 to {MOST_BYTES_OF_A_BUCKET} of A-Z a-z 0-9 . _ - and begin \
         with a letter or digit"
    )))
}

/// Shows invalid UTF-8 as the replacement character.
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&String::from_utf8_lossy(&self.0))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.as_str() {
            Some(text) => write!(f, "{text:?}"),
            None => write!(f, "b\"{}\"", self.0.escape_ascii()),
        }
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl From<&str> for Key {
    fn from(text: &str) -> Self {
        Self(text.into())
    }
}

impl From<String> for Key {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

impl From<&String> for Key {
    fn from(text: &String) -> Self {
        text.as_str().into()
    }
}

impl From<&[u8]> for Key {
    fn from(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }
}

impl<const N: usize> From<&[u8; N]> for Key {
    fn from(bytes: &[u8; N]) -> Self {
        Self(bytes.into())
    }
}

impl From<Vec<u8>> for Key {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }
}

impl From<&Key> for Key {
    fn from(key: &Key) -> Self {
        key.clone()
    }
}

impl PartialEq<str> for Key {
    fn eq(&self, other: &str) -> bool {
        self.0 == other.as_bytes()
    }
}

impl PartialEq<&str> for Key {
    fn eq(&self, other: &&str) -> bool {
        self.0 == other.as_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_encoded_so_that_nothing_changes_them() {
        let path = |key: &[u8]| Key::from(key).path("kv", "b").unwrap();
        assert_eq!(path("a b/é".as_bytes()), "/v1/kv/b/a%20b/%C3%A9");
        assert_eq!(path(b"a/../b"), "/v1/kv64/b/YS8uLi9i");
        assert_eq!(path(b"\xff"), "/v1/kv/b/%FF");
    }

    #[test]
    fn invalid_keys_and_bucket_names_are_rejected() {
        for (key, bucket) in [("", "b"), ("k", ""), ("k", "-b"), ("k", "a/b"), ("k", "é")] {
            assert!(matches!(Key::from(key).path("kv", bucket), Err(Error::Invalid(_))));
        }
        assert!(Key::from(vec![b'k'; 2049]).path("kv", "b").is_err());
        assert!(Key::from("k").path("kv", &"b".repeat(129)).is_err());
    }
}
