//! `starling backup recover`.

use std::path::PathBuf;

use anyhow::{bail, ensure};
use clap::Args;
use serde_json::{Map, json};

use super::report::{self, LEFT_OUT};
use super::restore::{planned_buckets, preview};
use super::{ClusterChoice, TargetArgs};
use crate::client::NodeArgs;
use crate::exit::Outcome;
use crate::output::{self, tell};
use starling_admin::client::Client;
use starling_admin::errors::in_one_line;
use starling_backup::contents::BackupPart;
use starling_backup::properties;
use starling_backup::restore::{BucketJob, Recovery, RestoreOptions, RestorePlan, recover};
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

    /// Go on although buckets have keys or other properties. Their values stay, and the missing keys are added, also deleted ones. Buckets that no earlier run has finished get the saved properties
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
        if !args.dry_run {
            check_unused(jobs, args.yes)?;
        }
        Ok(!args.dry_run)
    };
    let recovery =
        recover(&args.target.place().open()?, &args.node.endpoints(), &options, approve).await?;
    if args.json {
        let restores = Vec::from_iter(recovery.ends.iter().map(report::as_json));
        output::write_json(&json!({
            "dry_run": args.dry_run, "buckets": planned, "restores": restores, "left_out": recovery.left_out
        }))?;
    } else {
        print(&args.node.client()?, &recovery).await?;
    }
    conclude(&RestoreOptions { without_history: true, only_missing: false, ..options }, recovery)
}

/// Fails if buckets have keys or other properties, unless the user has agreed.
fn check_unused(jobs: &[BucketJob], has_consent: bool) -> anyhow::Result<()> {
    let used = jobs.iter().filter(|job| job.holds_keys && !job.continues);
    let used = Vec::from_iter(used.map(|job| job.destination.as_str())).join(", ");
    ensure!(
        used.is_empty() || has_consent,
        "there are keys in {used}. Stop the clients, and add --yes: these keys stay, and the others are restored, also \
         those that were deleted since an earlier recovery"
    );
    for job in jobs.iter().filter(|job| job.replaces()) {
        let bucket = &job.destination;
        let saved = properties::describe(&job.properties.changes);
        ensure!(
            has_consent,
            "{bucket} has other properties than the saved ones. Add --yes to set {saved}"
        );
        tell!("starling: {bucket} gets its saved properties: {saved}");
    }
    Ok(())
}

async fn print(client: &Client, recovery: &Recovery) -> std::io::Result<()> {
    for end in &recovery.ends {
        report::print(client, end).await?;
    }
    for (bucket, state) in &recovery.left_out {
        output::write_line(&format!("{bucket}: {state}"))?;
    }
    Ok(())
}

/// Fails with all causes, unless every restore has ended.
fn conclude(options: &RestoreOptions, recovery: Recovery) -> anyhow::Result<Outcome> {
    let mut is_whole = recovery.left_out.is_empty() && !recovery.lacks_backup;
    let mut failures = Vec::new();
    for end in recovery.ends {
        let failed = &end.restored.failed;
        if !failed.is_empty() {
            failures.extend(failed.keys().map(|bucket| format!("{bucket} has failed")));
            continue;
        }
        match report::conclude(options, end) {
            Ok(outcome) => is_whole &= outcome == Outcome::Done,
            Err(error) => failures.push(in_one_line(&error)),
        }
    }
    if !failures.is_empty() {
        if let Some(error) = &recovery.failure {
            tell!("starling: {}", in_one_line(error));
        }
        bail!(
            "the recovery is incomplete: {}. Remove the cause, keep the clients stopped, and repeat this \
             `starling backup recover` with --yes",
            failures.join("; ")
        );
    }
    match recovery.failure {
        Some(error) => Err(error),
        None if is_whole => Ok(Outcome::Done),
        None => Ok(Outcome::Code(LEFT_OUT)),
    }
}
