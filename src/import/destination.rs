//! Writes entries into a bucket, several batches at a time.

use std::pin::pin;

use futures_util::{StreamExt, stream};
use serde_json::Value;
use tokio::sync::{mpsc, watch};

use super::Limits;
use super::batches::{Batch, Batches};
use super::place::Place;
use super::present::Replacing;
use super::reading::FoundEntry;
use super::write::Write;
use super::writer::{Conflicts, Writer};
use starling_admin::client::Client;
use starling_admin::node_clock::NodeClock;
use starling_types::{Bucket, Key, Level};

/// Where and how entries are written.
pub struct Destination {
    pub client: Client,
    pub bucket: Bucket,
    pub level: Option<Level>,
    /// How many batches are sent at once.
    pub jobs: u16,
    pub replacing: Replacing,
    pub limits: Limits,
    pub clock: NodeClock,
    /// Whether the writes that a unique index refuses are returned. Otherwise the first one stops the writing.
    pub sets_aside: bool,
}

/// A written batch. All earlier batches are written too.
pub struct WrittenBatch {
    /// The number of entries, including those that were skipped.
    pub entries: u64,
    /// How many of the entries had expired.
    pub expired: u64,
    /// How many gave way to another entry of their key.
    pub(super) repeats: u64,
    /// How many entries were skipped in favour of the bucket's existing values.
    pub left_alone: u64,
    /// The keys among those that stay deleted.
    pub deleted: Vec<Key>,
    /// The keys among those that have another value, or have failed their condition.
    pub differing: Vec<Key>,
    /// The sum of the entries' `memory_bytes`.
    pub memory_bytes: usize,
    /// How many entries met another value after a try whose outcome is unknown.
    pub in_doubt: u64,
    /// The writes that a unique index has refused, each as an operation of a batch.
    pub set_aside: Vec<(Key, Value)>,
    /// The position of the last entry in the file.
    pub(super) last: Option<Place>,
}

/// The reason why writing stopped early.
pub struct Stopped {
    pub error: anyhow::Error,
    /// Whether a batch failed while it was being written. That batch and concurrent ones may then be partly written.
    pub(super) is_within_batch: bool,
}

impl Destination {
    /// Writes all entries except the first `done`. Calls `written` for each batch, in order.
    pub async fn write_all(
        self,
        found: mpsc::Receiver<anyhow::Result<FoundEntry>>,
        done: u64,
        mut written: impl FnMut(WrittenBatch),
    ) -> Result<(), Stopped> {
        let before_batch = |error| Stopped { error, is_within_batch: false };
        let (ended, has_ended) = watch::channel(0);
        let batches = Batches::new(found, done, has_ended.clone(), self.clock);
        let writer = Writer::new(
            self.client.clone(),
            self.bucket.clone(),
            self.limits.is_exact,
            self.level,
            has_ended,
        );
        let mut writer = writer.map_err(before_batch)?;
        writer.sets_aside = self.sets_aside;
        let spares_clients =
            !matches!(self.replacing, Replacing::Everything | Replacing::Differing);
        if spares_clients && self.limits.needs_yielding() {
            writer.yield_to_clients();
        }
        let batches =
            stream::unfold(batches, async |mut batches| Some((batches.next().await?, batches)));
        let this = &self;
        let writer = &writer;
        let writes = batches.map(|batch| async move {
            let mut batch = batch.map_err(before_batch)?;
            let Batch { entries, expired, repeats, last, memory_bytes, .. } = batch;
            if this.limits.is_lww {
                batch.writes.values_mut().for_each(Write::keep_newest_value);
            }
            let writing = async {
                writer.wait_for_turn(&batch).await?;

                let left_out = this
                    .replacing
                    .select(&this.client, &this.bucket, this.level, &mut batch)
                    .await?;
                batch.writes.values_mut().flatten().for_each(Write::keep_date);
                Ok((left_out, writer.write(batch).await?))
            };
            let stopped = |error| Stopped { error, is_within_batch: true };
            let (left_out, Conflicts { left_alone, in_doubt, set_aside }) =
                writing.await.map_err(stopped)?;
            Ok(WrittenBatch {
                entries,
                expired,
                repeats,
                left_alone: left_out.count + left_alone.len() as u64,
                differing: [left_out.differing, left_alone].concat(),
                deleted: left_out.deleted,
                memory_bytes,
                in_doubt,
                set_aside,
                last,
            })
        });
        let mut writes = pin!(writes.buffered(usize::from(self.jobs)));
        while let Some(batch) = writes.next().await {
            written(batch?);
            ended.send_modify(|ended| *ended += 1);
        }
        Ok(())
    }
}
