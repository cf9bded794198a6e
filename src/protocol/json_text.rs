//! Reads JSON as programs write it: Windows tools put a byte order mark first, and JavaScript leaves half of a surrogate
//! pair when it truncates a string.

use std::fmt;

use serde::de::{DeserializeSeed, Visitor};

/// Removes the byte order mark from the start of a text.
pub fn without_byte_order_mark(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}

/// The bytes of a JSON string. They are UTF-8, except for halves of surrogate pairs.
pub(crate) fn string_bytes(json: &str) -> Option<Vec<u8>> {
    WithBytes(<[u8]>::to_vec).deserialize(&mut serde_json::Deserializer::from_str(json)).ok()
}

/// Hands the bytes of a string to a function.
pub(crate) struct WithBytes<F>(pub F);

impl<'j, T, F: FnOnce(&[u8]) -> T> DeserializeSeed<'j> for WithBytes<F> {
    type Value = T;

    fn deserialize<D: serde::Deserializer<'j>>(self, from: D) -> Result<T, D::Error> {
        from.deserialize_bytes(self)
    }
}

impl<T, F: FnOnce(&[u8]) -> T> Visitor<'_> for WithBytes<F> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<T, E> {
        Ok(self.0(bytes))
    }
}
