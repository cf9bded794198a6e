//! A version: one write's content under its dot, and the same without the content.

use super::content::{Content, Value};
use super::dot::Dot;
use super::receipts::{Intent, Receipts};
use super::survivors::Entry;
use starling_types::HlcStamp;
use xxhash_rust::xxh3::xxh3_64;

/// The expiry of a deleted document. It has passed on every clock, so no reader needs the value to know of the deletion.
pub const EXPIRED_AT_ONCE_MS: u64 = 1;

/// What its writer knew of the key. Below feature level 1 every write counts as plain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// It had neither a context nor a condition.
    #[default]
    Plain,
    /// It had a context.
    Context,
    /// It had a condition: it may have been computed from what it replaced.
    Condition,
}

/// What a write makes.
#[derive(Clone, Debug)]
pub struct New {
    /// The value, or a tombstone.
    pub content: Content,
    /// What its writer knew.
    pub origin: Origin,
    /// From when on it counts as deleted, in ms since 1970; 0: never.
    pub expires_ms: u64,
    /// What it was sent as, if it had an `Idempotency-Key`.
    pub intent: Option<Intent>,
    /// The date of the key's last change before it ([`super::Modified`]).
    pub after_s: Option<u64>,
    /// See [`VersionHead::knew_replaced`].
    pub knew_replaced: bool,
    /// The receipts of the versions that it replaces, as far as only other replicas have them.
    pub replaced_receipts: Receipts,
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
        }
    }
}

/// What one write left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    head: VersionHead,
    content: Content,
}

/// All of a version but its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionHead {
    /// Its write.
    pub dot: Dot,
    /// When that was, by the minting node's hybrid logical clock.
    pub stamp: HlcStamp,
    /// Of the content and the expiry.
    pub checksum: u64,
    /// Whether it is a tombstone.
    pub deleted: bool,
    /// What its writer knew.
    pub origin: Origin,
    /// From when on it counts as deleted, in ms since 1970; 0: never.
    pub expires_ms: u64,
    /// Its minter knew all versions that the writer had seen, so none of them was an attempt of the same write. Set only
    /// for a write with an `Idempotency-Key` that is not plain.
    pub knew_replaced: bool,
}

impl VersionHead {
    /// Whether it is a value that counts as deleted from this time on, or since earlier.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        !self.deleted && self.expires_ms > 0 && self.expires_ms <= now_ms
    }

    /// Whether a DELETE has written it: a tombstone, or the state of a deleted document.
    pub fn is_deletion(&self) -> bool {
        (self.deleted && self.expires_ms == 0) || self.expires_ms == EXPIRED_AT_ONCE_MS
    }

    /// The head of the tombstone that an expired value counts as. It keeps its date, which no real tombstone
    /// has.
    fn expired(self) -> Self {
        let checksum = with_expiry(Content::Tombstone.checksum(), self.expires_ms);
        Self { checksum, deleted: true, ..self }
    }

    /// Of the content alone.
    pub(super) fn content_checksum(&self) -> u64 {
        with_expiry(self.checksum, self.expires_ms)
    }

    /// Whether it is an expired value, seen as the tombstone that it counts as.
    pub(super) fn is_expired_value(&self) -> bool {
        self.deleted && self.expires_ms > 0
    }

    /// Whether release 0.1.0 could have written it.
    pub(super) fn is_of_first_format(&self) -> bool {
        self.origin == Origin::Plain && self.expires_ms == 0 && !self.knew_replaced
    }
}

/// The checksum of a content with an expiry, from that of the content; and the reverse.
fn with_expiry(checksum: u64, expires_ms: u64) -> u64 {
    if expires_ms == 0 { checksum } else { checksum ^ xxh3_64(&expires_ms.to_be_bytes()) }
}

impl Version {
    /// A version; takes the checksum of what was written.
    pub fn new(dot: Dot, stamp: HlcStamp, new: impl Into<New>) -> Self {
        let New { content, origin, expires_ms, knew_replaced, .. } = new.into();
        let checksum = with_expiry(content.checksum(), expires_ms);
        let deleted = content.is_tombstone();
        let head = VersionHead { dot, stamp, checksum, deleted, origin, expires_ms, knew_replaced };
        Self { head, content }
    }

    /// A version with this head, whose checksum is not compared with the content.
    pub(super) fn from_parts(head: VersionHead, content: Content) -> Self {
        Self { head, content }
    }

    /// Its write.
    pub fn dot(&self) -> Dot {
        self.head.dot
    }

    /// When that was, by the minting node's hybrid logical clock.
    pub fn stamp(&self) -> HlcStamp {
        self.head.stamp
    }

    /// Of the content and the expiry.
    pub fn checksum(&self) -> u64 {
        self.head.checksum
    }

    /// What was written.
    pub fn content(&self) -> &Content {
        &self.content
    }

    /// What was written, taken out.
    pub fn into_content(self) -> Content {
        self.content
    }

    /// The value, unless this is a tombstone.
    pub fn value(&self) -> Option<&Value> {
        self.content.value()
    }

    /// Whether this is a tombstone.
    pub fn is_tombstone(&self) -> bool {
        self.content.is_tombstone()
    }

    /// From when on a value counts as deleted, in ms since 1970; `None`: never.
    pub fn expires_ms(&self) -> Option<u64> {
        Some(self.head.expires_ms).filter(|expires_ms| *expires_ms > 0 && !self.head.deleted)
    }

    /// All but the content.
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
