//! The point at which another site resumes copying a bucket.
//!
//! Unlike a cursor, it never expires and is not signed: a copy may pause for weeks, and must survive a change of the
//! secret.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;

/// The default is the beginning of the bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyPoint {
    /// The first partition that is not finished.
    pub partition: u32,
    /// The lowest key that remains to be copied in that partition.
    pub start: Bytes,
}

impl CopyPoint {
    /// The text form, which is embedded in a feed position.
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
