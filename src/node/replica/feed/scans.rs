//! Scans that bring the change feeds in line with the records, one page at a time. They list vnodes again, find the
//! expiries of records that are older than their feed, and remove the rows of vnodes that have left.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::gaps::Gaps;
use super::moves::ROW_FORMAT;
use super::upkeep::{AT_ONCE, Chore, FeedUpkeep};
use super::{Feed, Feeds, vnodes_of};
use crate::layout::{Layout, Place};
use crate::replica::vnode_walk::VnodeWalk;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::pace::Pace;
use starling_protocol::causality::Summary;
use starling_protocol::changes::{Expiries, FeedId};
use starling_protocol::cluster::TransitionId;
use starling_storage::schema::{FeedRows, bucket_range, parse_record_key};
use starling_storage::{Batch, KeyRange, Space, Syncing, frame};
use starling_types::{Bucket, LayoutVersion, Order, VnodeId};

/// The scans that are due, and the progress of the running ones.
#[derive(Default)]
pub(super) struct FeedScans {
    /// The feeds that may have unlisted vnodes of their own.
    unlisted: BTreeSet<FeedId>,
    relisting: Option<Relisting>,
    /// The feeds that may not know all expiries.
    unscanned: BTreeSet<FeedId>,
    /// The feed that is being searched for expiries, and its next record.
    searching: Option<(FeedId, Bytes)>,
    /// The feeds that may have rows of vnodes that have left.
    untidy: BTreeSet<FeedId>,
    /// The feed whose rows are being removed, and its next row.
    tidying: Option<(FeedId, Bytes)>,
    /// The ring for which `untidy` was last brought up to date.
    ring: Option<(LayoutVersion, Option<TransitionId>)>,
}

/// The scan that gives new entries to the records of a vnode.
struct Relisting {
    /// `None` for all feeds.
    feed: Option<FeedId>,
    /// See [`Gaps::restarts`].
    restarts: u64,
    walk: VnodeWalk,
}

impl FeedScans {
    /// Schedules the scans that a feed needs.
    pub(super) fn note(&mut self, feed: &Feed) {
        let state = feed.state.borrow();
        self.unlisted.extend((!state.gaps.unlisted.is_empty()).then_some(feed.rows.0));
        self.unscanned.extend(state.unscanned_except.is_some().then_some(feed.rows.0));
    }
}

impl Feed {
    /// Adds to a batch that this feed knows all expiries.
    pub(super) fn end_search(&self, batch: &mut Batch) {
        batch.put(Space::Changes, self.rows.birth(), frame::encode(ROW_FORMAT, &self.born));
    }

    pub(in crate::replica) fn note_searched(&self) {
        self.with(|state| state.unscanned_except = None);
    }
}

impl FeedUpkeep {
    /// Scans for a limited time. Returns whether no scan is left.
    pub(super) async fn scan_until(&mut self, until: Instant) -> anyhow::Result<bool> {
        let mut pace = Pace::new(&self.replica.runtime, 0);
        while Instant::now() < until {
            let Ok(layout) = self.replica.layout.serving() else { return Ok(true) };
            let has_scanned = self.list_next(&layout).await?
                || self.search_next(&layout).await?
                || self.tidy_next(&layout).await?;
            if !has_scanned {
                return Ok(true);
            }
            pace.rest(0).await;
        }
        Ok(false)
    }

    /// Runs `work` on the gaps of a feed, or on the common ones.
    fn with_gaps<T>(&self, feed: Option<&Feed>, work: impl FnOnce(&mut Gaps) -> T) -> T {
        match feed {
            Some(feed) => feed.with(|state| work(&mut state.gaps)),
            None => work(&mut self.replica.feeds.common.gaps.lock()),
        }
    }

