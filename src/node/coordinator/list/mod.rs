//! Lists the keys of a bucket, page by page.
//!
//! A page goes from partition to partition. Replicas return all their records in a range, at the request's consistency
//! level (`pages.rs`), and the responses are merged (`protocol/listing/`). If the replicas agree on a record, enough of
//! them store it for later reads at this level to find it too. A key on which they differ is read like a GET, which
//! repairs stale replicas first. Only then are deleted keys filtered out. After many deleted keys in a row, the list
//! skips the following deleted keys, as far as the replicas agree on them (`skip.rs`).
//!
//! A page ends early if it has scanned many keys, or has used half of its time. The client resumes from there.

mod digests;
mod pages;
mod skip;

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::time::Instant;

pub(crate) use self::digests::KeyDigests;
use self::pages::PageJob;
use crate::coordinator::Coordinator;
use crate::coordinator::fetched::ReadRecord;
use crate::layout::Layout;
use crate::memory::{Growing, PATIENCE, SMALL_BYTES, Share};
use crate::operation::{List, ListAnswer, ListError, ListedKey};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::Part;
use starling_protocol::causality::TokenKey;
use starling_protocol::causality::{
    BodyLengths, ContextToken, EXPIRED_AT_ONCE_MS, Liveness, Record, Shown,
};
use starling_protocol::cluster::groups::partition_of_group;
use starling_protocol::listing::{Cursor, CursorError, FoundRecord, ListSteps, MergedPage, merge};
use starling_protocol::operation::OperationError;
use starling_protocol::quorum::{Places, RepairMode};
use starling_protocol::view::RecordView;
use starling_storage::BoxFuture;
use starling_types::{Key, KeyPath, KeyRange, Level, Order, PartitionId, Separator};

/// The number of partitions in the first read. It quadruples with each read while the partitions have few keys.
const FIRST_PARTITIONS: u32 = 8;

/// How many partitions are read at once at most.
const MAX_PARTITIONS: u32 = 512;

/// The maximum bytes that a replica reads per request.
const READ_BYTES: u32 = 1 << 20;

/// A page ends once it has scanned this many keys.
const MAX_LOOKED_AT: usize = 16_384;

/// A page ends once its keys and records take this much memory.
pub(super) const VALUE_BYTES: usize = 2 << 20;

/// The concurrency of single-key reads, which are needed if replicas differ or a value is large.
const DIFFERING_AT_ONCE: usize = 16;

/// The position at which a list resumes.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Position {
    partition: u32,
    /// How far the partition has been scanned; `None` if not at all.
    bound: Option<Bytes>,
}

/// A page that is being filled.
struct Paging<'a> {
    coordinator: &'a Arc<Coordinator>,
    list: &'a List,
    range: KeyRange,
    partitions: Range<u32>,
    separator: Option<Separator>,
    cursor_key: TokenKey,
    is_sorted: bool,
    /// `None`: nothing is left.
    at: Option<Position>,
    /// Whether this page has advanced past the previous one.
    has_moved: bool,
    next_partitions: u32,
    /// When to return the page even if it is not full.
    until: Instant,
    keys: Vec<ListedKey>,
    /// The number of keys with values. A count keeps none of them in `keys`.
    found: usize,
    looked_at: usize,
    /// The length of the current run of keys without a value.
    deleted_in_a_row: usize,
    steps: ListSteps,
    value_bytes: usize,
    /// Normally `DIFFERING_AT_ONCE`; 1 if memory is short.
    differing_at_once: usize,
    shares: Vec<Share>,
}

/// A key that was read.
struct ReadKey {
    key: Key,
    /// `None` if it has no value.
    listed: Option<ListedKey>,
    /// The memory of its record. Even without its body, a version keeps the whole record in memory.
    bytes: usize,
    share: Option<Share>,
}

/// The most memory that a page takes for the records that need no share of their own.
pub(super) fn memory_for_small(list: &List) -> usize {
    list.limit.saturating_mul(SMALL_BYTES)
}

