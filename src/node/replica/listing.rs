//! Reading this node's records of a bucket, for listings.

use std::sync::Arc;

use bytes::Bytes;

use crate::disk::skipping::{Skipped, Skipping};
use crate::layout::{Layout, Place};
use crate::replica::Replica;
use crate::replica::reading::Unreadable;
use starling_peer::messages::{ListAsk, Part, Refusal};
use starling_protocol::causality::{BodyLengths, DecodeError, Outline};
use starling_protocol::cluster::StateStamp;
use starling_protocol::listing::{Checkpoint, FoundRecord, ListedPage, ListedRecord};
use starling_storage::schema::{bucket_range, keys_range};
use starling_storage::{Page, ScanLimit, Space};
use starling_types::{Key, KeyPath, KeyRange, Order, VnodeId};

/// Larger records are not sent in a page. The coordinator reads them one by one, once it has memory for them.
const LARGE_RECORD_BYTES: usize = 64 << 10;

/// The planned read of one vnode.
struct VnodeReading {
    vnode: VnodeId,
    part: Part,
    /// A range in `Space::Records`.
    range: KeyRange,
    /// The damaged record before which the range ends.
    damaged: Option<Bytes>,
}

/// The records read from one vnode.
struct Read {
    reading: VnodeReading,
    entries: Vec<(Bytes, Bytes)>,
    /// The next record.
    next: Option<Bytes>,
}

impl Replica {
    /// Lists this node's records of a bucket in some vnodes, for a read that counts towards R. Covers the vnodes in
    /// order, until the record or byte limit is reached.
    pub(crate) async fn list(
        self: &Arc<Self>,
        at: &StateStamp,
        ask: &ListAsk,
    ) -> Result<Vec<Result<ListedPage, Refusal>>, Refusal> {
        self.layout.refuse_stale(at)?;
        let layout = self.layout.get().ok_or(Refusal::NotServing)?;
        let vnodes: Vec<VnodeId> = ask.vnodes.iter().map(|(vnode, _)| *vnode).collect();
        self.wait_if_uncompared(&layout, &vnodes).await;
        let findings = self.vnodes.findings();
        if let [(vnode, Part::Heads)] = ask.vnodes[..] {
            let page = checkpoints(self, ask, vnode).await;
            self.refuse_if_found_since(findings)?;
            self.layout.refuse_stale(at)?;
            return Ok(vec![page]);
        }
        let mut readings: Vec<Result<VnodeReading, Refusal>> =
            ask.vnodes.iter().map(|(vnode, part)| self.reading_of(ask, *vnode, *part)).collect();
        let page = self.read_all(&mut readings, ask).await;
        self.refuse_if_found_since(findings)?;
        // The vnodes may have been dropped while they were read.
        self.layout.refuse_stale(at)?;
        let read = divide(readings, page);
        Ok(read.into_iter().map(|read| self.listed(&layout, ask, read?)).collect())
    }

    /// Plans the read of a vnode. The range ends before the first damaged record.
    fn reading_of(
        &self,
        ask: &ListAsk,
        vnode: VnodeId,
        part: Part,
    ) -> Result<VnodeReading, Refusal> {
        self.layout.owned(vnode)?;
        if self.vnodes.is_incomplete(vnode) {
            return Err(Refusal::Incomplete);
        }
        let mut range = keys_range(vnode, &ask.bucket, &ask.range);
        let damaged = self.quarantine.first_in(&range, ask.order);
        if let Some(damaged) = &damaged {
            match ask.order {
                Order::Ascending => range.end = Some(damaged.clone()),
                Order::Descending => range = range.resume_behind(damaged),
            }
            if range.is_empty() {
                return Err(Refusal::Quarantined);
            }
        }
        Ok(VnodeReading { vnode, part, range, damaged })
    }

    /// Reads one page across all ranges. If some part is unreadable, reads only the first range.
    async fn read_all(
        self: &Arc<Self>,
        readings: &mut Vec<Result<VnodeReading, Refusal>>,
        ask: &ListAsk,
    ) -> Page {
        let limit = ScanLimit { entries: ask.max_records as usize, bytes: ask.max_bytes as usize };
        let needs_bodies = ask.vnodes.iter().any(|(_, part)| *part == Part::Record);
        let space = if needs_bodies { Space::Records } else { Space::Outlines };
        loop {
            let ranges: Vec<KeyRange> =
                readings.iter().flatten().map(|reading| reading.range.clone()).collect();
            let count = ranges.len();
            let error = match self.disk.store.walk(space, ranges, ask.order, limit).await {
                Ok(page) => return page,
                Err(error) => error,
            };
            let Some(first) = readings.iter().position(Result::is_ok) else {
                return Page::default();
            };
            readings.truncate(first + 1);
            if count == 1
                && let Ok(VnodeReading { vnode, .. }) = &readings[first]
            {
                tracing::error!(%vnode, %error, "listing failed");
                self.note_unreadable(*vnode, &error).await;
                readings[first] = Err(Refusal::StoreFailed);
                return Page::default();
            }
        }
    }