    /// Lists the next page of an unlisted vnode. Returns false if there is none.
    async fn list_next(&mut self, layout: &Arc<Layout>) -> anyhow::Result<bool> {
        let first = |gaps: &mut Gaps| Some((*gaps.unlisted.first()?, gaps.restarts));
        if let Some((vnode, restarts)) = self.with_gaps(None, first) {
            self.list_on(layout, None, vnode, restarts).await?;
        } else if let Some(feed) = first_of(&self.replica.feeds, &mut self.scans.unlisted) {
            match self.with_gaps(Some(&feed), first) {
                Some((vnode, restarts)) => {
                    self.list_on(layout, Some(&feed), vnode, restarts).await?
                }
                None => drop(self.scans.unlisted.remove(&feed.rows.0)),
            }
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Gives new entries to the next records of a vnode, in one feed or in all.
    async fn list_on(
        &mut self,
        layout: &Arc<Layout>,
        only: Option<&Arc<Feed>>,
        vnode: VnodeId,
        restarts: u64,
    ) -> anyhow::Result<()> {
        let replica = Arc::clone(&self.replica);
        let id = only.map(|feed| feed.rows.0);
        let is_it =
            |it: &&Relisting| (it.feed, it.restarts, it.walk.vnode) == (id, restarts, vnode);
        let begun = self.scans.relisting.as_ref().filter(is_it);
        let mut walk = begun.map_or_else(|| VnodeWalk::new(vnode), |begun| begun.walk.clone());
        // A request may stem from a layout that is being adopted. Once this lock is held, that layout is in use.
        drop(replica.locks.lock_all(std::iter::empty()).await);
        let layout = &replica.layout.with_ring_of(layout)?;
        let first_from = |bucket: &Bucket| match only {
            Some(feed) => Some(feed.bucket.clone()).filter(|own| own >= bucket),
            None => layout.state.features.feed_from(bucket).cloned(),
        };
        let page = walk.next_page(&*replica.disk.store, AT_ONCE, first_from).await?;
        let is_planted = replica.runtime.instruments.has(PlantedBug::LostEntryCountsAsOld);
        let chore = if is_planted { Chore::Expire } else { Chore::ListAgain };
        let with_feed = |place: Place| {
            let feed = only.cloned().or_else(|| replica.feeds.of(layout, &place.path.bucket))?;
            layout.is_right(&place).then_some((feed, place))
        };
        let keys = page.entries.iter().filter_map(|(key, _)| place_of(key)).filter_map(with_feed);
        self.apply(layout, chore, keys.collect(), Batch::default()).await?;
        self.scans.relisting =
            page.next.is_some().then_some(Relisting { feed: id, restarts, walk });
        match page.next {
            Some(_) => Ok(()),
            None => self.end_listing(only.map(Arc::as_ref), vnode, restarts).await,
        }
    }

    /// Lets a vnode count again, unless it has to be listed once more.
    async fn end_listing(
        &self,
        feed: Option<&Feed>,
        vnode: VnodeId,
        restarts: u64,
    ) -> anyhow::Result<()> {
        // Requests to list a vnode again are made while all record changes are blocked.
        let _guard = self.replica.locks.lock_all(std::iter::empty()).await;
        if self.with_gaps(feed, |gaps| gaps.restarts) == restarts {
            let mut batch = Batch::default();
            self.with_gaps(feed, |gaps| gaps.end_listing(&mut batch, vnode));
            self.replica.disk.commit(batch, Syncing::Later).await?;
            self.with_gaps(feed, |gaps| gaps.unlisted.remove(&vnode));
        }
        Ok(())
    }

    /// Searches the next page of a new feed's records for expiries. Returns false if no feed needs that. Vnodes that
    /// come during the search get their rows with their records.
    async fn search_next(&mut self, layout: &Arc<Layout>) -> anyhow::Result<bool> {
        let begun = self.scans.searching.clone();
        let begun = begun.and_then(|(id, next)| Some((self.replica.feeds.named(id)?, next)));
        let first =
            || Some((first_of(&self.replica.feeds, &mut self.scans.unscanned)?, Bytes::new()));
        let Some((feed, from)) = begun.or_else(first) else { return Ok(false) };
        // The feed may stem from a layout that is being adopted. Writes of the previous layout give no rows.
        drop(self.replica.locks.lock_all(std::iter::empty()).await);
        let layout = &self.replica.layout.with_ring_of(layout)?;
        if layout.state.features.feed(&feed.bucket) != Some(feed.rows.0) {
            return Ok(false);
        }
        let scanned = feed.state.borrow().unscanned_except.clone().unwrap_or_default();
        let vnodes = vnodes_of(layout, &feed.bucket).into_iter().filter(|it| !scanned.contains(it));
        let ranges = from_on(vnodes.map(|vnode| bucket_range(vnode, &feed.bucket)), &from);
        let page =
            self.replica.disk.store.walk(Space::Records, ranges, Order::Ascending, AT_ONCE).await?;
        let expires = |(_, stored): &&(Bytes, Bytes)| {
            let record = Summary::from_stored_bytes(stored);
            record.is_ok_and(|record| Expiries::of(&record, 0).next_ms.is_some())
        };
        let places = page.entries.iter().filter(expires).filter_map(|(key, _)| place_of(key));
        let mut batch = Batch::default();
        if page.next.is_none() {
            feed.end_search(&mut batch);
        }
        let keys = places.map(|place| (Arc::clone(&feed), place)).collect();
        self.apply(layout, Chore::Expire, keys, batch).await?;
        if page.next.is_none() {
            feed.note_searched();
            self.scans.unscanned.remove(&feed.rows.0);
        }
        self.scans.searching = page.next.map(|next| (feed.rows.0, next));
        Ok(true)
    }

    /// Removes the next rows of vnodes that this node no longer holds. Returns false if no feed may have any.
    async fn tidy_next(&mut self, layout: &Arc<Layout>) -> anyhow::Result<bool> {
        let ring = (layout.state.layout_version, layout.state.transition_id());
        // No vnode leaves when a transition begins.
        if self.scans.ring.replace(ring).is_none_or(|it| it != ring && it != (ring.0, None)) {
            self.scans.untidy = self.replica.feeds.all().iter().map(|feed| feed.rows.0).collect();
            self.scans.tidying = None;
        }
        let Some(feed) = first_of(&self.replica.feeds, &mut self.scans.untidy) else {
            return Ok(false);
        };
        let begun = self.scans.tidying.clone().filter(|(id, _)| *id == feed.rows.0);
        let ranges = feed.rows.keys_outside(vnodes_of(layout, &feed.bucket));
        let ranges = from_on(ranges.into_iter(), &begun.map(|(_, next)| next).unwrap_or_default());
        let page =
            self.replica.disk.store.walk(Space::Changes, ranges, Order::Ascending, AT_ONCE).await?;
        let keys = page.entries.iter().filter_map(|(row, _)| FeedRows::parse_key(row));
        let keys = keys.map(|(vnode, key)| (Arc::clone(&feed), feed.place(vnode, key))).collect();
        self.apply(layout, Chore::Forget, keys, Batch::default()).await?;
        if page.next.is_none() {
            self.scans.untidy.remove(&feed.rows.0);
        }
        self.scans.tidying = page.next.map(|next| (feed.rows.0, next));
        Ok(true)
    }
}

/// The first of these feeds that still exists. Removes the ids before it.
fn first_of(feeds: &Feeds, ids: &mut BTreeSet<FeedId>) -> Option<Arc<Feed>> {
    loop {
        match feeds.named(*ids.first()?) {
            Some(feed) => return Some(feed),
            None => drop(ids.pop_first()),
        }
    }
}

fn place_of(record_key: &[u8]) -> Option<Place> {
    parse_record_key(record_key).ok().map(|(vnode, path)| Place::new(vnode, path))
}

/// The parts of ascending ranges that lie at or after a key.
fn from_on(ranges: impl Iterator<Item = KeyRange>, from: &Bytes) -> Vec<KeyRange> {
    ranges.map(|range| range.resume_at(from.clone())).filter(|range| !range.is_empty()).collect()
}
