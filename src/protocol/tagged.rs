//! Optional fields, identified by number. A reader ignores unknown fields, and writes them back unchanged.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Encoded field values, by field number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Tagged(BTreeMap<u32, Bytes>);

impl Tagged {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A field's value. `None` if the field is absent or does not decode as `T`.
    pub fn get<T: DeserializeOwned>(&self, number: u32) -> Option<T> {
        postcard::from_bytes(self.0.get(&number)?).ok()
    }

    pub fn set<T: Serialize>(&mut self, number: u32, value: &T) {
        let bytes = postcard::to_vec(value).expect("plain data always encodes");
        self.0.insert(number, bytes.into());
    }

    /// All fields with their encoded values.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, &Bytes)> {
        self.0.iter().map(|(number, encoded)| (*number, encoded))
    }

    /// A field's encoded value; empty if the field is absent.
    pub(crate) fn encoded(&self, number: u32) -> &[u8] {
        self.0.get(&number).map_or(&[], |encoded| encoded)
    }

    pub(crate) fn set_encoded(&mut self, number: u32, encoded: Bytes) {
        self.0.insert(number, encoded);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_fields_are_written_as_they_were() {
        let mut tagged = Tagged::default();
        tagged.set(7, &"later");
        tagged.set(1, &300_u64);
        let bytes = postcard::to_vec(&tagged).expect("encodes");
        let read: Tagged = postcard::from_bytes(&bytes).expect("decodes");
        assert_eq!(read.get::<u64>(1), Some(300));
        assert_eq!(read.get::<u64>(2), None);
        assert_eq!(postcard::to_vec(&read).expect("encodes"), bytes);
    }
}