    fn listed(
        self: &Arc<Self>,
        layout: &Layout,
        ask: &ListAsk,
        read: Read,
    ) -> Result<ListedPage, Refusal> {
        let Read { reading: VnodeReading { vnode, part, damaged, .. }, entries, next } = read;
        let before_key = bucket_range(vnode, &ask.bucket).start.len();
        let mut records = Vec::with_capacity(entries.len());
        for (stored_key, stored) in entries {
            let key = Key::new(stored_key.slice(before_key..)).map_err(|_| Refusal::StoreFailed)?;
            let path = KeyPath { bucket: ask.bucket.clone(), key };
            // A rolled-back disk may have leftovers from an earlier layout.
            if layout.state.vnode_of(&path) != vnode && layout.state.next_vnode_of(&path) != vnode {
                continue;
            }
            match listed_record(path.key.clone(), stored, part) {
                Ok(record) => records.extend(record),
                Err(error) => {
                    tracing::error!(key = ?path, %vnode, %error, "reading a record failed");
                    let why = match error {
                        DecodeError::NewerFormat { .. } => Unreadable::Failed,
                        _ => Unreadable::Corrupt,
                    };
                    return Err(self.unreadable(&Place::new(vnode, path), why));
                }
            }
        }
        let rest = next.or(damaged).map(|next| ask.order.with(&next[before_key..]));
        Ok(ListedPage { records, rest })
    }
}

/// Summarizes the consecutive deleted records at the start of a vnode's range as checkpoints (a key and a checksum), so
/// that a listing can skip them.
async fn checkpoints(
    replica: &Replica,
    ask: &ListAsk,
    vnode: VnodeId,
) -> Result<ListedPage, Refusal> {
    let range = replica.reading_of(ask, vnode, Part::Heads)?.range;
    let steps = replica.runtime.instruments.list_steps();
    let now_ms = replica.runtime.shared_ms();
    let skipping = Skipping { range, order: ask.order, steps, now_ms };
    let before_key = bucket_range(vnode, &ask.bucket).start.len();
    let checkpoint = |(stored_key, sum): Skipped| {
        let key = Key::new(stored_key.slice(before_key..)).map_err(|_| Refusal::StoreFailed)?;
        Ok(Checkpoint { key, sum }.into())
    };
    let skipped = replica.disk.skip_deleted(skipping).await.into_iter();
    Ok(ListedPage { records: skipped.map(checkpoint).collect::<Result<_, _>>()?, rest: None })
}

/// Splits a page by the ranges that it was read from. Omits the ranges after the page's end.
fn divide(readings: Vec<Result<VnodeReading, Refusal>>, page: Page) -> Vec<Result<Read, Refusal>> {
    let mut entries = page.entries.into_iter().peekable();
    let mut divided = Vec::with_capacity(readings.len());
    for reading in readings {
        let read = reading.map(|reading| {
            let mut own = Vec::new();
            while let Some(entry) = entries.next_if(|(key, _)| reading.range.contains(key)) {
                own.push(entry);
            }
            let next = page.next.clone().filter(|next| reading.range.contains(next));
            Read { reading, entries: own, next }
        });
        let is_last = read.as_ref().is_ok_and(|read| read.next.is_some());
        divided.push(read);
        if is_last {
            break;
        }
    }
    divided
}

/// A record as it is listed; `None` for a husk.
fn listed_record(key: Key, stored: Bytes, part: Part) -> Result<Option<ListedRecord>, DecodeError> {
    if part == Part::Outline {
        let (outline, digest) = Outline::decode(&stored)?;
        let Outline { record, lengths } = outline.bare();
        let found = Some(FoundRecord { record: record.to_stored_bytes(), lengths });
        return Ok((!record.is_husk()).then_some(ListedRecord { key, digest, found }));
    }
    let summary = Outline::decode_summary(&stored)?;
    let is_sent = part == Part::Record && stored.len() <= LARGE_RECORD_BYTES;
    let found = is_sent.then(|| FoundRecord { record: stored, lengths: BodyLengths::default() });
    Ok((!summary.is_husk()).then(|| ListedRecord { key, digest: summary.digest(), found }))
}
