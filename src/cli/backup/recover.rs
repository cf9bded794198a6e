//! `starling backup recover`.

use std::path::PathBuf;

use anyhow::ensure;
use clap::Args;
use serde_json::{Map, json};

use super::restore::{as_json, conclude, planned_buckets, preview, print};
use super::{ClusterChoice, TargetArgs};
use crate::client::NodeArgs;
use crate::exit::Outcome;
use crate::output;
use starling_backup::contents::BackupPart;
use starling_backup::restore::{RestoreOptions, RestorePlan, recover};
use starling_types::NodeId;

#[derive(Args, Debug)]
pub(crate) struct RecoverBackupArgs {
    #[command(flatten)]
    target: TargetArgs,

    #[command(flatten)]
    choice: ClusterChoice,

    /// Leave out the histories that lack a sound file
    #[arg(long)]
    partial: bool,

    /// Don't read this node's files in the backup, for example because one is damaged
    #[arg(long, value_name = "NODE")]
    without: Vec<NodeId>,

    /// Create exact, document and grouped buckets although nodes are down, like `starling bucket create --accept-loss`
    #[arg(long)]
    accept_loss: bool,

    /// Go on although buckets have keys. Their values stay, and the missing keys are added
    #[arg(long)]
    yes: bool,

    /// Check the files, show which buckets would come back, and write nothing
    #[arg(long)]
    dry_run: bool,

    /// Where the progress and the files from S3 are kept meanwhile [default: ~/.cache]
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,

    /// Write the result as JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    node: NodeArgs,
}

pub(super) async fn run(args: RecoverBackupArgs) -> anyhow::Result<Outcome> {
    let options = RestoreOptions {
        cluster: args.choice.cluster,
        partial: args.partial,
        only_missing: args.yes,
        accept_loss: args.accept_loss,
        part: BackupPart {
            without: args.without,
            work_dir: args.work_dir,
            ..BackupPart::default()
        },
        ..RestoreOptions::default()
    };
    let mut planned = Map::new();
    let approve = async |RestorePlan { introduction, jobs }: RestorePlan<'_>| {
        planned.extend(planned_buckets(jobs));
        if args.dry_run && !args.json {
            preview(introduction, jobs)?;
        }
        let used = jobs.iter().filter(|job| job.holds_keys && !job.continues);
        let used = Vec::from_iter(used.map(|job| job.destination.as_str())).join(", ");
        ensure!(
            used.is_empty() || args.yes || args.dry_run,
            "the backup was not restored, because there are keys in {used}. Stop the clients, and add --yes: these keys \
             stay, and the others are restored"
        );
        Ok(!args.dry_run)
    };
    let ends =
        recover(&args.target.place().open()?, &args.node.endpoints(), &options, approve).await?;
    if args.json {
        let restores = Vec::from_iter(ends.iter().map(as_json));
        output::write_json(
            &json!({"dry_run": args.dry_run, "buckets": planned, "restores": restores}),
        )?;
    }
    let options = RestoreOptions { without_history: true, only_missing: false, ..options };
    let mut outcome = Outcome::Done;
    for end in ends {
        if !args.json {
            print(&end)?;
        }
        if let code @ Outcome::Code(_) = conclude(&options, end)? {
            outcome = code;
        }
    }
    Ok(outcome)
}
