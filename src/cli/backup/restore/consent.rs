//! Confirms which backup a restore uses, and what it replaces.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write, stderr, stdin};

use anyhow::bail;
use serde_json::{Map, json};
use tokio::task::spawn_blocking;

use super::jobs::BucketJob;
use crate::backup::list::{introduce, state};
use crate::backup::order::StoredBackup;
use crate::backup::properties;
use crate::backup::target::BackupTarget;
use crate::backup::workspace::{BegunRestore, Workspace};
use crate::exit::WrongUsage;
use crate::output::{self, tell};
use crate::table::{Align, Table};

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

/// Shows what the restore would do.
pub(super) fn preview(introduction: &str, jobs: &[BucketJob], is_json: bool) -> anyhow::Result<()> {
    if is_json {
        let describe = |job: &BucketJob| {
            let properties = &job.properties.changes;
            let plan = json!({"has_keys": job.holds_keys, "replaces": job.replaces(), "properties": properties});
            (job.destination.to_string(), plan)
        };
        let buckets = Map::from_iter(jobs.iter().map(describe));
        return Ok(output::write_json(&json!({"dry_run": true, "buckets": buckets}))?);
    }
    let replaced = match replaced_buckets(jobs) {
        buckets if buckets.is_empty() => "replaces no present value".into(),
        buckets => format!("replaces the values or properties of {buckets}"),
    };
    let table = render(jobs);
    let text =
        format!("{introduction}\n{table}\nnothing was written. Without --dry-run, this {replaced}");
    Ok(output::write_line(&text)?)
}

fn replaced_buckets(jobs: &[BucketJob]) -> String {
    let replaced = jobs.iter().filter(|job| job.replaces());
    replaced.map(|job| job.destination.as_str()).collect::<Vec<_>>().join(", ")
}

/// In a terminal, shows what the restore does, and asks before it replaces anything. Otherwise it warns.
///
/// # Errors
/// The operator has not agreed.
pub(super) async fn obtain(introduction: &str, jobs: &[BucketJob]) -> anyhow::Result<()> {
    let buckets = replaced_buckets(jobs);
    if !stdin().is_terminal() || !stderr().is_terminal() {
        if !buckets.is_empty() {
            tell!(
                "starling: warning: replacing values or properties of {buckets} with those of {introduction}. --yes \
                 skips this warning, and --dry-run only shows what a restore would do"
            );
        }
        return Ok(());
    }
    tell!("{introduction}\n{}", render(jobs));
    if buckets.is_empty() {
        return Ok(());
    }
    write!(stderr(), "Changes since the backup will be replaced in: {buckets}. Restore? [y/N] ")?;
    let answer = spawn_blocking(|| stdin().lines().next().transpose()).await??;
    match answer.unwrap_or_default().trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => bail!(
            "nothing was restored. --only-missing keeps the present values, and --as uses another name"
        ),
    }
}

fn render(jobs: &[BucketJob]) -> String {
    let columns = ["BUCKET", "IN THE CLUSTER NOW", "PROPERTIES THAT CHANGE"];
    let mut table = Table::new(columns.map(|name| (name, Align::Left)));
    for job in jobs {
        let name = match job.source == job.destination {
            true => job.source.to_string(),
            false => format!("{} as {}", job.source, job.destination),
        };
        let now = if job.holds_keys { "has keys" } else { "empty" };
        table.push([name.into(), now.into(), properties::describe(&job.properties.changes).into()]);
    }
    table.render()
}
