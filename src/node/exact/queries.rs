//! Reads the indexes in a stored copy of an exact bucket.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::serving::MAX_EXPIRED;
use super::stored::{ExactStoreError, PAGE, PAGE_BYTES, StateCopy, decode};
use crate::disk::prefetch::next_to_warm;
use starling_peer::messages::{ExactPage, IndexPageEnd, IndexRange};
use starling_protocol::exact::{
    Dated, DatedRow, GroupBuild, GroupIndexes, KeyState, RowName, StateRow,
};
use starling_protocol::index::positions_after;
use starling_storage::schema::CopyKeys;
use starling_storage::{ScanLimit, Snapshot, Space};
use starling_types::Key;

/// Under a token's prefix, a page ends early once it has passed this many entries.
const MAX_LOOKED_AT: usize = 65_536;

impl StateCopy<'_> {
    /// The declarations of the indexes, and their progress.
    pub(super) async fn indexes(self) -> Result<GroupIndexes, ExactStoreError> {
        indexes_in(self.get(Space::Exact, self.keys.row(&RowName::Indexes)).await?)
    }

    /// The first keys in a range of an index with their values, from one snapshot.
    pub(super) async fn find(
        self,
        range: &IndexRange,
        limit: usize,
    ) -> Result<ExactPage, ExactStoreError> {
        let snapshot = self.store.snapshot_without_records()?;
        if let Some(end) = self.why_unready(&*snapshot, range).await? {
            return Ok(page_of(Vec::new(), end));
        }
        let (entries, limit) = self.index_entries(&*snapshot, range, limit + 1).await?;
        let mut keys = Vec::with_capacity(entries.len());
        let mut bytes = 0;
        let named: Vec<Key> = entries.iter().take(limit).map(|(_, key)| key.clone()).collect();
        for (index, key) in named.iter().cloned().enumerate() {
            self.warm_ahead(index, &named).await;
            let Some(StateRow::Value(head, value)) =
                self.row_in(&*snapshot, RowName::Value(key.clone())).await?
            else {
                return Err(ExactStoreError::Damaged);
            };
            bytes += key.memory_bytes() + value.memory_bytes();
            keys.push((key, KeyState { head, value: Some(value) }));
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        let last = entries[..keys.len()].last().filter(|_| keys.len() < entries.len());
        Ok(page_of(keys, IndexPageEnd::Read(last.map(|(position, _)| position.clone()))))
    }

    /// Counts the first keys in a range of an index, from one snapshot. The page names those whose values have
    /// expired, and ends early if they are many. The count is right only if it names none.
    pub(super) async fn count(
        self,
        range: &IndexRange,
        limit: usize,
        now_ms: u64,
    ) -> Result<ExactPage, ExactStoreError> {
        let snapshot = self.store.snapshot_without_records()?;
        if let Some(end) = self.why_unready(&*snapshot, range).await? {
            return Ok(page_of(Vec::new(), end));
        }
        let (entries, limit) = self.index_entries(&*snapshot, range, limit + 1).await?;
        let candidates = self.expired_keys(&*snapshot, now_ms).await?;
        let mut count = entries.len().min(limit);
        let is_candidate =
            |place: &usize| candidates.as_ref().is_none_or(|all| all.contains(&entries[*place].1));
        let places: Vec<usize> = (0..count).filter(is_candidate).collect();
        let head_row = |place: &usize| RowName::Key(entries[*place].1.clone());
        let mut expired = Vec::new();
        for (index, place) in places.iter().enumerate() {
            if let Some(next) = next_to_warm(index, &places) {
                let rows = next.iter().map(|place| self.keys.row(&head_row(place)));
                self.store.warm(Space::Exact, rows.collect()).await;
            }
            if let Some(StateRow::Key(head)) = self.row_in(&*snapshot, head_row(place)).await?
                && head.has_expired(now_ms)
            {
                expired.push((entries[*place].1.clone(), KeyState { head, value: None }));
            }
            if expired.len() == MAX_EXPIRED {
                count = place + 1;
                break;
            }
        }
        let last = entries[..count].last().filter(|_| count < entries.len());
        let last = last.map(|(position, _)| position.clone());
        Ok(page_of(expired, IndexPageEnd::Counted(count as u32, last)))
    }

    /// The keys of the whole bucket whose values have expired; `None` if they are too many for one scan.
    async fn expired_keys(
        self,
        snapshot: &dyn Snapshot,
        now_ms: u64,
    ) -> Result<Option<BTreeSet<Key>>, ExactStoreError> {
        let page = snapshot.scan(Space::Exact, self.keys.expiries_up_to(now_ms), PAGE).await?;
        let mut keys = BTreeSet::new();
        for (_, stored) in &page.entries {
            let StateRow::Dated(Dated { row: DatedRow::Expiry(key), .. }) = decode(stored)? else {
                return Err(ExactStoreError::Damaged);
            };
            keys.insert(key);
        }
        Ok(page.next.is_none().then_some(keys))
    }

    /// `None` if the index is built.
    async fn why_unready(
        self,
        snapshot: &dyn Snapshot,
        range: &IndexRange,
    ) -> Result<Option<IndexPageEnd>, ExactStoreError> {
        let indexes = indexes_in(self.row_in(snapshot, RowName::Indexes).await?)?;
        Ok(match indexes.build_of(range.id).cloned() {
            Some(GroupBuild::Ended) => None,
            Some(GroupBuild::Failed(one, other)) => Some(IndexPageEnd::Failed(one, other)),
            Some(GroupBuild::Running { .. }) | None => Some(IndexPageEnd::Building),
        })
    }

    /// The first `count` index entries in the range whose keys start with `range.key_prefix`, as (position, key) pairs.
    /// The last one only shows that more follow. Long entries and long scans lower the count, so this also returns the page's new limit.
    async fn index_entries(
        self,
        snapshot: &dyn Snapshot,
        range: &IndexRange,
        mut count: usize,
    ) -> Result<(Vec<(Bytes, Key)>, usize), ExactStoreError> {
        let mut entries = Vec::new();
        let mut positions = range.positions.clone();
        let mut bytes = 0;
        let mut looked_at = 0;
        let most =
            if range.key_prefix.is_empty() { ScanLimit { entries: count, ..PAGE } } else { PAGE };
        loop {
            let rows = self.keys.index_entries(range.id, &positions);
            let page = snapshot.walk(Space::Exact, rows, range.order, most).await?;
            for (row, stored) in &page.entries {
                let StateRow::IndexEntry(key) = decode(stored)? else {
                    return Err(ExactStoreError::Damaged);
                };
                if key.as_bytes().starts_with(&range.key_prefix) && entries.len() < count {
                    bytes += row.len() + stored.len();
                    entries.push((CopyKeys::position_of_entry(row), key));
                    if bytes >= PAGE_BYTES {
                        count = count.min(entries.len() + 1);
                    }
                }
            }
            looked_at += page.entries.len();
            if looked_at >= MAX_LOOKED_AT && entries.len() > 1 && page.next.is_some() {
                count = entries.len();
            }
            let Some((last, _)) =
                page.entries.last().filter(|_| page.next.is_some() && entries.len() < count)
            else {
                return Ok((entries, count - 1));
            };
            positions =
                positions_after(&positions, &CopyKeys::position_of_entry(last), range.order);
        }
    }
}

fn page_of(keys: Vec<(Key, KeyState)>, end: IndexPageEnd) -> ExactPage {
    ExactPage { keys, index_end: Some(end), ..ExactPage::default() }
}

fn indexes_in(row: Option<StateRow>) -> Result<GroupIndexes, ExactStoreError> {
    match row {
        Some(StateRow::Indexes(indexes)) => Ok(indexes),
        Some(_) => Err(ExactStoreError::Damaged),
        None => Ok(GroupIndexes::default()),
    }
}
