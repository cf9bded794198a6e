//! The vnodes in which change lists may lack entries (correctness, section 13, rules 5, 10 and 11).
//!
//! Each list has its own gaps. A gap that concerns all lists is kept once, in the node's
//! *common* gaps. Otherwise a transition would write two rows for each bucket and vnode.

use std::collections::{BTreeMap, BTreeSet};

use starling_protocol::changes::ChangeStamp;
use starling_storage::schema::FeedRows;
use starling_storage::{Batch, Entries, Space};
use starling_types::VnodeId;

/// The value of a vnode's scan row while all its records need new entries.
const UNLISTED: &[u8] = &[1];

/// The value that releases up to 0.4.0 have left in a vnode's scan row, once the list knew all its expiries.
const SCANNED: &[u8] = &[2];

#[derive(Debug)]
pub(super) struct Gaps {
    rows: FeedRows,
    /// Each vnode's *limit*: the stamp up to which its entries may be missing. A limit here is never lower than the one
    /// on disk, because it is raised in memory before its batch is queued.
    limits: BTreeMap<VnodeId, ChangeStamp>,
    /// The vnodes whose records all need new entries. Until then they don't count towards a reader's majority.
    pub unlisted: BTreeSet<VnodeId>,
    /// Counts the requests to list a vnode again. A scan that began before the latest request starts over.
    pub restarts: u64,
}

impl Gaps {
    pub(super) fn new(rows: FeedRows) -> Self {
        Self { rows, limits: BTreeMap::new(), unlisted: BTreeSet::new(), restarts: 0 }
    }

    /// Takes over the stored limit rows and scan rows. Returns the vnodes that are marked as [`SCANNED`].
    pub(super) fn load(&mut self, limits: &Entries, scans: &Entries) -> BTreeSet<VnodeId> {
        // The greatest limit of a vnode comes last.
        self.limits.extend(limits.iter().filter_map(|(row, _)| FeedRows::parse_limit(row)));
        let vnodes = |is_scanned: bool| {
            let rows = scans.iter().filter(|(_, value)| (value == SCANNED) == is_scanned);
            rows.filter_map(|(row, _)| FeedRows::parse_scan(row)).collect()
        };
        self.unlisted = vnodes(false);
        vnodes(true)
    }

    pub(super) fn limit(&self, vnode: VnodeId) -> ChangeStamp {
        self.limits.get(&vnode).copied().unwrap_or_default()
    }

    pub(super) fn limits_after(
        &self,
        after: ChangeStamp,
    ) -> impl Iterator<Item = (VnodeId, ChangeStamp)> {
        self.limits.iter().map(|(vnode, limit)| (*vnode, *limit)).filter(move |it| it.1 > after)
    }

    pub(super) fn raise_limit(&mut self, batch: &mut Batch, vnode: VnodeId, stamp: ChangeStamp) {
        let limit = self.limits.entry(vnode).or_default();
        let before = std::mem::replace(limit, stamp.max(*limit));
        // Write the limit even if it is already in memory: the batch that raised it may have failed.
        batch.put(Space::Changes, self.rows.limit(vnode, *limit), &[][..]);
        if before < stamp {
            batch.delete(Space::Changes, self.rows.limit(vnode, before));
        }
    }

    pub(super) fn list_again(&mut self, batch: &mut Batch, vnode: VnodeId) {
        batch.put(Space::Changes, self.rows.scan(vnode), UNLISTED);
        self.unlisted.insert(vnode);
        self.restarts += 1;
    }

    /// Declares the vnodes' entries incomplete up to `stamp`, and schedules new entries for all their records.
    pub(super) fn renew(&mut self, batch: &mut Batch, vnodes: &[VnodeId], stamp: ChangeStamp) {
        for vnode in vnodes {
            self.raise_limit(batch, *vnode, stamp);
            self.list_again(batch, *vnode);
        }
    }

    /// Stores that a vnode is listed again. Remove it from `unlisted` once the batch is committed.
    pub(super) fn end_listing(&self, batch: &mut Batch, vnode: VnodeId) {
        batch.delete(Space::Changes, self.rows.scan(vnode));
    }
}
