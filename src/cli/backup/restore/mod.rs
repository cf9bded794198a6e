//! `starling backup restore`.

mod consent;
mod keys;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::sync::Arc;

use anyhow::{bail, ensure};
use clap::Args;
use indicatif::ProgressBar;
use serde::Serialize;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use self::keys::BucketReading;
use super::contents::{BackupContents, BackupDocuments, PartArgs};
use super::coverage;
use super::list::introduce;
use super::properties::{self, ClusterBuckets, PropertyChange};
use super::target::TargetArgs;
use super::workspace::{BegunRestore, Workspace};
use crate::bucket_drop::finished_drops;
use crate::client::{Client, NodeArgs};
use crate::exit::{Outcome, Unanswered, in_one_line};
use crate::import::{self, Destination, Limits, Replacing, counted};
use crate::level;
use crate::output::{self, tell};
use crate::pages::Pages;
use starling_types::{Bucket, Level};

/// How many keys are read ahead.
const AHEAD: usize = 200;

/// How often a bucket is restored while drops keep ending.
const MOST_PASSES: usize = 5;

#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The backup, as `starling backup list` names it [default: the latest]
    backup: Option<String>,
    #[command(flatten)]
    part: PartArgs,
    /// Restore the bucket under this name
    #[arg(long = "as", value_name = "BUCKET", requires = "bucket")]
    new_name: Option<Bucket>,
    /// Restore only the keys that have no value now
    #[arg(long)]
    only_missing: bool,
    /// Leave the properties of buckets as they are. --only-missing and --prefix do that too
    #[arg(long)]
    keep_properties: bool,
    /// Replace present values without a question or a warning
    #[arg(long)]
    yes: bool,
    /// Write all keys again, even if a part was restored already
    #[arg(long)]
    fresh: bool,
    /// How many requests are sent at once, each with up to 100 keys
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
    /// Whether it puts back only some keys of its buckets.
    const fn is_selective(&self) -> bool {
        self.only_missing || self.part.prefix.is_some()
    }
}

/// A restore whose files are ready.
struct Restoring<'a> {
    args: &'a RestoreArgs,
    client: Client,
    contents: Arc<BackupContents>,
    limits: Limits,
}

/// The restore of one bucket, before it begins.
struct BucketJob {
    source: Bucket,
    destination: Bucket,
    /// The destination has keys among those that are restored, or may have.
    holds_keys: bool,
    replaces_values: bool,
    properties: PropertyChange,
    /// The keys would go into an empty bucket that lacks the backup's `exact` or `group_by`, and could no longer get it.
    would_block_properties: bool,
    /// How many drops had ended when the job was planned.
    finished_drops: u64,
}

impl BucketJob {
    const fn replaces(&self) -> bool {
        (self.holds_keys && self.replaces_values) || self.properties.replaces_own
    }
}

/// The keys of one bucket, counted by outcome.
#[derive(Clone, Copy, Debug, Default, Serialize)]
struct RestoredKeys {
    /// Written by this command.
    keys: u64,
    /// The cluster has them already, so they were left alone.
    present: u64,
    /// They have expired since the backup.
    expired: u64,
    /// The cluster's limits or the bucket don't allow them.
    refused: u64,
}

/// The outcome of a restore.
#[derive(Debug, Default)]
struct Restored {
    buckets: BTreeMap<Bucket, RestoredKeys>,
    /// The buckets that are not restored, or only in part, and why.
    failed: BTreeMap<Bucket, String>,
}

pub(super) async fn run(args: RestoreArgs) -> anyhow::Result<Outcome> {
    let (target, client) = (args.target.open()?, args.node.client()?);
    let backup = consent::choose(&target, args.backup.as_deref()).await?;
    let documents = BackupDocuments::read(&target, &backup, &args.part.without).await?;
    let (began, plan) = (Instant::now(), documents.plan.clone());
    plan.tell_dropping();
    for gap in coverage::gaps(&plan) {
        tell!("starling: acknowledged writes may be missing: {gap}");
    }
    let cluster = import::cluster_of(&client).await?;
    let identity =
        json!([plan.id.to_string(), cluster.cluster_id, args.part.bucket, args.new_name]);
    let mut workspace = Workspace::open(args.part.work_dir.as_deref(), &identity.to_string())?;
    let own = BegunRestore {
        backup: backup.name.clone(),
        cluster_id: cluster.cluster_id.clone(),
        destination: args.new_name.clone().or_else(|| args.part.bucket.clone()),
    };
    let prepared = async {
        if args.backup.is_none() && !args.fresh {
            consent::refuse_other_backup(&target, &workspace, &own).await?;
        }
        let contents = Arc::new(documents.open(&target, &workspace, &args.part).await?);
        let restoring =
            Restoring { args: &args, client, contents, limits: Limits::new(cluster.limits) };
        let jobs = restoring.prepare().await?;
        let asked = Instant::now();
        if !args.yes {
            let whose = if plan.cluster_id == cluster.cluster_id { "this" } else { "another" };
            let introduction = format!("{} ({whose} cluster)", introduce(&backup.name, &plan));
            consent::obtain(&introduction, &jobs).await?;
        }
        workspace.begin(&own)?;
        anyhow::Ok((restoring, jobs, asked.elapsed()))
    };
    let (restoring, jobs, waited) = match prepared.await {
        Ok(prepared) => prepared,
        Err(error) => return workspace.leave().and(Err(error)),
    };
    let restored = restoring.restore_all(&jobs, &mut workspace).await;
    let lacking = if args.part.without.is_empty() { Vec::new() } else { restoring.lacking() };
    drop(restoring);
    if restored.failed.is_empty() && !args.is_selective() {
        workspace.remove_replaced(&own);
    }
    if restored.failed.is_empty() { workspace.remove() } else { workspace.leave() }?;
    report(&args, &backup.name, &restored, began.elapsed().saturating_sub(waited).as_secs_f64())?;
    ensure!(
        lacking.is_empty(),
        "keys of {} may be missing, because --without leaves too few of their replicas",
        lacking.join(", ")
    );
    Ok(Outcome::Done)
}

