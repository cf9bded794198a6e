//! A JSON body that base64-encodes large values lazily, while it is being sent. Encoding them in advance would keep a
//! second, larger copy of each in memory.

use base64::Engine as _;
use bytes::Bytes;
use serde::Serialize;

use super::answer::{Payload, Piece};
use starling_types::text::BASE64;

/// Values up to this size are encoded immediately, because deferring them would cost more than it saves.
const ENCODED_AT_ONCE: usize = 8 << 10;

#[derive(Debug, Default)]
pub(crate) struct LateJson {
    pieces: Vec<Piece>,
    /// The text after the last piece.
    text: Vec<u8>,
    /// The length of the pieces as they are sent.
    pieces_bytes: usize,
}

impl LateJson {
    pub(crate) fn with_room(bytes: usize) -> Self {
        Self { text: Vec::with_capacity(bytes), ..Self::default() }
    }

    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.text.reserve(bytes);
    }

    /// Appends a text as it is.
    pub(crate) fn put_text(&mut self, text: &str) {
        self.text.extend_from_slice(text.as_bytes());
    }

    /// Appends a value's JSON.
    pub(crate) fn put(&mut self, value: &impl Serialize) {
        serde_json::to_writer(&mut self.text, value).expect("it has string keys only");
    }

    /// Appends `object` with `value`, base64-encoded, as its last field. In `object`, that field has to be an empty string.
    pub(crate) fn put_with_value(&mut self, object: &impl Serialize, value: &Bytes) {
        const END: &[u8] = b"\"}";
        self.put(object);
        self.cut(END);
        if value.len() <= ENCODED_AT_ONCE {
            let start = self.text.len();
            self.text.resize(start + encoded_bytes(value.len()), 0);
            let encoded = BASE64.encode_slice(value, &mut self.text[start..]);
            encoded.expect("there is room for all of it");
        } else {
            self.pieces_bytes += self.text.len() + encoded_bytes(value.len());
            self.pieces.push(Piece::Plain(std::mem::take(&mut self.text).into()));
            self.pieces.push(Piece::Base64(value.clone()));
        }
        self.text.extend_from_slice(END);
    }

    /// Appends `object` with `list` as its last field. In `object`, that field has to be an empty list.
    pub(crate) fn put_with_list<T>(
        &mut self,
        object: &impl Serialize,
        list: impl IntoIterator<Item = T>,
        mut put: impl FnMut(&mut Self, T),
    ) {
        const END: &[u8] = b"]}";
        self.put(object);
        self.cut(END);
        for (index, element) in list.into_iter().enumerate() {
            if index > 0 {
                self.text.push(b',');
            }
            put(self, element);
        }
        self.text.extend_from_slice(END);
    }

    /// Removes the suffix `end`.
    fn cut(&mut self, end: &[u8]) {
        assert!(self.text.ends_with(end), "the last field is an empty one");
        self.text.truncate(self.text.len() - end.len());
    }

    /// The length of the encoded body.
    pub(crate) fn len(&self) -> usize {
        self.pieces_bytes + self.text.len()
    }

    pub(crate) fn append(&mut self, other: Self) {
        if other.pieces.is_empty() && other.text.len() <= ENCODED_AT_ONCE {
            self.text.extend_from_slice(&other.text);
            return;
        }
        self.pieces_bytes += self.text.len() + other.pieces_bytes;
        self.pieces.push(Piece::Plain(std::mem::replace(&mut self.text, other.text).into()));
        self.pieces.extend(other.pieces);
    }

    pub(crate) fn into_payload(mut self) -> Payload {
        self.pieces.push(Piece::Plain(self.text.into()));
        Payload::pieces(self.pieces)
    }
}

/// The length of `bytes` bytes in base64.
pub(crate) fn encoded_bytes(bytes: usize) -> usize {
    bytes.div_ceil(3) * 4
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn deferred_encoding_equals_immediate_encoding() {
        let sizes = [0, 1, ENCODED_AT_ONCE, ENCODED_AT_ONCE + 1, 5 * ENCODED_AT_ONCE, 2];
        let value = |size| Bytes::from(vec![7; size]);
        let mut inner = LateJson::default();
        inner.put_with_list(&json!({"list": []}), sizes, |json, size| {
            json.put_with_value(&json!({"size": size, "value": ""}), &value(size));
        });
        let mut json = LateJson::default();
        json.put_text("[1,");
        json.append(inner);
        json.put_text("]");
        let list = sizes.map(|size| json!({"size": size, "value": STANDARD.encode(value(size))}));
        let whole = json!([1, {"list": list}]);
        let len = json.len();
        let mut sent = Vec::new();
        json.into_payload().append_to(&mut sent);
        assert_eq!(serde_json::from_slice::<Value>(&sent).expect("it is JSON"), whole);
        assert_eq!(sent.len(), len);
    }
}
