//! Writes batches, and retries transient failures.

use std::collections::VecDeque;

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::StatusCode;
use rand::rngs::{StdRng, SysRng};
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use tokio::sync::watch;

use super::batches::Batch;
use super::write::Write;
use starling_admin::client::{Client, MAYBE_DONE, problem};
use starling_admin::errors::{NotUnique, Refused, doubted};
use starling_admin::note;
use starling_admin::retry::{Patience, RATE_LIMITED, Retries, may_pass};
use starling_api::batch::{BatchResults, OperationResult};
use starling_types::{Bucket, Key, Level};

/// The number of concurrent requests if a batch's keys are written one by one.
const AT_ONCE: usize = 8;

/// The keys whose conditions have failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Conflicts {
    /// Certainly not written.
    pub(super) left_alone: Vec<Key>,
    /// An earlier try may have been applied.
    pub(super) in_doubt: u64,
    /// See [`super::WrittenBatch::set_aside`].
    pub(super) set_aside: Vec<(Key, Value)>,
}

pub(super) struct Writer {
    client: Client,
    bucket: Bucket,
    is_exact: bool,
    parameters: String,
    /// Distinguishes the idempotency keys of this import from those of others.
    import: u128,
    pub(super) sets_aside: bool,
    /// How many batches have ended.
    ended: watch::Receiver<u64>,
}

impl Writer {
    pub(super) fn new(
        client: Client,
        bucket: Bucket,
        is_exact: bool,
        level: Option<Level>,
        ended: watch::Receiver<u64>,
    ) -> anyhow::Result<Self> {
        let level = level.map_or_else(String::new, |level| format!("&consistency={level}"));
        Ok(Self {
            client,
            bucket,
            is_exact,
            parameters: format!("timeout=30s{level}"),
            import: StdRng::try_from_rng(&mut SysRng)?.random(),
            sets_aside: false,
            ended,
        })
    }

    /// Lets the simultaneous writes of clients win over this writer's.
    pub(super) fn yield_to_clients(&mut self) {
        self.parameters += "&yield=true";
    }

    /// Waits until the earlier batches that share keys with `batch` have finished.
    pub(super) async fn wait_for_turn(&self, batch: &Batch) -> anyhow::Result<()> {
        self.ended.clone().wait_for(|ended| *ended >= batch.after).await?;
        Ok(())
    }

    /// Writes a batch, after any earlier batches that share keys with it.
    ///
    /// # Errors
    /// Names the position of the entry that failed. Other entries may be written by then.
    pub(super) async fn write(&self, batch: Batch) -> anyhow::Result<Conflicts> {
        self.wait_for_turn(&batch).await?;
        let is_large = batch.is_large();
        let mut left: Vec<VecDeque<Write>> = batch.writes.into_values().collect();
        if is_large {
            return self.count(self.write_one_by_one(left).await?);
        }
        let mut retries = Retries::new(Patience::Brief);
        let mut conflicting = Vec::new();
        while !left.is_empty() {
            let asked = self.client.first();
            let results = self.send(&mut left).await?;
            let is_limited = results.results.iter().any(
                |result| matches!(result, OperationResult::Failed(failed) if failed.code == RATE_LIMITED),
            );
            let (done, refused) = settle(&mut left, results, &mut conflicting, self.sets_aside)?;
            if done > 0 {
                retries = Retries::new(Patience::Brief);
            }
            if let Some(why) = refused {
                self.client.turn_from(asked);
                ensure!(retries.pause().await, why);
            } else if is_limited {
                self.client.wait_for_rate(None).await;
            }
        }
        self.count(conflicting)
    }

    /// Counts the writes whose conditions have failed, and names those that may count all the same.
    fn count(&self, conflicting: Vec<Write>) -> anyhow::Result<Conflicts> {
        let mut conflicts = Conflicts::default();
        for write in conflicting {
            if write.is_duplicate {
                let mut line = Vec::new();
                write.put_line(&mut line, &self.bucket, self.import)?;
                conflicts.set_aside.push((write.key, serde_json::from_slice(&line)?));
                continue;
            }
            // An exact bucket would have replayed an earlier try. In other buckets, that try may be on a replica that is
            // out of reach.
            if write.is_in_doubt && !self.is_exact {
                let key = write.quoted_key();
                let bucket = &self.bucket;
                note!(
                    self.client,
                    "key {key} of {bucket} has another value, but an earlier try may have written it too"
                );
                conflicts.in_doubt += 1;
            } else {
                conflicts.left_alone.push(write.key.clone());
            }
        }
        Ok(conflicts)
    }

