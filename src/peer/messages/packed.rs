//! Messages within a message.

use std::marker::PhantomData;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::encoding::append;
use super::{Refusal, Versioned};

/// A message that is decoded only when it is opened. So no message can hold others to any depth, which would take a
/// receiver's whole stack.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent, bound = "")]
pub struct Packed<T> {
    bytes: Bytes,
    #[serde(skip)]
    kind: PhantomData<fn() -> T>,
}

/// What an encoded message takes within another one, beside its own bytes.
const LENGTH_BYTES: usize = 4;

impl<T> Packed<T> {
    /// How long it is.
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

    /// Decodes it.
    ///
    /// # Errors
    /// [`Refusal::Malformed`].
    pub fn open(&self) -> Result<T, Refusal> {
        postcard::from_bytes(&self.bytes).map_err(|_| Refusal::Malformed)
    }
}
