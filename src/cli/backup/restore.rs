//! `starling backup restore`.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write, stderr, stdin};

use anyhow::{bail, ensure};
use clap::Args;
use serde_json::{Map, Value, json};
use tokio::task::spawn_blocking;

use super::{ClusterChoice, PartArgs, TargetArgs};
use crate::client::NodeArgs;
use crate::exit::Outcome;
use crate::level;
use crate::output::{self, tell};
use crate::table::{Align, Table};
use starling_admin::words::counted;
use starling_backup::history::file::Mark;
use starling_backup::history::times::TimeArg;
use starling_backup::naming::rfc3339_with_ms;
use starling_backup::properties;
use starling_backup::restore::{
    BucketJob, RestoreEnd, RestoreOptions, RestorePlan, Restored, Share, restore,
};
use starling_import::check_doubt;
use starling_types::{Bucket, Level};

/// The exit code if buckets or keys were left out.
const LEFT_OUT: u8 = 4;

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
    /// Replace present values without a question or a warning
    #[arg(long)]
    yes: bool,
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
            looks_for_keys: self.dry_run || !self.yes,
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
        } else if !args.yes && args.at.is_none() {
            obtain(introduction, jobs).await?;
        }
        Ok(!args.dry_run)
    };
    let Some(end) = restore(&target, args.node.client()?, &args.options(), approve).await? else {
        return Ok(Outcome::Done);
    };
    if args.json {
        output::write_json(&as_json(&end))?;
    } else {
        print(&end)?;
    }
    conclude(&args.options(), end)
}

/// Fails unless everything was restored.
pub(super) fn conclude(options: &RestoreOptions, end: RestoreEnd) -> anyhow::Result<Outcome> {
    check(options, &end)?;
    ensure!(
        end.lacks_replicas.is_empty(),
        "keys of {} may be missing, because --without leaves too few of their replicas",
        end.lacks_replicas.join(", ")
    );
    if let Some(step) = end.next_step {
        tell!("starling: {step}");
    }
    end.cleaned.map(|()| if end.is_whole { Outcome::Done } else { Outcome::Code(LEFT_OUT) })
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

/// In a terminal, shows what the restore does, and asks before it replaces anything. Otherwise it warns.
///
/// # Errors
/// The operator has not agreed.
async fn obtain(introduction: &str, jobs: &[BucketJob]) -> anyhow::Result<()> {
    let buckets = replaced_buckets(jobs);
    if !stdin().is_terminal() || !stderr().is_terminal() {
        if !buckets.is_empty() {
            tell!(
                "starling: warning: replacing values or properties of {buckets} with those of {introduction}. --yes \
                 skips this warning, and --dry-run only shows what a restore would do"
            );
        }
        return Ok(());
    }
    tell!("{introduction}\n{}", render(jobs));
    if buckets.is_empty() {
        return Ok(());
    }
    write!(stderr(), "Changes since the backup will be replaced in: {buckets}. Restore? [y/N] ")?;
    let answer = spawn_blocking(|| stdin().lines().next().transpose()).await??;
    match answer.unwrap_or_default().trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => bail!(
            "nothing was restored. --only-missing keeps the present values, and --as uses another name"
        ),
    }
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

fn origin(end: &RestoreEnd) -> String {
    match (&end.moments, &end.name) {
        (Some(_), name) if name == "latest" => "history".into(),
        (Some(_), name) => format!("history at {name}"),
        (None, name) => format!("backup {name}"),
    }
}

pub(super) fn as_json(RestoreEnd { name, moments, restored, took, .. }: &RestoreEnd) -> Value {
    json!({
        "name": name, "keys": restored.sum(|it| it.keys), "present": restored.sum(|it| it.present),
        "expired": restored.sum(|it| it.expired), "refused": restored.sum(|it| it.refused), "buckets": restored.buckets,
        "failed": restored.failed, "seconds": took.as_secs_f64(), "moments": moments.as_ref().map(times_of),
        "deleted": restored.sum(|it| it.deleted), "differing": restored.sum(|it| it.differing)
    })
}

pub(super) fn print(end: &RestoreEnd) -> std::io::Result<()> {
    let restored @ Restored { buckets, failed } = &end.restored;
    for (bucket, restored) in buckets {
        let end = if failed.contains_key(bucket) { ", then it failed" } else { "" };
        output::write_line(&format!("{bucket}: {}{end}", counted(restored.keys, "key", "keys")))?;
    }
    let keys = counted(restored.sum(|it| it.keys), "key", "keys");
    let mut line =
        format!("restored {keys} from {} in {:.1} s", origin(end), end.took.as_secs_f64());
    let present = restored.sum(|it| it.present);
    line.extend(
        (present > 0).then(|| format!("; {} there already", counted(present, "was", "were"))),
    );
    let expired = restored.sum(|it| it.expired);
    line.extend((expired > 0).then(|| format!("; {expired} expired since")));
    output::write_line(&line)
}

fn check(args: &RestoreOptions, end: &RestoreEnd) -> anyhow::Result<()> {
    let restored @ Restored { failed, .. } = &end.restored;
    let origin = origin(end);
    let refused = restored.sum(|it| it.refused);
    let names: Vec<&str> = failed.keys().map(Bucket::as_str).collect();
    let shares = match args.only {
        Some(_) => ". If a bucket was dropped, or you drop it now, run ALL shares again",
        None => "",
    };
    ensure!(
        failed.is_empty(),
        "the restore is incomplete: {} failed, as said above. Remove the cause, and restore the {origin} again{shares}",
        names.join(", ")
    );
    ensure!(refused == 0, "the cluster can't take {refused} of the keys; they are named above");
    check_doubt(restored.sum(|it| it.in_doubt))?;
    if let Some(share) = args.only {
        tell!(
            "starling: this was share {share}. The restore is complete once all shares have ended"
        );
    }
    if restored.sum(|it| it.keys + it.deleted + it.differing) == 0 {
        warn_of_no_keys(args, &origin, restored);
    }
    Ok(())
}

fn times_of(moments: &BTreeMap<Bucket, Mark>) -> BTreeMap<&Bucket, Value> {
    let times = |mark: &Mark| json!({"begun": rfc3339_with_ms(mark.begun_ms), "ended": rfc3339_with_ms(mark.ended_ms)});
    moments.iter().map(|(bucket, mark)| (bucket, times(mark))).collect()
}

fn warn_of_no_keys(args: &RestoreOptions, origin: &str, restored: &Restored) {
    let (present, expired) = (restored.sum(|it| it.present), restored.sum(|it| it.expired));
    // The other shares, the histories or an earlier run may have all buckets.
    let has_no_part = (args.only.is_some() || args.without_history || args.at.is_some())
        && restored.buckets.is_empty();
    if !has_no_part && (present == 0 || args.only_missing) {
        let why = match (present, expired, &args.part.prefix) {
            (1.., ..) => "All its keys have a value in the cluster",
            (0, 1.., _) => "All its keys have expired",
            (0, 0, Some(_)) => "It has no key with this prefix",
            (0, 0, None) => "It has no keys",
        };
        let advice = match args.at {
            Some(_) => "`starling backup history` shows when they had a value",
            None => {
                "it may have been made after their loss: `starling backup list` shows the other backups, and \
                     `starling backup show` what each holds"
            }
        };
        let share = args.only.map_or_else(String::new, |share| format!("share {share} of "));
        tell!(
            "starling: warning: NO KEY WAS RESTORED from {share}{origin}. {why}. If keys are missing, {advice}"
        );
    }
}
