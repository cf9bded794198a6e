//! A store in memory, for tests and simulations: deterministic, and without threads.
//!
//! A simulated crash loses every commit that was not yet synced. With [`Durability::Interval`] nothing
//! syncs by itself: the simulation has to call [`Store::sync`].

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::range::PageBuilder;
use super::{
    Batch, BatchEntry, BoxFuture, Cached, CommitError, Durability, EngineError, KeyRange,
    NotAppliedCause, Page, ReadError, ScanLimit, Snapshot, Space, Store, StoreStatistics, Syncing,
};
use crate::FilePart;
use starling_types::Order;

/// How the next commit fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitFault {
    /// The commit fails, and nothing is written.
    NotApplied,
    /// The commit reports [`CommitError::Unknown`]; the batch is lost.
    UnknownAndLost,
    /// The commit reports [`CommitError::Unknown`]; the batch is applied.
    UnknownButApplied,
}

#[derive(Debug)]
pub struct MemoryStore {
    durability: Durability,
    state: Mutex<MemoryState>,
}

/// One map per space. Clones share the maps until the first write.
type Maps = [Arc<BTreeMap<Bytes, Bytes>>; Space::ALL.len()];

#[derive(Clone, Debug, Default)]
struct MemoryState {
    maps: Maps,
    files: BTreeMap<String, Vec<u8>>,
    unfinished_file: Vec<u8>,
    sequence: u64,
    /// How to undo the unsynced batches, oldest first.
    unsynced: Vec<Undo>,
    next_fault: Option<CommitFault>,
    commit_delay: Duration,
    cold: ColdKeys,
    /// A simulated fault: a scan fails if its page would contain a key in this range.
    unreadable: Option<(Space, KeyRange)>,
    /// The reported free space; `None` for unlimited.
    free_bytes: Option<u64>,
    closed: bool,
    statistics: StoreStatistics,
}

/// The keys that count as not cached, and the time that it takes to read them. Snapshots share them with their store.
#[derive(Clone, Debug, Default)]
struct ColdKeys {
    keys: Arc<Mutex<BTreeSet<(usize, Bytes)>>>,
    delay: Duration,
}

impl ColdKeys {
    fn has(&self, space: Space, key: &[u8]) -> bool {
        !self.delay.is_zero()
            && self.keys.lock().contains(&(space.stored() as usize, Bytes::copy_from_slice(key)))
    }

    /// Reads keys at the same time.
    async fn read(self, space: Space, keys: Vec<Bytes>) {
        if keys.iter().any(|key| self.has(space, key)) {
            tokio::time::sleep(self.delay).await;
            let mut cold = self.keys.lock();
            for key in keys {
                cold.remove(&(space.stored() as usize, key));
            }
        }
    }
}

/// The state before a batch.
#[derive(Clone, Debug)]
struct Undo {
    sequence: u64,
    /// The previous value of each changed key, in the order of the changes.
    values: Vec<(Space, Bytes, Option<Bytes>)>,
}

impl MemoryStore {
    pub fn new(durability: Durability) -> Self {
        Self { durability, state: Mutex::default() }
    }

    /// Makes the next commit fail.
    pub fn fail_next_commit(&self, fault: CommitFault) {
        self.state.lock().next_fault = Some(fault);
    }

    /// Delays the end of each commit, as a slow fsync does. Reads see the batch at once.
    pub fn delay_commits(&self, delay: Duration) {
        self.state.lock().commit_delay = delay;
    }

    /// Empties the cache: the next look-up of each stored key takes this long. Scans are not delayed.
    pub fn evict_all(&self, delay: Duration) {
        let mut state = self.state.lock();
        let maps = state.maps.iter().enumerate();
        let keys = maps.flat_map(|(space, map)| map.keys().map(move |key| (space, key.clone())));
        state.cold = ColdKeys { keys: Arc::new(Mutex::new(keys.collect())), delay };
    }

    /// Makes every page with a key of the range unreadable, as a damaged block does. `None` makes all of
    /// them readable again.
    pub fn make_unreadable(&self, unreadable: Option<(Space, KeyRange)>) {
        self.state.lock().unreadable = unreadable;
    }

