//! Keys whose record was damaged (correctness, section 8): the record is dropped, and the key does
//! not count towards R here until another replica's record of it has been merged. If no replica has
//! one, the key stays in quarantine, and reads of it fail, until an operator accepts the loss.

use std::collections::BTreeSet;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::disk::directory::{Directory, DirectoryError};
use crate::layout::Place;
use starling_protocol::changes::ChangeStamp;
use starling_storage::Space;
use starling_storage::frame;
use starling_storage::schema::{parse_record_key, vnode_range};
use starling_types::{KeyRange, Order, VnodeId};

/// The format of a stored entry without a payload.
const FORMAT: u8 = 1;

/// The format of a stored entry with a [`LostRecord`].
const LOST_FORMAT: u8 = 2;

/// The traces of a damaged record. They show whether another site had received it.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LostRecord {
    pub digest: Option<u64>,
    /// The stamp of its entry in this node's change list.
    pub listed: Option<ChangeStamp>,
}

impl LostRecord {
    /// Reads the value that is stored for a quarantined key.
    pub(super) fn of_entry(entry: &[u8]) -> Self {
        frame::decode(entry, LOST_FORMAT).unwrap_or_default()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Quarantine {
    keys: Mutex<BTreeSet<Bytes>>,
}

impl Quarantine {
    pub(crate) async fn load(directory: Directory<'_>) -> Result<Self, DirectoryError> {
        let entries = directory.all(Space::Quarantine).await?;
        let keys = entries.into_iter().map(|(key, _)| key).collect();
        Ok(Self { keys: Mutex::new(keys) })
    }

    /// The value stored for a quarantined key.
    pub(super) fn entry(lost: Option<LostRecord>) -> Bytes {
        lost.map_or_else(|| frame::encode(FORMAT, &()), |lost| frame::encode(LOST_FORMAT, &lost))
    }

    /// Adds a key whose record was found damaged.
    pub(super) fn add(&self, place: &Place) {
        self.keys.lock().insert(place.key().clone());
    }

    pub(crate) fn has(&self, place: &Place) -> bool {
        let keys = self.keys.lock();
        !keys.is_empty() && keys.contains(place.key())
    }

    pub(crate) fn count(&self) -> usize {
        self.keys.lock().len()
    }

    pub(crate) fn has_any_of(&self, vnode: VnodeId) -> bool {
        self.places().iter().any(|place| place.vnode == vnode)
    }

    /// The first key in a range of `Space::Records`.
    pub(crate) fn first_in(&self, range: &KeyRange, order: Order) -> Option<Bytes> {
        let keys = self.keys.lock();
        if range.is_empty() {
            return None;
        }
        let mut found = keys.range::<[u8], _>(range.bounds());
        match order {
            Order::Ascending => found.next().cloned(),
            Order::Descending => found.next_back().cloned(),
        }
    }

    /// Removes the keys of a vnode that was dropped.
    pub(crate) fn forget(&self, vnode: VnodeId) {
        let range = vnode_range(vnode);
        self.keys.lock().retain(|key| !range.contains(key));
    }

    pub(crate) fn forget_key(&self, place: &Place) {
        self.keys.lock().remove(place.key());
    }

    /// All quarantined keys, with their vnodes.
    pub(crate) fn places(&self) -> Vec<Place> {
        let places = |key: &Bytes| {
            let (vnode, path) = parse_record_key(key).ok()?;
            Some(Place::new(vnode, path))
        };
        self.keys.lock().iter().filter_map(places).collect()
    }
}
