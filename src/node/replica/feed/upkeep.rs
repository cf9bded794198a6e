//! Maintains the change feeds in the background. Adds entries for expired values, and for records that lack one.
//! Removes the rows of dropped vnodes, and of buckets that no longer have `changes` on.
//!
//! None of this needs its own fsync. Work that a crash undoes is repeated with later stamps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::moves::{EntryMove, EntryMoves, KeyRow, RowChange};
use super::{Feed, Listing, vnodes_of};
use crate::layout::{Layout, Place};
use crate::replica::Replica;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::pace::Pace;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_peer::messages::Refusal;
use starling_protocol::causality::Summary;
use starling_protocol::changes::{Expiries, FeedId};
use starling_protocol::cluster::StateStamp;
use starling_storage::schema::{FeedRows, bucket_range, parse_record_key};
use starling_storage::{Batch, CommitError, KeyRange, ScanLimit, Space, Syncing};
use starling_types::{Bucket, Key, KeyPath, VnodeId};

/// The interval between checks for expired values. Also the time limit for other work between two checks.
const EVERY: Duration = Duration::from_millis(500);

/// How many keys are locked and changed in one batch.
const AT_ONCE: ScanLimit = ScanLimit { entries: 128, bytes: 4 << 20 };

/// An operation on the rows of some keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Chore {
    /// Add feed entries for expired values, and record the next expiry.
    Expire,
    ListAgain,
    /// List a key again, with only the expiries that have passed by now.
    Withdraw,
    Forget,
}

/// One bucket's feed in one cluster state.
pub(super) struct Followed<'a> {
    pub layout: &'a Layout,
    bucket: &'a Bucket,
    pub feed: Arc<Feed>,
}

impl Followed<'_> {
    pub fn place(&self, vnode: VnodeId, key: Key) -> Place {
        Place::new(vnode, KeyPath { bucket: self.bucket.clone(), key })
    }
}

/// The progress of a vnode's scan.
struct VnodeScan {
    vnode: VnodeId,
    rest: KeyRange,
    /// See [`super::FeedState::restarts`].
    restarts: u64,
}

pub struct FeedUpkeep {
    pub(super) replica: Arc<Replica>,
    scans: BTreeMap<FeedId, VnodeScan>,
    /// The key rows that are yet to be searched for marks in the future.
    pub(super) withdrawals: BTreeMap<FeedId, KeyRange>,
    /// The cluster state for which all scans and removals have finished.
    tidy_at: Option<StateStamp>,
    has_more: bool,
}

impl Recurring for FeedUpkeep {
    const NAME: &'static str = "changes";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        if !std::mem::take(&mut self.has_more) {
            sleep(EVERY).await;
        }
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        let Ok(layout) = self.replica.layout.serving() else { return RoundOutcome::Done };
        match self.work(&layout).await {
            Ok(()) => RoundOutcome::Done,
            Err(_) if self.replica.layout.is_past(&layout.stamp) => RoundOutcome::Done,
            Err(error) => RoundOutcome::Failed(error.to_string()),
        }
    }
}

impl FeedUpkeep {
    pub fn new(replica: &Arc<Replica>) -> Self {
        Self {
            replica: Arc::clone(replica),
            scans: BTreeMap::new(),
            withdrawals: BTreeMap::new(),
            tidy_at: None,
            has_more: false,
        }
    }

