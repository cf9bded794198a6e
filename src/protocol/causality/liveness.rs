//! What of a state reads as a value, and until when.

use std::borrow::Cow;

use super::modified::Modified;
use super::shown::{Resolve, rank};
use super::survivors::{Entry, Survivors};
use super::version::VersionHead;

/// What of a state reads as a value. Times are in ms since 1970.
pub trait Liveness: Clone {
    /// Whether some version is a value, expired or not.
    fn has_live_value(&self) -> bool;

    /// Whether a reader is shown a value.
    fn shows_value(&self, policy: Resolve) -> bool;

    /// The state as it reads at this time: with tombstones in place of expired values, and without late attempts of
    /// writes that were replaced. Only to be shown: it is neither stored nor sent.
    fn at(&self, now_ms: u64) -> Cow<'_, Self>;

    /// Whether some value counts as deleted at the second of these times, and not yet at the first.
    fn expires_between(&self, then_ms: u64, now_ms: u64) -> bool;

    /// From when on the key reads as deleted; `None` if it has no value, or one that lives without end.
    fn expires_ms(&self, policy: Resolve) -> Option<u64>;

    /// The date of the last change. A value that has expired was changed then. `None`: nothing is known of the key.
    fn modified(&self, now_ms: u64) -> Option<Modified>;

    /// From when on the record may be purged; 0 if it may be at any time, `None` while some value lives without end.
    /// Until then a value is alive, or a write with an `Idempotency-Key` is remembered.
    fn may_go_from(&self) -> Option<u64>;
}

impl<E: Entry> Liveness for Survivors<E> {
    fn has_live_value(&self) -> bool {
        self.heads().any(|head| !head.deleted)
    }

    fn shows_value(&self, policy: Resolve) -> bool {
        match policy {
            Resolve::Siblings => self.has_live_value(),
            Resolve::Lww => self.heads().max_by_key(rank).is_some_and(|head| !head.deleted),
        }
    }

    fn at(&self, now_ms: u64) -> Cow<'_, Self> {
        let has_expired = |version: &E| version.head().has_expired(now_ms);
        let hidden = self.hidden_attempts();
        if hidden.is_empty() && !self.versions.iter().any(has_expired) {
            return Cow::Borrowed(self);
        }
        let mut shown = self.clone();
        shown.versions.retain(|version| !hidden.contains(&version.dot()));
        for version in shown.versions.iter_mut().filter(|version| has_expired(version)) {
            *version = version.expired();
        }
        Cow::Owned(shown)
    }

    fn expires_between(&self, then_ms: u64, now_ms: u64) -> bool {
        self.heads().any(|head| head.has_expired(now_ms) && !head.has_expired(then_ms))
    }

    fn expires_ms(&self, policy: Resolve) -> Option<u64> {
        let live = |head: &VersionHead| !head.deleted;
        let expiry =
            |head: VersionHead| if head.expires_ms == 0 { u64::MAX } else { head.expires_ms };
        let last = match policy {
            Resolve::Siblings => self.heads().filter(live).map(expiry).max(),
            Resolve::Lww => self.heads().max_by_key(rank).filter(live).map(expiry),
        };
        last.filter(|last| *last < u64::MAX)
    }

    fn modified(&self, now_ms: u64) -> Option<Modified> {
        Modified::latest(self.heads().map(|head| head.modified(now_ms)))
    }

    fn may_go_from(&self) -> Option<u64> {
        let hidden = self.hidden_attempts();
        let values = || self.heads().filter(|head| !head.deleted && !hidden.contains(&head.dot));
        if values().any(|head| head.expires_ms == 0) {
            return None;
        }
        let expiries = values().map(|head| head.expires_ms);
        expiries.chain(self.receipts.remembered_until_ms()).max().or(Some(0))
    }
}
