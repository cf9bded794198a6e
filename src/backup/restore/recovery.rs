//! Brings a lost cluster back: each bucket from its history or from the latest backup, whichever is newer.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail};
use tokio_util::sync::CancellationToken;

use super::outcome::LeftOut;
use super::past::PastEnd;
use super::{RestoreEnd, RestoreOptions, RestorePlan, past, restore};
use crate::create::{CreateOptions, create};
use crate::history::times::TimeArg;
use crate::target::BackupTarget;
use crate::workspace::Workspace;
use starling_admin::client::Endpoints;
use starling_admin::errors::WrongUsage;
use starling_admin::note;
use starling_admin::supported::read_supported;

/// The end of a recovery.
#[derive(Default)]
pub struct Recovery {
    /// The restores of the histories and of the backup, as far as they have begun to write.
    pub ends: Vec<RestoreEnd>,
    /// The buckets that are missing, or older than their histories.
    pub left_out: LeftOut,
    /// The target has or had backups, but has none of the lost cluster.
    pub lacks_backup: bool,
    /// The failure of a step after the histories.
    pub failure: Option<anyhow::Error>,
}

/// Runs the restores of the histories and of the backup, each if `approve` returns true for its plan. A bucket that fails
/// stops no other. `options` must name neither a source nor a part. Its `only_missing` applies to the histories.
///
/// # Errors
/// Nothing was written.
pub async fn recover(
    target: &BackupTarget,
    nodes: &Endpoints,
    options: &RestoreOptions,
    mut approve: impl AsyncFnMut(RestorePlan<'_>) -> anyhow::Result<bool>,
) -> anyhow::Result<Recovery> {
    let client = nodes.client()?;
    let own = read_supported(&client.get_patiently("/v1/cluster").await?)?;
    let cluster = choose_cluster(target, options.cluster.as_deref(), &own.cluster_id).await?;
    let backup = target.latest_complete(&cluster).await?;
    let lacks_backup = backup.is_none() && target.expects_backups().await?;
    let mut past = PastEnd::default();
    if target.histories().await?.iter().any(|history| history.cluster == cluster) {
        let options = RestoreOptions {
            at: Some(TimeArg::Latest),
            cluster: Some(cluster.clone()),
            is_recovery: true,
            ..options.clone()
        };
        past =
            past::restore(target, client.clone(), &options, TimeArg::Latest, &mut approve).await?;
    }
    let mut recovery = Recovery {
        ends: Vec::from_iter(past.end),
        left_out: past.left_out,
        lacks_backup,
        failure: None,
    };
    match backup {
        Some((name, _)) => {
            let options = RestoreOptions {
                backup: Some(name.clone()),
                without_history: true,
                only_missing: false,
                is_recovery: true,
                ..options.clone()
            };
            match restore(target, client, &options, &mut approve).await {
                Ok(end) => recovery.ends.extend(end),
                Err(error) if recovery.ends.is_empty() => return Err(error),
                Err(error) => {
                    let lack = format!("no bucket has come back from the backup {name}");
                    recovery.failure = Some(error.context(lack));
                }
            }
        }
        None => note!(
            target,
            "warning: {} has no complete backup of that cluster, so only buckets with a history come back",
            target.name
        ),
    }
    if !recovery.ends.is_empty() && !recovery.has_failed() {
        let new_cluster = Some(own.cluster_id.as_str()).filter(|own| *own != cluster);
        recovery.failure = finish(target, nodes, new_cluster, past.workspace).await.err();
    }
    Ok(recovery)
}

impl Recovery {
    fn has_failed(&self) -> bool {
        let is_incomplete = |end: &RestoreEnd| {
            !end.restored.failed.is_empty() || end.restored.sum(|it| it.refused) > 0
        };
        self.failure.is_some() || self.ends.iter().any(is_incomplete)
    }
}

async fn finish(
    target: &BackupTarget,
    nodes: &Endpoints,
    new_cluster: Option<&str>,
    workspace: Option<Workspace>,
) -> anyhow::Result<()> {
    if let Some(cluster) = new_cluster
        && target.latest_complete(cluster).await?.is_some()
    {
        back_up_again(target, nodes).await?;
    }
    // Until now, a repeated command has needed this folder to skip the histories.
    workspace.map_or(Ok(()), Workspace::remove)
}

/// Makes a backup of the new cluster. Otherwise its almost empty one would count as recent, and a second recovery would take it.
async fn back_up_again(target: &BackupTarget, nodes: &Endpoints) -> anyhow::Result<()> {
    note!(target, "making a backup, because the new cluster's latest one lacks the recovered keys");
    let options = CreateOptions { partial: false, only: None, jobs: 2, by_recorder: false };
    let created = create(target, nodes, &options, &CancellationToken::new()).await;
    let created = created.context(
        "the buckets are restored, but their backup has failed, so run `starling backup create`",
    )?;
    created.map_or(Ok(()), |created| created.locked)
}

/// The id of the lost cluster. The new one may have a history or a backup already.
async fn choose_cluster(
    target: &BackupTarget,
    wanted: Option<&str>,
    own: &str,
) -> anyhow::Result<String> {
    let mut all: BTreeSet<String> =
        target.histories().await?.into_iter().map(|it| it.cluster).collect();
    let backups = target.backups_in_order().await?.into_iter();
    all.extend(backups.filter_map(|backup| Some(backup.completion?.plan.cluster_id)));
    match wanted {
        Some(wanted) => all.retain(|cluster| cluster.starts_with(wanted)),
        None if all.len() > 1 => all.retain(|cluster| cluster != own),
        None => {}
    }
    let name = &target.name;
    match &Vec::from_iter(all)[..] {
        [only] => Ok(only.clone()),
        [] if wanted.is_some() => {
            bail!("{name} has nothing of that cluster; `starling backup list` shows what it has")
        }
        [] => bail!("{name} has no backup and no history"),
        several => {
            let ids = Vec::from_iter(several.iter().map(|id| format!("{id:.8}"))).join(", ");
            bail!(WrongUsage(format!(
                "{name} has data of several clusters, so name one with --cluster: {ids}. `starling backup list` shows their dates"
            )))
        }
    }
}
