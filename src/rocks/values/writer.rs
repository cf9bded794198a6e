//! The thread that writes the large records of commits. It passes their batches on to the store's writer, with pointers
//! in place of the records. Other batches overtake them, unless their order matters ([`SlowBatches`]).

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use parking_lot::Mutex;
use zstd_safe::CCtx;

use super::append::Lane;
use super::pointer::{Packed, Pointer};
use super::{Pin, Replaced};
use crate::database::Database;
use crate::monitor::Monitor;
use crate::queue::{Queue, Waiting};
use starling_storage::{
    Batch, BatchEntry, CommitError, EngineError, NotAppliedCause, SlowBatches, Space,
};

/// A record of at least this size goes to a value file.
pub(crate) const LARGE_BYTES: usize = 64 << 10;

/// The batches that wait for the thread.
#[derive(Default)]
pub(crate) struct ValueWriter {
    pub queue: Queue,
    slow: Mutex<SlowBatches>,
}

impl ValueWriter {
    pub(crate) fn start(
        self: &Arc<Self>,
        database: &Arc<Database>,
        next: &Arc<Queue>,
        monitor: &Arc<Monitor>,
    ) -> io::Result<JoinHandle<()>> {
        let database = database.clone();
        let next = next.clone();
        let monitor = monitor.clone();
        let writing = Writing { writer: self.clone(), database, next, monitor };
        thread::Builder::new().name("store-values".into()).spawn(|| writing.run())
    }

    /// Queues a batch that has large records, or that has to follow one. Gives any other batch back. `has_files` says
    /// whether the directory's feature level allows value files.
    pub(crate) fn take(
        &self,
        waiting: Waiting,
        has_files: impl FnOnce() -> bool,
    ) -> Result<Option<Waiting>, NotAppliedCause> {
        let is_slow = waiting.batch.changes().iter().any(|it| large(it).is_some()) && has_files();
        let mut slow = self.slow.lock();
        if !is_slow && !slow.hold_up(&waiting.batch, waiting.syncing) {
            return Ok(Some(waiting));
        }
        let batch = waiting.batch.clone();
        self.queue.push_and_ring(waiting).map_err(|(cause, _)| cause)?;
        slow.add(&batch);
        Ok(None)
    }
}

/// The key and the record, if a change stores a large record.
fn large(change: &BatchEntry) -> Option<(&Bytes, &Bytes)> {
    match change {
        BatchEntry::Put { space: Space::Records, key, value } if value.len() >= LARGE_BYTES => {
            Some((key, value))
        }
        _ => None,
    }
}

struct Writing {
    writer: Arc<ValueWriter>,
    database: Arc<Database>,
    /// The queue of the store's writer.
    next: Arc<Queue>,
    monitor: Arc<Monitor>,
}

/// Fails all queued commits when the thread ends for any reason, so that no caller hangs.
impl Drop for Writing {
    fn drop(&mut self) {
        self.writer.queue.abandon();
    }
}

impl Writing {
    fn run(self) {
        let mut group = Vec::new();
        let mut zstd = CCtx::create();
        while self.writer.queue.pop_commit(&mut group) {
            let mut written =
                self.write(&group, &mut zstd).map(|(pointers, pin)| (pointers.into_iter(), pin));
            for mut waiting in group.drain(..) {
                let batch = waiting.batch.clone();
                match &mut written {
                    Ok((pointers, pin)) => {
                        waiting.batch = with_pointers(&batch, pointers);
                        waiting.pin = Some(pin.clone());
                        self.pass_on(waiting);
                    }
                    Err(error) if batch.changes().iter().any(|it| large(it).is_some()) => {
                        waiting.end(Err(error.clone()));
                    }
                    Err(_) => self.pass_on(waiting),
                }
                self.writer.slow.lock().remove(&batch);
            }
        }
    }

    /// Writes the large records of a group with one fsync.
    fn write(
        &self,
        group: &[Waiting],
        zstd: &mut CCtx<'_>,
    ) -> Result<(Vec<Pointer>, Pin), CommitError> {
        let changes = group.iter().flat_map(|waiting| waiting.batch.changes());
        let pack = |(_, record)| Packed::new(record, zstd).with_outline(record);
        let records: Vec<Packed> = changes.filter_map(large).map(pack).collect();
        if records.is_empty() {
            return Ok(Default::default());
        }
        let files = self.database.values();
        let bytes = records.iter().map(|it| it.bytes.len() as u64).sum();
        files.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.monitor.append(|| files.append(Lane::Commits, &records)).map_err(|error| {
            tracing::error!(%error, "writing to a value file failed");
            CommitError::Unknown { cause: EngineError::new(&error) }
        })
    }

    fn pass_on(&self, waiting: Waiting) {
        if let Err((cause, waiting)) = self.next.push_and_ring(waiting) {
            Replaced::Unknown.note(&self.database, false);
            waiting.end(Err(CommitError::NotApplied { cause }));
        }
    }
}

/// Replaces each large record of a batch by the next pointer.
fn with_pointers(batch: &Batch, pointers: &mut impl Iterator<Item = Pointer>) -> Batch {
    let mut replaced = Batch::with_capacity(batch.changes().len() + 1);
    for change in batch.changes() {
        match large(change) {
            Some((key, _)) => pointers.next().expect("one for each").add_to(&mut replaced, key),
            None => replaced.push(change.clone()),
        }
    }
    replaced
}
