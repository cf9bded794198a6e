//! The undo in an exact bucket: all or nothing.

use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::Value;
use tokio::time::sleep;

use super::report::UndoReport;
use super::writing::{ATTEMPTS, AtomicEnd};
use super::{INTERRUPTED, UndoEnd, Undoing};
use crate::client::quoted_key;
use crate::output::tell;
use starling_api::batch::MOST_OPERATIONS;

/// The size of the writes that fit into one batch.
const ATOMIC_BYTES: usize = 15 << 20;

/// A bucket counts as unused if nobody writes to it for this long.
const QUIET: Duration = Duration::from_secs(2);

const TOO_LARGE: &str = "this undo is too large for one atomic batch";

impl Undoing<'_> {
    pub(super) async fn in_exact_bucket(&self) -> anyhow::Result<UndoEnd> {
        for _ in 0..ATTEMPTS {
            let (report, operations) = self.plan_batch().await?;
            if operations.is_none() {
                tell!(
                    "starling: {TOO_LARGE}, so the bucket's clients have to be stopped until it has ended"
                );
            }
            let obstacle = match self.args.partial {
                true => None,
                false => self.obstacle(&report, operations.is_some()).await?,
            };
            if obstacle.is_some() || !self.args.yes {
                return Ok(UndoEnd { report, is_written: false, obstacle });
            }
            let written = match operations {
                Some(operations) if operations.is_empty() => AtomicEnd::Written,
                Some(operations) => {
                    self.writer.write_atomically(operations).await.context(INTERRUPTED)?
                }
                None => return self.write_each().await,
            };
            match written {
                AtomicEnd::Written => {
                    return Ok(UndoEnd { report, is_written: true, obstacle: None });
                }
                AtomicEnd::Outdated => {}
                AtomicEnd::Rejected(_) if self.args.partial => return self.write_each().await,
                AtomicEnd::Rejected(why) => {
                    bail!("nothing was written: {why}. --partial writes the keys one by one")
                }
            }
        }
        bail!(
            "nothing was written, because the keys keep changing. Pause the bucket's clients, and run the command again"
        )
    }

    /// Plans all keys. Returns their writes too, if they fit into one batch.
    async fn plan_batch(&self) -> anyhow::Result<(UndoReport, Option<Vec<Value>>)> {
        let (mut batch, mut bytes) = (Some(Vec::new()), 0);
        let planning = self.plan_all(|operations| {
            bytes += operations.iter().map(|it| it.to_string().len()).sum::<usize>();
            batch.iter_mut().for_each(|batch| batch.append(operations));
            batch.take_if(|batch| batch.len() > MOST_OPERATIONS || bytes > ATOMIC_BYTES);
        });
        Ok((planning.await?, batch))
    }

    /// The reason why the undo might take back only a part of an atomic batch.
    async fn obstacle(
        &self,
        report: &UndoReport,
        is_atomic: bool,
    ) -> anyhow::Result<Option<String>> {
        if report.counts.skipped > 0 {
            return Ok(Some(
                "the undo of an exact bucket is all or nothing, and some keys are skipped".into(),
            ));
        }
        // The window moves 50 from a to b, and b later pays 50 to c. Then b only looks undone.
        if let Some(key) = report
            .first_done
            .as_ref()
            .filter(|_| report.counts.writes() > 0 && !self.workspace.has_begun())
        {
            return Ok(Some(format!(
                "key {} got its earlier value after --to, and other keys did not. That may be a correction, or a coincidence \
                 such as a payment of the same amount",
                quoted_key(key)
            )));
        }
        if is_atomic {
            return Ok(None);
        }
        let path = format!("/v1/buckets/{}", self.args.bucket);
        let before: Value = self.writer.client.get_patiently(&path).await?;
        if before["indexes"]
            .as_object()
            .is_some_and(|all| all.values().any(|index| index["unique"] == true))
        {
            return Ok(Some(format!(
                "{TOO_LARGE}, and a unique index could refuse a key halfway. Drop the index meanwhile"
            )));
        }
        // Clients of other prefixes may go on.
        if !self.args.yes || self.args.prefix.is_some() {
            return Ok(None);
        }
        sleep(QUIET).await;
        let after: Value = self.writer.client.get_patiently(&path).await?;
        let is_in_use = after["group"]["revision"] != before["group"]["revision"];
        Ok(is_in_use.then(|| {
            format!("{TOO_LARGE}, and the bucket is still being written to. Stop its clients")
        }))
    }
}
