//! Brings a lost cluster back: each bucket from its history or from the latest backup, whichever is newer.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail};
use tokio_util::sync::CancellationToken;

use super::past::PastEnd;
use super::{RestoreEnd, RestoreOptions, RestorePlan, past, restore};
use crate::create::{CreateOptions, create};
use crate::history::times::TimeArg;
use crate::target::BackupTarget;
use starling_admin::client::Endpoints;
use starling_admin::errors::WrongUsage;
use starling_admin::note;
use starling_api::cluster::ClusterView;

/// Runs the restores of the histories and of the backup, each if `approve` returns true for its plan. Stops after one that
/// has failed. `options` must name neither a source nor a part. Its `only_missing` applies to the histories.
pub async fn recover(
    target: &BackupTarget,
    nodes: &Endpoints,
    options: &RestoreOptions,
    mut approve: impl AsyncFnMut(RestorePlan<'_>) -> anyhow::Result<bool>,
) -> anyhow::Result<Vec<RestoreEnd>> {
    let client = nodes.client()?;
    let own: ClusterView = client.get_patiently("/v1/cluster").await?;
    let cluster = choose_cluster(target, options.cluster.as_deref(), &own.cluster_id).await?;
    let backup = target.latest_complete(&cluster).await?;
    let mut ends = Vec::new();
    let mut unfinished = None;
    if target.histories().await?.iter().any(|history| history.cluster == cluster) {
        let options = RestoreOptions {
            at: Some(TimeArg::Latest),
            cluster: Some(cluster.clone()),
            is_recovery: true,
            ..options.clone()
        };
        if let Some(PastEnd { end, workspace }) =
            past::restore(target, client.clone(), &options, TimeArg::Latest, &mut approve).await?
        {
            let has_failed = !end.restored.failed.is_empty();
            ends.push(end);
            unfinished = workspace;
            if has_failed {
                return Ok(ends);
            }
        }
    }
    match backup {
        Some((name, _)) => {
            let options = RestoreOptions {
                backup: Some(name),
                without_history: true,
                only_missing: false,
                is_recovery: true,
                ..options.clone()
            };
            let mut restored = restore(target, client, &options, &mut approve).await;
            if !ends.is_empty() {
                restored = restored.context("the buckets with a history are restored, and a repeated `recover` goes on with the backup");
            }
            ends.extend(restored?);
        }
        None => note!(
            target,
            "warning: {} has no complete backup of that cluster, so only buckets with a history come back",
            target.name
        ),
    }
    if ends.is_empty() || ends.iter().any(|end| !end.restored.failed.is_empty()) {
        return Ok(ends);
    }
    if cluster != own.cluster_id && target.latest_complete(&own.cluster_id).await?.is_some() {
        back_up_again(target, nodes).await?;
    }
    // Until now, a repeated command has needed this folder to skip the histories.
    if let Some(workspace) = unfinished {
        workspace.remove()?;
    }
    Ok(ends)
}

/// Makes a backup of the new cluster. Otherwise its almost empty one would count as recent, and a second recovery would take it.
async fn back_up_again(target: &BackupTarget, nodes: &Endpoints) -> anyhow::Result<()> {
    note!(target, "making a backup, because the new cluster's latest one lacks the recovered keys");
    let options = CreateOptions { partial: false, only: None, jobs: 2, tells_cluster: true };
    let created = create(target, nodes, &options, &CancellationToken::new()).await;
    created.map(drop).context(
        "the buckets are restored, but their backup has failed, so run `starling backup create`",
    )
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
