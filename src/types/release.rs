//! What a release of Starling speaks, and what it can store.
//!
//! Nodes of two releases work together. Each connection between them uses the newest version of the
//! peer protocol that both speak. What is stored or passed on follows the cluster's
//! [`FeatureLevel`], which rises once all nodes support it, and never falls.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// What all nodes of a cluster can store and read. Level 0 is that of release 0.1.0.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct FeatureLevel(u8);

/// The feature level from which on values can expire.
pub const EXPIRY_SINCE: FeatureLevel = FeatureLevel(1);

/// The feature level from which on the cluster knows who may do what.
pub const ACCESS_SINCE: FeatureLevel = FeatureLevel(1);

/// The feature level from which on clients can wait for changes.
pub const CHANGES_SINCE: FeatureLevel = FeatureLevel(2);

/// The feature level from which on nodes follow the starts, positions and addresses of their peers.
pub const STARTS_SINCE: FeatureLevel = FeatureLevel(2);

/// The feature level from which on two tokens can have one name.
pub const RENEWAL_SINCE: FeatureLevel = FeatureLevel(2);

/// The feature level from which on a bucket can be exact.
pub const EXACT_SINCE: FeatureLevel = FeatureLevel(2);

/// The feature level from which on nodes count the keys of buckets for one another.
pub const CENSUS_SINCE: FeatureLevel = FeatureLevel(2);

/// The feature level from which on exact buckets have eras, count their copies, and store what an operator has decided.
pub const ERAS_SINCE: FeatureLevel = FeatureLevel(3);

/// The feature level from which on cursors and positions name the history that they come from.
pub const WITNESSES_SINCE: FeatureLevel = FeatureLevel(3);

/// The feature level from which on a version says whether it may have replaced another attempt of its own write.
pub const ATTEMPTS_SINCE: FeatureLevel = FeatureLevel(3);

/// The feature level from which on buckets can be dropped and declared, and the cluster knows its last backup.
pub const DROPS_SINCE: FeatureLevel = FeatureLevel(3);

/// The feature level from which on values can be edited, and buckets can hold documents.
pub const DOCUMENTS_SINCE: FeatureLevel = FeatureLevel(3);

/// From this level on, buckets can have indexes.
pub const INDEXES_SINCE: FeatureLevel = FeatureLevel(3);

/// From this level on, requests can have a session or `max_staleness`.
pub const SESSIONS_SINCE: FeatureLevel = FeatureLevel(3);

/// From this level on, tokens and buckets can have limits, and tokens can be isolated or have a prefix.
pub const LIMITS_SINCE: FeatureLevel = FeatureLevel(3);

/// From this level on, clusters can share buckets.
pub const SITES_SINCE: FeatureLevel = FeatureLevel(3);

impl FeatureLevel {
    /// The oldest release that supports each level.
    const RELEASES: [&'static str; 5] = ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0"];

    /// Wraps a number that was counted elsewhere.
    pub const fn new(level: u8) -> Self {
        Self(level)
    }

    /// The number.
    pub const fn get(self) -> u8 {
        self.0
    }

    /// The levels above 0 up to this one.
    pub fn up_to(self) -> impl Iterator<Item = Self> {
        (1..=self.0).map(Self)
    }

    /// The oldest release that supports this level; `None` for a level of a later release than this
    /// one.
    pub fn release_needed(self) -> Option<&'static str> {
        Self::RELEASES.get(usize::from(self.0)).copied()
    }

    /// The oldest version of the peer protocol that can say everything at this level.
    pub const fn message_version(self) -> u8 {
        FIRST_MESSAGE_VERSION + self.0
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The version of the peer protocol that release 0.1.0 speaks, and no other.
pub const FIRST_MESSAGE_VERSION: u8 = 11;

/// The versions of the peer protocol that a node speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageVersions {
    oldest: u8,
    newest: u8,
}

/// Why a text names no [`MessageVersions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("versions are written as in 11-12")]
pub struct MessageVersionsError;

impl MessageVersions {
    /// Only the version of release 0.1.0.
    pub const FIRST: Self = Self { oldest: FIRST_MESSAGE_VERSION, newest: FIRST_MESSAGE_VERSION };

