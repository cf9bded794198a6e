//! Handles coordinators' requests for the change feed. A *stamp* is an entry's sequence number in this node's feed. A
//! vnode's *limit* is the stamp up to which its entries may be missing.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout};

use super::Feed;
use super::moves::ROW_FORMAT;
use crate::disk::prefetch::next_to_warm;
use crate::layout::{Layout, Place};
use crate::replica::Replica;
use crate::replica::reading::warm_with_rows;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{ChangesAnswer, ChangesAsk, Refusal};
use starling_protocol::causality::{Liveness, Summary, encode_summary};
use starling_protocol::changes::{
    ChangeStamp, Expiries, FeedEntry, HeldKey, KeyState, ListedChanges,
};
use starling_protocol::cluster::StateStamp;
use starling_storage::schema::FeedRows;
use starling_storage::{ReadError, ScanLimit, Space, frame};
use starling_types::{Bucket, KeyPath};

/// A long-polling call gets its response this long before its deadline.
pub(crate) const ANSWER_MARGIN: Duration = Duration::from_secs(2);

/// How long a request waits for uncommitted batches. Other replicas' feeds may already have those changes. Without the
/// wait, a reader would get each change now from those replicas, and later again from this one.
const OPEN_BATCHES: Duration = Duration::from_millis(150);

/// The maximum size of one call's scan.
const LOOKED_AT: ScanLimit = ScanLimit { entries: 4_096, bytes: 1 << 20 };

impl Replica {
    /// Handles a change feed request in the cluster state `at`.
    pub(crate) async fn answer_changes(
        self: &Arc<Self>,
        at: &StateStamp,
        ask: ChangesAsk,
        deadline: Instant,
    ) -> Result<ChangesAnswer, Refusal> {
        let layout = self.layout.serving_at(at)?;
        let feed = |bucket| self.feeds.of(&layout, bucket).ok_or(Refusal::NoReplica);
        let until = deadline.checked_sub(ANSWER_MARGIN).unwrap_or(deadline);
        let answer = match &ask {
            ChangesAsk::Begin(bucket) => {
                ChangesAnswer::Listed(self.beginning(&layout, &*feed(bucket)?, bucket).await?)
            }
            ChangesAsk::List { bucket, after, prefix, most } => ChangesAnswer::Listed(
                self.entries(&*feed(bucket)?, *after, prefix, *most as usize).await?,
            ),
            ChangesAsk::Look(bucket, keys) => {
                let path = |key| KeyPath { bucket: bucket.clone(), key };
                let places = keys.iter().map(|(vnode, key)| Place::new(*vnode, path(key.clone())));
                ChangesAnswer::Held(self.held_keys(&*feed(bucket)?, places.collect()).await?)
            }
            ChangesAsk::Wait(bucket, after) => {
                let feed = feed(bucket)?;
                let later = feed.state.wait_for(|state| feed.stamp(state.horizon()) > *after);
                self.wait_in(at, until, later).await?;
                let horizon = feed.state.borrow().horizon();
                ChangesAnswer::Reached(feed.stamp(horizon))
            }
            ChangesAsk::WaitForKey { path, table, versions } => {
                let place = self.layout.place(path.clone(), *table)?;
                ChangesAnswer::Versions(self.other_versions(at, &place, *versions, until).await?)
            }
        };
        // Vnodes may have been dropped meanwhile.
        self.layout.refuse_stale(at)?;
        Ok(answer)
    }

    /// Waits for a future, at most until `until`. A new epoch or a shutdown ends the wait with a refusal.
    async fn wait_in(
        &self,
        at: &StateStamp,
        until: Instant,
        awaited: impl Future<Output = ()>,
    ) -> Result<(), Refusal> {
        tokio::select! {
            biased;
            () = self.runtime.phase.wait_for(|phase| phase.is_over()) => Err(Refusal::NotServing),
            () = self.layout.present.wait_for(|present| *present != Some(*at)) => Err(Refusal::StaleEpoch),
            () = awaited => Ok(()),
            () = sleep_until(until) => Ok(()),
        }
    }

