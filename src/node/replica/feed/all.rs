//! All change feeds of a node: how they are loaded, and how they follow the cluster state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::gaps::Gaps;
use super::moves::{OpenStamps, ROW_FORMAT};
use super::{CommonState, Feed, FeedState, vnodes_of};
use crate::disk::Disk;
use crate::layout::Layout;
use crate::replica::Replica;
use crate::runtime::Runtime;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::watched::Watched;
use starling_protocol::changes::{ChangeStamp, FeedId};
use starling_protocol::cluster::{Features, Moves, TransitionPhase};
use starling_protocol::quorum::majority;
use starling_storage::schema::FeedRows;
use starling_storage::{Batch, CommitError, Entries, KeyRange, ReadError, Space, Syncing, frame};
use starling_types::{Bucket, Level, VnodeId};

pub(crate) struct Feeds {
    pub(super) common: Arc<CommonState>,
    table: Mutex<FeedTable>,
    /// The stamps of batches that have failed, but may still become visible.
    pub(super) unsettled: Mutex<Vec<OpenStamps>>,
}

#[derive(Default)]
struct FeedTable {
    known: BTreeMap<FeedId, Arc<Feed>>,
    /// The feeds on disk that no cluster state has named since the start, each with its [`Feed::born`].
    stored: BTreeMap<FeedId, (FeedState, ChangeStamp)>,
    /// The feeds in `known` that the latest cluster state no longer names.
    unused: BTreeSet<FeedId>,
}

impl Feeds {
    /// Loads each stored feed's vnode limits and scan progress.
    pub(crate) async fn load(runtime: &Runtime, disk: &Disk) -> Result<Self, ReadError> {
        let counts_on = runtime.instruments.has(PlantedBug::StampsCountedOn);
        let start = if counts_on { 1 } else { runtime.opened.boot.this.number.get() };
        let mut stored = BTreeMap::new();
        let mut cursor = disk.store.cursor(Space::Changes, KeyRange::all());
        while let Some((row, _)) = cursor.next_entry().await? {
            let Some(rows) = FeedRows::of_row(&row) else { continue };
            cursor.skip_to(rows.all().1);
            let single = [rows.latest_mark(), rows.birth()].map(KeyRange::prefix);
            let mut ranges = [[rows.limits(), rows.scans()], single].concat();
            let end = ChangeStamp { start, count: u64::MAX };
            ranges.extend(counts_on.then(|| rows.entries(ChangeStamp::default(), end)));
            let found = disk.store.scan_each(Space::Changes, ranges, usize::MAX).await?;
            stored.insert(rows.0, loaded(rows, &found));
        }
        let common = stored.remove(&FeedRows::COMMON.0).map(|(state, _)| state.gaps);
        let common = CommonState {
            start,
            count: AtomicU64::new(0),
            gaps: Mutex::new(common.unwrap_or_else(|| Gaps::new(FeedRows::COMMON))),
            changed: Mutex::default(),
            latest_mark_ms: AtomicU64::new(0),
        };
        let table = Mutex::new(FeedTable { stored, ..FeedTable::default() });
        Ok(Self { common: Arc::new(common), table, unsettled: Mutex::default() })
    }

    /// A bucket's feed; `None` if `changes` is off.
    pub(super) fn of(&self, layout: &Layout, bucket: &Bucket) -> Option<Arc<Feed>> {
        self.named(layout.state.features.feed(bucket)?)
    }

    pub(super) fn named(&self, id: FeedId) -> Option<Arc<Feed>> {
        self.table.lock().known.get(&id).cloned()
    }

    pub(super) fn all(&self) -> Vec<Arc<Feed>> {
        self.table.lock().known.values().cloned().collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        let table = self.table.lock();
        table.known.is_empty() && table.stored.is_empty()
    }

    /// Notes whether a bucket has a feed in a cluster state. `before` is the previous state of this process.
    pub(in crate::replica) fn register(
        &self,
        bucket: &Bucket,
        now: &Features,
        before: Option<&Features>,
    ) {
        let mut table = self.table.lock();
        table.unused.extend(before.and_then(|before| before.feed(bucket)));
        let Some(id) = now.feed(bucket) else { return };
        table.unused.remove(&id);
        if table.known.contains_key(&id) {
            return;
        }
        let rows = FeedRows(id);
        let common = Arc::clone(&self.common);
        let count = common.count.load(Ordering::SeqCst);
        // A feed in the first state may be older than this process, although it has no rows.
        let born = before.map(|_| ChangeStamp { start: common.start, count }).unwrap_or_default();
        let (mut state, born) = table.stored.remove(&id).unwrap_or((FeedState::new(rows), born));
        state.count = state.count.max(count);
        common.latest_mark_ms.fetch_max(state.latest_mark_ms, Ordering::SeqCst);
        let feed = Feed { bucket: bucket.clone(), rows, born, common, state: Watched::new(state) };
        feed.ask_for_upkeep();
        table.known.insert(id, Arc::new(feed));
    }

    /// Adds the end of all searches for expiries to a batch, and returns their feeds.
    pub(in crate::replica) fn end_searches(&self, batch: &mut Batch) -> Vec<Arc<Feed>> {
        let mut all = self.all();
        all.retain(|feed| feed.state.borrow().unscanned_except.is_some());
        all.iter().for_each(|feed| feed.end_search(batch));
        all
    }

