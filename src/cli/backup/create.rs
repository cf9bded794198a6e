//! `starling backup create`.

use std::time::Duration;

use clap::Args;
use indicatif::HumanBytes;
use serde_json::json;
use tokio::time::Instant;

use super::list::describe;
use super::{TargetArgs, stop_on_signal};
use crate::client::NodeArgs;
use crate::exit::Outcome;
use crate::output;
use starling_backup::create::{CreateOptions, Created, create};
use starling_backup::naming::state;
use starling_types::NodeId;

#[derive(Args, Debug)]
pub(crate) struct CreateBackupArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Make the backup even if so many replicas are missing that it may lack acknowledged writes
    #[arg(long)]
    partial: bool,
    /// Copy only this node's files. Run the command once for each node, within 15 minutes: the last one completes the backup
    #[arg(long, value_name = "NODE")]
    only: Option<NodeId>,
    /// How many files are copied at once. Each is held in memory
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = super::jobs())]
    jobs: u16,
    /// Write the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

pub(super) async fn run(args: CreateBackupArgs) -> anyhow::Result<Outcome> {
    let began = Instant::now();
    let target = args.target.place().create()?;
    let options = CreateOptions {
        partial: args.partial,
        only: args.only.clone(),
        jobs: args.jobs,
        by_recorder: false,
    };
    match create(&target, &args.node.endpoints(), &options, &stop_on_signal()?).await? {
        Some(created) => {
            let outcome = report(&args, &created, began.elapsed())?;
            created.locked.map(|()| outcome)
        }
        None => Ok(Outcome::Interrupted),
    }
}

fn report(args: &CreateBackupArgs, created: &Created, took: Duration) -> anyhow::Result<Outcome> {
    let Created { name, plan, copied, completion, .. } = created;
    if args.json {
        let mut result =
            completion.as_ref().map_or_else(|| json!({"name": name}), |it| describe(name, it));
        result["complete"] = completion.is_some().into();
        result["copied_files"] = copied.files.into();
        result["copied_bytes"] = copied.bytes.into();
        result["seconds"] = took.as_secs_f64().into();
        output::write_json(&result)?;
        return Ok(Outcome::Done);
    }
    let copied = format!("copied {} in {:.1} s", HumanBytes(copied.bytes), took.as_secs_f64());
    output::write_line(&match completion {
        Some(done) => {
            format!("backup {name} is {}: {}; {copied}", state(plan), HumanBytes(done.bytes))
        }
        None => format!("backup {name} waits for the commands of other nodes; {copied}"),
    })?;
    Ok(Outcome::Done)
}
