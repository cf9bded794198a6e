//! Copies a group's state to a member that can't catch up from the log.
//!
//! The receiver reads a snapshot of the leader's store page by page, into a second copy. Its present state and log stay
//! until the copy is complete, so it can still vote. After an interruption, it goes on with the same snapshot if the
//! sender still has it. Otherwise it passes over a new snapshot, and gets only the rows that differ from those it has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::running::RunningMember;
use super::seats::Seat;
use super::stored::{decode, encode};
use super::{Exact, peer_with};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{CopyCursor, ExactAnswer, ExactAsk, HeldRows};
use starling_protocol::exact::{MemberId, StateHead};
use starling_storage::schema::CopyKeys;
use starling_storage::{Batch, Page, Snapshot, Space, Syncing};

/// If a receiver makes no progress for this long, the sender releases the snapshot and log entries kept for it. It
/// waits longer by the time that the copy has taken, up to the second limit.
const PATIENCE: Duration = Duration::from_secs(10);
const MOST_PATIENCE: Duration = Duration::from_secs(600);

/// The name under which operators see a long copy.
pub(crate) const COPY_TASK: &str = "exact-copy";

/// About how many bytes the rows of a key have, beside its name and its value.
const BYTES_BESIDE_A_VALUE: u64 = 150;

/// The minimum timeout for fetching a page. It is extended if `max_value_bytes` is large.
const PAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a page is asked for before the copy is given up.
const TRIES: usize = 4;

/// How long a receiver waits after a failure.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// The snapshots and log positions kept for members that are copying the state, or catching up after a copy.
#[derive(Default)]
pub(super) struct CopySources(BTreeMap<MemberId, CopySource>);

struct CopySource {
    /// The snapshot with its id and the keys of the copy that it serves. `None` once the receiver has installed the
    /// state.
    snapshot: Option<(u64, CopyKeys, Arc<dyn Snapshot>)>,
    /// The receiver needs the entries after this index.
    index: u64,
    begun: Instant,
    progressed: Instant,
}

impl CopySource {
    fn new(snapshot: Option<(u64, CopyKeys, Arc<dyn Snapshot>)>, index: u64) -> Self {
        Self { snapshot, index, begun: Instant::now(), progressed: Instant::now() }
    }
}

/// How far an unfinished copy has got. It is stored with each page.
#[derive(Serialize, Deserialize)]
pub(super) struct CopyProgress {
    /// The index that the receiver had applied. The copy is needless once it has applied more.
    pub applied: u64,
    /// The source and its next row. `None` before the first page of a snapshot.
    next: Option<(MemberId, CopyCursor)>,
    bytes: u64,
}

/// A page of a source's rows.
struct CopiedPage {
    /// Changes the receiver's rows into those of the page.
    batch: Batch,
    bytes: u64,
    next: Option<CopyCursor>,
}

impl CopySources {
    /// Forgets the receivers that have made no progress lately.
    pub(super) fn forget_idle(&mut self) {
        self.0.retain(|_, source| {
            let took = source.progressed - source.begun;
            source.progressed.elapsed() < (PATIENCE + took).min(MOST_PATIENCE)
        });
    }

    /// The index after which the log is still needed. `matched` returns a member's match index.
    pub(super) fn needed_after(&mut self, matched: impl Fn(MemberId) -> u64) -> u64 {
        for (id, source) in self.0.iter_mut().filter(|(id, source)| matched(**id) > source.index) {
            *source = CopySource::new(None, matched(*id));
        }
        self.0.values().map(|source| source.index).min().unwrap_or(u64::MAX)
    }
}

enum NoPage {
    /// The source has not responded, and may still have its snapshot.
    Silent,
    /// The source no longer has the snapshot.
    Refused,
    /// The receiver can't read its own rows.
    Unreadable,
}

enum CopyEnd {
    Complete,
    /// The source has sent no page. The next attempt goes on.
    Interrupted,
}

/// A complete copy of another member's state.
pub(super) struct CopiedState {
    pub head: StateHead,
    /// Set if the data from this node's earlier membership (its *remnant*) has committed writes that the copy lacks.
    /// The copy must then not replace the remnant.
    pub contradicts_remnant: bool,
}