    async fn work(&mut self, layout: &Layout) -> anyhow::Result<()> {
        let replica = Arc::clone(&self.replica);
        if layout.state.features.feeds().next().is_none() && replica.feeds.all.lock().is_empty() {
            return Ok(());
        }
        replica.disk.refuse_deletions()?;
        self.settle().await?;
        let followed = |(bucket, id)| Followed { layout, bucket, feed: replica.feeds.named(id) };
        let all: Vec<Followed<'_>> = layout.state.features.feeds().map(followed).collect();
        let mut has_more = false;
        for one in &all {
            if one.feed.state.borrow().is_damaged {
                replica.empty_feed(one.bucket, one.feed.rows.0).await?;
                self.tidy_at = None;
            }
            has_more |= self.withdraw_marks(one).await?;
            has_more |= self.expire(one).await?;
        }
        if self.tidy_at != Some(layout.stamp) {
            self.drop_unused(layout).await?;
            let is_tidy = self.tidy(&all).await?;
            self.tidy_at = is_tidy.then_some(layout.stamp);
            has_more |= !is_tidy;
        }
        self.has_more = has_more;
        Ok(())
    }

    /// Lets readers advance past failed batches. Fsyncs first, so that each such batch is either visible or lost for
    /// good.
    async fn settle(&self) -> Result<(), CommitError> {
        let Replica { feeds, disk, .. } = &*self.replica;
        let unsettled = || feeds.unsettled.lock();
        let count = unsettled().len();
        if count > 0 {
            disk.commit(Batch::default(), Syncing::Always).await?;
            unsettled().drain(..count);
        }
        Ok(())
    }

    /// Adds feed entries for one page of expired values. Returns whether more are due.
    async fn expire(&self, followed: &Followed<'_>) -> anyhow::Result<bool> {
        let (feed, now_ms) = (&followed.feed, self.replica.runtime.shared_ms());
        if feed.state.borrow().earliest_ms > now_ms {
            return Ok(false);
        }
        // Batches that finish from now on lower `earliest_ms` again.
        let from_ms = feed.with(|state| std::mem::replace(&mut state.earliest_ms, u64::MAX));
        let next_ms = self.expire_from(followed, from_ms, now_ms).await;
        let earliest_ms = *next_ms.as_ref().unwrap_or(&from_ms);
        feed.with(|state| state.earliest_ms = state.earliest_ms.min(earliest_ms));
        Ok(next_ms? <= now_ms)
    }

    /// Processes one page of due expiry rows. Returns the date of the next row, or `u64::MAX` if there is none.
    async fn expire_from(
        &self,
        followed: &Followed<'_>,
        from_ms: u64,
        now_ms: u64,
    ) -> anyhow::Result<u64> {
        let range = followed.feed.rows.expiries_from(from_ms);
        let page = self.replica.disk.store.scan(Space::Changes, range, AT_ONCE).await?;
        let (mut batch, mut places) = (Batch::default(), BTreeMap::new());
        let mut next_ms =
            page.next.and_then(|row| FeedRows::parse_expiry(&row)).map_or(u64::MAX, |it| it.0);
        for (row, _) in page.entries {
            match FeedRows::parse_expiry(&row) {
                Some((date_ms, ..)) if date_ms > now_ms => {
                    next_ms = date_ms;
                    break;
                }
                Some((_, vnode, key)) => {
                    drop(places.insert((vnode, key.clone()), followed.place(vnode, key)))
                }
                None => {}
            }
            batch.delete(Space::Changes, row);
        }
        if !places.is_empty() {
            let latest_ms = followed.feed.state.borrow().latest_mark_ms;
            followed.store_latest_mark(&mut batch, latest_ms.max(now_ms));
        }
        self.apply(followed, Chore::Expire, places.into_values().collect(), batch).await?;
        Ok(next_ms)
    }

