//! This node's change feeds, one for each bucket that has `changes` on (correctness, section 13). A feed is a list with
//! one entry for each changed key, ordered by a sequence number, the *stamp*.
//!
//! `moves` updates a list in the same batch as the record, and `answers` reads it for coordinators. `upkeep`, `scans` and
//! `marks` do the recurring work. This file has the in-memory state of a list, and `all` keeps the lists of a node.

mod all;
mod answers;
mod gaps;
mod marks;
pub(super) mod moves;
mod scans;
mod upkeep;
pub(super) mod waiters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use self::gaps::Gaps;
use crate::layout::{Layout, Place};
use crate::runtime::watched::Watched;
use starling_protocol::changes::{ChangeStamp, FeedId};
use starling_storage::Batch;
use starling_storage::schema::FeedRows;
use starling_types::{Bucket, Key, KeyPath, VnodeId};

pub(crate) use all::Feeds;
pub(crate) use answers::ANSWER_MARGIN;
pub(crate) use upkeep::FeedUpkeep;

/// One bucket's change feed on this node.
pub(crate) struct Feed {
    bucket: Bucket,
    rows: FeedRows,
    /// The feed began after this stamp. Common limits up to it don't apply, because the feed had no entries to lose.
    born: ChangeStamp,
    common: Arc<CommonState>,
    state: Watched<FeedState>,
}

#[derive(Debug)]
struct FeedState {
    /// The counter of the last allocated stamp.
    count: u64,
    /// The first counter of each batch that is still being committed.
    open: BTreeSet<u64>,
    /// The highest counter in any finished batch.
    ended: u64,
    gaps: Gaps,
    /// Set until the records that are older than the feed were searched for expiries. Has the vnodes that need no
    /// search.
    unscanned_except: Option<BTreeSet<VnodeId>>,
    /// No value expires before this date, in ms since 1970.
    earliest_ms: u64,
    /// No known expiry mark is later than this date. It lies in the future after the clock was set back.
    latest_mark_ms: u64,
    /// A row could not be read. The list is not served until it is emptied.
    is_damaged: bool,
}

/// The state that all feeds of a node share.
struct CommonState {
    /// The node's boot number.
    start: u64,
    /// The counter of the latest common limit. No feed's counter is lower.
    count: AtomicU64,
    gaps: Mutex<Gaps>,
    /// The feeds whose upkeep should look at them soon.
    changed: Mutex<BTreeSet<FeedId>>,
    /// The greatest [`FeedState::latest_mark_ms`].
    latest_mark_ms: AtomicU64,
}

impl FeedState {
    fn new(rows: FeedRows) -> Self {
        Self {
            count: 0,
            open: BTreeSet::new(),
            ended: 0,
            gaps: Gaps::new(rows),
            unscanned_except: Some(BTreeSet::new()),
            earliest_ms: 0,
            latest_mark_ms: 0,
            is_damaged: false,
        }
    }

    /// The counter up to which all batches have finished.
    fn horizon(&self) -> u64 {
        self.open.first().map_or(self.count, |first| first - 1)
    }
}

impl Feed {
    fn stamp(&self, count: u64) -> ChangeStamp {
        ChangeStamp { start: self.common.start, count }
    }

    fn place(&self, vnode: VnodeId, key: Key) -> Place {
        Place::new(vnode, KeyPath { bucket: self.bucket.clone(), key })
    }

    /// Updates the state without waking waiters.
    fn with<T>(&self, work: impl FnOnce(&mut FeedState) -> T) -> T {
        let mut result = None;
        self.state.change(|state| {
            result = Some(work(state));
            false
        });
        result.expect("the change has run")
    }

    /// The stamp up to which a vnode's entries may be missing.
    fn limit(&self, vnode: VnodeId) -> ChangeStamp {
        let common = Some(self.common.gaps.lock().limit(vnode)).filter(|limit| *limit > self.born);
        self.state.borrow().gaps.limit(vnode).max(common.unwrap_or_default())
    }

    /// The limits that are later than `after`.
    fn limits_after(&self, after: ChangeStamp) -> BTreeMap<VnodeId, ChangeStamp> {
        let mut all: BTreeMap<_, _> =
            self.common.gaps.lock().limits_after(after.max(self.born)).collect();
        for (vnode, own) in self.state.borrow().gaps.limits_after(after) {
            let limit = all.entry(vnode).or_default();
            *limit = own.max(*limit);
        }
        all
    }

    fn is_unlisted(&self, vnode: VnodeId) -> bool {
        let is_common = self.common.gaps.lock().unlisted.contains(&vnode);
        is_common || self.state.borrow().gaps.unlisted.contains(&vnode)
    }

    fn unlisted(&self) -> BTreeSet<VnodeId> {
        let common = self.common.gaps.lock().unlisted.clone();
        &common | &self.state.borrow().gaps.unlisted
    }

    fn ask_for_upkeep(&self) {
        self.common.changed.lock().insert(self.rows.0);
    }

    fn note_mark(&self, expired_ms: u64) {
        if expired_ms > 0 {
            self.with(|state| state.latest_mark_ms = state.latest_mark_ms.max(expired_ms));
            self.common.latest_mark_ms.fetch_max(expired_ms, Ordering::SeqCst);
        }
    }

    fn note_damage(&self) {
        if !self.with(|state| std::mem::replace(&mut state.is_damaged, true)) {
            tracing::error!("a list of changes is damaged; all its records will be listed again");
        }
        self.ask_for_upkeep();
    }

    /// See [`Gaps::renew`]. The caller must block all record changes.
    fn renew(&self, batch: &mut Batch, vnodes: &[VnodeId]) {
        if !vnodes.is_empty() {
            self.with(|state| {
                state.count += 1;
                state.gaps.renew(batch, vnodes, self.stamp(state.count));
            });
            self.ask_for_upkeep();
        }
    }
}

/// The vnodes in which this node holds or receives keys of a bucket.
fn vnodes_of(layout: &Layout, bucket: &Bucket) -> BTreeSet<VnodeId> {
    let now = layout.state.factor_of(bucket);
    let next = layout.state.next_factor_of(bucket);
    let own = layout.own_vnodes().into_iter().filter(|vnode| vnode.table == now);
    own.chain(layout.next_vnodes().into_iter().filter(|vnode| vnode.table == next)).collect()
}
