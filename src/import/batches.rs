//! Gathers entries into batches, in the order of the file.

use std::collections::{HashMap, VecDeque};

use tokio::sync::{mpsc, watch};

use super::place::Place;
use super::reading::FoundEntry;
use super::write::Write;
use starling_admin::node_clock::NodeClock;
use starling_api::batch::{MOST_META_NAMES, MOST_OPERATIONS};
use starling_types::Key;

/// A batch has this many entries, unless they are large.
const ENTRIES: u64 = 100;

/// Small entries fill a batch up to this size, because a node takes them faster then.
const FILLED_BYTES: usize = 512 << 10;

/// The maximum size of a request. A larger entry is sent alone.
pub const MAX_BYTES: usize = 4 << 20;

/// Entries that are written together.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The number of entries, including those that need not be written.
    pub(super) entries: u64,
    /// How many of them have expired.
    pub(super) expired: u64,
    /// How many of them give way to another entry of their key.
    pub(super) repeats: u64,
    /// The position of the last entry in the file.
    pub(super) last: Option<Place>,
    /// About how many bytes its request has.
    pub(super) sent_bytes: usize,
    /// See [`FoundEntry::memory_bytes`].
    pub(super) memory_bytes: usize,
    /// At least as many as the names of metadata in its request.
    pub(super) meta_names: usize,
    /// How many batches must finish before this one starts, because they may write the same keys.
    pub(super) after: u64,
    /// The writes of each key, in their order.
    pub(super) writes: HashMap<Key, VecDeque<Write>>,
}

impl Batch {
    /// Whether it is too large for one request.
    pub(super) fn is_large(&self) -> bool {
        self.sent_bytes > MAX_BYTES
    }

    fn has_room(&self, found: &FoundEntry) -> bool {
        let sent_bytes = self.sent_bytes + found.sent_bytes;
        match self.entries {
            0 => true,
            _ if self.meta_names + meta_names(found) > MOST_META_NAMES => false,
            1..ENTRIES => sent_bytes <= MAX_BYTES,
            more => more < MOST_OPERATIONS as u64 && sent_bytes <= FILLED_BYTES,
        }
    }
}

/// The most names of metadata that a write of the entry has. One may be added for its date.
fn meta_names(found: &FoundEntry) -> usize {
    found.entry.all_versions().iter().map(|version| version.meta.len()).max().unwrap_or(0) + 1
}

pub(super) struct Batches {
    found: mpsc::Receiver<anyhow::Result<FoundEntry>>,
    /// The entry that did not fit into the previous batch.
    left_over: Option<anyhow::Result<FoundEntry>>,
    /// How many entries an earlier import has written.
    done: u64,
    /// The numbers of entries read and of batches made.
    read: u64,
    made: u64,
    /// How many batches have finished, counting from the first without a gap.
    ended: watch::Receiver<u64>,
    /// For each key, the index of the latest unfinished batch that writes it.
    latest: HashMap<Key, u64>,
    clock: NodeClock,
}

impl Batches {
    /// Skips the first `done` entries, which an earlier import has written. The channel `ended` reports how many
    /// batches have finished.
    pub(super) fn new(
        found: mpsc::Receiver<anyhow::Result<FoundEntry>>,
        done: u64,
        ended: watch::Receiver<u64>,
        clock: NodeClock,
    ) -> Self {
        Self {
            found,
            left_over: None,
            done,
            read: 0,
            made: 0,
            ended,
            latest: HashMap::new(),
            clock,
        }
    }

    /// Builds the next batch. Waits until it is full, or the entries have ended.
    pub(super) async fn next(&mut self) -> Option<anyhow::Result<Batch>> {
        let mut next = match self.left_over.take() {
            None => self.found.recv().await,
            found => found,
        };
        next.as_ref()?;
        let ended = *self.ended.borrow();
        self.latest.retain(|_, number| *number >= ended);
        let mut batch = Batch::default();
        while let Some(found) = next {
            match found {
                Ok(found) if batch.has_room(&found) => {
                    if let Err(error) = self.add(&mut batch, found) {
                        return Some(Err(error));
                    }
                }
                Err(error) if batch.entries == 0 => return Some(Err(error)),
                found => {
                    self.left_over = Some(found);
                    break;
                }
            }
            // Don't wait for the next entry: its sender may be waiting for this batch to free memory.
            next = if batch.memory_bytes > MAX_BYTES { None } else { self.found.recv().await };
        }
        self.made += 1;
        Some(Ok(batch))
    }

