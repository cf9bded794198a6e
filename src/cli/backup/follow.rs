//! `starling backup follow`.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use super::{TargetArgs, stop_on_signal};
use crate::client::NodeArgs;
use crate::exit::Outcome;
use crate::output::{self, tell};
use starling_backup::follow::{Event, FollowOptions, follow};
use starling_backup::history::times::shown_time;
use starling_backup::naming::now_ms;
use starling_types::dates;
use starling_types::{Bucket, Ttl};

#[derive(Args, Debug)]
pub(crate) struct FollowHistoryArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Follow this bucket; can be repeated [default: every bucket that has changes on, now or later]
    #[arg(long, value_name = "NAME")]
    bucket: Vec<Bucket>,
    /// How long each moment can be restored. If the target was recorded with a longer time, that one applies
    #[arg(long, value_name = "TIME", default_value = "7d")]
    keep: Ttl,
    /// Use --keep even if the target was recorded with a longer time, and delete all that is older
    #[arg(long, requires = "keep")]
    yes: bool,
    /// Also make and verify a backup of all buckets this often, such as 1d, and delete these backups once --keep no longer needs
    /// them. That takes the right admin
    #[arg(long, value_name = "TIME")]
    backup_every: Option<Ttl>,
    /// Serve metrics for Prometheus at this address, under /metrics
    #[arg(long, value_name = "HOST:PORT")]
    metrics: Option<String>,
    /// Where a lock and temporary files are kept [default: ~/.cache]
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,
    /// Write each event as JSON to stdout, an object a line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

pub(super) async fn run(args: FollowHistoryArgs) -> anyhow::Result<Outcome> {
    let FollowHistoryArgs {
        target,
        bucket,
        keep,
        yes,
        backup_every,
        metrics,
        work_dir,
        json,
        node,
    } = args;
    let options = FollowOptions { bucket, keep, may_shorten: yes, backup_every, metrics, work_dir };
    let log = Box::new(if json { log_as_json } else { log_as_text });
    follow(&target.place(), &node.endpoints(), &options, log, &stop_on_signal()?).await?;
    Ok(Outcome::Done)
}

fn log_as_json(Event { name, bucket, message }: Event<'_>) {
    let line = json!({"time": dates::rfc3339(now_ms()), "event": name, "bucket": bucket, "message": message});
    // The history matters more than its log.
    drop(output::write_line(&line.to_string()));
}

fn log_as_text(Event { bucket, message, .. }: Event<'_>) {
    tell!(
        "{} {}{message}",
        shown_time(now_ms()),
        bucket.map_or_else(String::new, |it| format!("{it}: "))
    );
}
