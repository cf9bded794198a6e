//! Makes, verifies and deletes backups beside the history.

use std::time::Duration;

use anyhow::Context as _;
use tokio::time::sleep;

use super::Follower;
use super::events::{Side, Trouble};
use crate::create::{CreateOptions, create};
use crate::delete::{delete, older_than_latest};
use crate::members::note_backup;
use crate::naming::seconds_since;
use crate::verify::verify;
use starling_types::Ttl;

/// How many files are copied or read at once.
const JOBS: u16 = 2;

/// The bounds of the pause between two looks at the target. A failed backup is repeated after it.
const LEAST_PAUSE: Duration = Duration::from_secs(2);
const MOST_PAUSE: Duration = Duration::from_secs(600);

impl Follower<'_> {
    /// Makes a backup whenever the latest one is old. Returns once the follower is stopped.
    pub(super) async fn make_backups(&self) {
        let Some(every) = self.options.backup_every else { return };
        let pause = Duration::from_millis(every.ms() / 20).clamp(LEAST_PAUSE, MOST_PAUSE);
        let mut trouble = Trouble::new(self.events, Side::Target, None);
        let mut next_pause = LEAST_PAUSE;
        while self.stop.run_until_cancelled(sleep(next_pause)).await.is_some() {
            // A follower that only waits for another one leaves the backups to that one.
            let is_waiting = self.running.borrow().is_empty() && !self.wanted.borrow().is_empty();
            if !is_waiting && self.claims.term().is_some() {
                trouble.check(self.back_up(every).await.context("the backup has failed"));
                next_pause = pause;
            }
        }
    }

    async fn back_up(&self, every: Ttl) -> anyhow::Result<()> {
        self.claims.refuse_vanished()?;
        if self.stop.run_until_cancelled(self.is_backup_due(every)).await.transpose()? != Some(true)
        {
            return Ok(());
        }
        let options =
            CreateOptions { partial: false, only: None, jobs: JOBS, tells_cluster: false };
        let nodes = self.nodes.all();
        let Some(created) = create(self.target, &nodes, &options, &self.stop).await? else {
            return Ok(());
        };
        let finishing = async {
            verify(self.target, Some(&created.name), JOBS).await?.check(None)?;
            note_backup(&nodes.client()?).await?;
            // One more is needed to reach back for the whole time.
            let kept = self.options.keep.ms().div_ceil(every.ms()) as usize + 1;
            let older = older_than_latest(self.target, kept, Some(&self.cluster.id)).await?;
            if !older.is_empty() {
                delete(self.target, &older).await?;
            }
            let news = format!(
                "backup {} is complete and sound; deleted {} older ones",
                created.name,
                older.len()
            );
            self.events.tell("backup", None, &news);
            Ok(())
        };
        self.stop.run_until_cancelled(finishing).await.unwrap_or(Ok(()))
    }

    async fn is_backup_due(&self, every: Ttl) -> anyhow::Result<bool> {
        let latest = self.target.latest_complete(&self.cluster.id).await?;
        let age_seconds = latest.and_then(|(_, plan)| seconds_since(plan.begun_ms));
        Ok(age_seconds.is_none_or(|seconds| seconds * 1_000 >= every.ms()))
    }
}
