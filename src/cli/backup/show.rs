//! `starling backup show`.

use std::collections::BTreeMap;

use clap::Args;
use indicatif::{HumanBytes, HumanCount};
use serde_json::{Value, json};

use super::{PartArgs, TargetArgs};
use crate::exit::Outcome;
use crate::key_output::KeyOutput;
use crate::output;
use crate::table::{Align, Table};
use starling_backup::naming::{introduce, state};
use starling_backup::properties;
use starling_backup::show::{SavedBucket, count_keys};
use starling_types::dates;
use starling_types::{Bucket, Key};

#[derive(Args, Debug)]
pub(crate) struct ShowBackupArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The backup, as `starling backup list` names it [default: the latest]
    backup: Option<String>,
    #[command(flatten)]
    part: PartArgs,
    /// Print the keys of the bucket, one on each line
    #[arg(long, requires = "bucket", conflicts_with = "json")]
    keys: bool,
    /// End each key with NUL instead of a newline, for `xargs -0`. Without this, a key with a line break is an error,
    /// except on a terminal
    #[arg(long, short = '0', requires = "keys")]
    null: bool,
    /// Write the result as JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(args: ShowBackupArgs) -> anyhow::Result<Outcome> {
    let target = args.target.place().open()?;
    let backup = target.choose(args.backup.as_deref()).await?;
    let form = KeyOutput::new(args.null);
    let found = move |key: &Key| Ok(!args.keys || output::write_on(&form.record(key.as_bytes())?)?);
    let (plan, buckets) = count_keys(&target, &backup, &args.part.into(), found).await?;
    if args.json {
        output::write_json(&json!({
            "name": backup.name, "state": state(&plan), "begun": dates::short_rfc3339(plan.begun_ms),
            "cluster_id": plan.cluster_id, "buckets": buckets
        }))?;
    } else if !args.keys {
        output::write_line(&introduce(&backup.name, &plan))?;
        output::write(render(&buckets, &plan.defaults).as_bytes())?;
    }
    Ok(Outcome::Done)
}

fn render(buckets: &BTreeMap<Bucket, SavedBucket>, defaults: &Value) -> String {
    if buckets.is_empty() {
        return "it has no keys\n".into();
    }
    let mut table = Table::new([
        ("BUCKET", Align::Left),
        ("KEYS", Align::Right),
        ("SIZE", Align::Right),
        ("PROPERTIES", Align::Left),
    ]);
    for (bucket, saved) in buckets {
        table.push([
            bucket.as_str().into(),
            HumanCount(saved.keys).to_string().into(),
            HumanBytes(saved.bytes).to_string().into(),
            properties::describe(&properties::difference(defaults, &saved.properties)).into(),
        ]);
    }
    table.render()
}