    /// Sends the next write of each key. A key's writes go one at a time, because a late retry of an earlier write
    /// would replace a later one.
    async fn send(&self, left: &mut [VecDeque<Write>]) -> anyhow::Result<BatchResults<'static>> {
        let mut lines = Vec::new();
        for write in left.iter().filter_map(VecDeque::front) {
            write.put_line(&mut lines, &self.bucket, self.import)?;
        }
        let lines = Bytes::from(lines);
        let path = format!("/v1/batch?{}", self.parameters);
        // Retries are safe, because each write has an idempotency key.
        let request = || {
            let request = self.client.request("POST", &path).repeatable();
            request.header("content-type", "application/x-ndjson").body(lines.clone())
        };
        let (answer, is_in_doubt) = self.client.send_retrying(Patience::Brief, request).await?;
        left.iter_mut()
            .filter_map(VecDeque::front_mut)
            .for_each(|it| it.is_in_doubt |= is_in_doubt);
        if !answer.status.is_success() {
            let is_in_doubt = left.iter().filter_map(VecDeque::front).any(|it| it.is_in_doubt);
            let why = problem(&answer);
            return Err(if is_in_doubt { doubted(why, MAYBE_DONE) } else { why });
        }
        let results: BatchResults<'static> =
            serde_json::from_slice(&answer.body).context("the response can't be read")?;
        ensure!(results.results.len() == left.len(), "the response lacks results");
        Ok(results)
    }

    /// Returns the writes whose conditions have failed.
    async fn write_one_by_one(&self, left: Vec<VecDeque<Write>>) -> anyhow::Result<Vec<Write>> {
        let keys = stream::iter(left).map(|writes| async move {
            for mut write in writes {
                if !self.write_one(&mut write).await.with_context(|| write.place.to_string())? {
                    return Ok(Some(write));
                }
            }
            anyhow::Ok(None)
        });
        let ended: Vec<Option<Write>> = keys.buffer_unordered(AT_ONCE).try_collect().await?;
        Ok(ended.into_iter().flatten().collect())
    }

    /// Returns false if the write's condition has failed, or if it is to be set aside.
    async fn write_one(&self, write: &mut Write) -> anyhow::Result<bool> {
        let body = write.body()?;
        let request = || {
            write.request(&self.client, &self.bucket, &self.parameters, self.import, body.clone())
        };
        let (answer, is_in_doubt) = self.client.send_retrying(Patience::Brief, request).await?;
        write.is_in_doubt |= is_in_doubt;
        match answer.status {
            StatusCode::PRECONDITION_FAILED if write.condition.is_some() => Ok(false),
            status if status.is_success() => Ok(true),
            _ if answer.header("starling-error") == Some(NotUnique::CODE) => {
                write.is_duplicate = true;
                ensure!(self.sets_aside, problem(&answer).context(write.not_unique()));
                Ok(false)
            }
            _ => Err(write.failure(problem(&answer))),
        }
    }
}

/// Removes the finished writes from `left`. Returns how many succeeded, and the error of a write that needs a retry, if
/// any. Rate-limited writes also stay in `left`, but produce no error. Writes whose conditions have failed move to
/// `conflicting`, and with `sets_aside` so do those that a unique index refuses.
///
/// # Errors
/// Names the position of an entry that has failed permanently.
fn settle(
    left: &mut Vec<VecDeque<Write>>,
    results: BatchResults<'_>,
    conflicting: &mut Vec<Write>,
    sets_aside: bool,
) -> anyhow::Result<(usize, Option<anyhow::Error>)> {
    let mut done = 0;
    let mut refused = None;
    for (writes, result) in left.iter_mut().zip(results.results) {
        let OperationResult::Failed(failed) = result else {
            writes.pop_front();
            done += 1;
            continue;
        };
        let Some(write) = writes.front_mut() else { continue };
        write.is_in_doubt |= failed.maybe_applied;
        if failed.code == RATE_LIMITED {
            continue;
        }
        write.is_duplicate = failed.code == NotUnique::CODE;
        if (failed.status == 412 && write.condition.is_some()) || (write.is_duplicate && sets_aside)
        {
            conflicting.extend(writes.pop_front());
            writes.clear();
            continue;
        }
        let place = write.place.to_string();
        let why = anyhow!(Refused::of_operation(&failed));
        if write.is_duplicate {
            return Err(why.context(write.not_unique()).context(place));
        }
        let why = write.failure(why).context(place);
        if !may_pass(failed.status) {
            return Err(why);
        }
        refused = Some(why);
    }
    left.retain(|writes| !writes.is_empty());
    Ok((done, refused))
}

#[cfg(test)]
mod tests;
