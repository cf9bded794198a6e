//! Writes batches through one node, and retries transient failures.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::StatusCode;
use rand::rngs::{StdRng, SysRng};
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;

use super::batches::Batch;
use super::write::Write;
use crate::client::{Client, problem, send};
use crate::exit::NotUnique;
use crate::limits::{self, RATE_LIMITED};
use crate::pages::{PASSING, WAITS, send_again};
use starling_api::batch::{BatchResults, OperationResult};
use starling_types::{Bucket, Level};

/// The number of concurrent requests if a batch's keys are written one by one.
const AT_ONCE: usize = 8;

pub(super) struct Writer {
    client: Client,
    bucket: Bucket,
    parameters: String,
    /// Distinguishes the idempotency keys of this import from those of others.
    import: u128,
    /// Nodes of release 0.1.0 know no batches.
    takes_batches: AtomicBool,
    /// How many batches have ended.
    ended: watch::Receiver<u64>,
}

impl Writer {
    pub(super) fn new(
        client: Client,
        bucket: Bucket,
        level: Option<Level>,
        ended: watch::Receiver<u64>,
    ) -> anyhow::Result<Self> {
        let level = level.map_or_else(String::new, |level| format!("&consistency={level}"));
        Ok(Self {
            client,
            bucket,
            parameters: format!("timeout=30s{level}"),
            import: StdRng::try_from_rng(&mut SysRng)?.random(),
            takes_batches: AtomicBool::new(true),
            ended,
        })
    }

    /// Checks whether the node supports batches. The result also matters for single writes: a node without batches is
    /// too old to accept `ttl`.
    pub(super) async fn look_at_node(&self) {
        let answer = send(self.client.request("HEAD", "/v1/batch")).await;
        let is_old = answer.is_ok_and(|answer| answer.status == StatusCode::NOT_FOUND);
        self.takes_batches.store(!is_old, Ordering::Relaxed);
    }

    /// Waits until the earlier batches that share keys with `batch` have finished.
    pub(super) async fn wait_for_turn(&self, batch: &Batch) -> anyhow::Result<()> {
        self.ended.clone().wait_for(|ended| *ended >= batch.after).await?;
        Ok(())
    }

    /// Writes a batch, after any earlier batches that share keys with it. Returns how many keys were skipped because
    /// their conditions failed.
    ///
    /// # Errors
    /// Names the position of the entry that failed. Other entries may be written by then.
    pub(super) async fn write(&self, batch: Batch) -> anyhow::Result<u64> {
        self.wait_for_turn(&batch).await?;
        let is_large = batch.is_large();
        let mut left: Vec<VecDeque<Write>> = batch.writes.into_values().collect();
        let (mut waits, mut left_alone) = (WAITS.iter(), 0);
        while !left.is_empty() {
            if is_large || !self.takes_batches.load(Ordering::Relaxed) {
                return Ok(left_alone + self.write_one_by_one(left).await?);
            }
            let Some(results) = self.send(&left).await? else {
                self.takes_batches.store(false, Ordering::Relaxed);
                continue;
            };
            let is_limited = results.results.iter().any(|result| matches!(result, OperationResult::Failed(failed) if failed.code == RATE_LIMITED));
            let (done, refused) = settle(&mut left, results, &mut left_alone)?;
            if done > 0 {
                waits = WAITS.iter();
            }
            if let Some(why) = refused {
                tokio::time::sleep(*waits.next().ok_or(why)?).await;
            } else if is_limited {
                limits::wait(None).await;
            }
        }
        Ok(left_alone)
    }

    /// Sends the next write of each key. A key's writes go one at a time, because a late retry of an earlier write
    /// would replace a later one. Returns `None` if the node does not support batches.
    async fn send(
        &self,
        left: &[VecDeque<Write>],
    ) -> anyhow::Result<Option<BatchResults<'static>>> {
        let mut lines = Vec::new();
        for write in left.iter().filter_map(VecDeque::front) {
            write.put_line(&mut lines, &self.bucket, self.import)?;
        }
        let (lines, path) = (Bytes::from(lines), format!("/v1/batch?{}", self.parameters));
        // Retries are safe, because each write has an idempotency key.
        let request = || {
            let request = self.client.request("POST", &path).repeatable();
            Ok(request.header("content-type", "application/x-ndjson").body(lines.clone()))
        };
        let answer = send_again(request).await?;
        if answer.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        if !answer.status.is_success() {
            return Err(problem(&answer));
        }
        let results: BatchResults<'static> =
            serde_json::from_slice(&answer.body).context("the response can't be read")?;
        ensure!(results.results.len() == left.len(), "the response lacks results");
        Ok(Some(results))
    }

    async fn write_one_by_one(&self, left: Vec<VecDeque<Write>>) -> anyhow::Result<u64> {
        let keys = stream::iter(left).map(|writes| async move {
            for write in writes {
                if !self.write_one(&write).await.with_context(|| write.place.to_string())? {
                    return Ok(1);
                }
            }
            anyhow::Ok(0)
        });
        keys.buffer_unordered(AT_ONCE).try_fold(0, async |sum, one| Ok(sum + one)).await
    }

    /// Returns false if the write's condition has failed.
    async fn write_one(&self, write: &Write) -> anyhow::Result<bool> {
        let place = (&self.bucket, &*self.parameters);
        let import = (self.import, self.takes_batches.load(Ordering::Relaxed));
        let answer = send_again(|| write.request(&self.client, place, import)).await?;
        match answer.status {
            StatusCode::PRECONDITION_FAILED if write.condition.is_some() => Ok(false),
            status if status.is_success() => Ok(true),
            _ if answer.header("starling-error") == Some(NotUnique::CODE) => {
                Err(problem(&answer).context(write.not_unique()))
            }
            _ => Err(problem(&answer)),
        }
    }
}

/// Removes the finished writes from `left`. Returns how many succeeded, and the error of a write that needs a retry, if
/// any. Rate-limited writes also stay in `left`, but produce no error.
///
/// # Errors
/// Names the position of an entry that has failed permanently.
fn settle(
    left: &mut Vec<VecDeque<Write>>,
    results: BatchResults<'_>,
    left_alone: &mut u64,
) -> anyhow::Result<(usize, Option<anyhow::Error>)> {
    let (mut done, mut refused) = (0, None);
    for (writes, result) in left.iter_mut().zip(results.results) {
        let OperationResult::Failed(failed) = result else {
            writes.pop_front();
            done += 1;
            continue;
        };
        if failed.code == RATE_LIMITED {
            continue;
        }
        if failed.status == 412 && writes.front().is_some_and(|write| write.condition.is_some()) {
            writes.clear();
            *left_alone += 1;
            continue;
        }
        let place = writes.front().map_or_else(String::new, |write| write.place.to_string());
        if let Some(write) = writes.front().filter(|_| failed.code == NotUnique::CODE) {
            let why = anyhow!("{} ({})", failed.detail, failed.code);
            return Err(why.context(write.not_unique()).context(place));
        }
        let why =
            anyhow!("{place}: {} ({}){}", failed.detail, failed.code, limits::advice(&failed.code));
        if !PASSING.iter().any(|status| status.as_u16() == failed.status) {
            return Err(why);
        }
        refused = Some(why);
    }
    left.retain(|writes| !writes.is_empty());
    Ok((done, refused))
}

#[cfg(test)]
mod tests;
