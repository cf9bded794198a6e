//! Decides for each bucket whether its history or a backup is newer, so that a recovery takes each bucket from one of them.

use std::collections::BTreeSet;

use super::RestoreOptions;
use crate::contents::BackupContents;

use crate::history::timeline::Timeline;
use crate::target::BackupTarget;
use starling_admin::note;
use starling_types::Bucket;
use starling_types::shell;

/// The latest complete backup of a cluster.
pub(super) struct LatestBackup {
    pub name: String,
    pub begun_ms: u64,
    /// Its buckets that have properties.
    pub buckets: BTreeSet<Bucket>,
}

impl LatestBackup {
    pub(super) async fn of(target: &BackupTarget, cluster: &str) -> anyhow::Result<Option<Self>> {
        Ok(target.latest_complete(cluster).await?.map(|(name, plan)| Self {
            name,
            begun_ms: plan.begun_ms,
            buckets: plan.buckets.into_keys().collect(),
        }))
    }

    /// Says how to restore the buckets that the histories lack.
    pub(super) fn next_step(backup: Option<&Self>, target: &BackupTarget) -> String {
        let target = &target.name;
        match backup {
            Some(Self { name, .. }) => format!(
                "to restore the buckets without a newer history, run this against the same nodes, and then \
                 again without --dry-run: starling backup restore {} {} --without-history --dry-run",
                shell::quote(target),
                shell::quote(name)
            ),
            None => format!(
                "buckets without a history are not restored, and {target} has no complete backup of their cluster"
            ),
        }
    }
}

/// Whether the latest moment that can be restored is older than a backup.
pub(super) fn ends_before(timeline: &Timeline<'_>, begun_ms: u64) -> bool {
    timeline.latest_ms().is_none_or(|ms| ms < begun_ms)
}

/// Finds the buckets of a backup that have a newer history. Leaves them out with `--without-history`, and otherwise warns.
pub(super) async fn mind_histories(
    options: &RestoreOptions,
    target: &BackupTarget,
    contents: &mut BackupContents,
) -> anyhow::Result<()> {
    let newer = match with_newer_history(target, contents).await {
        // A backup has to be restorable whatever has happened to the histories.
        Err(_) if !options.without_history => return Ok(()),
        newer => newer?,
    };
    let names = newer.iter().map(Bucket::as_str).collect::<Vec<_>>().join(", ");
    match (newer.is_empty(), options.without_history) {
        (true, _) => {}
        (false, true) => {
            contents.buckets.retain(|bucket, _| !newer.contains(bucket));
            if options.is_recovery {
                return Ok(());
            }
            note!(
                target,
                "leaving out the buckets with a newer history, which `--bucket NAME --at latest` restores: {names}"
            );
        }
        (false, false) if options.part.bucket.is_some() => note!(
            target,
            "warning: {names} has a history that is NEWER than this backup. --at TIME restores from it"
        ),
        (false, false) => note!(
            target,
            "warning: these buckets have a history that is NEWER than this backup: {names}. --at TIME restores \
             from it, and --without-history leaves them out"
        ),
    }
    Ok(())
}

async fn with_newer_history(
    target: &BackupTarget,
    contents: &BackupContents,
) -> anyhow::Result<BTreeSet<Bucket>> {
    let plan = &contents.plan;
    let mut newer = BTreeSet::new();
    let ends = target.history_ends(&plan.cluster_id).await?;
    for history in target.histories().await? {
        let end = ends.get(&history.bucket).copied().unwrap_or_default();
        if history.cluster == plan.cluster_id
            && contents.buckets.contains_key(&history.bucket)
            && !ends_before(&history.timeline_to(end).await?, plan.begun_ms)
        {
            newer.insert(history.bucket);
        }
    }
    Ok(newer)
}
