//! Messages within a message.

use std::marker::PhantomData;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::encoding::append;
use super::{Refusal, Versioned};

/// A nested message that is decoded on demand, so that deep nesting cannot overflow the receiver's stack.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent, bound = "")]
pub struct Packed<T> {
    bytes: Bytes,
    #[serde(skip)]
    kind: PhantomData<fn() -> T>,
}

/// The space allowed for a nested message's length prefix.
const LENGTH_BYTES: usize = 4;

impl<T> Packed<T> {
    /// The encoded size, including the length prefix.
    pub fn length(&self) -> usize {
        self.bytes.len() + LENGTH_BYTES
    }
}

impl<T: Serialize + DeserializeOwned + Versioned> Packed<T> {
    /// Encodes a message.
    pub fn of(message: &T) -> Self {
        let bytes = append(message, Vec::with_capacity(message.length()));
        Self { bytes: bytes.into(), kind: PhantomData }
    }

    /// Decodes the message.
    ///
    /// # Errors
    /// [`Refusal::Malformed`].
    pub fn open(&self) -> Result<T, Refusal> {
        postcard::from_bytes(&self.bytes).map_err(|_| Refusal::Malformed)
    }
}
