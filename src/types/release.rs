//! The protocol versions and storage features that each release supports.
//!
//! Nodes of two releases can work together. Each connection uses the newest protocol version that both support. The
//! cluster's [`FeatureLevel`] determines which data may be stored or forwarded. It rises once all nodes support the new
//! level, and never falls.
//!
//! A release works beside the release before it, and no older one. So only the newest level has constants here.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The set of features that all nodes of a cluster support. Level 0 corresponds to release 0.1.0.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct FeatureLevel(u8);

/// From this level on, the cluster state has the members' `auth`, and whether peers have to prove their credentials.
pub const GUARD_SINCE: FeatureLevel = FeatureLevel(6);

/// From this level on, a unique index stays until its successor is built, and a write waits for a unique index that
/// can't check it yet.
pub const SUCCESSORS_SINCE: FeatureLevel = FeatureLevel(6);

/// From this level on, a node tells its peers that its disk is full.
pub const ROOM_NOTICES_SINCE: FeatureLevel = FeatureLevel(6);

/// From this level on, a bound fails if the result lacks its field, and an edit with only bounds writes nothing.
pub const STRICT_BOUNDS_SINCE: FeatureLevel = FeatureLevel(6);

/// From this level on, a node's status has all settings that should be equal.
pub const SHARED_SETTINGS_SINCE: FeatureLevel = FeatureLevel(6);

impl FeatureLevel {
    /// The lowest level at which this release works. A cluster that has stored a lower one follows the rules of this
    /// level (correctness, section 23).
    pub const OLDEST: Self = Self(5);

    /// The oldest release that supports each level.
    const RELEASES: [&'static str; 8] =
        ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0"];

    pub const fn new(level: u8) -> Self {
        Self(level)
    }

    pub const fn get(self) -> u8 {
        self.0
    }

    /// The levels above 0 up to this one.
    pub fn up_to(self) -> impl Iterator<Item = Self> {
        (1..=self.0).map(Self)
    }

    /// The oldest release that supports this level. `None` if the level is too new for this build to know.
    pub fn release_needed(self) -> Option<&'static str> {
        Self::RELEASES.get(usize::from(self.0)).copied()
    }

    /// The oldest protocol version that can encode all messages of this level.
    pub const fn message_version(self) -> u8 {
        FIRST_MESSAGE_VERSION + self.0
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The protocol version of feature level 0.
const FIRST_MESSAGE_VERSION: u8 = 11;

/// The versions of the peer protocol that a node speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageVersions {
    oldest: u8,
    newest: u8,
}

/// The text is not a valid [`MessageVersions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a range of versions such as 16-17")]
pub struct MessageVersionsError;

impl MessageVersions {
    /// Leaves out the versions that can't encode all messages of a feature level, except the newest.
    #[must_use]
    pub fn at(self, level: FeatureLevel) -> Self {
        let oldest = level.message_version().clamp(self.oldest, self.newest);
        Self { oldest, ..self }
    }

    pub const fn oldest(self) -> u8 {
        self.oldest
    }

    pub const fn newest(self) -> u8 {
        self.newest
    }

    /// Whether `version` is in the range.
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
        let oldest = parse(oldest)?;
        let newest = parse(newest)?;
        if oldest <= newest { Ok(Self { oldest, newest }) } else { Err(MessageVersionsError) }
    }
}

/// The properties of a release that matter for compatibility.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    pub version: &'static str,
    /// The supported versions of the peer protocol.
    pub messages: MessageVersions,
    /// The highest supported feature level.
    pub level: FeatureLevel,
}

impl Release {
    /// The release of this build.
    pub const THIS: Self = Self::with_level(env!("CARGO_PKG_VERSION"), 6);

    /// A mock next release without new features, for testing upgrades.
    #[cfg(feature = "sim")]
    const NEXT: Self = Self::with_level("0.8.0", 7);

    /// The release before this one, for simulated nodes.
    pub const PREVIOUS: Self = Self::with_level("0.6.0", 5);

    /// The release that this process reports. A build with the simulator poses as the next release if `STARLING_CLAIMS`
    /// is `next`.
    pub fn claimed() -> Self {
        #[cfg(feature = "sim")]
        if std::env::var_os("STARLING_CLAIMS").is_some_and(|claims| claims == "next") {
            return Self::NEXT;
        }
        Self::THIS
    }

    const fn with_level(version: &'static str, level: u8) -> Self {
        let level = FeatureLevel(level);
        let oldest = FeatureLevel::OLDEST.message_version();
        let newest = level.message_version();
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
    fn version_ranges_round_trip_and_invalid_text_is_rejected() {
        assert_eq!(versions("11-12").to_string(), "11-12");
        for wrong in ["", "11", "12-11", "11-", "-12", "11-12-13", "a-b", "11-256"] {
            assert!(wrong.parse::<MessageVersions>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn this_release_is_the_one_that_its_level_needs() {
        assert_eq!(Release::THIS.level.release_needed(), Some(Release::THIS.version));
        assert_eq!(Release::PREVIOUS.level, FeatureLevel::OLDEST);
    }
}
