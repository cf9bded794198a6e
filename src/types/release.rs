//! The protocol versions and storage features that each release supports.
//!
//! Nodes of two releases can work together. Each connection uses the newest protocol version that both support. The
//! cluster's [`FeatureLevel`] determines which data may be stored or forwarded. It rises once all nodes support the new
//! level, and never falls.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The set of features that all nodes of a cluster support. Level 0 corresponds to release 0.1.0.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct FeatureLevel(u8);

/// From this level on, values can expire.
pub const EXPIRY_SINCE: FeatureLevel = FeatureLevel(1);

/// From this level on, the cluster has access control.
pub const ACCESS_SINCE: FeatureLevel = FeatureLevel(1);

/// From this level on, clients can wait for changes.
pub const CHANGES_SINCE: FeatureLevel = FeatureLevel(2);

/// From this level on, nodes track the boots, disk positions and addresses of their peers.
pub const STARTS_SINCE: FeatureLevel = FeatureLevel(2);

/// From this level on, two tokens can share a name.
pub const RENEWAL_SINCE: FeatureLevel = FeatureLevel(2);

/// From this level on, a bucket can be exact.
pub const EXACT_SINCE: FeatureLevel = FeatureLevel(2);

/// From this level on, nodes count the keys of buckets for one another.
pub const CENSUS_SINCE: FeatureLevel = FeatureLevel(2);

/// From this level on, each leader of an exact bucket begins an *era*, with its own salt for ETags. Exact buckets also
/// count the copies that have stored a write, and store operators' decisions.
pub const ERAS_SINCE: FeatureLevel = FeatureLevel(3);

/// From this level on, a list cursor identifies its cluster, and a change feed position identifies the history of each
/// disk. So nodes can detect cursors and positions that a restore has made invalid.
pub const WITNESSES_SINCE: FeatureLevel = FeatureLevel(3);

/// From this level on, a version records whether it may have replaced an earlier attempt of the same write.
pub const ATTEMPTS_SINCE: FeatureLevel = FeatureLevel(3);

/// From this level on, buckets can be dropped and declared, and the cluster records its last backup.
pub const DROPS_SINCE: FeatureLevel = FeatureLevel(3);

/// From this level on, values can be edited, and buckets can hold documents.
pub const DOCUMENTS_SINCE: FeatureLevel = FeatureLevel(3);

/// From this level on, buckets can have indexes.
pub const INDEXES_SINCE: FeatureLevel = FeatureLevel(3);

/// From this level on, requests can have a session or `max_staleness`.
pub const SESSIONS_SINCE: FeatureLevel = FeatureLevel(3);

/// From this level on, tokens and buckets can have limits, and tokens can be isolated or have a prefix.
pub const LIMITS_SINCE: FeatureLevel = FeatureLevel(3);

/// From this level on, clusters can share buckets.
pub const SITES_SINCE: FeatureLevel = FeatureLevel(3);

/// From this level on, a new index tells integers of any length apart.
pub const LONG_INTEGERS_SINCE: FeatureLevel = FeatureLevel(4);

/// From this level on, edits and documents may have a byte order mark, or half of a surrogate pair.
pub const LENIENT_JSON_SINCE: FeatureLevel = FeatureLevel(4);

/// From this level on, an exact bucket counts the whole size of its receipts, also for each token prefix.
pub const ACCOUNTS_SINCE: FeatureLevel = FeatureLevel(4);

/// From this level on, a site records its rollbacks and unused shared buckets, and nodes pass on what other sites report.
pub const SITE_HISTORY_SINCE: FeatureLevel = FeatureLevel(4);

/// From this level on, a change list records its latest expiry mark.
pub const LATEST_MARK_SINCE: FeatureLevel = FeatureLevel(4);

/// From this level on, a restored or imported value keeps the date of its original write.
pub const WRITTEN_SINCE: FeatureLevel = FeatureLevel(4);

/// From this level on, simultaneous requests share their messages to replicas.
pub const BUNDLES_SINCE: FeatureLevel = FeatureLevel(4);

/// From this level on, a store keeps large records in value files.
pub const VALUE_FILES_SINCE: FeatureLevel = FeatureLevel(4);

/// From this level on, nodes send and store the difference between two cluster states, not the whole state.
pub const DELTAS_SINCE: FeatureLevel = FeatureLevel(4);

/// From this level on, a running transition can go on without nodes that are declared dead.
pub const LOST_SOURCES_SINCE: FeatureLevel = FeatureLevel(4);

/// From this level on, a bucket's `group_by`, `exact` and `documents` can change during a transition.
pub const KINDS_IN_TRANSITIONS_SINCE: FeatureLevel = FeatureLevel(4);

/// From this level on, a new bucket can be set up while nodes are down.
pub const UNASKED_SINCE: FeatureLevel = FeatureLevel(4);

