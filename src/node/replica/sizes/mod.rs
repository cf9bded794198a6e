//! The size of each bucket with a quota, in each vnode (correctness, section 18).
//!
//! A scan measures it (`upkeep.rs`), and each committed change adds its difference. Sizes are only in memory. They
//! are kept by expiry (`stored_bytes.rs`), so a value stops counting without a change or a scan.

mod stored_bytes;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

pub(super) use self::stored_bytes::StoredBytes;
pub(crate) use self::upkeep::SizeUpkeep;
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
pub(crate) struct Sizes {
    /// False while no bucket has a quota. Then changes take no lock here.
    is_used: AtomicBool,
    table: Mutex<SizeTable>,
    forgotten: Notify,
}

/// A bucket's size in a vnode is known if both are measured.
#[derive(Debug, Default)]
struct SizeTable {
    /// The ordinary buckets with quotas.
    buckets: BTreeMap<Bucket, VnodeSizes>,
    /// The buckets that are yet to be scanned in the measured vnodes.
    unmeasured: BTreeSet<Bucket>,
    /// The vnodes that were scanned, and when.
    measured: BTreeMap<VnodeId, Instant>,
    scan: Option<SizeScan>,
}

/// The sizes of one bucket. Most buckets are small, so a vnode without bytes needs no entry.
type VnodeSizes = BTreeMap<VnodeId, StoredBytes>;

#[derive(Clone, Debug, PartialEq, Eq)]
enum ScanSubject {
    /// All buckets in one vnode.
    Vnode(VnodeId),
    /// One bucket in all measured vnodes.
    Bucket(Bucket),
}

/// The running scan.
#[derive(Debug)]
struct SizeScan {
    of: ScanSubject,
    /// The records before this key are counted in `bytes`.
    next: Bytes,
    bytes: BTreeMap<(Bucket, VnodeId), StoredBytes>,
    /// The new sizes of uncounted records that changed since the read of the current page began.
    changed: BTreeMap<Bytes, StoredBytes>,
}

impl SizeScan {
    fn covers(&self, place: &Place) -> bool {
        match &self.of {
            ScanSubject::Vnode(vnode) => place.vnode == *vnode,
            ScanSubject::Bucket(bucket) => place.path.bucket == *bucket,
        }
    }
}

impl Sizes {
    /// The size of each bucket in some vnodes; `None` unless the bucket and all these vnodes are measured.
    pub(crate) fn sums(
        &self,
        buckets: &[Bucket],
        vnodes: &BTreeSet<VnodeId>,
        now_ms: u64,
    ) -> Vec<Option<u64>> {
        let table = self.table.lock();
        let are_measured = vnodes.iter().all(|vnode| table.measured.contains_key(vnode));
        let sum = |bucket: &Bucket| {
            let is_known = are_measured && !table.unmeasured.contains(bucket);
            let sizes = table.buckets.get(bucket).filter(|_| is_known)?.iter();
            Some(
                sizes
                    .filter(|(vnode, _)| vnodes.contains(vnode))
                    .map(|(_, it)| it.at(now_ms))
                    .sum(),
            )
        };
        buckets.iter().map(sum).collect()
    }

    /// Counts a committed change. The caller holds the key's lock.
    pub(super) fn change(&self, place: &Place, change: &SizeChange) {
        if !self.is_used.load(Ordering::SeqCst) || change.before == change.after {
            return;
        }
        let mut table = self.table.lock();
        let Some(sizes) = table.buckets.get_mut(&place.path.bucket) else { return };
        change.add_to(sizes.entry(place.vnode).or_default());
        match table.scan.as_mut().filter(|scan| scan.covers(place)) {
            Some(scan) if *place.key() < scan.next => {
                change.add_to(
                    scan.bytes.entry((place.path.bucket.clone(), place.vnode)).or_default(),
                );
            }
            Some(scan) => drop(scan.changed.insert(place.key().clone(), change.after.clone())),
            None => {}
        }
    }

    /// Has a bucket measured again, after its records were removed unread.
    pub(super) fn forget_bucket(&self, bucket: &Bucket) {
        let mut table = self.table.lock();
        if table.buckets.contains_key(bucket) {
            table.unmeasured.insert(bucket.clone());
            table.scan = None;
            self.forgotten.notify_one();
        }
    }

    /// Has a vnode measured again. Call this when its records change by an unknown amount.
    pub(super) fn forget(&self, vnode: VnodeId) {
        if !self.is_used.load(Ordering::SeqCst) {
            return;
        }
        let mut table = self.table.lock();
        table.measured.remove(&vnode);
        table.scan.take_if(|scan| matches!(scan.of, ScanSubject::Vnode(of) if of == vnode));
        self.forgotten.notify_one();
    }
}
