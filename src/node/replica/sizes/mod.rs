//! The size of each bucket with a quota, in each vnode (correctness, section 18).
//!
//! A scan measures it (`upkeep.rs`), and each committed change adds its difference. Sizes are only in memory. They
//! are kept by expiry (`stored_bytes.rs`), so a value stops counting without a change or a scan.

mod stored_bytes;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

pub(super) use self::stored_bytes::StoredBytes;
pub use self::upkeep::SizeUpkeep;
use crate::layout::Place;
use starling_types::{Bucket, VnodeId};

/// The size of a record before and after a change.
#[derive(Debug, Default)]
pub(super) struct SizeChange {
    pub before: StoredBytes,
    pub after: StoredBytes,
}

impl SizeChange {
    fn add_to(&self, sum: &mut StoredBytes) {
        sum.subtract(&self.before);
        sum.add(&self.after);
    }
}

#[derive(Debug, Default)]
pub struct Sizes {
    /// False while no bucket has a quota. Then changes take no lock here.
    is_used: AtomicBool,
    table: Mutex<SizeTable>,
    forgotten: Notify,
}

#[derive(Debug, Default)]
struct SizeTable {
    measured: BTreeMap<(Bucket, VnodeId), MeasuredSize>,
    scan: Option<SizeScan>,
}

#[derive(Debug)]
struct MeasuredSize {
    bytes: StoredBytes,
    scanned: Instant,
}

/// The running scan of one bucket in one vnode.
#[derive(Debug)]
struct SizeScan {
    of: (Bucket, VnodeId),
    /// The records before this key are counted in `bytes`.
    next: Bytes,
    bytes: StoredBytes,
    /// The new sizes of uncounted records that changed since the read of the current page began.
    changed: BTreeMap<Bytes, StoredBytes>,
}

impl Sizes {
    /// The size of a bucket in some vnodes; `None` unless all are measured.
    pub fn sum(&self, bucket: &Bucket, vnodes: &[VnodeId], now_ms: u64) -> Option<u64> {
        let table = self.table.lock();
        vnodes
            .iter()
            .map(|vnode| Some(table.measured.get(&(bucket.clone(), *vnode))?.bytes.at(now_ms)))
            .sum()
    }

    /// Frees the memory that accounts for expired values. Call this regularly.
    pub fn drop_expired(&self, now_ms: u64) {
        self.table.lock().measured.values_mut().for_each(|size| size.bytes.drop_expired(now_ms));
    }

    /// Counts a committed change. The caller holds the key's lock.
    pub(super) fn change(&self, place: &Place, change: &SizeChange) {
        if !self.is_used.load(Ordering::SeqCst) || change.before == change.after {
            return;
        }
        let (of, mut table) = ((place.path.bucket.clone(), place.vnode), self.table.lock());
        if let Some(size) = table.measured.get_mut(&of) {
            change.add_to(&mut size.bytes);
        }
        match table.scan.as_mut().filter(|scan| scan.of == of) {
            Some(scan) if *place.key() < scan.next => change.add_to(&mut scan.bytes),
            Some(scan) => drop(scan.changed.insert(place.key().clone(), change.after.clone())),
            None => {}
        }
    }

    /// Discards a vnode's sizes, so that it is measured again. Call this when its records change by an unknown amount.
    pub(super) fn forget(&self, vnode: VnodeId) {
        if !self.is_used.load(Ordering::SeqCst) {
            return;
        }
        let mut table = self.table.lock();
        table.measured.retain(|(_, of), _| *of != vnode);
        table.scan.take_if(|scan| scan.of.1 == vnode);
        self.forgotten.notify_one();
    }
}
