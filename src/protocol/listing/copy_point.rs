//! The place where another site's copy of a bucket goes on.
//!
//! Unlike a cursor, it never expires and is not signed: a copy may rest for weeks, and must outlive a change of the secret.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;

/// The default is the beginning of the bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyPoint {
    /// The first partition that is not finished.
    pub partition: u32,
    /// The least key that is left of it.
    pub start: Bytes,
}

impl CopyPoint {
    /// The text inside a position.
    pub fn to_text(&self) -> String {
        format!("{}/{}", self.partition, URL_SAFE_NO_PAD.encode(&self.start))
    }

    /// Reads the result of [`Self::to_text`].
    pub fn parse(text: &str) -> Option<Self> {
        let (partition, start) = text.split_once('/')?;
        Some(Self {
            partition: partition.parse().ok()?,
            start: URL_SAFE_NO_PAD.decode(start).ok()?.into(),
        })
    }
}
