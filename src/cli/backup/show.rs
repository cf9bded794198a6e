//! `starling backup show`.

use std::collections::BTreeMap;

use clap::Args;
use indicatif::{HumanBytes, HumanCount};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use super::contents::{BackupContents, BackupDocuments, PartArgs};
use super::list::{introduce, rfc3339, state};
use super::properties;
use super::target::TargetArgs;
use super::workspace::Workspace;
use crate::exit::Outcome;
use crate::node_clock::NodeClock;
use crate::output;
use crate::table::{Align, Table};
use starling_types::Bucket;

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
    /// Write the result as JSON
    #[arg(long)]
    json: bool,
}

/// One bucket of a backup.
#[derive(Debug, Default, Serialize)]
struct SavedBucket {
    keys: u64,
    /// The size of the values.
    bytes: u64,
    properties: Value,
}

pub(super) async fn run(args: ShowBackupArgs) -> anyhow::Result<Outcome> {
    let target = args.target.open()?;
    let backup = target.choose(args.backup.as_deref()).await?;
    let documents = BackupDocuments::read(&target, &backup, &args.part.without).await?;
    let plan = documents.plan.clone();
    let identity = json!(["show", plan.id.to_string(), std::process::id()]).to_string();
    let workspace = Workspace::open(args.part.work_dir.as_deref(), &identity)?;
    let counted = async {
        let contents = documents.open(&target, &workspace, &args.part, NodeClock::local()).await?;
        spawn_blocking(move || count(&contents, args.keys)).await?
    };
    let counted = counted.await;
    let removed = workspace.remove();
    let buckets = counted?;
    removed?;
    if args.json {
        output::write_json(&json!({
            "name": backup.name, "state": state(&plan), "begun": rfc3339(plan.begun_ms),
            "cluster_id": plan.cluster_id, "buckets": buckets
        }))?;
    } else if !args.keys {
        output::write_line(&introduce(&backup.name, &plan))?;
        output::write(render(&buckets, &plan.defaults).as_bytes())?;
    }
    Ok(Outcome::Done)
}

/// Reads all keys, and prints them if asked to. Blocks.
fn count(contents: &BackupContents, prints: bool) -> anyhow::Result<BTreeMap<Bucket, SavedBucket>> {
    let mut all = BTreeMap::new();
    for (bucket, partitions) in &contents.buckets {
        let properties = contents.plan.properties(bucket).clone();
        let mut saved = SavedBucket { properties, ..SavedBucket::default() };
        for found in partitions.iter().flat_map(|partition| contents.keys(bucket, *partition)) {
            let (key, versions) = found?;
            let values = versions.iter().filter_map(|version| version.value());
            saved.keys += 1;
            saved.bytes += values.map(|value| value.body.len() as u64).sum::<u64>();
            if prints && !output::write_on(&[key.as_bytes(), b"\n"].concat())? {
                return Ok(all);
            }
        }
        all.insert(bucket.clone(), saved);
    }
    Ok(all)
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