impl Restoring<'_> {
    /// Finds out what the restore changes in each bucket.
    async fn prepare(&self) -> anyhow::Result<Vec<BucketJob>> {
        let (cluster, mut jobs) = (self.cluster_buckets().await?, Vec::new());
        for source in self.contents.buckets.keys() {
            jobs.push(self.job(&cluster, source).await?);
        }
        Ok(jobs)
    }

    async fn cluster_buckets(&self) -> anyhow::Result<ClusterBuckets> {
        ClusterBuckets::ask(&self.client, &self.contents.plan.unused_name()).await
    }

    async fn job(&self, cluster: &ClusterBuckets, source: &Bucket) -> anyhow::Result<BucketJob> {
        let RestoreArgs { part, new_name, only_missing, keep_properties, yes, .. } = self.args;
        let (plan, is_selective) = (&self.contents.plan, self.args.is_selective());
        let destination = new_name.as_ref().unwrap_or(source).clone();
        let whole = cluster.change_to(&destination, plan, source);
        let differs =
            is_selective && !keep_properties && whole.changes.keys().any(|name| name != "declared");
        let would_block_properties = differs
            && destination == *source
            && whole.needs_empty_bucket()
            && !self.holds_keys(&destination, None).await?;
        if differs && !would_block_properties {
            let changes = properties::describe(&whole.changes);
            tell!("starling: {destination} does not get these properties of the backup: {changes}");
        }
        // A destination with another name may have been set up for these keys.
        let is_set_up = destination != *source && !plan.buckets.contains_key(source);
        let keeps = is_selective || *keep_properties || is_set_up;
        Ok(BucketJob {
            source: source.clone(),
            holds_keys: !yes && self.holds_keys(&destination, part.prefix.as_deref()).await?,
            replaces_values: !only_missing,
            properties: if keeps { cluster.keep(&destination) } else { whole },
            would_block_properties,
            finished_drops: cluster.finished_drops,
            destination,
        })
    }

    async fn holds_keys(&self, bucket: &Bucket, prefix: Option<&OsStr>) -> anyhow::Result<bool> {
        Pages::new(self.client.clone(), bucket, None).with("prefix", prefix).may_have_keys().await
    }

    /// Restores one bucket after the other. One that fails does not stop the others.
    async fn restore_all(&self, jobs: &[BucketJob], workspace: &mut Workspace) -> Restored {
        if self.args.fresh {
            workspace.forget_progress();
        } else if workspace.has_progress() && !self.args.only_missing {
            tell!(
                "starling: continuing an earlier restore; its keys are read, and written again if they differ"
            );
        }
        let partitions = self.contents.buckets.values().map(|it| it.len() as u64).sum();
        let bar = super::bar(partitions, "{bar:24} {percent:>3} %  {msg}");
        let (mut all, mut is_away) = (Restored::default(), false);
        for job in jobs {
            let (bucket, mut counts) = (job.destination.clone(), RestoredKeys::default());
            if is_away {
                all.failed.insert(bucket, "it was not tried, because no node responds".into());
                continue;
            }
            if let Err(error) = self.outlast_drops(job, &mut counts, workspace, &bar).await {
                is_away = error.is::<Unanswered>();
                bar.suspend(|| tell!("starling: can't restore {bucket}: {}", in_one_line(&error)));
                all.failed.insert(bucket.clone(), in_one_line(&error));
            }
            workspace.keep();
            all.buckets.insert(bucket, counts);
        }
        all
    }

    /// Restores a bucket, and does so again if a drop has ended meanwhile: that may have been a drop of this bucket.
    async fn outlast_drops(
        &self,
        first: &BucketJob,
        counts: &mut RestoredKeys,
        workspace: &mut Workspace,
        bar: &ProgressBar,
    ) -> anyhow::Result<()> {
        let (mut again, mut is_written) = (None, false);
        for _ in 0..MOST_PASSES {
            let job = again.as_ref().unwrap_or(first);
            if finished_drops(&self.client).await? > job.finished_drops {
                again = Some(self.job(&self.cluster_buckets().await?, &job.source).await?);
            } else if is_written {
                return Ok(());
            }
            *counts = RestoredKeys::default();
            self.restore_bucket(again.as_ref().unwrap_or(first), counts, workspace, bar).await?;
            is_written = true;
        }
        bail!("buckets keep being dropped meanwhile, so its keys may be gone again")
    }

    async fn restore_bucket(
        &self,
        job: &BucketJob,
        counts: &mut RestoredKeys,
        workspace: &mut Workspace,
        bar: &ProgressBar,
    ) -> anyhow::Result<()> {
        let (client, BucketJob { source, destination, .. }) = (&self.client, job);
        ensure!(
            !job.would_block_properties,
            "it is empty, and lacks the backup's exact or group_by, which can't be set once it has keys. Restore it \
             without --only-missing and --prefix, or add --keep-properties"
        );
        job.properties.apply(client, destination).await?;
        if let Some(revision) = self.contents.merged.revisions().get(source) {
            properties::raise_revisions(client, destination, *revision).await?;
        }
        let reading = BucketReading {
            contents: Arc::clone(&self.contents),
            bucket: source.clone(),
            limits: self.limits.of_bucket(client, destination).await?,
            bar: bar.clone(),
        };
        let (sender, found) = mpsc::channel(AHEAD);
        let refused = spawn_blocking(move || reading.send(&sender));
        let writing = Destination {
            client: client.clone(),
            bucket: destination.clone(),
            level: Some(self.args.consistency),
            jobs: self.args.jobs,
            replacing: match self.args.only_missing {
                true => Replacing::Nothing,
                false => Replacing::Differing { among_first: workspace.progress_of(source) },
            },
        };
        let mut read = 0;
        let written = writing.write_all(found, 0, |batch| {
            read += batch.entries;
            counts.keys += batch.entries - batch.expired - batch.left_alone;
            (counts.expired, counts.present) =
                (counts.expired + batch.expired, counts.present + batch.left_alone);
            workspace.advance(source, read);
            bar.set_message(format!("{destination}: {}", counted(read, "key", "keys")));
        });
        let written = written.await;
        counts.refused = refused.await?;
        written.map_err(|stopped| stopped.error)
    }

    /// The buckets of which the nodes that are read have too few replicas.
    fn lacking(&self) -> Vec<String> {
        let (read, only) = (&self.contents.plan, self.args.part.bucket.as_ref());
        let is_lacking = |bucket: &Bucket| coverage::lacks(read, bucket);
        let named = self.contents.buckets.keys().filter(|bucket| is_lacking(bucket));
        let mut lacking: Vec<String> = named.map(Bucket::to_string).collect();
        // A bucket without properties may have had all its keys on those nodes.
        let has_defaults = only.is_none_or(|bucket| !read.buckets.contains_key(bucket));
        if lacking.is_empty() && has_defaults && is_lacking(&read.unused_name()) {
            lacking.push(only.map_or("buckets without properties".into(), Bucket::to_string));
        }
        lacking
    }
}