impl Exact {
    /// A page of this member's state for another member; `None` if the copy has to start again.
    pub(super) async fn copy_page(
        &self,
        member: &RunningMember,
        to: MemberId,
        cursor: Option<CopyCursor>,
        held: Option<HeldRows>,
    ) -> Option<ExactAnswer> {
        if cursor.is_none() {
            let mut sources = member.sources.lock();
            // Hold the view's lock, so that the stored state is not swapped for a new copy during the snapshot. The
            // snapshot contains at least the entries that the view reports as applied.
            let view = member.view.borrow();
            let keys = CopyKeys { group: member.group, copy: view.copy? };
            let snapshot = Some((
                self.runtime.random.u64(),
                keys,
                self.disk.store.snapshot_without_records().ok()?,
            ));
            let index = view.head.applied.index;
            sources.0.insert(to, CopySource::new(snapshot, index));
        }
        let (number, keys, snapshot) = {
            let mut sources = member.sources.lock();
            let source = sources.0.get_mut(&to)?;
            source.progressed = Instant::now();
            source.snapshot.clone()?
        };
        let mut range = match cursor {
            Some(cursor) if cursor.snapshot != number => return None,
            Some(cursor) => keys.all().resume_at(keys.key(&[&cursor.row])),
            None => keys.all(),
        };
        let end = held.as_ref().and_then(|held| held.end.as_ref()).map(|row| keys.key(&[row]));
        range.end = end.clone().or(range.end);
        let limit = self.runtime.instruments.copy_page();
        let page = snapshot.scan(Space::Exact, range, limit).await.ok()?;
        let rows = page.entries.into_iter().map(|(key, row)| (CopyKeys::rest_of(&key), row));
        let next = page.next.or(end);
        let next = next.map(|key| CopyCursor { snapshot: number, row: CopyKeys::rest_of(&key) });
        let Some(HeldRows { hashes, .. }) = held else {
            return Some(ExactAnswer::Rows(rows.collect(), next));
        };
        let mut unmatched: BTreeSet<u64> = hashes.iter().copied().collect();
        let rows = rows.filter(|(row, value)| !unmatched.remove(&hash_of(row, value))).collect();
        let are_kept = hashes.iter().map(|hash| !unmatched.contains(hash));
        Some(ExactAnswer::OtherRows(rows, are_kept.collect(), next))
    }

    /// Downloads another member's state, and stores it beside this member's current state. The next fsync makes it
    /// durable.
    pub(super) async fn copy_state(
        &self,
        member: &RunningMember,
        from: MemberId,
        seat: Seat,
    ) -> Option<CopiedState> {
        let remnant = self.trail_of_remnant(member.group, seat).await.ok()?;
        let copy = self.state_copy(member.group, seat.copy + 1);
        let begun = Instant::now();
        let copied = match self.copy_rows(member, from, copy.keys).await {
            Some(CopyEnd::Complete) => copy.head().await.ok().flatten(),
            Some(CopyEnd::Interrupted) => {
                sleep(RETRY_AFTER).await;
                return None;
            }
            None => None,
        };
        match &copied {
            Some(StateHead { keys, bytes, .. }) => {
                let seconds = begun.elapsed().as_secs_f64();
                tracing::info!(bucket = %member.bucket, keys, bytes, seconds, "copied an exact bucket");
            }
            None => {
                self.discard(copy.keys);
                sleep(RETRY_AFTER).await;
            }
        }
        copied.map(|head| CopiedState {
            contradicts_remnant: remnant.is_some_and(|it| it.contradicts(&head.trail())),
            head,
        })
    }

    /// Deletes a spare copy. If that fails, the next start of the member does it.
    pub(super) fn discard(&self, keys: CopyKeys) {
        let mut batch = Batch::new();
        keys.delete(&mut batch);
        drop(self.disk.queue(batch, Syncing::Later));
    }

    pub(super) async fn copy_progress(&self, keys: CopyKeys) -> Option<CopyProgress> {
        decode(&self.disk.store.get(Space::Exact, keys.progress()).await.ok()??).ok()
    }

