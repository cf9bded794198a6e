//! What nodes ask each other for readers that follow a bucket or wait for a key.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use starling_protocol::changes::{ChangeStamp, HeldKey, ListedChanges};
use starling_types::{Bucket, Key, KeyPath, ReplicationFactor, VnodeId};

/// A question about changes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ChangesAsk {
    /// Where does a new reader begin in your list? Answered with a list without entries.
    Begin(Bucket),
    /// Which entries follow a stamp?
    List {
        /// In which bucket's list.
        bucket: Bucket,
        /// The list was read up to here.
        after: ChangeStamp,
        /// Only keys that begin with this.
        prefix: Bytes,
        /// At most so many entries.
        most: u32,
    },
    /// What do you hold of these keys, and since when?
    Look(Bucket, Vec<(VnodeId, Key)>),
    /// Answer once your list goes beyond this stamp, or shortly before the deadline.
    Wait(Bucket, ChangeStamp),
    /// Answer once you hold other versions of a key, or shortly before the deadline.
    WaitForKey {
        /// Which key.
        path: KeyPath,
        /// In which table's vnode.
        table: ReplicationFactor,
        /// Names the versions that the sender knows, as an ETag does.
        versions: u128,
    },
}

impl ChangesAsk {
    /// The label in metrics. Calls that wait have their own, because their times say nothing about the peer.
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
    /// To [`ChangesAsk::Wait`]: the list can be read up to here.
    Reached(ChangeStamp),
    /// To [`ChangesAsk::WaitForKey`]: the versions that the replica holds now.
    Versions(u128),
}
