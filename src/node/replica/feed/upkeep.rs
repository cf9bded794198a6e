//! Maintains the change feeds in the background. Adds entries for expired values, runs the `scans`, and removes the
//! feeds of buckets that no longer have `changes` on. It looks only at feeds that have asked for it, or have a value
//! that expires.
//!
//! None of this needs its own fsync. Work that a crash undoes is repeated with later stamps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep};

use super::Feed;
use super::moves::{EntryMove, EntryMoves, KeyRow, RowChange};
use super::scans::FeedScans;
use crate::layout::{Layout, Place};
use crate::replica::Replica;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_peer::messages::Refusal;
use starling_protocol::causality::Summary;
use starling_protocol::changes::{Expiries, FeedId};
use starling_storage::schema::FeedRows;
use starling_storage::{Batch, CommitError, KeyRange, ScanLimit, Space, Syncing};

/// The interval between checks for expired values. Also the time limit for other work between two checks.
const EVERY: Duration = Duration::from_millis(500);

/// How many keys are locked and changed in one batch.
pub(super) const AT_ONCE: ScanLimit = ScanLimit { entries: 128, bytes: 4 << 20 };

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

/// The date of each feed's next expiry, in ms since 1970.
#[derive(Default)]
struct ExpiryTimers {
    by_date: BTreeSet<(u64, FeedId)>,
    by_feed: BTreeMap<FeedId, u64>,
}

impl ExpiryTimers {
    fn set(&mut self, id: FeedId, date_ms: Option<u64>) {
        if let Some(before_ms) = self.by_feed.remove(&id) {
            self.by_date.remove(&(before_ms, id));
        }
        self.by_feed.extend(date_ms.map(|date_ms| (id, date_ms)));
        self.by_date.extend(date_ms.map(|date_ms| (date_ms, id)));
    }

    fn due(&self, now_ms: u64) -> impl Iterator<Item = FeedId> {
        self.by_date.iter().take_while(move |(date_ms, _)| *date_ms <= now_ms).map(|(_, id)| *id)
    }
}

pub(crate) struct FeedUpkeep {
    pub(super) replica: Arc<Replica>,
    /// The feeds to look at. It is filled again only when it is empty, so that no feed starves.
    visits: BTreeSet<FeedId>,
    timers: ExpiryTimers,
    pub(super) scans: FeedScans,
    /// The key rows that are yet to be searched for marks in the future.
    pub(super) withdrawals: BTreeMap<FeedId, KeyRange>,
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
            Err(error) if error.downcast_ref() == Some(&Refusal::StaleEpoch) => RoundOutcome::Done,
            Err(error) => RoundOutcome::Failed(error.to_string()),
        }
    }
}

impl FeedUpkeep {
    pub(crate) fn new(replica: &Arc<Replica>) -> Self {
        Self {
            replica: Arc::clone(replica),
            visits: BTreeSet::new(),
            timers: ExpiryTimers::default(),
            scans: FeedScans::default(),
            withdrawals: BTreeMap::new(),
            has_more: false,
        }
    }

    async fn work(&mut self, layout: &Arc<Layout>) -> anyhow::Result<()> {
        let replica = Arc::clone(&self.replica);
        if replica.feeds.is_empty() {
            return Ok(());
        }
        replica.disk.refuse_upkeep()?;
        self.settle().await?;
        self.drop_unused().await?;
        if self.visits.is_empty() {
            self.find_early_marks();
            self.visits = std::mem::take(&mut *replica.feeds.common.changed.lock());
            self.visits.extend(self.timers.due(replica.runtime.shared_ms()));
        }
        let until = Instant::now() + EVERY;
        let mut has_more = false;
        while Instant::now() < until
            && let Some(id) = self.visits.pop_first()
        {
            if let Some(feed) = replica.feeds.named(id) {
                let is_unfinished = self.visit(layout, &feed).await;
                if !matches!(is_unfinished, Ok(false)) {
                    feed.ask_for_upkeep();
                }
                has_more |= is_unfinished?;
            }
            consume_budget().await;
        }
        let is_tidy = self.scan_until(Instant::now() + EVERY).await?;
        self.has_more = has_more || !is_tidy || !self.visits.is_empty();
        Ok(())
    }