    /// Adds missing feed rows for this node's vnodes, and removes the rows of vnodes that it no longer holds. Runs for
    /// a limited time. Returns whether all work is done.
    async fn tidy(&mut self, all: &[Followed<'_>]) -> anyhow::Result<bool> {
        let (until, mut pace) = (Instant::now() + EVERY, Pace::new(&self.replica.runtime, 0));
        let held: Vec<_> = all.iter().map(|one| vnodes_of(one.layout, one.bucket)).collect();
        for (one, held) in all.iter().zip(&held) {
            for vnode in held {
                while one.feed.state.borrow().listing(*vnode) != Listing::Done {
                    if self.scan_on(one, *vnode).await? {
                        pace.rest(0).await;
                    }
                    if Instant::now() >= until {
                        return Ok(false);
                    }
                }
            }
        }
        for (one, held) in all.iter().zip(&held) {
            let mut rest = one.feed.rows.keys();
            while self.forget_next(one, held, &mut rest).await? {
                if Instant::now() >= until {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Adds the missing rows for the next page of a vnode's records. Returns whether more records follow.
    async fn scan_on(&mut self, followed: &Followed<'_>, vnode: VnodeId) -> anyhow::Result<bool> {
        let feed = &followed.feed;
        let (listing, restarts) = feed.with(|state| (state.listing(vnode), state.restarts));
        let begun = self
            .scans
            .remove(&feed.rows.0)
            .filter(|scan| (scan.vnode, scan.restarts) == (vnode, restarts));
        let rest = begun.map_or_else(|| bucket_range(vnode, followed.bucket), |scan| scan.rest);
        let page = self.replica.disk.store.scan(Space::Records, rest.clone(), AT_ONCE).await?;
        let is_planted = self.replica.runtime.instruments.has(PlantedBug::LostEntryCountsAsOld);
        let chore =
            if listing == Listing::Again && !is_planted { Chore::ListAgain } else { Chore::Expire };
        let lacks_rows = |(_, stored): &&(Bytes, Bytes)| {
            let expires = |record: Summary| Expiries::of(&record, 0).next_ms.is_some();
            chore == Chore::ListAgain || Summary::from_stored_bytes(stored).is_ok_and(expires)
        };
        let paths = page
            .entries
            .iter()
            .filter(lacks_rows)
            .filter_map(|(key, _)| parse_record_key(key).ok());
        let places = paths.map(|(vnode, path)| Place::new(vnode, path)).collect();
        let mut batch = Batch::default();
        if page.next.is_none() {
            batch.put(Space::Changes, feed.rows.scan(vnode), vec![Listing::Done as u8]);
        }
        self.apply(followed, chore, places, batch).await?;
        let Some(next) = page.next else {
            feed.with(|state| {
                state
                    .listings
                    .extend((state.restarts == restarts).then_some((vnode, Listing::Done)))
            });
            return Ok(false);
        };
        self.scans.insert(feed.rows.0, VnodeScan { vnode, rest: rest.resume_at(next), restarts });
        Ok(true)
    }

    /// Removes some rows of the next vnode in `rest`, unless this node holds it. Returns whether `rest` had any row.
    async fn forget_next(
        &self,
        followed: &Followed<'_>,
        held: &BTreeSet<VnodeId>,
        rest: &mut KeyRange,
    ) -> anyhow::Result<bool> {
        let (store, rows) = (&self.replica.disk.store, followed.feed.rows);
        let first = store.scan(Space::Changes, rest.clone(), ScanLimit::ONE).await?;
        let Some((row, _)) = first.entries.first() else { return Ok(false) };
        let Some((vnode, _)) = FeedRows::parse_key(row) else {
            *rest = rest.resume_behind(row);
            return Ok(true);
        };
        let of_vnode = rows.keys_of(vnode).resume_at(row.clone());
        let mut next = None;
        if !held.contains(&vnode) {
            let page = store.scan(Space::Changes, of_vnode.clone(), AT_ONCE).await?;
            let keys = page.entries.iter().filter_map(|(row, _)| FeedRows::parse_key(row));
            let places = keys.map(|(vnode, key)| followed.place(vnode, key)).collect();
            self.apply(followed, Chore::Forget, places, Batch::default()).await?;
            next = page.next;
        }
        *rest = rest.resume_at(next.or(of_vnode.end).expect("the rows of a vnode have an end"));
        Ok(true)
    }

    /// Removes the feeds of buckets that no longer have `changes` on.
    async fn drop_unused(&mut self, layout: &Layout) -> anyhow::Result<()> {
        let Replica { feeds, disk, locks, .. } = &*self.replica;
        // Block the adoption of a new cluster state, which may add a feed that looks unused in this state.
        let _guard = locks.lock_all(std::iter::empty()).await;
        self.replica.layout.refuse_stale(&layout.stamp)?;
        let is_used = |id: &FeedId| layout.state.features.feeds().any(|(_, used)| used == *id);
        let unused: Vec<FeedId> =
            feeds.all.lock().keys().copied().filter(|id| !is_used(id)).collect();
        for id in unused {
            let (mut batch, (start, end)) = (Batch::default(), FeedRows(id).all());
            batch.delete_range(Space::Changes, start, end);
            disk.commit(batch, Syncing::Later).await?;
            feeds.all.lock().remove(&id);
            self.scans.remove(&id);
            self.withdrawals.remove(&id);
        }
        Ok(())
    }

    /// Locks the keys, appends the chore's writes to the batch, and commits it.
    pub(super) async fn apply(
        &self,
        followed: &Followed<'_>,
        chore: Chore,
        places: Vec<Place>,
        mut batch: Batch,
    ) -> anyhow::Result<()> {
        let replica = &self.replica;
        let _guard = replica.locks.lock_all(places.iter().map(|place| &place.key()[..])).await;
        replica.layout.refuse_stale(&followed.layout.stamp)?;
        let mut moves = EntryMoves::default();
        for place in places {
            let before = replica.key_row(&followed.feed, &place).await?;
            let change = self.change_of(chore, &place, before).await?;
            let feed = Arc::clone(&followed.feed);
            moves.push(
                EntryMove { feed, vnode: place.vnode, key: place.path.key, before, change },
                false,
            );
        }
        let stamps = moves.add_to(&mut batch);
        if batch.is_empty() {
            return Ok(());
        }
        let outcome = replica.disk.commit(batch, Syncing::Later).await;
        replica.feeds.close(stamps, &outcome);
        Ok(outcome?)
    }

    async fn change_of(
        &self,
        chore: Chore,
        place: &Place,
        before: KeyRow,
    ) -> Result<RowChange, Refusal> {
        if chore == Chore::Forget {
            return Ok(RowChange::Forgotten);
        }
        let record = match self.replica.summary(place).await {
            // Another replica's record will replace this one, and will be listed then.
            Err(Refusal::Quarantined) => Summary::default(),
            read => read?.0,
        };
        if chore == Chore::Withdraw {
            return Ok(RowChange::Listed(Expiries::of(&record, self.replica.runtime.shared_ms())));
        }
        let marked_ms = before.expiries.expired_ms;
        let expiries = Expiries::of(&record, self.replica.runtime.shared_ms().max(marked_ms));
        Ok(match chore == Chore::ListAgain || expiries.expired_ms > marked_ms {
            true => RowChange::Listed(expiries),
            false => RowChange::Dated(expiries.next_ms),
        })
    }
}

impl Replica {
    /// Empties all feeds, after one of their data files was damaged.
    pub async fn empty_feeds(&self, layout: &Layout) -> Result<(), CommitError> {
        for (bucket, id) in layout.state.features.feeds() {
            self.empty_feed(bucket, id).await?;
        }
        Ok(())
    }

    /// Empties a damaged feed, and schedules new entries for all records of its bucket.
    async fn empty_feed(&self, bucket: &Bucket, id: FeedId) -> Result<(), CommitError> {
        let _gate = self.locks.close_gate().await;
        let layout = self.layout.get().expect("a node with change lists has a layout");
        let feed = self.feeds.named(id);
        let (mut batch, (start, end)) = (Batch::default(), feed.rows.all());
        batch.delete_range(Space::Changes, start, end);
        feed.renew(&mut batch, vnodes_of(&layout, bucket).into_iter());
        self.disk.commit(batch, Syncing::Always).await?;
        feed.with(|state| state.is_damaged = false);
        Ok(())
    }
}