    /// Returns a response without entries, whose end position is just before the oldest uncommitted batch.
    async fn horizon(&self, feed: &Feed) -> ListedChanges {
        let (drawn, ended) = feed.with(|state| (state.count, state.ended));
        drop(timeout(OPEN_BATCHES, feed.state.wait_for(|state| state.horizon() >= drawn)).await);
        let mut horizon = feed.state.borrow().horizon();
        if self.runtime.instruments.has(PlantedBug::OpenBatchesPassed) {
            horizon = drawn;
        }
        ListedChanges {
            until: feed.stamp(horizon),
            is_held_up: horizon < ended,
            ..ListedChanges::default()
        }
    }

    /// Tells the reader where entries may be missing: adds the vnode limits later than `after`, and the vnodes that
    /// don't count towards a majority. Call this after the scan, so that the limits cover entries removed during it.
    fn complete(
        &self,
        feed: &Feed,
        after: ChangeStamp,
        mut listed: ListedChanges,
    ) -> Result<ListedChanges, Refusal> {
        listed.uncounted = self.vnodes.incomplete();
        listed.uncounted.extend(feed.unlisted());
        listed.uncounted.sort_unstable();
        listed.limits = feed.limits_after(after).into_iter().collect();
        if feed.state.borrow().is_damaged { Err(Refusal::Incomplete) } else { Ok(listed) }
    }

    /// The starting point of a new reader, normally the end of the feed. Reads don't yet see the data of vnodes that
    /// are being received, so the reader starts early enough to get those vnodes' entries.
    async fn beginning(
        &self,
        layout: &Layout,
        feed: &Feed,
        bucket: &Bucket,
    ) -> Result<ListedChanges, Refusal> {
        let mut listed = self.horizon(feed).await;
        let now = layout.state.factor_of(bucket);
        let next = layout.state.next_factor_of(bucket);
        for vnode in layout.next_vnodes() {
            if vnode.table == next && (now != next || layout.is_incoming(vnode)) {
                listed.until = listed.until.min(feed.limit(vnode));
            }
        }
        self.complete(feed, listed.until, listed)
    }

    async fn entries(
        &self,
        feed: &Feed,
        after: ChangeStamp,
        prefix: &[u8],
        most: usize,
    ) -> Result<ListedChanges, Refusal> {
        let mut listed = self.horizon(feed).await;
        if listed.until <= after {
            return self.complete(feed, after, listed);
        }
        let most = most.clamp(1, LOOKED_AT.entries);
        let limit =
            if prefix.is_empty() { ScanLimit { entries: most, ..LOOKED_AT } } else { LOOKED_AT };
        let page = self
            .disk
            .store
            .scan(Space::Changes, feed.rows.entries(after, listed.until), limit)
            .await;
        let page = page.map_err(|error| {
            if matches!(error, ReadError::Corrupt { .. }) {
                feed.note_damage();
            }
            Refusal::StoreFailed
        })?;
        let mut rows = page.entries.iter();
        let mut last = after;
        while listed.entries.len() < most
            && let Some((row, value)) = rows.next()
        {
            let (Some(stamp), Ok((vnode, key))) =
                (FeedRows::parse_entry(row), frame::decode(value, ROW_FORMAT))
            else {
                feed.note_damage();
                return Err(Refusal::Incomplete);
            };
            let entry = FeedEntry { stamp, vnode, key };
            listed.entries.extend(entry.key.as_bytes().starts_with(prefix).then_some(entry));
            last = stamp;
        }
        if rows.len() > 0 || page.next.is_some() {
            listed.until = last;
            listed.is_cut = true;
        }
        self.complete(feed, after, listed)
    }

