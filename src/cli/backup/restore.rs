//! `starling backup restore`.

use clap::Args;
use serde_json::{Map, Value, json};

use super::report;
use super::{ClusterChoice, PartArgs, TargetArgs};
use crate::client::NodeArgs;
use crate::consent::{self, Consent};
use crate::exit::Outcome;
use crate::level;
use crate::output::{self, tell};
use crate::table::{Align, Table};
use starling_backup::history::times::TimeArg;
use starling_backup::properties;
use starling_backup::restore::{BucketJob, RestoreOptions, RestorePlan, Share, restore};
use starling_types::{Bucket, Level};

#[derive(Args, Debug)]
#[command(mut_arg("cluster", |cluster| cluster.requires("at").conflicts_with("backup")))]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The backup, as `starling backup list` names it [default: the latest]
    backup: Option<String>,
    /// Restore this moment of the history into empty buckets: RFC 3339, a local 13:05 or '2026-12-29 13:05', 90m for that
    /// long ago, or latest
    #[arg(long, value_name = "TIME", conflicts_with_all = ["backup", "without", "only", "fresh"])]
    at: Option<TimeArg>,
    /// With --at: leave out the buckets whose history has a gap at that time, or lacks a sound file
    #[arg(long, requires = "at", conflicts_with = "backup")]
    partial: bool,
    /// With --at: when an interrupted restore continues, also write the keys that are deleted now
    #[arg(long, requires = "at", conflicts_with = "backup")]
    with_deleted: bool,
    #[command(flatten)]
    choice: ClusterChoice,
    #[command(flatten)]
    part: PartArgs,
    /// Leave out the buckets whose history is newer than the backup
    #[arg(long, conflicts_with_all = ["at", "bucket"])]
    without_history: bool,
    /// Restore the bucket under this name
    #[arg(long = "as", value_name = "BUCKET", requires = "bucket")]
    new_name: Option<Bucket>,
    /// Restore only the keys that have no value now
    #[arg(long)]
    only_missing: bool,
    /// Leave the properties, indexes and limits of buckets as they are. --prefix does that too, and so does --only-missing
    /// unless --at brings a dropped bucket back
    #[arg(long)]
    keep_properties: bool,
    /// Create exact, document and grouped buckets although nodes are down, like `starling bucket create --accept-loss`
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    consent: Consent,
    /// Check the files, show which buckets would change, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Write all keys, also those that have the right value already
    #[arg(long)]
    fresh: bool,
    /// Restore only this share of the keys, such as 2/3. Run the command once for each share, on any machines
    #[arg(long, value_name = "K/N", requires = "backup")]
    only: Option<Share>,
    /// How many requests are sent at once, each with up to 1,000 keys
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = super::jobs())]
    jobs: u16,
    /// How many replicas must have each key
    #[arg(long, value_name = "LEVEL", value_parser = level::of_writes(), default_value = "quorum")]
    consistency: Level,
    /// Write the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl RestoreArgs {
    fn options(&self) -> RestoreOptions {
        RestoreOptions {
            backup: self.backup.clone(),
            at: self.at,
            partial: self.partial,
            with_deleted: self.with_deleted,
            cluster: self.choice.cluster.clone(),
            part: self.part.clone().into(),
            without_history: self.without_history,
            new_name: self.new_name.clone(),
            only_missing: self.only_missing,
            keep_properties: self.keep_properties,
            accept_loss: self.accept_loss,
            looks_for_keys: self.dry_run || !self.consent.yes,
            fresh: self.fresh,
            only: self.only,
            jobs: self.jobs,
            consistency: self.consistency,
            is_recovery: false,
        }
    }
}

pub(super) async fn run(args: RestoreArgs) -> anyhow::Result<Outcome> {
    let target = args.target.place().open()?;
    let approve = async |RestorePlan { introduction, jobs }: RestorePlan<'_>| {
        if args.dry_run && args.json {
            output::write_json(&json!({"dry_run": true, "buckets": planned_buckets(jobs)}))?;
        } else if args.dry_run {
            preview(introduction, jobs)?;
        } else if !args.consent.yes {
            ask(introduction, jobs).await?;
        }
        Ok(!args.dry_run)
    };
    let client = args.node.client()?;
    let Some(end) = restore(&target, client.clone(), &args.options(), approve).await? else {
        return Ok(Outcome::Done);
    };
    if args.json {
        output::write_json(&report::as_json(&end))?;
    } else {
        report::print(&client, &end).await?;
    }
    report::conclude(&args.options(), end)
}

pub(super) fn planned_buckets(jobs: &[BucketJob]) -> Map<String, Value> {
    let describe = |job: &BucketJob| {
        let properties = &job.properties.changes;
        let plan = json!({"has_keys": job.holds_keys, "replaces": job.replaces(), "properties": properties});
        (job.destination.to_string(), plan)
    };
    jobs.iter().map(describe).collect()
}

/// Shows what the restore would do.
pub(super) fn preview(introduction: &str, jobs: &[BucketJob]) -> anyhow::Result<()> {
    let replaced = match replaced_buckets(jobs) {
        buckets if buckets.is_empty() => "replaces no present value".into(),
        buckets => format!("replaces the values or properties of {buckets}"),
    };
    let table = render(jobs);
    let text =
        format!("{introduction}\n{table}\nnothing was written. Without --dry-run, this {replaced}");
    Ok(output::write_line(&text)?)
}

fn replaced_buckets(jobs: &[BucketJob]) -> String {
    let replaced = jobs.iter().filter(|job| job.replaces());
    replaced.map(|job| job.destination.as_str()).collect::<Vec<_>>().join(", ")
}

/// Shows the plan and asks for consent, if the restore replaces anything.
async fn ask(introduction: &str, jobs: &[BucketJob]) -> anyhow::Result<()> {
    let buckets = replaced_buckets(jobs);
    if buckets.is_empty() {
        tell!("starling: restoring {introduction}");
        return Ok(());
    }
    tell!("{introduction}\n{}", render(jobs));
    consent::ask(&format!(
        "replace the present values or properties of {buckets}. --only-missing keeps the values, --keep-properties \
         keeps the properties, and --as uses another name"
    ))
    .await
}

fn render(jobs: &[BucketJob]) -> String {
    let columns = ["BUCKET", "IN THE CLUSTER NOW", "PROPERTIES THAT CHANGE"];
    let mut table = Table::new(columns.map(|name| (name, Align::Left)));
    for job in jobs {
        let name = match job.source == job.destination {
            true => job.source.to_string(),
            false => format!("{} as {}", job.source, job.destination),
        };
        let now = if job.holds_keys { "has keys" } else { "empty" };
        table.push([name.into(), now.into(), properties::describe(&job.properties.changes).into()]);
    }
    table.render()
}
