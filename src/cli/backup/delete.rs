//! `starling backup delete`.

use clap::Args;
use indicatif::HumanBytes;
use serde_json::json;

use super::{ClusterChoice, TargetArgs};
use crate::exit::Outcome;
use crate::output;
use starling_backup::delete::{delete, delete_named, older_than_latest};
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
    /// Write the result as JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(args: DeleteBackupArgs) -> anyhow::Result<Outcome> {
    let target = args.target.place().open()?;
    let (freed_bytes, names) = if let Some(bucket) = &args.history {
        let history =
            target.choose_histories(args.choice.cluster.as_deref(), Some(bucket)).await?.remove(0);
        let name = format!("the history of {bucket} from cluster {}", history.short_cluster());
        match args.unusable {
            true => {
                (history.delete_unusable().await?, vec![format!("the unusable files in {name}")])
            }
            false => (history.delete().await?, vec![name]),
        }
    } else if let Some(keep) = args.keep {
        let names = older_than_latest(&target, keep as usize, None).await?;
        (delete(&target, &names).await?, names)
    } else {
        let name = args.backup.expect("the arguments name a backup");
        (delete_named(&target, &name).await?, vec![name])
    };
    if args.json {
        output::write_json(&json!({"deleted": names, "freed_bytes": freed_bytes}))?;
    } else {
        let names = if names.is_empty() { "no backup".into() } else { names.join(", ") };
        output::write_line(&format!("deleted {names}; freed {}", HumanBytes(freed_bytes)))?;
    }
    Ok(Outcome::Done)
}
