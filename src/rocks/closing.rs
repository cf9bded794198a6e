//! How a store is closed.

use super::RocksStore;
use super::database::Database;
use rocksdb::FlushOptions;
use starling_storage::{CommitError, EngineError};

/// Runs a blocking part of closing outside the runtime's own threads.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, CommitError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| CommitError::Unknown { cause: EngineError::new(&error) })
}

pub(super) fn flush(database: &Database) -> Result<(), CommitError> {
    let is_ours = database.folder().check();
    is_ours.map_err(|error| CommitError::Unknown { cause: EngineError::new(&error) })?;
    let families = database.families();
    database
        .db()
        .flush_wal(true)
        .and_then(|()| database.db().flush_cfs_opt(&families, &FlushOptions::default()))
        .map_err(|error| CommitError::Unknown { cause: EngineError::new(&error) })
}

impl Drop for RocksStore {
    fn drop(&mut self) {
        self.inner.inlets.values.queue.close();
        self.inner.monitor.stop();
        // A concurrent close holds the lock, and may wait for a disk that hangs. The process must still be able to end.
        let Some(mut threads) = self.inner.threads.try_lock() else { return };
        if let Some((writers, tidying)) = threads.take() {
            writers.join();
            tidying.join();
        }
        // A thread that has just answered a read may still hold `inner`, and would keep the database open.
        self.inner.database.store(None);
    }
}
