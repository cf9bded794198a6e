//! Distinct types for random ids and counters, so that they can't be mixed up.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize};

use super::text::{Hex, Parsed, decode_hex};

macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident, $int:ty, $width:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name($int);

        impl $name {
            /// Wraps a number from the node's seeded generator.
            pub const fn new(raw: $int) -> Self {
                Self(raw)
            }

            /// The raw number, for encoding.
            pub const fn get(self) -> $int {
                self.0
            }

            /// Parses what `Display` prints: lower-case hex of the full width.
            pub fn parse_hex(text: &str) -> Option<Self> {
                decode_hex(text).map(|bytes| Self(<$int>::from_be_bytes(bytes)))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(Hex::new(self.0.into()).last($width))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self)
            }
        }
    };
}

random_id! {
    /// One uninterrupted history of a vnode, under which the vnode mints dots. The vnode draws a new id whenever that
    /// history may be incomplete.
    ActorId, u64, 16
}
random_id! {
    /// Identifies one data directory, and is created with it. A node whose disk was lost returns with a new
    /// incarnation.
    DataIncarnation, u128, 32
}
random_id! {
    /// Identifies a cluster: the hash of the state that its founding nodes agreed on.
    ClusterId, u128, 32
}
random_id! {
    /// The public id of a client's token.
    TokenId, u64, 16
}
random_id! {
    /// One client operation inside the cluster; drawn by the coordinator, never by a client.
    OperationId, u128, 32
}

random_id! {
    /// The group of an exact bucket. A bucket that becomes exact again gets a new id.
    GroupId, u64, 16
}

random_id! {
    /// An invitation of one node to the cluster.
    InvitationId, u64, 16
}

random_id! {
    /// Identifies one backup. Each node uses this id for its checkpoint, and for the *hold* that the backup takes on it
    /// while the checkpoints are made.
    BackupId, u128, 32
}

macro_rules! counted_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize,
            Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(u64);

        impl $name {
            pub const fn new(raw: u64) -> Self {
                Self(raw)
            }

            /// The raw number.
            pub const fn get(self) -> u64 {
                self.0
            }

            pub const fn next(self) -> Self {
                Self(self.0.checked_add(1).expect("a counter never reaches 2^64"))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

counted_id! {
    /// The version of the cluster state. Zero: no state yet.
    Epoch
}
counted_id! {
    /// The version of the ring's tables.
    LayoutVersion
}
counted_id! {
    /// The number of forced recoveries. Compared before the epoch.
    RecoveryNumber
}
counted_id! {
    /// Counts the starts of a data directory. It is fsynced at each start, and sent to the peers.
    BootNumber
}
counted_id! {
    /// Counts the purges of a vnode. A replica rejects records that were read under a lower purge number than its own,
    /// because they may predate a purge.
    PurgeNumber
}

/// Identifies a client's request in logs and responses, for tracing only. Cloning does not allocate.
#[derive(Clone, PartialEq, Eq, Hash, Serialize)]
#[serde(transparent)]
pub struct RequestId(Arc<str>);

/// The text is not a valid [`RequestId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a request id is 1 to 128 of A-Z a-z 0-9 . _ -")]
pub struct RequestIdError;

impl RequestId {
    /// Checks a client's request id.
    ///
    /// # Errors
    /// [`RequestIdError`] unless it is 1 to 128 of `A-Z a-z 0-9 . _ -`.
    pub fn parse(text: &str) -> Result<Self, RequestIdError> {
        let allowed = |b: u8| b.is_ascii_alphanumeric() | (b == b'.') | (b == b'_') | (b == b'-');
        // This runs for every message. Without branches, the compiler can check 16 bytes at once.
        let good =
            (1..=128).contains(&text.len()) && text.bytes().fold(true, |good, b| good & allowed(b));
        good.then(|| Self(text.into())).ok_or(RequestIdError)
    }

    /// Creates an id from a random number.
    pub fn from_random(raw: u128) -> Self {
        Self(Hex::new(raw).last(32).into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl<'de> Deserialize<'de> for RequestId {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_str(Parsed(Self::parse))
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RequestId({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_round_trip_as_hex_and_shorter_text_is_rejected() {
        let actor = ActorId::new(0xab);
        assert_eq!(actor.to_string(), "00000000000000ab");
        assert_eq!(ActorId::parse_hex(&actor.to_string()), Some(actor));
        assert_eq!(ActorId::parse_hex("ab"), None);
        assert_eq!(ActorId::parse_hex("+0000000000000ab"), None);
    }

    #[test]
    fn request_ids_are_checked() {
        assert!(RequestId::parse("a.B_9-").is_ok());
        for bad in ["", "a b", "ä", &"x".repeat(129)] {
            assert_eq!(RequestId::parse(bad), Err(RequestIdError), "{bad:?}");
            let sent = postcard::to_vec(bad).expect("encodes");
            assert!(postcard::from_bytes::<RequestId>(&sent).is_err(), "{bad:?}");
        }
        let made = RequestId::from_random(0xab);
        assert_eq!(made.as_str(), "000000000000000000000000000000ab");
        let sent = postcard::to_vec(&made).expect("encodes");
        assert_eq!(postcard::from_bytes(&sent), Ok(made));
    }
}