    /// Sets the free space that the store reports, in bytes; `None` for unlimited. The store accepts writes regardless.
    pub fn leave_free(&self, bytes: Option<u64>) {
        self.state.lock().free_bytes = bytes;
    }

    /// Sets the usual duration of a sync that the store reports. Commits are not delayed.
    pub fn report_syncs_of(&self, duration: Duration) {
        self.state.lock().statistics.usual_sync = duration;
    }

    /// Returns a copy with only the synced commits, as a restart after a power cut would find it. This store is
    /// unchanged.
    pub fn crash(&self) -> Self {
        self.crash_keeping(0)
    }

    /// Like [`MemoryStore::crash`], but some unsynced batches survive, oldest first. `unsynced` is their number.
    pub fn crash_keeping(&self, unsynced: usize) -> Self {
        let mut state = self.state.lock().clone();
        state.take_back_unsynced(unsynced);
        let MemoryState { maps, files, sequence, .. } = state;
        let survivor = MemoryState { maps, files, sequence, ..MemoryState::default() };
        Self { durability: self.durability, state: Mutex::new(survivor) }
    }

    /// Replaces the contents of this open store with those of a copy, as when a virtual machine is restored.
    pub fn put_back(&self, copy: &Self) {
        *self.state.lock() = copy.state.lock().clone();
    }

    /// The files of [`Store::write_file`], by name.
    pub fn files(&self) -> BTreeMap<String, Vec<u8>> {
        self.state.lock().files.clone()
    }

    /// How many batches a power cut would lose.
    pub fn unsynced(&self) -> usize {
        self.state.lock().unsynced.len()
    }

    /// Overwrites a value as a failing disk would: without a batch or a sequence number.
    pub fn damage(&self, space: Space, key: Bytes, value: Bytes) {
        Arc::make_mut(&mut self.state.lock().maps[space as usize]).insert(key, value);
    }

    /// All visible entries of a space, in key order.
    pub fn entries(&self, space: Space) -> Vec<(Bytes, Bytes)> {
        let map = Arc::clone(&self.state.lock().maps[space as usize]);
        map.iter().map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    fn commit_now(&self, batch: &Batch, syncing: Syncing) -> Result<(), CommitError> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(CommitError::CLOSED);
        }
        let fault = state.next_fault.take();
        if matches!(fault, None | Some(CommitFault::UnknownButApplied)) {
            state.apply(batch);
            let is_synced = match syncing {
                Syncing::AsConfigured => self.durability == Durability::Sync,
                Syncing::Later => false,
                Syncing::Always => true,
            };
            if is_synced {
                state.sync();
            }
        }
        fault.map_or(Ok(()), |fault| Err(fault.into_error()))
    }

    fn close_now(&self) -> Result<(), CommitError> {
        let mut state = self.state.lock();
        if !state.closed {
            state.sync();
            state.closed = true;
        }
        Ok(())
    }
}

impl CommitFault {
    fn into_error(self) -> CommitError {
        let cause = EngineError::new(&"a fault was planted");
        match self {
            Self::NotApplied => CommitError::NotApplied { cause: NotAppliedCause::QueueFull },
            Self::UnknownAndLost | Self::UnknownButApplied => CommitError::Unknown { cause },
        }
    }
}

impl MemoryState {
    fn page(
        &self,
        space: Space,
        ranges: &[KeyRange],
        order: Order,
        limit: ScanLimit,
    ) -> Result<Page, ReadError> {
        if self.closed {
            return Err(ReadError::Closed);
        }
        readable(page_of(&self.maps, space, ranges, order, limit), space, self.unreadable.as_ref())
    }

    fn apply(&mut self, batch: &Batch) {
        self.unsynced.push(Undo { sequence: self.sequence, values: Vec::new() });
        for change in batch.changes() {
            match change {
                BatchEntry::Put { space, key, value } => {
                    self.set(*space, key.clone(), Some(value.clone()));
                }
                BatchEntry::Delete { space, key } => self.set(*space, key.clone(), None),
                BatchEntry::DeleteRange { space, start, end } => {
                    self.delete_range(*space, &KeyRange::new(start.clone(), end.clone()));
                }
            }
        }
        self.sequence += batch.changes().len() as u64;
        self.statistics.batches += 1;
        self.statistics.groups += 1;
        self.statistics.batch_bytes += batch.bytes() as u64;
    }

