//! Keys: any bytes, 1 to 2,048 of them.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::names::Bucket;

use crate::printable::is_unprintable;

/// The longest key, in bytes.
pub const MAX_KEY_BYTES: usize = 2_048;

/// A key within its bucket: 1 to [`MAX_KEY_BYTES`] bytes, any bytes at all, never normalised.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "Bytes", into = "Bytes")]
pub struct Key(Bytes);

/// The bytes are not a valid [`Key`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// No bytes at all.
    #[error("the key is empty; name one after the bucket, as in /v1/kv/my-bucket/my-key")]
    Empty,
    /// More than [`MAX_KEY_BYTES`].
    #[error("the key has {0} bytes; at most {MAX_KEY_BYTES} are allowed")]
    TooLong(usize),
}

impl Key {
    /// The memory that a key takes in a page of a response: its bytes, its JSON, and its context and ETag.
    pub fn memory_bytes(&self) -> usize {
        const BESIDE_THE_KEY: usize = 512;
        // JSON writes a control character as six bytes, and a quote as two.
        let bytes = |byte: &u8| if *byte < b' ' { 7 } else { 3 };
        BESIDE_THE_KEY + self.as_bytes().iter().map(bytes).sum::<usize>()
    }

    /// Validates a key.
    ///
    /// # Errors
    /// [`KeyError`] if the key is empty or longer than [`MAX_KEY_BYTES`].
    pub fn new(bytes: impl Into<Bytes>) -> Result<Self, KeyError> {
        let bytes = bytes.into();
        match bytes.len() {
            0 => Err(KeyError::Empty),
            n if n > MAX_KEY_BYTES => Err(KeyError::TooLong(n)),
            _ => Ok(Self(bytes)),
        }
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl TryFrom<Bytes> for Key {
    type Error = KeyError;

    fn try_from(bytes: Bytes) -> Result<Self, KeyError> {
        Self::new(bytes)
    }
}

impl From<Key> for Bytes {
    fn from(key: Key) -> Self {
        key.0
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0.escape_ascii())
    }
}

/// Prints a key as one word that is also safe in a JSON string. Spaces, unprintable characters, quotes, backslashes, `%`
/// and invalid UTF-8 are percent-encoded, as in a URL.
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_special =
            |c: char| is_unprintable(c) || c.is_whitespace() || matches!(c, '%' | '"' | '\\');
        for chunk in self.0.utf8_chunks() {
            let mut rest = chunk.valid();
            while let Some((at, special)) = rest.match_indices(is_special).next() {
                f.write_str(&rest[..at])?;
                special.bytes().try_for_each(|byte| write!(f, "%{byte:02X}"))?;
                rest = &rest[at + special.len()..];
            }
            f.write_str(rest)?;
            chunk.invalid().iter().try_for_each(|byte| write!(f, "%{byte:02X}"))?;
        }
        Ok(())
    }
}

/// The full name of a value: its bucket and its key there.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyPath {
    pub bucket: Bucket,
    pub key: Key,
}

impl KeyPath {
    /// An unambiguous encoding: the bucket, a zero byte (which no bucket name contains), the key. It determines the
    /// ring token and the storage order.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.parts().concat()
    }

    /// The pieces of [`KeyPath::to_bytes`].
    pub fn parts(&self) -> [&[u8]; 3] {
        [self.bucket.as_str().as_bytes(), &[0], self.key.as_bytes()]
    }

    /// The inverse of [`KeyPath::to_bytes`]. `None` for invalid bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let zero = bytes.iter().position(|b| *b == 0)?;
        let bucket = Bucket::new(std::str::from_utf8(&bytes[..zero]).ok()?).ok()?;
        let key = Key::new(Bytes::copy_from_slice(&bytes[zero + 1..])).ok()?;
        Some(Self { bucket, key })
    }
}

impl fmt::Debug for KeyPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:?}", self.bucket, self.key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_any_bytes_up_to_the_limit() {
        assert_eq!(Key::new(Bytes::new()), Err(KeyError::Empty));
        assert!(Key::new(vec![0; MAX_KEY_BYTES]).is_ok());
        assert_eq!(Key::new(vec![0; MAX_KEY_BYTES + 1]), Err(KeyError::TooLong(MAX_KEY_BYTES + 1)));
    }

    #[test]
    fn a_key_is_shown_as_one_word() {
        let shown = |bytes: &[u8]| Key::new(bytes.to_vec()).expect("valid").to_string();
        assert_eq!(shown("users/zoë".as_bytes()), "users/zoë");
        assert_eq!(shown(b"a b\n\"\\%\xffz"), "a%20b%0A%22%5C%25%FFz");
    }

    #[test]
    fn a_path_with_zero_bytes_in_its_key_round_trips() {
        let path = KeyPath {
            bucket: Bucket::new("b").expect("valid"),
            key: Key::new(vec![0, b'/', 0xff, 0]).expect("valid"),
        };
        assert_eq!(KeyPath::from_bytes(&path.to_bytes()), Some(path));
        assert_eq!(KeyPath::from_bytes(b"no-zero"), None);
        assert_eq!(KeyPath::from_bytes(b"b\0"), None);
    }
}
