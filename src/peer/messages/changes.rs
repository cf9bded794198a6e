//! Peer messages for readers that follow a bucket's changes or wait for a key.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use starling_protocol::changes::{ChangeStamp, HeldKey, ListedChanges};
use starling_types::{Bucket, Key, KeyPath, ReplicationFactor, VnodeId};

/// A request about changes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ChangesAsk {
    /// Asks where in the receiver's change list a new reader has to start. The response contains no changes.
    Begin(Bucket),
    /// Reads the receiver's change list from a given stamp on.
    List {
        bucket: Bucket,
        /// Only changes with a later stamp are returned.
        after: ChangeStamp,
        /// Only keys that begin with this.
        prefix: Bytes,
        /// The maximum number of entries.
        most: u32,
    },
    /// Asks for the receiver's state of these keys, and when each last changed.
    Look(Bucket, Vec<(VnodeId, Key)>),
    /// Waits until the receiver's change list can be read past this stamp, or until shortly before the deadline.
    Wait(Bucket, ChangeStamp),
    /// Waits until the receiver has different versions of a key, or until shortly before the deadline.
    WaitForKey {
        path: KeyPath,
        table: ReplicationFactor,
        /// Names the versions that the sender knows, as an ETag does.
        versions: u128,
    },
}

impl ChangesAsk {
    /// The metrics label. Waiting calls have a separate label, because their latency says nothing about the peer.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Begin(_) | Self::List { .. } | Self::Look(..) => "changes",
            Self::Wait(..) | Self::WaitForKey { .. } => "wait",
        }
    }
}

/// The response to a [`ChangesAsk`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ChangesAnswer {
    /// To [`ChangesAsk::Begin`] and [`ChangesAsk::List`].
    Listed(ListedChanges),
    /// To [`ChangesAsk::Look`], for each key in turn; `None` where the record can't be read.
    Held(Vec<Option<HeldKey>>),
    /// To [`ChangesAsk::Wait`]: the stamp up to which the change list can now be read.
    Reached(ChangeStamp),
    /// To [`ChangesAsk::WaitForKey`]: the versions that the replica holds now.
    Versions(u128),
}
