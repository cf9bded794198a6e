//! The undo in an exact bucket: all or nothing.

use std::os::unix::ffi::OsStrExt;

use anyhow::bail;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use serde::de::IgnoredAny;
use serde_json::Value;

use super::report::UndoReport;
use super::writing::{ATTEMPTS, AtomicEnd};
use super::{UndoEnd, Undoing, unfinished};
use crate::history::feed::FeedPage;
use crate::workspace::BucketProgress;
use starling_admin::client::quoted_key;
use starling_admin::note;
use starling_api::batch::MOST_OPERATIONS;
use starling_types::Key;

/// The size of the writes that fit into one batch.
const ATOMIC_BYTES: usize = 15 << 20;

const TOO_LARGE: &str = "this undo is too large for one atomic batch";

impl Undoing<'_> {
    pub(super) async fn in_exact_bucket(&self) -> anyhow::Result<UndoEnd> {
        for _ in 0..ATTEMPTS {
            let (report, operations) = self.plan_batch().await?;
            if operations.is_none() {
                note!(
                    self.writer.client,
                    "{TOO_LARGE}, so the bucket's clients have to be stopped until it has ended. If it is \
                     interrupted, run it again"
                );
            }
            let obstacle = match self.options.partial {
                true => None,
                false => self.obstacle(&report, operations.is_some()).await?,
            };
            if obstacle.is_some() || !self.options.writes {
                return Ok(UndoEnd { report, is_written: false, obstacle });
            }
            let written = match operations {
                Some(operations) if operations.is_empty() => AtomicEnd::Written,
                Some(operations) => {
                    self.writer.write_atomically(operations).await.map_err(unfinished)?
                }
                None => return self.write_each().await,
            };
            match written {
                AtomicEnd::Written => {
                    return Ok(UndoEnd { report, is_written: true, obstacle: None });
                }
                AtomicEnd::Outdated => {}
                AtomicEnd::Rejected(_) if self.options.partial => return self.write_each().await,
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
        let mut batch = Some(Vec::new());
        let mut bytes = 0;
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
                "the undo of an exact bucket is all or nothing, and some keys are skipped for the reasons above".into(),
            ));
        }
        // The window moves 50 from a to b, and b later pays 50 to c. Then b only looks undone.
        if let Some(key) = self.undone_by_others(report) {
            return Ok(Some(format!(
                "key {} has got its earlier value or expired since --to, unlike others. That may be a correction, \
                 another undo, or a coincidence such as a payment of the same amount",
                quoted_key(key)
            )));
        }
        if is_atomic {
            return Ok(None);
        }
        let indexes = self.writer.client.bucket_view(&self.options.bucket).await?.indexes;
        if indexes.values().any(|index| index.unique) {
            return Ok(Some(format!(
                "{TOO_LARGE}, and a unique index could refuse a key halfway. Drop the index meanwhile"
            )));
        }
        let is_in_use = self.options.writes && self.is_in_use().await?;
        Ok(is_in_use.then(|| {
            format!("{TOO_LARGE}, and the bucket is still being written to. Stop its clients")
        }))
    }

    /// A key that has its earlier state while others don't, unless an interrupted run of this undo has written it.
    fn undone_by_others<'r>(&self, report: &'r UndoReport) -> Option<&'r Key> {
        let first_due = report.first_due.as_ref()?.as_bytes();
        let written_up_to = match self.workspace.progress(&self.options.bucket) {
            Some(BucketProgress::UpTo { begun, .. }) if first_due > &begun[..] => begun,
            Some(BucketProgress::UpTo { done, .. }) => done,
            _ => Vec::new(),
        };
        report.last_done.as_ref().filter(|key| key.as_bytes() > &written_up_to[..])
    }

    /// Whether a key under the prefix changes within two seconds.
    async fn is_in_use(&self) -> anyhow::Result<bool> {
        let prefix = percent_encode(
            self.options.prefix.as_deref().unwrap_or_default().as_bytes(),
            NON_ALPHANUMERIC,
        );
        let path = format!("/v1/changes/{}?prefix={prefix}&limit=1&wait=2s", self.options.bucket);
        let page: FeedPage<IgnoredAny> = self.writer.client.get_patiently(&path).await?;
        Ok(!page.changes.is_empty())
    }
}
