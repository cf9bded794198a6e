//! Multi-key reads.
//!
//! One thread reads all keys while their blocks are in the page cache. Once a read has waited for the disk, the next
//! keys are read at the same time, and so are those of the next call.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::Instant;

use starling_storage::{BoxFuture, Cached, Space, Store, bytes_of};

use super::database::Database;
use super::readers::{SLOW, ValueRead};
use super::values::Pointer;
use super::{Inner, RocksStore};

/// Background work reads this many keys at once, which leaves the other slots to clients.
const BACKGROUND_READS: usize = 4;

/// Keys that are not in memory.
struct Misses {
    space: Space,
    keys: Vec<Bytes>,
    read: fn(&Inner, &Database, Space, &Bytes) -> ValueRead,
}

/// The limits of a [`ReadRun`].
#[derive(Clone, Copy)]
struct RunLimits {
    /// The run ends once its values total this size.
    enough_bytes: usize,
    /// A larger value is dropped.
    value_bytes: usize,
}

/// The results of consecutive keys that one thread has read.
#[derive(Default)]
struct ReadRun {
    /// Empty if the only value was too large to keep.
    values: Vec<ValueRead>,
    largest_bytes: usize,
    /// The last read has waited for the disk.
    is_slow: bool,
}

impl RocksStore {
    /// See [`Store::get_first`].
    pub(super) fn find_first(
        &self,
        space: Space,
        keys: Vec<Bytes>,
        enough: usize,
    ) -> BoxFuture<'_, Vec<ValueRead>> {
        if keys.is_empty() {
            return Box::pin(std::future::ready(Vec::new()));
        }
        Box::pin(self.inner.read_misses(Misses { space, keys, read: Inner::read_one }, enough))
    }

    /// See [`Store::warm`].
    pub(super) fn load(&self, space: Space, mut keys: Vec<Bytes>) -> BoxFuture<'_, ()> {
        // No cache would keep a large value.
        let are_large = self.inner.large_reads(space).is_some_and(|reads| reads.are_likely());
        keys.retain(|key| !are_large && matches!(self.get_cached(space, key), Ok(Cached::Miss)));
        if keys.is_empty() {
            return Box::pin(std::future::ready(()));
        }
        // Read in disk order.
        keys.sort_unstable();
        let misses = Misses { space, keys, read: Inner::warm_one };
        // Errors are dropped: a later read of the key reports them.
        Box::pin(async move { drop(self.inner.read_misses(misses, usize::MAX).await) })
    }
}

impl Inner {
    /// Whether clients' reads wait for the disk. A key that is taken for a miss would then queue behind them.
    pub(super) fn is_disk_slow(&self) -> bool {
        self.were_misses_slow.load(Ordering::Relaxed) || self.readers.are_slow()
    }

    /// Reads the first keys, until their values total `enough` bytes or a read fails. Always reads the first key.
    async fn read_misses(self: &Arc<Self>, misses: Misses, enough: usize) -> Vec<ValueRead> {
        let count = misses.keys.len();
        let misses = Arc::new(misses);
        let is_for_clients = self.at_home().is_some();
        let most_at_once =
            if is_for_clients { self.concurrent_reads as usize } else { BACKGROUND_READS };
        let mut read: Vec<ValueRead> = Vec::with_capacity(count);
        let mut bytes_left = enough;
        let mut largest_bytes = 1;
        let mut is_slow = is_for_clients && self.were_misses_slow.load(Ordering::Relaxed);
        loop {
            let next = read.len();
            let limits = RunLimits { enough_bytes: bytes_left, value_bytes: usize::MAX };
            let runs = if is_slow {
                let at_once = (bytes_left / largest_bytes).clamp(1, most_at_once);
                // The results wait for each other, so they have to share the memory.
                let shared = RunLimits { value_bytes: bytes_left / at_once, ..limits };
                let read_one = |at| {
                    self.read_run(&misses, at..at + 1, if at == next { limits } else { shared })
                };
                join_all((next..count).take(at_once).map(read_one)).await
            } else {
                vec![self.read_run(&misses, next..count, limits).await]
            };
            // A few reads look slow only because their threads had to wait for a processor.
            is_slow = 4 * runs.iter().filter(|run| run.is_slow).count() >= runs.len();
            // One slow read says too little about the disk.
            if is_for_clients && (runs.len() > 1 || !is_slow) {
                self.were_misses_slow.store(is_slow, Ordering::Relaxed);
            }
            largest_bytes = runs.iter().map(|run| run.largest_bytes).fold(largest_bytes, Ord::max);
            let kept = runs.into_iter().take_while(|run| !run.values.is_empty());
            for value in kept.flat_map(|run| run.values) {
                bytes_left = bytes_left.saturating_sub(bytes_of(&value));
                read.push(value);
            }
            if read.len() == count || bytes_left == 0 || read[next..].iter().any(Result::is_err) {
                return read;
            }
        }
    }

