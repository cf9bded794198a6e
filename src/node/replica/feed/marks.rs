//! Withdraws the expiry marks that a clock has left in the future (correctness, section 13, rule 4).
//!
//! Such a mark says that a value has expired, while reads show it. Readers would wait at its entry until the value
//! really expires.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Feed;
use super::moves::{KeyRow, ROW_FORMAT};
use super::upkeep::{Chore, FeedUpkeep};
use crate::layout::Layout;
use starling_protocol::causality::MAX_DRIFT_MS;
use starling_storage::schema::FeedRows;
use starling_storage::{Batch, ScanLimit, Space, frame};

/// A mark may be this far ahead. A node follows its peers' clocks, and forgets that at a restart.
const TOLERANCE_MS: u64 = 2 * MAX_DRIFT_MS;

const PAGE: ScanLimit = ScanLimit { entries: 512, bytes: 1 << 20 };

impl Feed {
    /// Adds a bound on the expiry marks to a batch, so that a restart with a corrected clock finds them.
    pub(super) fn store_latest_mark(&self, batch: &mut Batch, date_ms: u64) {
        let row = self.rows.latest_mark();
        batch.put(Space::Changes, row, frame::encode(ROW_FORMAT, &date_ms));
    }
}

impl FeedUpkeep {
    /// Asks for the upkeep of the feeds that have marks in the future.
    pub(super) fn find_early_marks(&self) {
        let feeds = &self.replica.feeds;
        let most_ms = self.replica.runtime.shared_ms() + TOLERANCE_MS;
        if feeds.common.latest_mark_ms.fetch_min(most_ms, Ordering::SeqCst) > most_ms {
            let early =
                feeds.all().into_iter().filter(|it| it.state.borrow().latest_mark_ms > most_ms);
            early.for_each(|feed| feed.ask_for_upkeep());
        }
    }

    /// Searches one page of keys for marks in the future, and lists those keys again. Returns whether more follow.
    pub(super) async fn withdraw_marks(
        &mut self,
        layout: &Arc<Layout>,
        feed: &Arc<Feed>,
    ) -> anyhow::Result<bool> {
        let now_ms = self.replica.runtime.shared_ms();
        let rest = self.withdrawals.remove(&feed.rows.0);
        if feed.state.borrow().latest_mark_ms <= now_ms + TOLERANCE_MS {
            return Ok(false);
        }
        let rest = rest.unwrap_or_else(|| feed.rows.keys());
        let page = self.replica.disk.store.scan(Space::Changes, rest.clone(), PAGE).await?;
        let is_early = |value: &[u8]| {
            let row = frame::decode::<KeyRow>(value, ROW_FORMAT);
            row.is_ok_and(|row| row.expiries.expired_ms > now_ms)
        };
        let early = page.entries.iter().filter(|(_, value)| is_early(value));
        let keys = early.filter_map(|(row, _)| FeedRows::parse_key(row));
        let places = keys.map(|(vnode, key)| (Arc::clone(feed), feed.place(vnode, key))).collect();
        let mut batch = Batch::default();
        if page.next.is_none() {
            feed.store_latest_mark(&mut batch, now_ms);
        }
        self.apply(layout, Chore::Withdraw, places, batch).await?;
        let Some(next) = page.next else {
            feed.with(|state| state.latest_mark_ms = now_ms);
            return Ok(false);
        };
        self.withdrawals.insert(feed.rows.0, rest.resume_at(next));
        Ok(true)
    }
}
