//! This node's change feeds, one for each bucket that has `changes` on (correctness, section 13). A feed is a list with
//! one entry for each changed key, ordered by a sequence number, the *stamp*.
//!
//! `moves` updates a list in the same batch as the record, `answers` reads it for coordinators, and `upkeep` and `marks`
//! do the recurring work. This file has the in-memory state of a list.

mod answers;
mod marks;
pub(super) mod moves;
mod upkeep;
pub(super) mod waiters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::disk::Disk;
use crate::layout::Layout;
use crate::runtime::Runtime;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::watched::Watched;
use starling_protocol::changes::{ChangeStamp, FeedId};
use starling_protocol::cluster::TransitionPhase;
use starling_protocol::quorum::majority;
use starling_storage::schema::FeedRows;
use starling_storage::{Batch, KeyRange, ReadError, Space, frame};
use starling_types::{Bucket, Level, VnodeId};

use self::moves::ROW_FORMAT;
pub use answers::ANSWER_MARGIN;
pub use upkeep::FeedUpkeep;

/// Whether the feed covers a vnode's records. The discriminants are stored on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Listing {
    /// Records written before `changes` was enabled may have expiry dates that the list does not track yet.
    #[default]
    ExpiriesUnknown = 0,
    /// Every record needs a new feed entry. Until then the vnode does not count towards a reader's majority.
    Again = 1,
    Done = 2,
}

/// One bucket's change feed on this node.
pub struct Feed {
    rows: FeedRows,
    /// The node's boot number.
    start: u64,
    state: Watched<FeedState>,
}

#[derive(Debug, Default)]
struct FeedState {
    /// The counter of the last allocated stamp.
    count: u64,
    /// The first counter of each batch that is still being committed.
    open: BTreeSet<u64>,
    /// The highest counter in any finished batch.
    ended: u64,
    /// Each vnode's *limit*: the stamp up to which its entries may be missing. A limit here is never lower than the one
    /// on disk, because it is raised in memory before its batch is queued.
    limits: BTreeMap<VnodeId, ChangeStamp>,
    listings: BTreeMap<VnodeId, Listing>,
    /// Counts the requests to rebuild a vnode's feed entries. A scan that began before the latest request starts over.
    restarts: u64,
    /// No value expires before this date, in ms since 1970.
    earliest_ms: u64,
    /// No known expiry mark is later than this date. It lies in the future after the clock was set back.
    latest_mark_ms: u64,
    /// A row could not be read. The list is not served until it is emptied.
    is_damaged: bool,
}

impl FeedState {
    /// The counter up to which all batches have finished.
    fn horizon(&self) -> u64 {
        self.open.first().map_or(self.count, |first| first - 1)
    }

    fn limit(&self, vnode: VnodeId) -> ChangeStamp {
        self.limits.get(&vnode).copied().unwrap_or_default()
    }

    fn listing(&self, vnode: VnodeId) -> Listing {
        self.listings.get(&vnode).copied().unwrap_or_default()
    }
}

