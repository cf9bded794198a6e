//! Value formats: encoding, decoding and the merging of siblings.

use std::borrow::Borrow;
use std::marker::PhantomData;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::encoding::unpacked;
use crate::exact::to_json;
use crate::rounding::{refuse_narrowed, refuse_rounded};
use crate::{Entry, Error, Version};

pub(crate) const JSON: &str = "application/json";

/// Converts values to bytes and back. Rejects values that would not round-trip.
///
/// [`Json`], [`Text`] and [`Bytes`] are built in. For another format, implement this trait and open the bucket with
/// [`Client::bucket`](crate::Client::bucket).
pub trait Format: Send + Sync + 'static {
    /// The type that reads return.
    type Value: Borrow<Self::Given> + Send + 'static;
    /// The borrowed type that writes take, such as `str` for `String`.
    type Given: ?Sized;

    /// The content type that is stored with each value.
    const CONTENT_TYPE: &'static str;

    /// Whether [`Format::decode`] gets compressed values as they are stored. Otherwise gzip is unpacked first.
    const TAKES_COMPRESSED: bool = false;

    /// Encodes a value.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a value that would not come back exactly.
    fn encode(value: &Self::Given) -> Result<Vec<u8>, Error>;

    /// Decodes a value.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the bytes are not in this format.
    fn decode(data: &[u8]) -> Result<Self::Value, Error>;
}

/// Values as JSON.
#[derive(Debug)]
pub struct Json<T>(PhantomData<fn() -> T>);

impl<T: Serialize + DeserializeOwned + Send + 'static> Format for Json<T> {
    type Value = T;
    type Given = T;

    const CONTENT_TYPE: &'static str = JSON;

    fn encode(value: &T) -> Result<Vec<u8>, Error> {
        to_json(value)
    }

    fn decode(data: &[u8]) -> Result<T, Error> {
        let value = serde_json::from_slice(data).map_err(|e| Error::Invalid(e.to_string()))?;
        refuse_rounded(data, || to_json(&value))?;
        Ok(value)
    }
}

/// Values as UTF-8 text.
#[derive(Debug)]
pub struct Text(());

impl Format for Text {
    type Value = String;
    type Given = str;

    const CONTENT_TYPE: &'static str = "text/plain; charset=utf-8";

    fn encode(value: &str) -> Result<Vec<u8>, Error> {
        Ok(value.into())
    }

    fn decode(data: &[u8]) -> Result<String, Error> {
        String::from_utf8(data.into()).map_err(|_| Error::Invalid("it is not UTF-8".into()))
    }
}

/// Values as raw bytes.
#[derive(Debug)]
pub struct Bytes(());

impl Format for Bytes {
    type Value = Vec<u8>;
    type Given = [u8];

    const CONTENT_TYPE: &'static str = "application/octet-stream";
    const TAKES_COMPRESSED: bool = true;

    fn encode(value: &[u8]) -> Result<Vec<u8>, Error> {
        Ok(value.into())
    }

    fn decode(data: &[u8]) -> Result<Vec<u8>, Error> {
        Ok(data.into())
    }
}

/// Merges two siblings.
pub(crate) type Merge<V> = Arc<dyn Fn(V, V) -> V + Send + Sync>;

/// A bucket's merge function and default value.
pub(crate) struct Values<F: Format> {
    pub(crate) merge: Option<Merge<F::Value>>,
    /// The encoded value of a missing key.
    pub(crate) default: Option<Result<Vec<u8>, Error>>,
}

impl<F: Format> Values<F> {
    /// Decodes an entry's value. Merges siblings, and uses the default for a missing key.
    pub(crate) fn read(&self, entry: Entry) -> Result<Entry<Option<F::Value>>, Error> {
        if !entry.exists {
            let default = self.default.clone().transpose()?;
            let value = default.map(|data| F::decode(&data)).transpose()?;
            return Ok(entry.with(value));
        }
        if self.merge.is_none() && entry.live().count() > 1 {
            return Err(Error::Siblings(Box::new(entry)));
        }
        let values = Self::siblings(&entry)?;
        let merged = values.into_iter().reduce(|one, other| match &self.merge {
            Some(merge) => merge(one, other),
            None => one,
        });
        Ok(entry.with(merged))
    }

    /// Decodes all concurrent values.
    pub(crate) fn siblings<V>(entry: &Entry<V>) -> Result<Vec<F::Value>, Error> {
        let values = entry.live().map(|version| decode::<F>(version));
        values.collect::<Result<_, _>>().map_err(|error| {
            let why = format!("the value of {:?} can't be read in this bucket: {error}", entry.key);
            Error::Invalid(why)
        })
    }
}

fn decode<F: Format>(version: &Version) -> Result<F::Value, Error> {
    if F::TAKES_COMPRESSED {
        return F::decode(version.value.as_deref().unwrap_or_default());
    }
    F::decode(&unpacked(version)?)
}

/// Fails if the values of an entry can't be written back with the numbers that they have.
pub(crate) fn check_rewrite<F: Format, V>(entry: &Entry<V>) -> Result<(), Error> {
    if F::CONTENT_TYPE != JSON || F::TAKES_COMPRESSED {
        return Ok(());
    }
    for version in entry.live() {
        let data = unpacked(version)?;
        refuse_narrowed(&data, || F::encode(F::decode(&data)?.borrow()))?;
    }
    Ok(())
}

impl<F: Format> Clone for Values<F> {
    fn clone(&self) -> Self {
        Self { merge: self.merge.clone(), default: self.default.clone() }
    }
}

impl<F: Format> Default for Values<F> {
    fn default() -> Self {
        Self { merge: None, default: None }
    }
}