    /// The newest of them.
    pub const fn newest(self) -> u8 {
        self.newest
    }

    /// Whether this version is among them.
    pub const fn include(self, version: u8) -> bool {
        self.oldest <= version && version <= self.newest
    }

    /// The newest version that both sides speak.
    pub fn common_with(self, other: Self) -> Option<u8> {
        let newest = self.newest.min(other.newest);
        (self.include(newest) && other.include(newest)).then_some(newest)
    }
}

impl fmt::Display for MessageVersions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.oldest, self.newest)
    }
}

impl FromStr for MessageVersions {
    type Err = MessageVersionsError;

    fn from_str(text: &str) -> Result<Self, MessageVersionsError> {
        let parse = |text: &str| text.parse::<u8>().map_err(|_| MessageVersionsError);
        let (oldest, newest) = text.split_once('-').ok_or(MessageVersionsError)?;
        let (oldest, newest) = (parse(oldest)?, parse(newest)?);
        if oldest <= newest { Ok(Self { oldest, newest }) } else { Err(MessageVersionsError) }
    }
}

/// A release, as far as other nodes and data directories are concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// Its version number.
    pub version: &'static str,
    /// What it speaks with other nodes.
    pub messages: MessageVersions,
    /// The highest feature level that it supports.
    pub level: FeatureLevel,
}

impl Release {
    /// The one that this is.
    pub const THIS: Self = Self::with_level(env!("CARGO_PKG_VERSION"), 3);

    /// The next one. It knows nothing new, but upgrades can be tried with it.
    #[cfg(feature = "sim")]
    const NEXT: Self = Self::with_level("0.5.0", 4);

    /// The first one, as a simulated node plays it.
    pub const FIRST: Self = Self::with_level("0.1.0", 0);

    /// Release 0.2.0, as a simulated node plays it.
    pub const SECOND: Self = Self::with_level("0.2.0", 1);

    /// Release 0.3.0, as a simulated node plays it.
    pub const THIRD: Self = Self::with_level("0.3.0", 2);

    /// The one that this process claims to be. A build with the simulator takes itself for the next one if
    /// `STARLING_CLAIMS` is `next`.
    pub fn claimed() -> Self {
        #[cfg(feature = "sim")]
        if std::env::var_os("STARLING_CLAIMS").is_some_and(|claims| claims == "next") {
            return Self::NEXT;
        }
        Self::THIS
    }

    const fn with_level(version: &'static str, level: u8) -> Self {
        let level = FeatureLevel(level);
        let (oldest, newest) = (FIRST_MESSAGE_VERSION, level.message_version());
        Self { version, messages: MessageVersions { oldest, newest }, level }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn versions(text: &str) -> MessageVersions {
        text.parse().expect("as in 11-12")
    }

    #[test]
    fn two_sides_use_the_newest_version_that_both_speak() {
        for (mine, theirs, common) in [
            ("11-12", "11-12", Some(12)),
            ("11-12", "11-11", Some(11)),
            ("11-12", "12-14", Some(12)),
            ("11-12", "13-14", None),
            ("13-14", "11-12", None),
        ] {
            assert_eq!(versions(mine).common_with(versions(theirs)), common, "{mine} {theirs}");
        }
    }

    #[test]
    fn versions_are_read_as_they_are_written_and_nothing_else_is() {
        assert_eq!(versions("11-12").to_string(), "11-12");
        for wrong in ["", "11", "12-11", "11-", "-12", "11-12-13", "a-b", "11-256"] {
            assert!(wrong.parse::<MessageVersions>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn this_release_is_the_one_that_its_level_needs() {
        assert_eq!(Release::THIS.level.release_needed(), Some(Release::THIS.version));
        assert_eq!(Release::FIRST.messages, MessageVersions::FIRST);
    }
}