    fn delete_range(&mut self, space: Space, range: &KeyRange) {
        let map = &self.maps[space as usize];
        let doomed: Vec<Bytes> =
            map.range::<[u8], _>(range.bounds()).map(|(key, _)| key.clone()).collect();
        for key in doomed {
            self.set(space, key, None);
        }
    }

    fn set(&mut self, space: Space, key: Bytes, value: Option<Bytes>) {
        let before = replace(&mut self.maps, space, key.clone(), value);
        let undo = self.unsynced.last_mut().expect("`apply` pushed one for this batch");
        undo.values.push((space, key, before));
    }

    fn sync(&mut self) {
        self.unsynced.clear();
        self.statistics.syncs += 1;
    }

    fn take_back_unsynced(&mut self, kept: usize) {
        while self.unsynced.len() > kept {
            let Some(undo) = self.unsynced.pop() else { return };
            for (space, key, before) in undo.values.into_iter().rev() {
                replace(&mut self.maps, space, key, before);
            }
            self.sequence = undo.sequence;
        }
    }
}

/// Sets or removes a key; returns its previous value.
fn replace(maps: &mut Maps, space: Space, key: Bytes, value: Option<Bytes>) -> Option<Bytes> {
    let map = Arc::make_mut(&mut maps[space as usize]);
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    }
}

/// A stored value as a read returns it. Half of the records stand in for large ones, so that tests meet both forms.
fn as_read(space: Space, stored: &Bytes) -> Bytes {
    let is_outlined = space == Space::Outlines && stored.len().is_multiple_of(2);
    is_outlined.then(|| crate::outline_of(stored)).flatten().unwrap_or_else(|| stored.clone())
}

fn page_of(maps: &Maps, space: Space, ranges: &[KeyRange], order: Order, limit: ScanLimit) -> Page {
    let mut page = PageBuilder::new(limit);
    for range in ranges.iter().filter(|range| !range.is_empty()) {
        let mut entries = maps[space.stored() as usize].range::<[u8], _>(range.bounds());
        let mut next = || match order {
            Order::Ascending => entries.next(),
            Order::Descending => entries.next_back(),
        };
        while let Some((key, value)) = next() {
            if !page.push(key.clone(), as_read(space, value)) {
                return page.finish();
            }
        }
    }
    page.finish()
}

fn readable(
    page: Page,
    space: Space,
    unreadable: Option<&(Space, KeyRange)>,
) -> Result<Page, ReadError> {
    let space = space.stored();
    let is_unreadable = unreadable.is_some_and(|(damaged, range)| {
        *damaged == space && page.entries.iter().any(|(key, _)| range.contains(key))
    });
    if is_unreadable {
        let cause = EngineError::new(&"a block is damaged");
        return Err(ReadError::Corrupt { space, cause });
    }
    Ok(page)
}

#[derive(Debug)]
struct MemorySnapshot {
    maps: Maps,
    unreadable: Option<(Space, KeyRange)>,
    cold: ColdKeys,
}

impl Snapshot for MemorySnapshot {
    fn get(&self, space: Space, key: Bytes) -> BoxFuture<'_, Result<Option<Bytes>, ReadError>> {
        Box::pin(async move {
            self.cold.clone().read(space, vec![key.clone()]).await;
            let mut page = self.scan(space, KeyRange::only(key), ScanLimit::ONE).await?;
            Ok(page.entries.pop().map(|(_, value)| value))
        })
    }

    fn scan(
        &self,
        space: Space,
        range: KeyRange,
        limit: ScanLimit,
    ) -> BoxFuture<'_, Result<Page, ReadError>> {
        Snapshot::walk(self, space, range, Order::Ascending, limit)
    }

    fn walk(
        &self,
        space: Space,
        range: KeyRange,
        order: Order,
        limit: ScanLimit,
    ) -> BoxFuture<'_, Result<Page, ReadError>> {
        let page = page_of(&self.maps, space, &[range], order, limit);
        Box::pin(ready(readable(page, space, self.unreadable.as_ref())))
    }
}