    /// `None` if the rows that were copied so far are of no use.
    async fn copy_rows(
        &self,
        member: &RunningMember,
        leader: MemberId,
        keys: CopyKeys,
    ) -> Option<CopyEnd> {
        // The deletion of an earlier attempt may still be queued. Its progress must not outlive its rows.
        self.disk.commit(Batch::new(), Syncing::Always).await.ok()?;
        let applied = || member.view.borrow().head.applied.index;
        let begin = || CopyProgress { applied: applied(), next: None, bytes: 0 };
        let mut report = None;
        let mut progress = self.copy_progress(keys).await.unwrap_or_else(begin);
        loop {
            self.disk.refuse_writes().ok()?;
            let (from, cursor) = progress.next.unzip();
            let from = from.unwrap_or(leader);
            let has_begun = cursor.is_some();
            let CopiedPage { mut batch, bytes, next } =
                match self.next_page(member, from, keys, cursor).await {
                    Ok(page) => page,
                    Err(NoPage::Unreadable) => return None,
                    Err(NoPage::Silent) if from == leader => return Some(CopyEnd::Interrupted),
                    Err(_) => {
                        if has_begun {
                            let mut batch = Batch::new();
                            batch.put(Space::Exact, keys.progress(), encode(&begin()));
                            self.disk.commit(batch, Syncing::Later).await.ok()?;
                        }
                        return Some(CopyEnd::Interrupted);
                    }
                };
            let next = next.map(|next| (from, next));
            progress = CopyProgress { applied: applied(), next, bytes: progress.bytes + bytes };
            match progress.next.is_some() {
                true => batch.put(Space::Exact, keys.progress(), encode(&progress)),
                false => batch.delete(Space::Exact, keys.progress()),
            }
            self.disk.commit(batch, Syncing::Later).await.ok()?;
            if progress.next.is_none() {
                return Some(CopyEnd::Complete);
            }
            // The head tells the size. It comes before the values.
            if let Ok(Some(head)) = self.state_copy(keys.group, keys.copy).head().await {
                let running =
                    report.get_or_insert_with(|| self.runtime.reports.add_running(COPY_TASK));
                let total = head.bytes + head.keys * BYTES_BESIDE_A_VALUE;
                let work = format!("copying exact bucket {}", member.bucket);
                running.report.progress(&work, progress.bytes as usize, total as usize);
            }
        }
    }

    /// Fetches the page at a cursor. Any rows that the copy has there are from an earlier snapshot, and stay if they are equal.
    async fn next_page(
        &self,
        member: &RunningMember,
        from: MemberId,
        keys: CopyKeys,
        cursor: Option<CopyCursor>,
    ) -> Result<CopiedPage, NoPage> {
        let start = keys.key(&[cursor.as_ref().map_or(&[], |cursor| &cursor.row)]);
        let limit = self.runtime.instruments.copy_page();
        let held = self.disk.store.scan(Space::Exact, keys.all().resume_at(start), limit).await;
        let Page { entries: mut held, next: end } = held.map_err(|_| NoPage::Unreadable)?;
        held.retain(|(key, _)| *key != keys.progress());
        let ask = if held.is_empty() && end.is_none() {
            ExactAsk::Copy(member.id, cursor)
        } else {
            let hashes = held.iter().map(|(key, value)| hash_of(&CopyKeys::rest_of(key), value));
            let end = end.as_ref().map(CopyKeys::rest_of);
            ExactAsk::CopyOver(member.id, cursor, HeldRows { hashes: hashes.collect(), end })
        };
        let (rows, are_kept, next) = match self.fetch_page(member, from, ask).await {
            Some(ExactAnswer::Rows(rows, next)) => (rows, Vec::new(), next),
            Some(ExactAnswer::OtherRows(rows, are_kept, next)) => (rows, are_kept, next),
            Some(_) => return Err(NoPage::Refused),
            None => return Err(NoPage::Silent),
        };
        if are_kept.len() != held.len() {
            return Err(NoPage::Refused);
        }
        let mut batch = Batch::new();
        let mut bytes = 0;
        for ((key, value), is_kept) in held.into_iter().zip(are_kept) {
            let row = CopyKeys::rest_of(&key);
            if is_kept {
                bytes += (row.len() + value.len()) as u64;
            } else if next.as_ref().is_none_or(|next| row < next.row)
                && !self.runtime.instruments.has(PlantedBug::StaleRowsKept)
            {
                batch.delete(Space::Exact, key);
            }
        }
        for (row, value) in rows {
            bytes += (row.len() + value.len()) as u64;
            batch.put(Space::Exact, keys.key(&[&row]), value);
        }
        Ok(CopiedPage { batch, bytes, next })
    }

    async fn fetch_page(
        &self,
        member: &RunningMember,
        from: MemberId,
        ask: ExactAsk,
    ) -> Option<ExactAnswer> {
        for _ in 0..TRIES {
            let layout = self.layout.get()?;
            let peer = peer_with(&layout, from.disk()).filter(|peer| layout.is_up(peer))?;
            let deadline = Instant::now() + self.runtime.time_for_records(PAGE_TIMEOUT);
            match self.call(&layout, peer, &member.bucket, ask.clone(), deadline).await {
                Ok(answer) => return Some(answer),
                Err(_) => sleep(RETRY_AFTER).await,
            }
        }
        None
    }
}

fn hash_of(row: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64(row))
}