    /// Does one step of the work that readers of a feed wait for. Returns whether more is due.
    async fn visit(&mut self, layout: &Arc<Layout>, feed: &Arc<Feed>) -> anyhow::Result<bool> {
        if feed.state.borrow().is_damaged {
            self.replica.empty_feed(feed).await?;
        }
        self.scans.note(feed);
        let has_more = self.withdraw_marks(layout, feed).await? | self.expire(layout, feed).await?;
        let earliest_ms = feed.state.borrow().earliest_ms;
        self.timers.set(feed.rows.0, Some(earliest_ms).filter(|it| *it < u64::MAX));
        Ok(has_more)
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
    async fn expire(&self, layout: &Arc<Layout>, feed: &Arc<Feed>) -> anyhow::Result<bool> {
        let now_ms = self.replica.runtime.shared_ms();
        if feed.state.borrow().earliest_ms > now_ms {
            return Ok(false);
        }
        // Batches that finish from now on lower `earliest_ms` again.
        let from_ms = feed.with(|state| std::mem::replace(&mut state.earliest_ms, u64::MAX));
        let next_ms = self.expire_from(layout, feed, from_ms, now_ms).await;
        let earliest_ms = *next_ms.as_ref().unwrap_or(&from_ms);
        feed.with(|state| state.earliest_ms = state.earliest_ms.min(earliest_ms));
        Ok(next_ms? <= now_ms)
    }

    /// Processes one page of due expiry rows. Returns the date of the next row, or `u64::MAX` if there is none.
    async fn expire_from(
        &self,
        layout: &Arc<Layout>,
        feed: &Arc<Feed>,
        from_ms: u64,
        now_ms: u64,
    ) -> anyhow::Result<u64> {
        let range = feed.rows.expiries_from(from_ms);
        let page = self.replica.disk.store.scan(Space::Changes, range, AT_ONCE).await?;
        let mut batch = Batch::default();
        let mut places = BTreeMap::new();
        let mut next_ms =
            page.next.and_then(|row| FeedRows::parse_expiry(&row)).map_or(u64::MAX, |it| it.0);
        for (row, _) in page.entries {
            match FeedRows::parse_expiry(&row) {
                Some((date_ms, ..)) if date_ms > now_ms => {
                    next_ms = date_ms;
                    break;
                }
                Some((_, vnode, key)) => drop(
                    places.insert((vnode, key.clone()), (Arc::clone(feed), feed.place(vnode, key))),
                ),
                None => {}
            }
            batch.delete(Space::Changes, row);
        }
        if !places.is_empty() {
            let latest_ms = feed.state.borrow().latest_mark_ms;
            feed.store_latest_mark(&mut batch, latest_ms.max(now_ms));
        }
        self.apply(layout, Chore::Expire, places.into_values().collect(), batch).await?;
        Ok(next_ms)
    }

    /// Removes the feeds of buckets that no longer have `changes` on.
    async fn drop_unused(&mut self) -> anyhow::Result<()> {
        let Replica { feeds, disk, locks, layout, .. } = &*self.replica;
        let next_unused = || feeds.next_unused(&*layout.get()?);
        while next_unused().is_some() {
            // Block the adoption of a new cluster state, and with it all changes of the feeds that are in use.
            let _guard = locks.lock_all(std::iter::empty()).await;
            let Some(id) = next_unused() else { break };
            let mut batch = Batch::default();
            let (start, end) = FeedRows(id).all();
            batch.delete_range(Space::Changes, start.clone(), end.clone());
            disk.commit(batch, Syncing::Later).await?;
            disk.store.note_dropped(Space::Changes, vec![KeyRange::new(start, end)]);
            feeds.remove(id);
            self.timers.set(id, None);
            self.withdrawals.remove(&id);
        }
        Ok(())
    }

    /// Locks the keys, appends the chore's writes to the batch, and commits it. Fails once the ring has changed.
    pub(super) async fn apply(
        &self,
        layout: &Arc<Layout>,
        chore: Chore,
        keys: Vec<(Arc<Feed>, Place)>,
        mut batch: Batch,
    ) -> anyhow::Result<()> {
        let replica = &self.replica;
        let _guard = replica.locks.lock_all(keys.iter().map(|(_, place)| &place.key()[..])).await;
        replica.layout.with_ring_of(layout)?;
        let mut moves = EntryMoves::default();
        for (feed, place) in keys {
            let before = replica.key_row(&feed, &place).await?;
            let change = self.change_of(chore, &place, before).await?;
            let vnode = place.vnode;
            let key = place.path.key;
            moves.push(EntryMove { feed, vnode, key, before, change }, false);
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