impl Store for MemoryStore {
    fn snapshot(&self) -> Result<Arc<dyn Snapshot>, ReadError> {
        let state = self.state.lock();
        if state.closed {
            return Err(ReadError::Closed);
        }
        let maps = state.maps.clone();
        let unreadable = state.unreadable.clone();
        Ok(Arc::new(MemorySnapshot { maps, unreadable, cold: state.cold.clone() }))
    }

    fn get_cached(&self, space: Space, key: &[u8]) -> Result<Cached, ReadError> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(ReadError::Closed);
        }
        if state.cold.has(space, key) {
            return Ok(Cached::Miss);
        }
        state.statistics.cache_hits += 1;
        let stored = state.maps[space.stored() as usize].get(key);
        Ok(Cached::Hit(stored.map(|stored| as_read(space, stored))))
    }

    fn get(&self, space: Space, key: Bytes) -> BoxFuture<'_, Result<Option<Bytes>, ReadError>> {
        match self.get_cached(space, &key) {
            Ok(Cached::Hit(value)) => Box::pin(ready(Ok(value))),
            Ok(Cached::Miss) => Box::pin(async move {
                self.warm(space, vec![key.clone()]).await;
                self.get(space, key).await
            }),
            Err(error) => Box::pin(ready(Err(error))),
        }
    }

    fn warm(&self, space: Space, keys: Vec<Bytes>) -> BoxFuture<'_, ()> {
        Box::pin(self.state.lock().cold.clone().read(space, keys))
    }

    fn walk(
        &self,
        space: Space,
        ranges: Vec<KeyRange>,
        order: Order,
        limit: ScanLimit,
    ) -> BoxFuture<'_, Result<Page, ReadError>> {
        Box::pin(ready(self.state.lock().page(space, &ranges, order, limit)))
    }

    fn commit(
        &self,
        batch: Batch,
        syncing: Syncing,
    ) -> BoxFuture<'static, Result<(), CommitError>> {
        let committed = self.commit_now(&batch, syncing);
        let delay = self.state.lock().commit_delay;
        Box::pin(async move {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            committed
        })
    }

    fn sync(&self) -> BoxFuture<'_, Result<(), CommitError>> {
        Box::pin(ready(self.commit_now(&Batch::new(), Syncing::Always)))
    }

    fn write_file(&self, name: &str, part: FilePart) -> BoxFuture<'_, std::io::Result<()>> {
        let MemoryState { files, unfinished_file, .. } = &mut *self.state.lock();
        if part.is_first {
            unfinished_file.clear();
        }
        unfinished_file.extend(part.bytes);
        files.extend(part.is_last.then(|| (name.into(), std::mem::take(unfinished_file))));
        Box::pin(ready(Ok(())))
    }

    fn file_names(&self) -> BoxFuture<'_, std::io::Result<Vec<String>>> {
        Box::pin(ready(Ok(self.files().into_keys().collect())))
    }

    fn last_sequence(&self) -> u64 {
        let state = self.state.lock();
        if state.closed { 0 } else { state.sequence }
    }

    fn synced_sequence(&self) -> u64 {
        let state = self.state.lock();
        state.unsynced.first().map_or(state.sequence, |undo| undo.sequence)
    }

    fn free_bytes(&self) -> std::io::Result<u64> {
        Ok(self.state.lock().free_bytes.unwrap_or(u64::MAX))
    }

    fn statistics(&self) -> StoreStatistics {
        let state = self.state.lock();
        let keys: usize = state.maps.iter().map(|map| map.len()).sum();
        StoreStatistics { estimated_keys: keys as u64, ..state.statistics }
    }

    fn close(&self) -> BoxFuture<'_, Result<(), CommitError>> {
        Box::pin(ready(self.close_now()))
    }
}
