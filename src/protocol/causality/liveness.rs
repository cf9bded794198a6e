//! Decides whether a key has a value, and when that value expires.

use std::borrow::Cow;

use super::dot::Dot;
use super::modified::Modified;
use super::shown::Resolve;
use super::survivors::{Entry, Survivors};
use super::version::{EXPIRED_AT_ONCE_MS, VersionHead};

/// Queries about the values and expiries of a key's state. Times are in ms since 1970.
pub trait Liveness: Clone {
    /// Whether some version is a value, expired or not.
    fn has_live_value(&self) -> bool;

    /// Whether a reader is shown a value.
    fn shows_value(&self, policy: Resolve) -> bool;

    /// The state as readers see it at `now_ms`: expired values become tombstones, and late attempts of replaced writes
    /// are hidden. The result must not be stored or sent to peers.
    fn at(&self, now_ms: u64) -> Cow<'_, Self>;

    /// Whether some value has expired at `now_ms` but not at `then_ms`.
    fn expires_between(&self, then_ms: u64, now_ms: u64) -> bool;

    /// When the key starts to read as deleted. `None` if it has no value, or a value that never expires.
    fn expires_ms(&self, policy: Resolve) -> Option<u64>;

    /// The date of the last modification. An expiry counts as one. `None` if nothing is known of the key.
    fn modified(&self, now_ms: u64) -> Option<Modified>;

    /// The earliest time at which the record may be purged: once all values and idempotency receipts have expired. 0
    /// means at any time; `None` means that some value never expires.
    fn may_go_from(&self) -> Option<u64>;
}

impl<E: Entry> Survivors<E> {
    /// Whether a document has a yielding version, and all its rivals are DELETEs.
    pub(crate) fn is_deleted_beside_yielding(&self) -> bool {
        let rivals = || self.heads().filter(|head| !head.yields());
        self.versions.len() > 1
            && self.heads().any(|head| head.yields())
            && rivals().next().is_some()
            && rivals().all(|head| head.expires_ms == EXPIRED_AT_ONCE_MS)
    }

    /// When the last value that readers can see expires; `None` if there is none, or if one never expires.
    pub fn last_expiry_ms(&self) -> Option<u64> {
        let hidden = self.hidden();
        let values = self.heads().filter(|head| !head.deleted && !hidden.contains(&head.dot));
        let expiries =
            values.map(|head| Some(head.expires_ms).filter(|expires_ms| *expires_ms > 0));
        expiries.reduce(|one, other| Some(one?.max(other?)))?
    }

    /// The state after [its last expiry](Self::last_expiry_ms), without the contents of the expired values. Unlike
    /// [`Liveness::at`], it keeps every version, and may be stored. A merge never brings a content back.
    #[must_use]
    pub fn freed(&self) -> Self {
        let mut freed = self.clone();
        let expiry_ms = self.last_expiry_ms().unwrap_or_default();
        for version in freed.versions.iter_mut().filter(|it| it.head().has_expired(expiry_ms)) {
            *version = version.expired();
        }
        freed
    }

    /// The surviving versions that no reader sees.
    fn hidden(&self) -> Vec<Dot> {
        if self.is_deleted_beside_yielding() {
            return self.heads().filter(VersionHead::yields).map(|head| head.dot).collect();
        }
        self.hidden_attempts()
    }
}

impl<E: Entry> Liveness for Survivors<E> {
    fn has_live_value(&self) -> bool {
        self.heads().any(|head| !head.deleted)
    }

    fn shows_value(&self, policy: Resolve) -> bool {
        match policy {
            Resolve::Siblings => self.has_live_value(),
            Resolve::Lww => self.winner().is_some_and(|version| !version.head().deleted),
        }
    }

    fn at(&self, now_ms: u64) -> Cow<'_, Self> {
        let has_expired = |version: &E| version.head().has_expired(now_ms);
        let hidden = self.hidden();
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
            Resolve::Lww => self.winner().map(Entry::head).filter(live).map(expiry),
        };
        last.filter(|last| *last < u64::MAX)
    }

    fn modified(&self, now_ms: u64) -> Option<Modified> {
        let latest = Modified::latest(self.heads().map(|head| head.modified(now_ms)))?;
        // Each of those versions may have arrived after a reader was shown the latest one's date.
        Some(latest.postponed(self.above_latest(), now_ms))
    }

    fn may_go_from(&self) -> Option<u64> {
        let hidden = self.hidden();
        let values = || self.heads().filter(|head| !head.deleted && !hidden.contains(&head.dot));
        if values().any(|head| head.expires_ms == 0) {
            return None;
        }
        let expiries = values().map(|head| head.expires_ms);
        expiries.chain(self.receipts.remembered_until_ms()).max().or(Some(0))
    }
}
