//! Moves a key's entry to the end of its bucket's change feed, in the batch that changes the record.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Feed, Feeds};
use crate::layout::Place;
use crate::replica::Replica;
use crate::replica::staged::{Act, Staged};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::Refusal;
use starling_protocol::changes::{ChangeStamp, Expiries};
use starling_storage::{Batch, CommitError, ReadError, Space, frame};
use starling_types::{Key, VnodeId};

/// The format of entries and of [`KeyRow`].
pub(super) const ROW_FORMAT: u8 = 1;

/// The row that maps a key to its entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeyRow {
    /// `None` for an expiring value that was written before `changes` was on.
    pub stamp: Option<ChangeStamp>,
    pub expiries: Expiries,
}

/// An update of a key's rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RowChange {
    /// The entry gets a new stamp.
    Listed(Expiries),
    /// The entry stays, and the next expiry is noted.
    Dated(Option<u64>),
    /// The record becomes a husk. The entry stays, but the vnode's limit (the stamp up to which entries may be missing)
    /// is already raised to the entry's stamp. So all replicas have raised their limits before any of them removes its
    /// entry.
    Stripped,
    /// The record is removed.
    Purged,
    /// This node no longer holds the key.
    Forgotten,
}

/// The change of one key's rows.
pub(in crate::replica) struct EntryMove {
    pub(super) feed: Arc<Feed>,
    pub(super) vnode: VnodeId,
    pub(super) key: Key,
    pub(super) before: KeyRow,
    pub(super) change: RowChange,
}

/// The stamps of an uncommitted batch. Readers stop before them until this guard is dropped.
pub(in crate::replica) struct OpenStamps {
    feed: Arc<Feed>,
    first: u64,
    last: u64,
    /// The earliest expiry date in the batch.
    earliest_ms: u64,
}

impl Drop for OpenStamps {
    fn drop(&mut self) {
        let mut is_earlier = false;
        self.feed.state.change(|state| {
            is_earlier = self.earliest_ms < state.earliest_ms;
            state.earliest_ms = state.earliest_ms.min(self.earliest_ms);
            if self.first > self.last {
                return false;
            }
            state.ended = state.ended.max(self.last);
            state.open.remove(&self.first)
        });
        if is_earlier {
            self.feed.ask_for_upkeep();
        }
    }
}

/// The feed updates of one batch. Their keys have to be locked.
#[derive(Default)]
pub(in crate::replica) struct EntryMoves(Vec<EntryMove>);

impl EntryMoves {
    /// Adds an update. If `may_repeat` is set, it replaces any earlier update of the same key in this batch.
    pub(crate) fn push(&mut self, next: EntryMove, may_repeat: bool) {
        let is_same = |earlier: &&mut EntryMove| {
            Arc::ptr_eq(&earlier.feed, &next.feed)
                && (earlier.vnode, &earlier.key) == (next.vnode, &next.key)
        };
        match may_repeat.then(|| self.0.iter_mut().find(is_same)).flatten() {
            Some(earlier) => earlier.change = next.change,
            None => self.0.push(next),
        }
    }

    /// Allocates the stamps, and adds the rows to the batch. Keep the result until the batch has ended.
    pub(crate) fn add_to(mut self, batch: &mut Batch) -> Vec<OpenStamps> {
        self.0.sort_by_key(|one| one.feed.rows.0);
        let of_feed = |moves: &[EntryMove]| {
            let feed = Arc::clone(&moves[0].feed);
            let listed = moves.iter().filter(|one| matches!(one.change, RowChange::Listed(_)));
            let count = listed.count() as u64;
            let first = feed.with(|state| {
                let first = state.count + 1;
                state.count += count;
                state.open.extend((count > 0).then_some(first));
                first
            });
            let mut open = OpenStamps { feed, first, last: first - 1, earliest_ms: u64::MAX };
            moves.iter().for_each(|one| one.add_to(batch, &mut open));
            open
        };
        self.0.chunk_by(|one, other| Arc::ptr_eq(&one.feed, &other.feed)).map(of_feed).collect()
    }
}