    fn add(&mut self, batch: &mut Batch, found: FoundEntry) -> anyhow::Result<()> {
        batch.entries += 1;
        batch.last = Some(found.place);
        batch.sent_bytes += found.sent_bytes;
        batch.memory_bytes += found.memory_bytes();
        batch.meta_names += meta_names(&found);
        self.read += 1;
        if self.read <= self.done {
            return Ok(());
        }
        if found.is_repeat {
            batch.repeats += 1;
            return Ok(());
        }
        let key = found.entry.name()?;
        let writes = Write::all_of(found, self.read, self.clock.now())?;
        if writes.is_empty() {
            batch.expired += 1;
            return Ok(());
        }
        if let Some(before) = self.latest.insert(key.clone(), self.made)
            && before != self.made
        {
            batch.after = batch.after.max(before + 1);
        }
        // A later entry replaces earlier ones with the same key, so those need not be written.
        batch.writes.insert(key, writes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use starling_admin::dump::Entry;

    /// Puts entries with these keys and sizes into batches, without finishing any batch. Returns three numbers for each
    /// batch: its entries, its writes, and the batches that it waits for.
    async fn gather(entries: &[(&str, usize)], done: u64) -> Vec<(u64, usize, u64)> {
        let (sender, found) = mpsc::channel(entries.len());
        for (line, (key, sent_bytes)) in (1..).zip(entries) {
            let entry = Entry {
                key: Some((*key).into()),
                text: Some(line.to_string()),
                ..Entry::default()
            };
            let place = Place::Line(line);
            let found = FoundEntry::new(entry, place, *sent_bytes);
            sender.send(Ok(found)).await.expect("there is room");
        }
        drop(sender);
        let (_ended, ended) = watch::channel(0);
        let mut batches = Batches::new(found, done, ended, NodeClock::local());
        let mut gathered = Vec::new();
        while let Some(batch) = batches.next().await {
            let batch = batch.expect("good entries");
            gathered.push((batch.entries, batch.writes.len(), batch.after));
        }
        gathered
    }

    #[tokio::test]
    async fn only_small_entries_fill_a_batch_beyond_a_hundred() {
        let keys: Vec<String> = (0..1_200).map(|key| key.to_string()).collect();
        for (sent_bytes, most) in [(100, 1_000), (1 << 10, 512), (20 << 10, 100)] {
            let entries: Vec<_> = keys.iter().map(|key| (key.as_str(), sent_bytes)).collect();
            assert_eq!(gather(&entries, 0).await[0].0, most);
        }
    }

    #[tokio::test]
    async fn a_batch_with_many_siblings_does_not_wait_for_more_entries() {
        let sibling = Entry { value: Some("A".repeat(1 << 20)), ..Entry::default() };
        let entry = Entry { key: Some("k".into()), versions: vec![sibling; 9], ..Entry::default() };
        let (sender, found) = mpsc::channel(1);
        let (_ended, ended) = watch::channel(0);
        sender.send(Ok(FoundEntry::of_backup(entry, 1))).await.unwrap();
        let mut batches = Batches::new(found, 0, ended, NodeClock::local());
        let batch = futures_util::FutureExt::now_or_never(batches.next()).flatten();
        assert!(batch.unwrap().unwrap().memory_bytes > 9 << 20);
    }

    #[test]
    fn a_batch_keeps_to_the_limit_on_names_of_metadata() {
        let meta = (0..1_000).map(|name| (name.to_string(), String::new())).collect();
        let found = FoundEntry::of_backup(Entry { meta, ..Entry::default() }, 1);
        let has_room =
            |meta_names| Batch { entries: 1, meta_names, ..Batch::default() }.has_room(&found);
        assert_eq!([98_999, 99_000].map(has_room), [true, false]);
    }

    #[tokio::test]
    async fn a_batch_waits_for_the_last_one_that_writes_one_of_its_keys() {
        let large = MAX_BYTES;
        let entries = [("a", large), ("b", large), ("a", large), ("c", large), ("a", 1), ("b", 1)];
        let expected = [(1, 1, 0), (1, 1, 0), (1, 1, 1), (1, 1, 0), (2, 2, 3)];
        assert_eq!(gather(&entries, 0).await, expected);
    }

    #[tokio::test]
    async fn batches_have_a_bounded_size_and_each_key_once() {
        let keys: Vec<String> = (0..250).map(|number| (number / 2).to_string()).collect();
        let entries: Vec<(&str, usize)> = keys.iter().map(|key| (&**key, 10 << 10)).collect();
        assert_eq!(gather(&entries, 0).await, [(100, 50, 0), (100, 50, 0), (50, 25, 0)]);
        assert_eq!(gather(&entries, 110).await, [(100, 0, 0), (100, 45, 0), (50, 25, 0)]);
    }
}