/// From this level on, a node stores the state of a vnode once for all its change lists, and its reports leave out
/// buckets that need no attention.
pub const MANY_BUCKETS_SINCE: FeatureLevel = FeatureLevel(4);

/// From this level on, a node that wants to join announces itself to a few nodes, which the others ask.
pub const FIRST_VOTERS_SINCE: FeatureLevel = FeatureLevel(4);

/// From this level on, a node saves its hash trees, drops large buckets by ranges, and stores how far it has copied a
/// vnode. Replicas narrow their comparisons down to the leaves and parts that differ.
pub const LARGE_NODES_SINCE: FeatureLevel = FeatureLevel(4);

/// From this level on, every member of an exact bucket reads a page of changes from one snapshot.
pub const PAGE_REVISIONS_SINCE: FeatureLevel = FeatureLevel(4);

/// From this level on, a node's status names its missing files, and its store notes how far its logs are durable.
pub const FILE_NOTICES_SINCE: FeatureLevel = FeatureLevel(5);

/// From this level on, a write can yield to concurrent ones.
pub const YIELDING_SINCE: FeatureLevel = FeatureLevel(5);

/// From this level on, a node that is much slower than the others steps aside.
pub const HEALTH_SINCE: FeatureLevel = FeatureLevel(5);

/// From this level on, the request for a turn shows whether its write goes alone.
pub const LONE_TURNS_SINCE: FeatureLevel = FeatureLevel(5);

/// From this level on, a forwarded write carries the heads that its probe has read.
pub const FEWER_TRIPS_SINCE: FeatureLevel = FeatureLevel(5);

/// From this level on, the minter does a touch of an ordinary key in one step, and with `lww` a touch ranks
/// like the write that chose its value.
pub const TOUCHES_SINCE: FeatureLevel = FeatureLevel(5);

/// From this level on, the minter can increment numbers in a value of an `lww` bucket.
pub const INCREMENTS_SINCE: FeatureLevel = FeatureLevel(5);

/// From this level on, the pointer to a value file has the outline of its record.
pub const OUTLINES_SINCE: FeatureLevel = FeatureLevel(5);

/// From this level on, an expired value gives up its bytes before its key is purged, and nodes count such bytes.
pub const FREEING_SINCE: FeatureLevel = FeatureLevel(5);

/// From this level on, a follower joins the small files of a history into packs.
pub const PACKS_SINCE: FeatureLevel = FeatureLevel(5);

/// From this level on, the cluster knows which buckets have a history, and how old it is.
pub const HISTORY_AGES_SINCE: FeatureLevel = FeatureLevel(5);

/// From this level on, a node's status tells whether the node is about to stop.
pub const STOP_STAGES_SINCE: FeatureLevel = FeatureLevel(5);

/// From this level on, nodes tell each other their clocks, and a majority outvotes a wrong one.
pub const CLOCK_VOTES_SINCE: FeatureLevel = FeatureLevel(5);

/// From this level on, an index can be limited to a key prefix.
pub const INDEX_PREFIXES_SINCE: FeatureLevel = FeatureLevel(5);

/// From this level on, an edit can have `expect`, and an exact bucket names the field of a condition in its response.
pub const FIELD_CONDITIONS_SINCE: FeatureLevel = FeatureLevel(5);

/// From this level on, the leader of an exact bucket counts the matches of a query without reading their values.
pub const LEADER_COUNTS_SINCE: FeatureLevel = FeatureLevel(5);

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

/// The only protocol version that release 0.1.0 supports.
pub const FIRST_MESSAGE_VERSION: u8 = 11;

/// The versions of the peer protocol that a node speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageVersions {
    oldest: u8,
    newest: u8,
}

/// The text is not a valid [`MessageVersions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a range of versions such as 11-12")]
pub struct MessageVersionsError;

impl MessageVersions {
    /// Only the version of release 0.1.0.
    pub const FIRST: Self = Self { oldest: FIRST_MESSAGE_VERSION, newest: FIRST_MESSAGE_VERSION };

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
        let (oldest, newest) = (parse(oldest)?, parse(newest)?);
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

    /// Release 0.1.0, for simulated nodes.
    pub const FIRST: Self = Self::with_level("0.1.0", 0);

    /// Release 0.2.0, for simulated nodes.
    pub const SECOND: Self = Self::with_level("0.2.0", 1);

    /// Release 0.3.0, for simulated nodes.
    pub const THIRD: Self = Self::with_level("0.3.0", 2);

    /// Release 0.4.0, for simulated nodes.
    pub const FOURTH: Self = Self::with_level("0.4.0", 3);

    /// Release 0.5.0, for simulated nodes.
    pub const FIFTH: Self = Self::with_level("0.5.0", 4);

    /// Release 0.6.0, for simulated nodes.
    pub const SIXTH: Self = Self::with_level("0.6.0", 5);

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
    fn version_ranges_round_trip_and_invalid_text_is_rejected() {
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
