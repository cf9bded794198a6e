//! The logic of a bucket's change feed (correctness, section 13).
//!
//! Each node lists the latest change of each key that it holds, ordered by the node's *stamps*. A reader's *position*
//! says how far it has read each node's list. A *round* holds the nodes' list entries and the results of quorum reads
//! of those keys. A round and a position determine a page and the next position.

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
pub use round::{FeedRound, KeyRead, KeyReplica, RoundKey, RoundPage};

use crate::causality::{Entry, Survivors};
use starling_types::{Key, VnodeId};

/// An entry of a node's list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedEntry {
    /// When the key changed last on this node.
    pub stamp: ChangeStamp,
    /// The vnode that holds the record.
    pub vnode: VnodeId,
    pub key: Key,
}

/// A part of one node's list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedChanges {
    /// Sorted by stamp.
    pub entries: Vec<FeedEntry>,
    /// The list was read up to this stamp. No new entry will ever appear at or before it.
    pub until: ChangeStamp,
    /// More entries follow.
    pub is_cut: bool,
    /// An unfinished batch is holding back the entries of later, finished batches.
    pub is_held_up: bool,
    /// The vnode limits above the stamp from which the list was read, sorted by vnode. Below its limit, a vnode's list
    /// may lack entries.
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
    /// The record's digest and expiry mark.
    pub state: KeyState,
    /// The replica has had this state since this stamp. `None` if that is unknown, or if the key is purged.
    pub since: Option<ChangeStamp>,
}

/// A record's expiries, relative to some point in time. Dates are in ms since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiries {
    /// The *mark*: the date of the value that expired last; 0 if none has.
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
