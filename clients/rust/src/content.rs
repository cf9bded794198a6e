//! A value that is to be stored, with its content type and metadata.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use http::{HeaderName, HeaderValue};

use crate::encoding::kept_encoding;
use crate::values::{JSON, check_rewrite};
use crate::{Entry, Error, Format, Version};

/// Begins the name of each header that holds metadata.
pub(crate) const META_PREFIX: &str = "starling-meta-";

/// A value that is to be stored.
#[derive(Clone, Debug)]
pub(crate) struct Content {
    pub(crate) data: Bytes,
    pub(crate) content_type: Cow<'static, str>,
    pub(crate) encoding: Option<String>,
    /// Whether a batch can send the value in its `json` field instead of as base64. That field implies the JSON content
    /// type.
    pub(crate) is_json: bool,
    pub(crate) meta: BTreeMap<String, String>,
}

impl Content {
    /// Takes an encoded value. It has the content type of its format, and no metadata.
    pub(crate) fn new<F: Format>(data: Vec<u8>) -> Self {
        let content_type = F::CONTENT_TYPE.into();
        let is_json = F::CONTENT_TYPE == JSON;
        Self { data: data.into(), content_type, encoding: None, is_json, meta: BTreeMap::new() }
    }

    /// Takes an encoded value that was made from `entry`. It keeps the entry's content type and metadata.
    pub(crate) fn replacing<F: Format, V>(data: Vec<u8>, entry: &Entry<V>) -> Result<Self, Error> {
        check_rewrite::<F, V>(entry)?;
        let content_type =
            entry.content_type().map_or(F::CONTENT_TYPE.into(), |it| it.to_owned().into());
        let encoding = if F::TAKES_COMPRESSED { kept_encoding(entry, &data)? } else { None };
        let meta = entry.meta().clone();
        Ok(Self { data: data.into(), content_type, encoding, is_json: false, meta })
    }

    pub(crate) fn set_type(&mut self, content_type: String) -> Result<(), Error> {
        self.content_type = header_text("the content type", content_type)?.into();
        self.is_json &= self.content_type == JSON;
        Ok(())
    }

    pub(crate) fn set_meta(&mut self, name: &str, text: String) -> Result<(), Error> {
        let name = HeaderName::try_from(name).map_err(|_| {
            Error::Invalid(format!(
                "{name:?} can't be the name of metadata: use letters, digits and -"
            ))
        })?;
        self.meta.insert(name.to_string(), header_text(name.as_str(), text)?);
        Ok(())
    }

    /// Returns the version that a write of this content has created.
    pub(crate) fn into_version(self, id: Option<String>) -> Version {
        let Self { data, content_type, encoding: content_encoding, meta, .. } = self;
        let content_type = Some(content_type.into_owned());
        Version {
            id,
            content_type,
            content_encoding,
            meta,
            value: Some(data),
            ..Version::default()
        }
    }
}

/// Rejects text that would not survive a round trip through an HTTP header.
fn header_text(name: &str, text: String) -> Result<String, Error> {
    if HeaderValue::from_bytes(text.as_bytes()).is_ok() && text.trim_matches([' ', '\t']) == text {
        return Ok(text);
    }
    Err(Error::Invalid(format!("{name} has a control character, or a space at its start or end")))
}
