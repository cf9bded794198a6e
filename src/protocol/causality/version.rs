//! A version is one write's dot, metadata and content. Its head is the version without the content.

use super::content::{Content, Value};
use super::dot::Dot;
use super::receipts::{Intent, Receipts};
use super::survivors::Entry;
use starling_types::HlcStamp;
use xxhash_rust::xxh3::xxh3_64;

/// The expiry of a deleted document. It is in the past on every clock, so readers detect the deletion without reading
/// the value.
pub const EXPIRED_AT_ONCE_MS: u64 = 1;

/// The kind of write that created a version. Below feature level 1 every write counts as plain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// The write had neither a context nor a condition.
    #[default]
    Plain,
    /// The write had a context.
    Context,
    /// The write had a condition, so its value may have been computed from the replaced one.
    Condition,
    /// The write loses against every concurrent version of another origin. Since feature level 5.
    Yielding,
}

/// The input for minting a version.
#[derive(Clone, Debug)]
pub struct New {
    /// The value, or a tombstone.
    pub content: Content,
    pub origin: Origin,
    /// The expiry in ms since 1970, or 0 for none.
    pub expires_ms: u64,
    /// Set if the write had an `Idempotency-Key`.
    pub intent: Option<Intent>,
    /// The key's previous modification date ([`super::Modified`]).
    pub after_s: Option<u64>,
    /// See [`VersionHead::knew_replaced`].
    pub knew_replaced: bool,
    /// The receipts of replaced versions that the minter lacks but other replicas have.
    pub replaced_receipts: Receipts,
    /// See [`VersionHead::value_stamp`]. `None` for the version's own stamp.
    pub value_stamp: Option<HlcStamp>,
}

impl From<Content> for New {
    fn from(content: Content) -> Self {
        Self {
            content,
            origin: Origin::Plain,
            expires_ms: 0,
            intent: None,
            after_s: None,
            knew_replaced: false,
            replaced_receipts: Receipts::default(),
            value_stamp: None,
        }
    }
}

/// The stored result of one write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    head: VersionHead,
    content: Content,
}

/// A version without its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionHead {
    pub dot: Dot,
    /// The time of the write, by the minter's hybrid logical clock.
    pub stamp: HlcStamp,
    /// The stamp of the write that chose the value. It differs from `stamp` only for a touch in a bucket that uses `lww`.
    /// Since feature level 5.
    pub value_stamp: HlcStamp,
    /// Checksum of content and expiry.
    pub checksum: u64,
    /// Whether the version is a tombstone.
    pub deleted: bool,
    pub origin: Origin,
    /// The expiry in ms since 1970, or 0 for none.
    pub expires_ms: u64,
    /// Whether the minter knew all versions in the client's context. If so, this version cannot have replaced an
    /// earlier attempt of the same write, because the minter would have found that attempt's receipt. Set only for
    /// writes that have an `Idempotency-Key` and a context or condition.
    pub knew_replaced: bool,
}

impl VersionHead {
    /// Whether this is a value that expired at or before `now_ms`.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        !self.deleted && self.expires_ms > 0 && self.expires_ms <= now_ms
    }

    pub fn yields(&self) -> bool {
        self.origin == Origin::Yielding
    }

    pub(super) fn has_value_stamp(&self) -> bool {
        self.value_stamp != self.stamp
    }

    /// Whether a DELETE wrote this version. It is then a tombstone, or the state of a deleted document.
    pub fn is_deletion(&self) -> bool {
        (self.deleted && self.expires_ms == 0) || self.expires_ms == EXPIRED_AT_ONCE_MS
    }

    /// The tombstone that represents an expired value. Unlike a real tombstone, it keeps the expiry.
    fn expired(self) -> Self {
        let checksum = with_expiry(Content::Tombstone.checksum(), self.expires_ms);
        Self { checksum, deleted: true, ..self }
    }

    /// Checksum of the content, without the expiry.
    pub(super) fn content_checksum(&self) -> u64 {
        with_expiry(self.checksum, self.expires_ms)
    }

    /// Whether this tombstone represents an expired value.
    pub(super) fn is_expired_value(&self) -> bool {
        self.deleted && self.expires_ms > 0
    }

    /// Whether this is the tombstone that represents `value` after its expiry.
    pub fn is_freed_form_of(self, value: Self) -> bool {
        !value.deleted && value.expires_ms > 0 && self == value.expired()
    }

    /// Whether release 0.1.0 could have written this version.
    pub(super) fn is_of_first_format(&self) -> bool {
        self.origin == Origin::Plain
            && self.expires_ms == 0
            && !self.knew_replaced
            && !self.has_value_stamp()
    }
}

/// XORs the expiry's hash into a checksum. Applying it again removes the expiry.
fn with_expiry(checksum: u64, expires_ms: u64) -> u64 {
    if expires_ms == 0 { checksum } else { checksum ^ xxh3_64(&expires_ms.to_be_bytes()) }
}

impl Version {
    /// The memory that the version takes until it is sent, with the JSON that describes it in a response.
    pub fn memory_bytes(&self) -> usize {
        const DESCRIPTION_BYTES: usize = 256;
        DESCRIPTION_BYTES + self.value().map_or(0, Value::memory_bytes)
    }

    /// Creates a version and computes its checksum.
    pub fn new(dot: Dot, stamp: HlcStamp, new: impl Into<New>) -> Self {
        let New { content, origin, expires_ms, knew_replaced, value_stamp, .. } = new.into();
        let checksum = with_expiry(content.checksum(), expires_ms);
        let deleted = content.is_tombstone();
        let value_stamp = value_stamp.unwrap_or(stamp);
        let head = VersionHead {
            dot,
            stamp,
            value_stamp,
            checksum,
            deleted,
            origin,
            expires_ms,
            knew_replaced,
        };
        Self { head, content }
    }

    /// Assembles a version without verifying its checksum.
    pub(super) fn from_parts(head: VersionHead, content: Content) -> Self {
        Self { head, content }
    }

    pub fn dot(&self) -> Dot {
        self.head.dot
    }

    /// The time of the write, by the minter's hybrid logical clock.
    pub fn stamp(&self) -> HlcStamp {
        self.head.stamp
    }

    /// Checksum of content and expiry.
    pub fn checksum(&self) -> u64 {
        self.head.checksum
    }

    pub fn content(&self) -> &Content {
        &self.content
    }

    pub fn into_content(self) -> Content {
        self.content
    }

    /// The value, unless this is a tombstone.
    pub fn value(&self) -> Option<&Value> {
        self.content.value()
    }

    pub fn is_tombstone(&self) -> bool {
        self.content.is_tombstone()
    }

    /// The value's expiry in ms since 1970, if it has one.
    pub fn expires_ms(&self) -> Option<u64> {
        Some(self.head.expires_ms).filter(|expires_ms| *expires_ms > 0 && !self.head.deleted)
    }

    /// The version without its content.
    pub fn head(&self) -> VersionHead {
        self.head
    }
}

impl Entry for Version {
    fn head(&self) -> VersionHead {
        self.head()
    }

    fn expired(&self) -> Self {
        Self { head: self.head.expired(), content: Content::Tombstone }
    }
}

impl Entry for VersionHead {
    fn head(&self) -> VersionHead {
        *self
    }

    fn expired(&self) -> Self {
        (*self).expired()
    }
}
