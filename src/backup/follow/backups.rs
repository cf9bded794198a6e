//! Makes, verifies and deletes the recorder's own backups. Other backups are neither counted nor deleted.

use std::time::Duration;

use anyhow::Context as _;
use tokio::time::sleep;

use super::Follower;
use super::events::{Side, Trouble};
use crate::create::{CreateOptions, create};
use crate::delete::delete;
use crate::members::note_backup;
use crate::naming::{now_ms, seconds_since};
use crate::order::StoredBackup;
use crate::target::BackupTarget;
use crate::verify::verify;
use starling_types::Ttl;

/// How many files are copied or read at once.
const JOBS: u16 = 2;

/// The bounds of the pause between two looks at the target. A failed backup is repeated after it.
const LEAST_PAUSE: Duration = Duration::from_secs(2);
const MOST_PAUSE: Duration = Duration::from_secs(600);

/// How often backups are made, and how far they have to reach back.
#[derive(Clone, Copy)]
pub(crate) struct Schedule {
    pub every: Ttl,
    pub keep: Ttl,
}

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
        let options = CreateOptions { partial: false, only: None, jobs: JOBS, by_recorder: true };
        let nodes = self.nodes.all();
        let Some(created) = create(self.target, &nodes, &options, &self.stop).await? else {
            return Ok(());
        };
        let finishing = async {
            verify(self.target, Some(&created.name), JOBS).await?.check(None)?;
            note_backup(&nodes.client()?).await?;
            let keep = self.target_retention().await?;
            let older = outdated(self.target, &self.cluster.id, Schedule { every, keep }).await?;
            if !older.is_empty() {
                delete(self.target, &older).await?;
            }
            let news = format!(
                "backup {} is complete and sound; deleted {} older ones",
                created.name,
                older.len()
            );
            self.events.tell("backup", None, &news);
            created.locked
        };
        self.stop.run_until_cancelled(finishing).await.unwrap_or(Ok(()))
    }

    async fn is_backup_due(&self, every: Ttl) -> anyhow::Result<bool> {
        let own = own_backups(self.target, &self.cluster.id).await?;
        let latest = own.into_iter().rev().find_map(|backup| backup.completion);
        let age_seconds = latest.and_then(|it| seconds_since(it.plan.begun_ms));
        Ok(age_seconds.is_none_or(|seconds| seconds * 1_000 >= every.ms()))
    }
}

/// The backups that recorders have made of a cluster, the oldest first.
async fn own_backups(target: &BackupTarget, cluster: &str) -> anyhow::Result<Vec<StoredBackup>> {
    let mut backups = target.backups_in_order().await?;
    backups.retain(|backup| {
        backup.plan.as_ref().is_some_and(|plan| plan.by_recorder && plan.cluster_id == cluster)
    });
    Ok(backups)
}

/// The recorders' backups that later ones make unnecessary. Those have to reach back by their dates and by their number,
/// so that neither another schedule, nor a pause, nor a wrong clock deletes a backup early.
pub(crate) async fn outdated(
    target: &BackupTarget,
    cluster: &str,
    Schedule { every, keep }: Schedule,
) -> anyhow::Result<Vec<String>> {
    let mut backups = own_backups(target, cluster).await?;
    let files = target.files().await?;
    // One more is needed to reach back for the whole time.
    let mut lacking = keep.ms().div_ceil(every.ms()) + 1;
    while let Some(backup) = backups.pop() {
        if !target.is_whole(&backup, &files).await? {
            continue;
        }
        lacking = lacking.saturating_sub(1);
        let is_old = backup.plan.is_some_and(|plan| plan.begun_ms + keep.ms() <= now_ms());
        if is_old && lacking == 0 {
            break;
        }
    }
    Ok(backups.into_iter().map(|backup| backup.name).collect())
}
