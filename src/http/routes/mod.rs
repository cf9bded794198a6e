//! The table of routes in `router`, and all handlers.

pub mod batch;
mod buckets;
mod certificates;
pub(crate) mod changes;
mod checkpoints;
mod cluster;
mod hints;
mod kv;
mod listing;
pub mod openapi;
mod ops;
pub mod router;
mod sites;
mod tokens;
mod ui;

use tokio::sync::Semaphore;
use tokio::task::JoinError;

/// Runs work whose time grows with the buckets or the nodes on a thread of its own, so that it holds up no request.
async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    // Reads from the disk need threads of the same pool.
    static THREADS: Semaphore = Semaphore::const_new(2);
    let permit = THREADS.acquire().await;
    let task = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    match task.await.map_err(JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down.
        Err(Err(_)) => std::future::pending().await,
    }
}