    /// Reads keys on one thread, until a read is slow or a limit is reached.
    async fn read_run(
        self: &Arc<Self>,
        misses: &Arc<Misses>,
        keys: Range<usize>,
        limits: RunLimits,
    ) -> ReadRun {
        let shared = Arc::clone(misses);
        let reading =
            self.read_values(misses.space, &misses.keys[keys.start], move |inner, database| {
                let mut run =
                    ReadRun { values: Vec::with_capacity(keys.len()), ..ReadRun::default() };
                let mut bytes = 0;
                for key in &shared.keys[keys] {
                    let begun = Instant::now();
                    let value = (shared.read)(inner, database, shared.space, key);
                    run.is_slow = begun.elapsed() > SLOW;
                    run.largest_bytes = run.largest_bytes.max(bytes_of(&value));
                    if run.largest_bytes > limits.value_bytes {
                        break;
                    }
                    bytes += bytes_of(&value);
                    run.values.push(value);
                    if run.is_slow || bytes >= limits.enough_bytes {
                        break;
                    }
                }
                Ok(run)
            });
        reading
            .await
            .unwrap_or_else(|error| ReadRun { values: vec![Err(error)], ..ReadRun::default() })
    }

    /// Reads a key into the caches, and returns no value. Blocks.
    fn warm_one(&self, database: &Database, space: Space, key: &Bytes) -> ValueRead {
        let _lap = self.time_read();
        let stored = self.read_stored(database, space, key)?.unwrap_or_default();
        if let Some(reads) = self.large_reads(space)
            && Pointer::of(space, &stored).is_none()
        {
            reads.note_read(stored.len());
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use parking_lot::{Condvar, Mutex};

    use super::*;
    use crate::RocksOptions;
    use starling_storage::{Batch, Syncing};

    #[expect(clippy::disallowed_methods, reason = "reads run on threads that may block")]
    fn wait_for_disk() {
        std::thread::sleep(2 * SLOW);
    }

    type ReadKey = fn(&Inner, &Database, Space, &Bytes) -> ValueRead;

    fn open(dir: &Path) -> RocksStore {
        let options = RocksOptions { largest_value_bytes: 1_024, ..RocksOptions::default() };
        RocksStore::open(dir, &options).expect("it opens")
    }

    fn misses(count: u8, read: ReadKey) -> Misses {
        let keys = (0..count).map(|number| Bytes::from(vec![number])).collect();
        Misses { space: Space::Records, keys, read }
    }

    async fn read(count: u8, enough: usize, read: ReadKey) -> Vec<ValueRead> {
        let dir = tempfile::tempdir().expect("room");
        open(dir.path()).inner.read_misses(misses(count, read), enough).await
    }

    #[tokio::test]
    async fn after_a_slow_read_the_other_keys_are_read_at_the_same_time() {
        static BEGUN: Mutex<u8> = Mutex::new(0);
        static MORE: Condvar = Condvar::new();
        let found = read(17, usize::MAX, |_, _, _, key| {
            if key[0] == 0 {
                wait_for_disk();
                return Ok(Some(key.clone()));
            }
            let mut begun = BEGUN.lock();
            *begun += 1;
            MORE.notify_all();
            MORE.wait_while_for(&mut begun, |begun| *begun < 16, Duration::from_secs(20));
            Ok((*begun == 16).then(|| key.clone()))
        });
        let expected = (0..17).map(|number| Ok(Some(Bytes::from(vec![number]))));
        assert_eq!(found.await, expected.collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn after_slow_reads_the_next_call_reads_all_keys_at_the_same_time() {
        static BEGUN: Mutex<u8> = Mutex::new(0);
        static MORE: Condvar = Condvar::new();
        let dir = tempfile::tempdir().expect("room");
        let store = open(dir.path());
        let slow = misses(8, |_, _, _, _| {
            wait_for_disk();
            Ok(None)
        });
        store.inner.read_misses(slow, usize::MAX).await;
        let meeting = misses(8, |_, _, _, key| {
            let mut begun = BEGUN.lock();
            *begun += 1;
            MORE.notify_all();
            MORE.wait_while_for(&mut begun, |begun| *begun < 8, Duration::from_secs(20));
            Ok((*begun == 8).then(|| key.clone()))
        });
        let found = store.inner.read_misses(meeting, usize::MAX).await;
        assert!(found.iter().all(|it| matches!(it, Ok(Some(_)))), "{found:?}");
    }

    #[tokio::test]
    async fn while_the_disk_is_slow_a_key_in_memory_is_found_at_any_hit_rate() {
        let dir = tempfile::tempdir().expect("room");
        let store = open(dir.path());
        let mut batch = Batch::default();
        batch.put(Space::Records, Bytes::from("key"), Bytes::from("value"));
        store.commit(batch, Syncing::Later).await.expect("it is stored");
        let slow = misses(8, |_, _, _, _| {
            wait_for_disk();
            Ok(None)
        });
        store.inner.read_misses(slow, usize::MAX).await;
        for _ in 0..1_000 {
            store.inner.hit_rate.count(false);
        }
        for _ in 0..3 {
            store.inner.records.forget(None);
            assert!(matches!(store.get_cached(Space::Records, b"key"), Ok(Cached::Hit(Some(_)))));
        }
    }

    #[tokio::test]
    async fn slow_reads_stop_at_enough_bytes_although_the_first_value_is_small() {
        let found = read(100, 10_000, |_, _, _, key| {
            wait_for_disk();
            Ok((key[0] > 0).then(|| vec![key[0]; 1_000].into()))
        });
        let expected = (0..=10).map(|key| Ok((key > 0).then(|| Bytes::from(vec![key; 1_000]))));
        assert_eq!(found.await, expected.collect::<Vec<_>>());
    }
}
