//! Chooses the backup of a restore, and refuses a risky default.

use std::collections::BTreeMap;

use anyhow::bail;

use crate::naming::{introduce, state};
use crate::order::StoredBackup;

use crate::target::BackupTarget;
use crate::workspace::{BegunRestore, Workspace};
use starling_admin::errors::WrongUsage;

/// Finds the named backup, or by default the latest one. A name is required if the latest is partial, or if the target
/// has backups of several clusters.
pub(super) async fn choose(
    target: &BackupTarget,
    name: Option<&str>,
) -> anyhow::Result<StoredBackup> {
    if name.is_some() {
        return target.choose(name).await;
    }
    let mut backups = target.backups_in_order().await?;
    backups.retain(|backup| backup.folder.is_complete);
    let latest_of_each: BTreeMap<&str, String> = backups
        .iter()
        .filter_map(|it| Some((it.cluster()?, introduce(&it.name, it.plan.as_ref()?))))
        .collect();
    if latest_of_each.len() > 1 {
        let latest = latest_of_each.into_values().collect::<Vec<_>>().join("; ");
        let why = format!(
            "{} has backups of several clusters, so name the one to restore. The latest of each: {latest}",
            target.name
        );
        return Err(WrongUsage(why).into());
    }
    let Some(latest) = backups.pop() else {
        let advice = if target.histories().await?.is_empty() {
            ""
        } else {
            "; --at TIME restores from its history"
        };
        bail!("{} has no complete backup{advice}", target.name)
    };
    if latest.plan.as_ref().is_some_and(|plan| state(plan) == "partial") {
        let why = format!(
            "the latest backup, {}, is partial, so name the one to restore; `starling backup list` shows them",
            latest.name
        );
        return Err(WrongUsage(why).into());
    }
    Ok(latest)
}

/// Fails if the restore of another backup into the same buckets is unfinished. The latest backup is then a risky
/// default: it may have been made during that restore, and contain half-restored buckets.
pub(super) async fn refuse_other_backup(
    target: &BackupTarget,
    workspace: &Workspace,
    own: &BegunRestore,
) -> anyhow::Result<()> {
    for (other, _) in workspace.others() {
        let only = own.destination.as_ref().zip(other.destination.as_ref());
        if other.cluster_id == own.cluster_id
            && other.backup != own.backup
            && only.is_none_or(|(own, other)| own == other)
            && target.backups().await?.contains_key(&other.backup)
        {
            let why = format!(
                "the restore of backup {} is unfinished, and the latest backup is now {}. Name the one to restore",
                other.backup, own.backup
            );
            return Err(WrongUsage(why).into());
        }
    }
    Ok(())
}