    /// A feed whose rows can be removed in this layout.
    pub(super) fn next_unused(&self, layout: &Layout) -> Option<FeedId> {
        let table = self.table.lock();
        // An adoption that has failed may have registered a later state than that of the layout.
        let is_unused = |id: &&FeedId| {
            table
                .known
                .get(id)
                .is_none_or(|it| layout.state.features.feed(&it.bucket) != Some(**id))
        };
        table.stored.keys().chain(table.unused.iter().filter(is_unused)).next().copied()
    }

    pub(super) fn remove(&self, id: FeedId) {
        let mut table = self.table.lock();
        table.known.remove(&id);
        table.stored.remove(&id);
        table.unused.remove(&id);
    }

    /// Adds the feed updates for a new layout to the batch. `fresh` are the vnodes that begin to receive data. The
    /// caller must block all record changes.
    pub(crate) fn adopt(
        &self,
        batch: &mut Batch,
        layout: &Layout,
        before: Option<&Layout>,
        fresh: &[VnodeId],
    ) {
        if !fresh.is_empty() {
            for bucket in Moves::of(&layout.state).buckets_now() {
                let table = layout.state.next_factor_of(&bucket);
                let vnodes: Vec<_> = fresh.iter().copied().filter(|it| it.table == table).collect();
                self.of(layout, &bucket).inspect(|feed| feed.renew(batch, &vnodes));
            }
            let incoming: Vec<_> =
                fresh.iter().copied().filter(|it| layout.is_incoming(*it)).collect();
            self.renew(batch, &incoming);
        }
        let switch = |layout: &Layout| {
            let transition = layout.state.transition.as_ref();
            transition.filter(|it| it.phase == TransitionPhase::Switch).map(|it| it.begun)
        };
        if switch(layout).is_some() && switch(layout) != before.and_then(switch) {
            self.list_shrinking_again(batch, layout);
        }
    }

    /// When a replica set shrinks, a record that only a minority stored may now be on a majority. Readers may have
    /// skipped that record, so all records get new entries.
    fn list_shrinking_again(&self, batch: &mut Batch, layout: &Layout) {
        let mut vnodes = layout.next_vnodes();
        vnodes.retain(|vnode| {
            let set = layout.replicas_of(*vnode);
            let mut groups = set.write_quorums(Level::Quorum).into_iter();
            groups.any(|group| group.required < majority(set.n()))
        });
        if self.is_empty() {
            return;
        }
        let mut gaps = self.common.gaps.lock();
        for vnode in vnodes {
            gaps.list_again(batch, vnode);
        }
    }

    /// Restarts all feeds in vnodes that are emptied and filled again, as part of `batch`. The caller must block all
    /// record changes.
    pub(crate) fn renew(&self, batch: &mut Batch, vnodes: &[VnodeId]) {
        let all = if vnodes.is_empty() { Vec::new() } else { self.all() };
        // The limit has to lie after all stamps that a feed has drawn, and before all that it will draw.
        let Some(greatest) = all.iter().map(|feed| feed.state.borrow().count).max() else { return };
        let stamp = ChangeStamp { start: self.common.start, count: greatest + 1 };
        self.common.count.store(stamp.count, Ordering::SeqCst);
        all.iter().for_each(|feed| feed.with(|state| state.count = stamp.count));
        self.common.gaps.lock().renew(batch, vnodes, stamp);
    }
}

/// The state and the birth of a feed, from the ranges that [`Feeds::load`] has read.
fn loaded(rows: FeedRows, found: &[Entries]) -> (FeedState, ChangeStamp) {
    let mut state = FeedState::new(rows);
    let scanned = state.gaps.load(&found[0], &found[1]);
    let mark = found[2].first().and_then(|(_, it)| frame::decode(it, ROW_FORMAT).ok());
    let born = found[3].first().and_then(|(_, it)| frame::decode(it, ROW_FORMAT).ok());
    let last = found.get(4).and_then(|entries| FeedRows::parse_entry(&entries.last()?.0));
    state.count = last.map_or(0, |last| last.count);
    state.latest_mark_ms = mark.unwrap_or_default();
    state.unscanned_except = born.is_none().then_some(scanned);
    (state, born.unwrap_or_default())
}

impl Replica {
    /// Empties all feeds, after one of their data files was damaged.
    pub(crate) async fn empty_feeds(&self) -> Result<(), CommitError> {
        const BEHIND_ALL: &[u8] = &[u8::MAX; 9];
        let _gate = self.locks.close_gate().await;
        let layout = self.layout.get().expect("a node with change lists has a layout");
        let mut batch = Batch::default();
        batch.delete_range(Space::Changes, &[][..], BEHIND_ALL);
        let held: BTreeSet<_> =
            layout.own_vnodes().into_iter().chain(layout.next_vnodes()).collect();
        self.feeds.renew(&mut batch, &Vec::from_iter(held));
        self.disk.commit(batch, Syncing::Always).await?;
        self.feeds.all().iter().for_each(|feed| feed.with(|state| state.is_damaged = false));
        Ok(())
    }

    /// Empties a damaged feed, and schedules new entries for all records of its bucket.
    pub(super) async fn empty_feed(&self, feed: &Feed) -> Result<(), CommitError> {
        let _gate = self.locks.close_gate().await;
        let layout = self.layout.get().expect("a node with change lists has a layout");
        let mut batch = Batch::default();
        let (start, end) = feed.rows.all();
        batch.delete_range(Space::Changes, start, end);
        feed.renew(&mut batch, &Vec::from_iter(vnodes_of(&layout, &feed.bucket)));
        self.disk.commit(batch, Syncing::Always).await?;
        feed.with(|state| state.is_damaged = false);
        Ok(())
    }
}
