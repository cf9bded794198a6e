//! `clear` and `drop`.

use std::time::Duration;

use http::Method;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::awaited;
use super::list::MOST_KEYS;
use super::scope::Scope;
use crate::key::check_bucket;
use crate::options::call_options;
use crate::sending::Outgoing;
use crate::sending::deadline::Deadline;
use crate::{Bucket, Bytes, Error, Failure};

const POLL_EVERY: Duration = Duration::from_secs(1);

/// The deletion of all keys; see [`Bucket::clear`].
#[must_use = "it begins with `.await`"]
pub struct Clear {
    scope: Scope,
}

impl Clear {
    pub(crate) const fn new(scope: Scope) -> Self {
        Self { scope }
    }

    call_options!();

    async fn run(self) -> Result<(), Error> {
        let bucket = Bucket::<Bytes>::new(self.scope);
        let mut keys = bucket.keys("");
        let mut listed = Vec::new();
        while let Some(key) = keys.next().await? {
            listed.push(key);
            if listed.len() == MOST_KEYS {
                bucket.delete_many(std::mem::take(&mut listed)).await?;
            }
        }
        bucket.delete_many(listed).await
    }
}

awaited!([] Clear => 'static ());

/// The removal of a bucket; see [`Bucket::drop`].
#[must_use = "it begins with `.await`"]
pub struct DropBucket {
    scope: Scope,
}

impl DropBucket {
    pub(crate) const fn new(scope: Scope) -> Self {
        Self { scope }
    }

    /// The timeout of the whole call. The default is 30 s, or the bucket's longer timeout.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.scope.options.timeout = timeout;
        self
    }

    async fn run(self) -> Result<(), Error> {
        let Scope { sender, bucket, options, .. } = &self.scope;
        check_bucket(bucket)?;
        let deadline = options.deadline()?;
        let path = format!("/v1/buckets/{bucket}/drop");
        let mut request = Outgoing::new(Method::POST, path, String::new()).writing();
        request.takes_timeout = false;
        // A second drop would remove the keys that were written since the first.
        request.is_repeatable = false;
        let properties: Value = sender.send(&mut request, deadline).await?.json()?;
        let Some(number) = properties["dropping"]["number"].as_u64() else { return Ok(()) };
        while !deadline.has_passed(Instant::now() + POLL_EVERY) {
            sleep(POLL_EVERY).await;
            if self.finished_drops(deadline).await >= Some(number) {
                return Ok(());
            }
        }
        let message = format!(
            "the drop of {bucket} has begun, and goes on after {:?}: see starling cluster status",
            deadline.total
        );
        let failure = Failure { message, request_id: request.write_id, ..Failure::default() };
        Err(Error::MaybeWritten(Failure { maybe_applied: true, ..failure }))
    }

    /// `None` if no node tells it.
    async fn finished_drops(&self, deadline: Deadline) -> Option<u64> {
        let mut request = Outgoing::new(Method::GET, "/v1/cluster".into(), "&local=true".into());
        request.takes_timeout = false;
        let answer = self.scope.sender.send(&mut request, deadline).await.ok()?;
        answer.json::<Value>().ok()?["finished_drops"].as_u64()
    }
}

awaited!([] DropBucket => 'static ());