/// Prints the result. Fails unless everything is back.
fn report(args: &RestoreArgs, name: &str, restored: &Restored, seconds: f64) -> anyhow::Result<()> {
    let Restored { buckets, failed } = restored;
    let sum = |of: fn(&RestoredKeys) -> u64| buckets.values().map(of).sum::<u64>();
    let (keys, present) = (sum(|it| it.keys), sum(|it| it.present));
    let (expired, refused) = (sum(|it| it.expired), sum(|it| it.refused));
    if args.json {
        output::write_json(&json!({
            "name": name, "keys": keys, "present": present, "expired": expired, "refused": refused, "buckets": buckets,
            "failed": failed, "seconds": seconds
        }))?;
    } else {
        for (bucket, restored) in buckets {
            let end = if failed.contains_key(bucket) { ", then it failed" } else { "" };
            output::write_line(&format!(
                "{bucket}: {}{end}",
                counted(restored.keys, "key", "keys")
            ))?;
        }
        let mut line = format!(
            "restored {} from backup {name} in {seconds:.1} s",
            counted(keys, "key", "keys")
        );
        line.extend((present > 0).then(|| format!("; {present} were there already")));
        line.extend((expired > 0).then(|| format!("; {expired} expired since")));
        output::write_line(&line)?;
    }
    let names: Vec<&str> = failed.keys().map(Bucket::as_str).collect();
    ensure!(
        failed.is_empty(),
        "the restore is incomplete: {} failed, as said above. Remove the cause, and restore the backup {name} again",
        names.join(", ")
    );
    ensure!(refused == 0, "the cluster can't take {refused} of the keys; they are named above");
    if keys == 0 && (present == 0 || args.only_missing) {
        let why = match (present, expired, &args.part.prefix) {
            (1.., ..) => "All its keys have a value in the cluster",
            (0, 1.., _) => "All its keys have expired",
            (0, 0, Some(_)) => "It has no key with this prefix",
            (0, 0, None) => "It has no keys",
        };
        tell!(
            "starling: warning: NO KEY WAS RESTORED from backup {name}. {why}. If keys are missing, it may have been made \
             after their loss: `starling backup list` shows the other backups, and `starling backup show` what each holds"
        );
    }
    Ok(())
}
