//! Following the changes of a bucket, and waiting for one key.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::{BoxFuture, EtagSet, ListedKey, OperationError};
use starling_protocol::changes::PositionError;
use starling_types::{Bucket, Key, RequestId};

/// Where a reader begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Since {
    /// With the changes from now on.
    Now,
    /// With a copy of all keys.
    Beginning,
    /// After an earlier page.
    Position(String),
}

/// Which changes a reader gets.
#[derive(Clone, Debug)]
pub struct Follow {
    /// Of which bucket.
    pub bucket: Bucket,
    /// Of the keys that begin with this.
    pub prefix: Bytes,
    /// From where on.
    pub since: Since,
    /// At most so many a page.
    pub limit: usize,
    /// Whether the values' bodies are wanted.
    pub with_values: bool,
    /// How long the reads for a page may take.
    pub timeout: Duration,
    /// For logs.
    pub request_id: RequestId,
}

/// How long a client waits for a change.
#[derive(Clone, Debug)]
pub struct Patience {
    /// The end of the wait.
    pub until: Instant,
    /// Ends the wait early, when the server stops.
    pub stop: CancellationToken,
}

impl Patience {
    /// Whether the wait is over.
    pub fn is_over(&self) -> bool {
        Instant::now() >= self.until || self.stop.is_cancelled()
    }

    /// Resolves when the wait is over.
    pub async fn end(&self) {
        self.stop.run_until_cancelled(sleep_until(self.until)).await;
    }
}

/// The latest state of a key that has changed.
#[derive(Clone, Debug)]
pub enum KeyChange {
    /// It has a value.
    Written(Box<ListedKey>),
    /// It was deleted, or its value has expired.
    Deleted {
        /// Which key.
        key: Key,
        /// The sealed context token.
        context: String,
    },
}

impl KeyChange {
    /// Which key has changed.
    pub fn key(&self) -> &Key {
        match self {
            Self::Written(listed) => &listed.key,
            Self::Deleted { key, .. } => key,
        }
    }
}

/// A page of changes.
#[derive(Clone, Debug)]
pub struct ChangesPage {
    /// Each key once at most.
    pub changes: Vec<Arc<KeyChange>>,
    /// The position after this page.
    pub next: String,
    /// This page begins a copy of all keys.
    pub reset: bool,
    /// Nothing more is there.
    pub caught_up: bool,
}

/// Why a reader gets no page.
#[derive(Clone, Debug, thiserror::Error)]
pub enum FollowError {
    /// The position can't be used.
    #[error(transparent)]
    Position(#[from] PositionError),
    /// The bucket does not list its changes.
    #[error(
        "bucket {0} does not list its changes; switch that on with `starling bucket set {0} --changes true`"
    )]
    Off(Bucket),
    /// Some node may not know of changes.
    #[error(
        "clients can wait for changes only once the upgrade of the cluster is finished: see `starling cluster upgrade`"
    )]
    LevelTooLow,
    /// A reader can't begin without the lists of a majority.
    #[error(
        "too few replicas of the bucket answer to tell its changes; retry after a pause, or through another node"
    )]
    NoMajority,
    /// The keys could not be read.
    #[error(transparent)]
    Operation(#[from] OperationError),
}

/// One reader of a bucket's changes, for as long as its request lasts.
pub trait Follower: Send {
    /// The next page. It is empty if nothing has changed by the end of the wait.
    fn next<'a>(
        &'a mut self,
        patience: &'a Patience,
    ) -> BoxFuture<'a, Result<ChangesPage, FollowError>>;
}

/// One client's wait for a key.
pub trait KeyWatch: Send {
    /// Resolves when the key should be read again: it may have other versions than those that the last read has shown, or
    /// the wait is over.
    fn changed<'a>(&'a mut self, shown: EtagSet, patience: &'a Patience) -> BoxFuture<'a, ()>;

    /// Whether the next read has to be at quorum. The wait hears of changes from a leader, which a single replica may
    /// be behind.
    fn needs_quorum(&self) -> bool {
        false
    }
}
