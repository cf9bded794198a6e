//! `starling backup delete`.

use clap::Args;
use indicatif::HumanBytes;
use serde_json::json;

use super::{ClusterChoice, TargetArgs};
use crate::consent::{self, Consent};
use crate::exit::Outcome;
use crate::output;
use starling_admin::words::counted;
use starling_backup::delete::{delete, delete_named, older_than_latest};
use starling_backup::target::BackupTarget;
use starling_types::Bucket;

#[derive(Args, Debug)]
pub(crate) struct DeleteBackupArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The backup, as `starling backup list` names it
    #[arg(required_unless_present_any = ["keep", "history"], conflicts_with_all = ["keep", "cluster"])]
    backup: Option<String>,
    /// Keep the latest N complete backups of each cluster, and delete all that are older
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..), conflicts_with = "cluster")]
    keep: Option<u32>,
    /// Delete the whole history of this bucket, and no backup
    #[arg(long, value_name = "BUCKET", conflicts_with_all = ["backup", "keep"])]
    history: Option<Bucket>,
    /// Of that history, delete only the files that can't be used because an earlier one is missing
    #[arg(long, requires = "history", conflicts_with_all = ["backup", "keep"])]
    unusable: bool,
    #[command(flatten)]
    choice: ClusterChoice,
    #[command(flatten)]
    consent: Consent,
    /// Write the result as JSON
    #[arg(long)]
    json: bool,
}

/// The names of the deleted things, and the size of their files.
struct Deleted {
    names: Vec<String>,
    freed_bytes: u64,
}

pub(super) async fn run(args: DeleteBackupArgs) -> anyhow::Result<Outcome> {
    let target = args.target.place().open()?;
    let Deleted { names, freed_bytes } = match (&args.history, args.keep) {
        (Some(bucket), _) => args.delete_history(&target, bucket).await?,
        (None, Some(keep)) => args.delete_older(&target, keep).await?,
        (None, None) => args.delete_one(&target).await?,
    };
    if args.json {
        output::write_json(&json!({"deleted": names, "freed_bytes": freed_bytes}))?;
    } else {
        let names = if names.is_empty() { "no backup".into() } else { names.join(", ") };
        output::write_line(&format!("deleted {names}; freed {}", HumanBytes(freed_bytes)))?;
    }
    Ok(Outcome::Done)
}

impl DeleteBackupArgs {
    async fn delete_history(
        &self,
        target: &BackupTarget,
        bucket: &Bucket,
    ) -> anyhow::Result<Deleted> {
        let history =
            target.choose_histories(self.choice.cluster.as_deref(), Some(bucket)).await?.remove(0);
        let part = if self.unusable { "the unusable files in " } else { "" };
        let name =
            format!("{part}the history of {bucket} from cluster {}", history.short_cluster());
        self.agree(&name).await?;
        let freed_bytes =
            if self.unusable { history.delete_unusable().await? } else { history.delete().await? };
        Ok(Deleted { names: vec![name], freed_bytes })
    }

    async fn delete_older(&self, target: &BackupTarget, keep: u32) -> anyhow::Result<Deleted> {
        let names = older_than_latest(target, keep as usize).await?;
        if !names.is_empty() {
            let backups = counted(names.len() as u64, "backup", "backups");
            self.agree(&format!("{backups}: {}", names.join(", "))).await?;
        }
        let freed_bytes = delete(target, &names).await?;
        Ok(Deleted { names, freed_bytes })
    }

    async fn delete_one(&self, target: &BackupTarget) -> anyhow::Result<Deleted> {
        let name = self.backup.as_deref().expect("the arguments name a backup");
        let name = target.choose(Some(name)).await?.name;
        let backups = target.backups().await?;
        let has_others = backups.iter().any(|(other, it)| it.is_complete && *other != name);
        let remark = if has_others { "" } else { ". The target has no other one" };
        self.agree(&format!("the backup {name}{remark}")).await?;
        let freed_bytes = delete_named(target, &name).await?;
        Ok(Deleted { names: vec![name], freed_bytes })
    }

    async fn agree(&self, deleted: &str) -> anyhow::Result<()> {
        if self.consent.yes {
            return Ok(());
        }
        consent::ask(&format!("delete {deleted}")).await
    }
}