impl Feed {
    fn stamp(&self, count: u64) -> ChangeStamp {
        ChangeStamp { start: self.start, count }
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

    fn note_mark(&self, expired_ms: u64) {
        if expired_ms > 0 {
            self.with(|state| state.latest_mark_ms = state.latest_mark_ms.max(expired_ms));
        }
    }

    fn note_damage(&self) {
        if !self.with(|state| std::mem::replace(&mut state.is_damaged, true)) {
            tracing::error!("a list of changes is damaged; all its records will be listed again");
        }
    }

    fn raise_limit(&self, batch: &mut Batch, vnode: VnodeId, stamp: ChangeStamp) {
        let before = self.with(|state| {
            let limit = state.limits.entry(vnode).or_default();
            std::mem::replace(limit, stamp.max(*limit))
        });
        // Write the limit even if it is already in memory: the batch that raised it may have failed.
        batch.put(Space::Changes, self.rows.limit(vnode, stamp.max(before)), &[][..]);
        if before < stamp {
            batch.delete(Space::Changes, self.rows.limit(vnode, before));
        }
    }

    fn list_again(&self, batch: &mut Batch, vnode: VnodeId) {
        batch.put(Space::Changes, self.rows.scan(vnode), vec![Listing::Again as u8]);
        self.with(|state| {
            state.listings.insert(vnode, Listing::Again);
            state.restarts += 1;
        });
    }

    /// Declares the vnodes' feed entries incomplete up to now, and schedules new entries for all their records. The
    /// caller must block all record changes.
    fn renew(&self, batch: &mut Batch, vnodes: impl Iterator<Item = VnodeId>) {
        let mut drawn = None;
        for vnode in vnodes {
            let draw = |state: &mut FeedState| {
                state.count += 1;
                state.count
            };
            let count = *drawn.get_or_insert_with(|| self.with(draw));
            self.raise_limit(batch, vnode, self.stamp(count));
            self.list_again(batch, vnode);
        }
    }
}

/// All change feeds of a node.
pub struct Feeds {
    start: u64,
    all: Mutex<BTreeMap<FeedId, Arc<Feed>>>,
    /// The stamps of batches that have failed, but may still become visible.
    unsettled: Mutex<Vec<moves::OpenStamps>>,
}

impl Feeds {
    /// Loads each stored feed's vnode limits and scan progress.
    pub async fn load(runtime: &Runtime, disk: &Disk) -> Result<Self, ReadError> {
        let counts_on = runtime.instruments.has(PlantedBug::StampsCountedOn);
        let start = if counts_on { 1 } else { runtime.opened.boot.this.number.get() };
        let feeds = Self { start, all: Mutex::default(), unsettled: Mutex::default() };
        let mut cursor = disk.store.cursor(Space::Changes, KeyRange::all());
        while let Some((row, _)) = cursor.next_entry().await? {
            let Some(rows) = FeedRows::of_row(&row) else { continue };
            cursor.skip_to(rows.all().1);
            let mut ranges =
                vec![rows.limits(), rows.scans(), KeyRange::prefix(rows.latest_mark())];
            let end = ChangeStamp { start, count: u64::MAX };
            ranges.extend(counts_on.then(|| rows.entries(ChangeStamp::default(), end)));
            let found = disk.store.scan_each(Space::Changes, ranges, usize::MAX).await?;
            feeds.named(rows.0).with(|state| {
                let last =
                    found.get(3).and_then(|entries| FeedRows::parse_entry(&entries.last()?.0));
                state.count = last.map_or(0, |last| last.count);
                let mark = found[2].first().and_then(|(_, it)| frame::decode(it, ROW_FORMAT).ok());
                state.latest_mark_ms = mark.unwrap_or_default();
                // The greatest limit of a vnode comes last.
                state
                    .limits
                    .extend(found[0].iter().filter_map(|(row, _)| FeedRows::parse_limit(row)));
                state.listings.extend(found[1].iter().filter_map(|(row, value)| {
                    let is_done = **value == [Listing::Done as u8];
                    Some((
                        FeedRows::parse_scan(row)?,
                        if is_done { Listing::Done } else { Listing::Again },
                    ))
                }));
            });
        }
        Ok(feeds)
    }

    /// A bucket's feed; `None` if `changes` is off.
    fn of(&self, layout: &Layout, bucket: &Bucket) -> Option<Arc<Feed>> {
        layout.state.features.feed(bucket).map(|id| self.named(id))
    }

    fn named(&self, id: FeedId) -> Arc<Feed> {
        let new = || {
            let state = Watched::new(FeedState::default());
            Arc::new(Feed { rows: FeedRows(id), start: self.start, state })
        };
        Arc::clone(self.all.lock().entry(id).or_insert_with(new))
    }

    /// Adds the feed updates for a new layout to the batch. `fresh` are the vnodes that begin to receive data. The
    /// caller must block all record changes.
    pub fn adopt(&self, batch: &mut Batch, layout: &Layout, fresh: &[VnodeId]) {
        let Some(transition) = &layout.state.transition else { return };
        for (bucket, id) in layout.state.features.feeds() {
            let feed = self.named(id);
            let (now, next) = (layout.state.factor_of(bucket), layout.state.next_factor_of(bucket));
            let is_new = |vnode: &VnodeId| {
                vnode.table == next && (now != next || layout.is_incoming(*vnode))
            };
            feed.renew(batch, fresh.iter().copied().filter(is_new));
            if transition.phase == TransitionPhase::Switch && now == next {
                // When a replica set shrinks, a record that only a minority stored may now be on a majority. Readers
                // may have skipped that record, so add all records to the feed again.
                let shrinks = |vnode: &VnodeId| {
                    let set = layout.replicas_of(*vnode);
                    let mut groups = set.write_quorums(Level::Quorum).into_iter();
                    vnode.table == now && groups.any(|group| group.required < majority(set.n()))
                };
                layout
                    .next_vnodes()
                    .into_iter()
                    .filter(shrinks)
                    .for_each(|it| feed.list_again(batch, it));
            }
        }
    }

    /// Restarts the feeds of vnodes that are emptied and filled again, as part of `batch`. The caller must block all
    /// record changes.
    pub fn renew(&self, batch: &mut Batch, layout: &Layout, vnodes: &BTreeSet<VnodeId>) {
        for (_, id) in layout.state.features.feeds() {
            self.named(id).renew(batch, vnodes.iter().copied());
        }
    }
}

/// The vnodes in which this node holds or receives keys of a bucket.
fn vnodes_of(layout: &Layout, bucket: &Bucket) -> BTreeSet<VnodeId> {
    let (now, next) = (layout.state.factor_of(bucket), layout.state.next_factor_of(bucket));
    let own = layout.own_vnodes().into_iter().filter(|vnode| vnode.table == now);
    own.chain(layout.next_vnodes().into_iter().filter(|vnode| vnode.table == next)).collect()
}
