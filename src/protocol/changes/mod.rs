//! The logic of a bucket's change feed (correctness, section 13).
//!
//! Each node keeps a *change list*: the latest change of each key that it holds, ordered by node-local sequence numbers
//! (*stamps*). A reader's *position* says how far it has read each node's list. A *round* fetches entries from these
//! lists, and reads their keys at quorum. The reader's next page and position are computed from the round's results.

mod coverage;
mod position;
mod round;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use coverage::{Coverage, Holders};
pub use position::{
    ChangeStamp, DiskId, FeedId, FeedOrigin, FeedPhase, FeedPosition, PositionError, Stamps,
    Witness, Witnesses,
};
pub use round::{FeedRound, KeyRead, KeyReplica, RoundKey, RoundPage, Wanted};

use crate::causality::{Entry, Survivors};
use starling_types::{Key, VnodeId};

/// An entry of a node's change list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedEntry {
    /// When the key changed last on this node.
    pub stamp: ChangeStamp,
    /// The vnode that holds the record.
    pub vnode: VnodeId,
    pub key: Key,
}

/// A part of one node's change list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedChanges {
    /// Sorted by stamp.
    pub entries: Vec<FeedEntry>,
    /// The list was read up to this stamp. No new entry will ever appear at or before it.
    pub until: ChangeStamp,
    /// More entries follow.
    pub is_cut: bool,
    /// Some stored changes can't be listed yet, because a batch with earlier stamps is still being written.
    pub is_held_up: bool,
    /// The vnodes whose older changes may be missing, each with the stamp from which its changes are complete (its
    /// *limit*). Sorted by vnode. Omits limits that the reader has already reached.
    pub limits: Vec<(VnodeId, ChangeStamp)>,
    /// The vnodes whose lists may lack changes, sorted. They do not count towards a majority.
    pub uncounted: Vec<VnodeId>,
}

/// A record, and which of its values count as expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyState {
    /// The record's digest.
    pub digest: u64,
    /// See [`Expiries::expired_ms`].
    pub expired_ms: u64,
}

/// One replica's state of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldKey {
    /// The record without its values; `None` if there is none.
    pub heads: Option<Bytes>,
    /// The length of the stored record.
    pub bytes: u32,
    /// The record's digest, and the latest expiry that the replica has recorded.
    pub state: KeyState,
    /// The replica has had this state since this stamp. `None` if that is unknown, or if the key is purged.
    pub since: Option<ChangeStamp>,
}

/// A record's expiries, relative to some point in time. Dates are in ms since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiries {
    /// The latest expiry that has passed, also called the *expiry mark*. 0 if no value has expired.
    pub expired_ms: u64,
    /// The date of the value that expires next.
    pub next_ms: Option<u64>,
}

impl Expiries {
    /// The expiries of a record at a time.
    pub fn of<E: Entry>(record: &Survivors<E>, now_ms: u64) -> Self {
        let dates = || {
            let values = record.heads().filter(|head| !head.deleted);
            values.map(|head| head.expires_ms).filter(|date| *date > 0)
        };
        Self {
            expired_ms: dates().filter(|date| *date <= now_ms).max().unwrap_or(0),
            next_ms: dates().filter(|date| *date > now_ms).min(),
        }
    }
}