impl EntryMove {
    fn add_to(&self, batch: &mut Batch, open: &mut OpenStamps) {
        let Self { feed, vnode, key, before, change } = self;
        let rows = feed.rows;
        let vnode = *vnode;
        if let (RowChange::Stripped | RowChange::Purged, Some(stamp)) = (change, before.stamp) {
            feed.with(|state| state.gaps.raise_limit(batch, vnode, stamp));
        }
        let after = match *change {
            RowChange::Listed(expiries) => {
                open.last += 1;
                feed.note_mark(expiries.expired_ms);
                let stamp = feed.stamp(open.last);
                batch.put(
                    Space::Changes,
                    rows.entry(stamp),
                    frame::encode(ROW_FORMAT, &(vnode, key)),
                );
                KeyRow { stamp: Some(stamp), expiries }
            }
            RowChange::Dated(next_ms) => {
                KeyRow { expiries: Expiries { next_ms, ..before.expiries }, ..*before }
            }
            RowChange::Stripped => return,
            RowChange::Purged | RowChange::Forgotten => KeyRow::default(),
        };
        if let Some(stamp) = before.stamp.filter(|stamp| after.stamp != Some(*stamp)) {
            batch.delete(Space::Changes, rows.entry(stamp));
        }
        if let Some(date_ms) = before.expiries.next_ms {
            batch.delete(Space::Changes, rows.expiry(date_ms, vnode, key));
        }
        if let Some(date_ms) = after.expiries.next_ms {
            batch.put(Space::Changes, rows.expiry(date_ms, vnode, key), &[][..]);
            open.earliest_ms = open.earliest_ms.min(date_ms);
        }
        match after == KeyRow::default() {
            true => batch.delete(Space::Changes, rows.key(vnode, key)),
            false => {
                batch.put(Space::Changes, rows.key(vnode, key), frame::encode(ROW_FORMAT, &after))
            }
        }
    }
}

impl Feeds {
    /// Lets readers advance past a finished batch. If the batch's outcome is unknown, it may still become visible, so
    /// readers stop before it until the next fsync.
    pub(in crate::replica) fn close(
        &self,
        stamps: Vec<OpenStamps>,
        outcome: &Result<(), CommitError>,
    ) {
        if outcome.as_ref().is_err_and(CommitError::may_be_applied) {
            self.unsettled.lock().extend(stamps);
        }
    }
}

impl Replica {
    /// Computes the feed update for a changed record. `stripped` has the expiries of a record that is becoming a husk.
    pub(in crate::replica) async fn entry_move(
        &self,
        place: &Place,
        staged: &Staged,
        stripped: Option<Expiries>,
    ) -> Result<Option<Box<EntryMove>>, Refusal> {
        let record = &*staged.changed.record;
        // If the loss of a damaged record is accepted, readers have to hear that the key is gone.
        let is_lost = staged.ends_quarantine && record.is_absent();
        if matches!(staged.act, Act::Nothing) && !is_lost {
            return Ok(None);
        }
        if self.runtime.instruments.has(PlantedBug::RepairMovesNoEntry) {
            let now_ms = self.runtime.shared_ms();
            if record.heads().all(|head| head.stamp.wall_ms() + 1_000 < now_ms) {
                return Ok(None);
            }
        }
        let feed = self.layout.get().and_then(|layout| self.feeds.of(&layout, &place.path.bucket));
        let Some(feed) = feed else { return Ok(None) };
        let before = Box::pin(self.key_row(&feed, place)).await?;
        let change = match (&staged.act, stripped) {
            (Act::Delete, _) => RowChange::Purged,
            // The feed has not reported this expiry yet. Report it now, because the husk keeps no expiry date.
            (_, Some(expiries)) if expiries.expired_ms > before.expiries.expired_ms => {
                RowChange::Listed(expiries)
            }
            (_, Some(_)) => RowChange::Stripped,
            (_, None) => RowChange::Listed(Expiries::of(record, self.runtime.shared_ms())),
        };
        let vnode = place.vnode;
        let key = place.path.key.clone();
        Ok(Some(Box::new(EntryMove { feed, vnode, key, before, change })))
    }

    /// The keys of the rows that [`Self::key_row`] reads for these places.
    pub(in crate::replica) fn key_rows_of<'a>(
        &self,
        places: impl Iterator<Item = &'a Place>,
    ) -> Vec<Bytes> {
        let Some(layout) = self.layout.get() else { return Vec::new() };
        let row = |place: &Place| {
            let feed = self.feeds.of(&layout, &place.path.bucket)?;
            Some(feed.rows.key(place.vnode, &place.path.key))
        };
        places.filter_map(row).collect()
    }

    /// A key's row; the default if it has none. A damaged row counts as none, and marks the list as damaged.
    pub(super) async fn key_row(&self, feed: &Feed, place: &Place) -> Result<KeyRow, Refusal> {
        let row = feed.rows.key(place.vnode, &place.path.key);
        let decoded = match self.disk.store.get(Space::Changes, row).await {
            Ok(None) => Some(KeyRow::default()),
            Ok(Some(value)) => frame::decode(&value, ROW_FORMAT).ok(),
            Err(ReadError::Corrupt { .. }) => None,
            Err(ReadError::Io { .. } | ReadError::Closed) => return Err(Refusal::StoreFailed),
        };
        Ok(decoded.unwrap_or_else(|| {
            feed.note_damage();
            KeyRow::default()
        }))
    }
}
