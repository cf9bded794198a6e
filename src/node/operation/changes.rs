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
    /// Only future changes.
    Now,
    /// A copy of all keys first.
    Beginning,
    /// The position that an earlier page returned.
    Position(String),
}

/// Which changes a reader gets.
#[derive(Clone, Debug)]
pub struct Follow {
    pub bucket: Bucket,
    /// Only keys with this prefix are followed.
    pub prefix: Bytes,
    pub since: Since,
    /// The maximum number of changes in a page.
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
    /// The key has a value.
    Written(Box<ListedKey>),
    /// The key was deleted, or its value has expired.
    Deleted {
        key: Key,
        /// The sealed context token.
        context: String,
    },
}

impl KeyChange {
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
    /// Each key appears at most once.
    pub changes: Vec<Arc<KeyChange>>,
    /// The position after this page.
    pub next: String,
    /// This page begins a copy of all keys.
    pub reset: bool,
    /// There are no further changes now.
    pub caught_up: bool,
    /// In an exact bucket: the reader now has all writes up to this revision, and no later one.
    pub revision: Option<u64>,
}

/// Why a reader gets no page.
#[derive(Clone, Debug, thiserror::Error)]
pub enum FollowError {
    /// The position can't be used.
    #[error(transparent)]
    Position(#[from] PositionError),
    /// The bucket's change feed is turned off.
    #[error(
        "bucket {0} does not list its changes; switch that on with `starling bucket set {0} --changes true`"
    )]
    Off(Bucket),
    /// Too few replicas responded: a reader needs the change feeds of a majority to begin.
    #[error(
        "the bucket's changes can't be listed, because too few replicas respond; retry after a pause, or through another node"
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
    /// Resolves when the key should be read again: its versions may differ from `shown`, or the wait is over.
    fn changed<'a>(&'a mut self, shown: EtagSet, patience: &'a Patience) -> BoxFuture<'a, ()>;

    /// Whether the next read has to be at quorum. In an exact bucket, the wait learns of changes from the Raft leader,
    /// and a read of a single replica may not show them yet.
    fn needs_quorum(&self) -> bool {
        false
    }
}