impl Coordinator {
    /// Lists keys for a client.
    pub(crate) async fn list(self: &Arc<Self>, list: List) -> Result<ListAnswer, ListError> {
        let _serving = self.runtime.clients.serve();
        let room = &self.runtime.memory.clients;
        let until = (Instant::now() + PATIENCE).min(list.terms.deadline);
        let mut largest = Some(self.runtime.settings.max_value_bytes);
        loop {
            let mut paging = self.begin_page(&list)?;
            if largest.is_none() {
                // This is the retry after a large value did not fit. Reserve no memory for the page, or that value
                // might never fit.
                paging.differing_at_once = 1;
            } else {
                let bytes = (VALUE_BYTES + READ_BYTES as usize).min(memory_for_small(&list));
                let share = room
                    .take(room.at_most_half(bytes), until)
                    .await
                    .ok_or(OperationError::Overloaded)?;
                paging.shares.push(share);
            }
            match paging.fill().await {
                Ok(()) => return Ok(self.end_page(paging)?),
                // The next value is large. Wait for enough memory, without holding any meanwhile.
                Err(OperationError::Overloaded) if largest.is_some() => {
                    drop(paging);
                    let bytes = largest.take().unwrap_or_default();
                    drop(room.take(bytes, until).await.ok_or(OperationError::Overloaded)?);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn begin_page<'a>(self: &'a Arc<Self>, list: &'a List) -> Result<Paging<'a>, ListError> {
        let layout = self.layout.coordinating()?;
        let state = &layout.state;
        let selection = &list.selection;
        let separator = state.features.separator(&selection.bucket).cloned();
        // A key group is stored in one partition, in key order.
        let of_group = partition_of_group(state, &selection.bucket, &selection.prefix);
        let partitions = match of_group {
            Some(partition) => partition.get()..partition.get() + 1,
            None => 0..state.partitions.get(),
        };
        if selection.order == Order::Descending && of_group.is_none() {
            return Err(ListError::Unsorted);
        }
        let range = selection.range();
        let mut at = Some(Position { partition: partitions.start, bound: None });
        let cursor_key = self.layout.cursor_key_of(&layout, &selection.bucket);
        if let Some(cursor) = &list.cursor {
            let key = &cursor_key;
            let now_ms = self.runtime.agreed_ms();
            let Cursor { partition, bound, .. } = Cursor::open(
                cursor,
                (selection, separator.as_ref()),
                (key, state.cluster),
                now_ms,
            )?;
            let partition = partition.get();
            if !partitions.contains(&partition) {
                return Err(CursorError::Foreign.into());
            }
            at = Some(Position { partition, bound });
        }
        let now = Instant::now();
        Ok(Paging {
            coordinator: self,
            list,
            at: at.filter(|_| !range.is_empty()),
            range,
            partitions,
            separator,
            cursor_key,
            is_sorted: of_group.is_some(),
            has_moved: false,
            next_partitions: FIRST_PARTITIONS,
            until: now + list.terms.deadline.saturating_duration_since(now) / 2,
            keys: Vec::new(),
            found: 0,
            looked_at: 0,
            deleted_in_a_row: 0,
            steps: self.runtime.instruments.list_steps(),
            value_bytes: 0,
            differing_at_once: DIFFERING_AT_ONCE,
            shares: Vec::new(),
        })
    }

    fn end_page(&self, paging: Paging<'_>) -> Result<ListAnswer, OperationError> {
        let layout = self.layout.coordinating()?;
        let key = &paging.cursor_key;
        let state = &layout.state;
        let made_ms = self.runtime.agreed_ms();
        let seal = |Position { partition, bound }| {
            let partition = PartitionId::new(partition);
            let of = (&paging.list.selection, paging.separator.as_ref());
            Cursor { made_ms, partition, bound }.seal(of, key, state.cluster)
        };
        let next = paging.at.clone().map(seal);
        let Paging { keys, found, is_sorted, shares, .. } = paging;
        Ok(ListAnswer {
            counted: found - keys.len(),
            keys,
            is_sorted,
            next,
            shares,
            ..ListAnswer::default()
        })
    }

    /// Uses the record that the replicas agree on, or otherwise reads the key like a GET. `begun_ms` is when the
    /// replicas were asked, in the nodes' shared time.
    async fn read_listed(
        self: &Arc<Self>,
        layout: &Layout,
        list: &List,
        begun_ms: u64,
        key: Key,
        found: Option<FoundRecord>,
    ) -> Result<ReadKey, OperationError> {
        let path = KeyPath { bucket: list.selection.bucket.clone(), key };
        // A joined document keeps no part of its record.
        let keeps_record = list.with_values || !layout.state.features.has_documents(&path.bucket);
        let held_bytes = |record: &Record| if keeps_record { record.memory_bytes() } else { 0 };
        if let Some(FoundRecord { record, lengths }) = found
            && let Ok(record) = Record::from_stored_bytes(record)
            // Read the key again if a value has expired since `begun_ms`, by any replica's clock.
            && !record.expires_between(begun_ms, self.runtime.shared_ms())
        {
            let listed = self.listed(layout, list, &path, &record, begun_ms, lengths).await;
            return Ok(ReadKey { key: path.key, listed, bytes: held_bytes(&record), share: None });
        }
        let set = layout.replica_set(&path);
        let level = match self.runtime.instruments.has(PlantedBug::DifferingKeyReadOnce) {
            true => Level::One,
            false => self.level_of(layout, list),
        };
        let repair = match self.repair_mode(&set) {
            RepairMode::Blocking if list.terms.freshness.is_unrepaired => RepairMode::Async,
            repair => repair,
        };
        let groups = self.read_quorums(&set, level);
        let plan = self.plan_read(Cow::Owned(set), groups, repair, Places::default())?;
        let terms = list.terms.of_calls(layout.stamp);
        let mut share = Growing::default();
        let found = self.read_one::<ReadRecord>(&terms, &path, plan, &mut share).await?;
        let record = &found.finished.merged.record;
        let listed =
            self.listed(layout, list, &path, record, found.time_ms, BodyLengths::default()).await;
        let bytes = held_bytes(record);
        let share = share.take_share().filter(|_| keeps_record);
        Ok(ReadKey { key: path.key.clone(), listed, bytes, share })
    }

    fn level_of(&self, layout: &Layout, list: &List) -> Level {
        let settings = self.layout.bucket_settings(layout, &list.selection.bucket);
        list.terms.level.unwrap_or(settings.r)
    }

    /// Builds a key's list entry; `None` if the key is hidden. Only this function decides that. `lengths` has the sizes
    /// of the bodies omitted from the record.
    async fn listed(
        &self,
        layout: &Layout,
        list: &List,
        path: &KeyPath,
        record: &Record,
        time_ms: u64,
        mut lengths: BodyLengths,
    ) -> Option<ListedKey> {
        let _parsing = self.runtime.memory.to_parse(layout.memory_to_show(path, record)).await;
        // Only deleted documents have expired at that time.
        let time_ms = if list.terms.freshness.has_expired { EXPIRED_AT_ONCE_MS } else { time_ms };
        let view = RecordView::of(record, self.layout.read_policy(layout, &path.bucket), time_ms);
        if matches!(view.shown, Shown::Nothing { .. }) {
            return None;
        }
        let cover = view.cover(self.runtime.instruments.token_room());
        let context = ContextToken::seal(&cover, path, self.layout.token_key_of(layout));
        let set = view.set();
        let expires_ms = view.expires_ms;
        let mut shown = view.shown;
        if !list.with_values {
            lengths.merge(&shown.drop_bodies());
        }
        Some(ListedKey {
            key: path.key.clone(),
            shown,
            lengths,
            expires_ms,
            set,
            context,
            revision: None,
        })
    }
}

impl Paging<'_> {
    /// Whether the page ends here.
    fn is_full(&self) -> bool {
        let took_long = || self.looked_at >= MAX_LOOKED_AT || Instant::now() >= self.until;
        self.found >= self.list.limit
            || self.value_bytes >= VALUE_BYTES
            || (self.has_moved && took_long())
    }

    /// Reads until the page is full. If a read fails after some progress, the page ends there.
    async fn fill(&mut self) -> Result<(), OperationError> {
        let current = &self.coordinator.layout;
        while let Some(position) = self.at.clone().filter(|_| !self.is_full()) {
            let layout = current.serving()?;
            let position = self.skip_deleted(&layout, position).await;
            match self.read_on(&layout, position).await {
                Ok(()) => {}
                // The epoch has changed: retry in the new one.
                Err(_)
                    if current.is_past(&layout.stamp)
                        && Instant::now() < self.list.terms.deadline => {}
                Err(error) if !self.has_moved => return Err(error),
                Err(_) => return Ok(()),
            }
        }
        Ok(())
    }

    /// Reads the next few partitions.
    async fn read_on(
        &mut self,
        layout: &Arc<Layout>,
        Position { partition, bound }: Position,
    ) -> Result<(), OperationError> {
        let mut count = 1;
        if bound.is_none() {
            count = self.next_partitions.min(self.partitions.end - partition);
            self.next_partitions = (4 * self.next_partitions).min(MAX_PARTITIONS);
        }
        let job = self.job(layout, bound);
        let begun_ms = self.coordinator.runtime.shared_ms();
        let partitions = (partition..partition + count).map(PartitionId::new);
        let sets = partitions.map(|partition| layout.set_in(&job.bucket, partition));
        for pages in self.coordinator.read_pages(&job, sets.collect()).await? {
            let merged = merge(pages?, job.order);
            let is_done = self.take(layout, begun_ms, merged).await?;
            if !is_done || self.is_full() {
                break;
            }
        }
        Ok(())
    }

    /// The next read of a partition.
    fn job(&self, layout: &Layout, bound: Option<Bytes>) -> PageJob {
        let selection = &self.list.selection;
        let range = match bound {
            Some(bound) => self.range.left_from(bound, selection.order),
            None => self.range.clone(),
        };
        let wanted = self.list.limit.saturating_sub(self.found);
        let needs_bodies =
            self.list.with_values || layout.state.features.has_documents(&selection.bucket);
        PageJob {
            bucket: selection.bucket.clone(),
            range,
            order: selection.order,
            level: self.coordinator.level_of(layout, self.list),
            part: if needs_bodies { Part::Record } else { Part::Outline },
            max_records: u32::try_from(wanted.max(self.steps.least_records)).unwrap_or(u32::MAX),
            max_bytes: READ_BYTES,
            terms: self.list.terms.of_calls(layout.stamp),
        }
    }

    fn add(&mut self, read: ReadKey) {
        let Some(listed) = read.listed else {
            self.deleted_in_a_row += 1;
            return;
        };
        self.deleted_in_a_row = 0;
        self.found += 1;
        if !self.list.is_count {
            self.shares.extend(read.share);
            self.value_bytes += read.key.memory_bytes() + read.bytes;
            self.keys.push(listed);
        }
    }

    /// Adds a partition's live keys to the page, as many as fit. Returns whether the partition is done.
    async fn take(
        &mut self,
        layout: &Arc<Layout>,
        begun_ms: u64,
        MergedPage { keys, rest }: MergedPage,
    ) -> Result<bool, OperationError> {
        let coordinator = self.coordinator;
        let list = self.list;
        let Some(Position { partition, .. }) = self.at else { return Ok(false) };
        let mut left = keys.len();
        let read = |(key, found)| -> BoxFuture<'_, Result<ReadKey, OperationError>> {
            Box::pin(coordinator.read_listed(layout, list, begun_ms, key, found))
        };
        let mut reads = stream::iter(keys.into_iter().map(read)).buffered(self.differing_at_once);
        while let Some(read) = reads.next().await {
            let read = read?;
            let bound = Some(list.selection.order.behind(read.key.as_bytes()));
            self.at = Some(Position { partition, bound });
            self.has_moved = true;
            self.looked_at += 1;
            left -= 1;
            self.add(read);
            if left > 0 && self.is_full() {
                return Ok(false);
            }
        }
        let is_done = rest.is_none();
        let next = match rest {
            Some(bound) => {
                // If the replicas have scanned nothing, the whole range is left.
                let left = self.range.left_from(bound.clone(), list.selection.order);
                Some(Position { partition, bound: (left != self.range).then_some(bound) })
            }
            None => Some(Position { partition: partition + 1, bound: None })
                .filter(|next| self.partitions.contains(&next.partition)),
        };
        self.has_moved |= self.at != next;
        self.at = next;
        Ok(is_done)
    }
}