    async fn held_keys(
        self: &Arc<Self>,
        feed: &Feed,
        places: Vec<Place>,
    ) -> Result<Vec<Option<HeldKey>>, Refusal> {
        let mut held = Vec::with_capacity(places.len());
        for (index, place) in places.iter().enumerate() {
            if let Some(next) = next_to_warm(index, &places) {
                warm_with_rows(self, next.iter()).await;
            }
            held.push(self.held_key(feed, place).await.ok());
        }
        if feed.state.borrow().is_damaged { Err(Refusal::Incomplete) } else { Ok(held) }
    }

    /// Describes a key's record, with the stamp since which the feed has listed it (`since`). Reads the record, then
    /// the key's feed row, then the vnode's limit. In this order, a concurrent write can make `since` too late, but
    /// never too early.
    async fn held_key(self: &Arc<Self>, feed: &Feed, place: &Place) -> Result<HeldKey, Refusal> {
        let (record, bytes) = self.summary(place).await?;
        let row = self.key_row(feed, place).await?;
        feed.note_mark(row.expiries.expired_ms);
        let is_listed = !feed.is_unlisted(place.vnode) && !record.versions().is_empty();
        let mut unlisted_since = feed.limit(place.vnode);
        if self.runtime.instruments.has(PlantedBug::LostEntryCountsAsOld) {
            unlisted_since = ChangeStamp::default();
        }
        Ok(HeldKey {
            heads: (!record.is_absent()).then(|| encode_summary(&record)),
            bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
            state: KeyState { digest: record.digest(), expired_ms: row.expiries.expired_ms },
            since: is_listed.then(|| row.stamp.unwrap_or(unlisted_since)),
        })
    }

    /// The stamp from which on a key's present record is listed. `None` if the list can't tell.
    pub(in crate::replica) async fn listed_since(&self, place: &Place) -> Option<ChangeStamp> {
        let feed = self.feeds.of(&*self.layout.get()?, &place.path.bucket)?;
        let row = self.key_row(&feed, place).await.ok()?;
        let is_damaged = feed.state.borrow().is_damaged;
        let is_listed = !is_damaged && !feed.is_unlisted(place.vnode);
        is_listed.then(|| row.stamp.unwrap_or_else(|| feed.limit(place.vnode)))
    }

    /// A record without its values, and its stored length. Does not count towards R.
    pub(super) async fn summary(
        self: &Arc<Self>,
        place: &Place,
    ) -> Result<(Summary, usize), Refusal> {
        let decode =
            |bytes: Bytes| Summary::from_stored_bytes(&bytes).map(|record| (record, bytes.len()));
        let loaded = self.load(place, decode).await;
        loaded.map(Option::unwrap_or_default).map_err(|why| self.unreadable(place, why))
    }

    /// Waits until an update or an expiry makes a key's versions differ from the given ones. Returns the current
    /// versions.
    async fn other_versions(
        self: &Arc<Self>,
        at: &StateStamp,
        place: &Place,
        mut known: u128,
        until: Instant,
    ) -> Result<u128, Refusal> {
        let waiter = self.key_waiters.enter(place);
        if self.runtime.instruments.has(PlantedBug::WaitForNextChange) {
            known = self.summary(place).await?.0.etag_set();
        }
        loop {
            let seen = *waiter.changes.borrow();
            let (record, _) = self.summary(place).await?;
            let now_ms = self.runtime.shared_ms();
            let versions = record.at(now_ms).etag_set();
            let left = until.saturating_duration_since(Instant::now());
            if versions != known || left.is_zero() {
                return Ok(versions);
            }
            let expires_in = Expiries::of(&record, now_ms)
                .next_ms
                .map(|date_ms| Duration::from_millis(date_ms - now_ms));
            let look_at =
                Instant::now() + expires_in.map_or(left, |expires_in| expires_in.min(left));
            self.wait_in(at, look_at, waiter.changes.wait_for(|changes| *changes != seen)).await?;
        }
    }
}
