//! `starling backup restore`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use indicatif::{HumanCount, ProgressBar};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::catalog::{completion_path, plan_path};
use super::documents::{BackupPlan, Completion, Document};
use super::list::rfc3339;
use super::target::{BackupTarget, TargetArgs};
use super::workspace::{RestoredUpTo, Workspace};
use super::{coverage, properties};
use crate::client::{Client, NodeArgs};
use crate::dump::Entry;
use crate::exit::{Outcome, WrongUsage, in_one_line};
use crate::import::{self, Destination, FoundEntry, Limits};
use crate::level;
use crate::output::{self, tell};
use starling_api::batch::KeyName;
use starling_api::buckets::Resolve;
use starling_api::checkpoints::Manifest;
use starling_server::backup::merged::{MergedCheckpoints, Version};
use starling_types::{Bucket, GroupId, Key, Level, NodeId, PartitionId};

/// How many keys are read ahead.
const AHEAD: usize = 200;

#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The backup, as `starling backup list` names it [default: the latest]
    backup: Option<String>,
    /// Restore only this bucket
    #[arg(long)]
    bucket: Option<Bucket>,
    /// Restore it under this name
    #[arg(long = "as", value_name = "BUCKET", requires = "bucket")]
    new_name: Option<Bucket>,
    /// Leave the properties of buckets as they are
    #[arg(long)]
    keep_properties: bool,
    /// Don't read the files of this node, for example because one is damaged
    #[arg(long, value_name = "NODE")]
    without: Vec<NodeId>,
    /// Where the progress and the files from S3 are kept meanwhile [default: ~/.cache]
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,
    /// Begin with the first key, even if a part was restored already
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

/// A restore whose files are ready.
struct Restoring<'a> {
    args: &'a RestoreArgs,
    client: Client,
    plan: BackupPlan,
    merged: Arc<MergedCheckpoints>,
    limits: Limits,
}

/// What became of the keys of one bucket.
#[derive(Clone, Copy, Debug, Default, serde::Serialize)]
struct RestoredKeys {
    /// Written by this command.
    keys: u64,
    /// They have expired since the backup.
    expired: u64,
    /// The cluster's limits or the bucket don't allow them.
    refused: u64,
}

pub(super) async fn run(args: RestoreArgs) -> anyhow::Result<Outcome> {
    let (began, target, client) = (Instant::now(), args.target.open()?, args.node.client()?);
    let (name, _) = target.choose(args.backup.as_deref()).await?;
    let (plan, manifests) = read_documents(&target, &name, &args.without).await?;
    for gap in coverage::gaps(&plan) {
        tell!("starling: acknowledged writes may be missing: {gap}");
    }
    let cluster = import::cluster_of(&client).await?;
    let RestoreArgs { bucket, new_name, without, .. } = &args;
    let identity = json!([plan.id.to_string(), cluster.cluster_id, bucket, new_name]).to_string();
    let selection = json!([cluster.limits, without]).to_string();
    let mut workspace = Workspace::open(args.work_dir.as_deref(), &identity, &selection)?;
    let folder = workspace.folder.display().to_string();
    let tell_of_folder = |_: &anyhow::Error| {
        tell!("starling: a restore that is started again continues with {folder}")
    };
    let folders = workspace.fetch(&target, &manifests).await.inspect_err(tell_of_folder)?;
    let (saved, only) = (plan.clone(), bucket.clone());
    let merged = spawn_blocking(move || open_checkpoints(&folders, &saved, only.as_ref()));
    let merged = Arc::new(merged.await??);
    if let Some(bucket) = bucket
        && !plan.buckets.contains_key(bucket)
        && merged.buckets().is_empty()
    {
        workspace.remove()?;
        bail!("the backup {name} has no bucket {bucket}");
    }
    let limits = Limits::new(cluster.limits);
    let restoring = Restoring { args: &args, client, plan, merged, limits };
    restoring.restore_properties().await?;
    let restored = restoring.restore_keys(&mut workspace).await.inspect_err(tell_of_folder)?;
    drop(restoring);
    workspace.remove()?;
    report(&args, &name, &restored, began.elapsed().as_secs_f64())
}

/// The plan and the manifests of a backup, without some nodes.
async fn read_documents(
    target: &BackupTarget,
    name: &str,
    without: &[NodeId],
) -> anyhow::Result<(BackupPlan, Vec<(NodeId, Manifest)>)> {
    let (mut plan, hashes) = match target.read::<Completion>(&completion_path(name)).await? {
        Document::Sound(completion) => (completion.plan, completion.manifests),
        Document::Missing => bail!("the backup {name} is unfinished, and can't be restored"),
        Document::Damaged => {
            let plan = target.read::<BackupPlan>(&plan_path(name)).await?.sound();
            let why =
                || format!("both plan.json and complete.json of the backup {name} are damaged");
            (plan.with_context(why)?, BTreeMap::new())
        }
    };
    if let Some(node) = without.iter().find(|node| !plan.nodes.contains_key(node)) {
        return Err(WrongUsage(format!("--without {node}: the backup has no such node")).into());
    }
    plan.nodes.retain(|node, _| !without.contains(node));
    ensure!(!plan.nodes.is_empty(), WrongUsage("--without leaves no node to restore from".into()));
    let mut manifests = Vec::new();
    for node in plan.nodes.keys() {
        let remedy =
            || format!("can't restore from {node} (--without {node} uses the other nodes)");
        let manifest = target.manifest(name, node).await.with_context(remedy)?;
        let is_own = hashes.get(node).is_none_or(|hash| *hash == manifest.hash);
        ensure!(is_own, "{}: its manifest belongs to another backup", remedy());
        manifests.push((node.clone(), manifest));
    }
    Ok((plan, manifests))
}

/// Opens the nodes' checkpoints, for all buckets or for one. Blocks.
fn open_checkpoints(
    folders: &[(NodeId, PathBuf)],
    plan: &BackupPlan,
    only: Option<&Bucket>,
) -> anyhow::Result<MergedCheckpoints> {
    let is_wanted = |bucket: &Bucket| only.is_none_or(|only| only == bucket);
    let exact = plan.exact_buckets();
    let n_of = |bucket: &Bucket| {
        let n = plan.properties(bucket)["n"].as_u64().and_then(|n| u8::try_from(n).ok());
        n.filter(|_| is_wanted(bucket) && !exact.contains_key(bucket))
    };
    let mut merged = MergedCheckpoints::open(folders, n_of)?;
    for (bucket, copies) in exact.iter().filter(|(bucket, _)| is_wanted(bucket)) {
        let group = GroupId::parse_hex(copies.id).context("the id of a group can't be read")?;
        // What former members have kept may be damaged. It is used only if the backup has nothing else.
        let is_used =
            |node: &&NodeId| copies.members.is_empty() || copies.members.contains_key(node);
        let nodes: Vec<NodeId> = plan.nodes.keys().filter(is_used).cloned().collect();
        merged.add_exact((*bucket).clone(), group, &nodes)?;
    }
    Ok(merged)
}

impl Restoring<'_> {
    fn destination_of<'a>(&'a self, bucket: &'a Bucket) -> &'a Bucket {
        self.args.new_name.as_ref().unwrap_or(bucket)
    }

    async fn restore_properties(&self) -> anyhow::Result<()> {
        let is_wanted = |bucket: &Bucket| self.args.bucket.as_ref().is_none_or(|it| it == bucket);
        for (bucket, saved) in self.plan.buckets.iter().filter(|_| !self.args.keep_properties) {
            if is_wanted(bucket) {
                properties::restore(&self.client, self.destination_of(bucket), saved).await?;
            }
        }
        for (bucket, revision) in self.merged.revisions() {
            properties::raise_revisions(&self.client, self.destination_of(bucket), *revision)
                .await?;
        }
        Ok(())
    }

    async fn restore_keys(
        &self,
        workspace: &mut Workspace,
    ) -> anyhow::Result<BTreeMap<Bucket, RestoredKeys>> {
        let mut buckets = self.merged.buckets();
        let before = workspace.progress().filter(|_| !self.args.fresh);
        if let Some(RestoredUpTo { bucket, keys }) = &before {
            tell!(
                "starling: continuing after {keys} keys of {bucket}; --fresh starts from the beginning"
            );
            buckets = buckets.split_off(bucket);
        }
        let partitions = buckets.values().map(BTreeSet::len).sum::<usize>();
        let bar = super::bar(partitions as u64, "{bar:24} {percent:>3} %  {msg}");
        let mut all = BTreeMap::new();
        for (bucket, partitions) in buckets {
            let done = before.as_ref().filter(|it| it.bucket == bucket).map_or(0, |it| it.keys);
            let from = RestoredUpTo { bucket: bucket.clone(), keys: done };
            let restored = self.restore_bucket(from, partitions, workspace, &bar).await;
            let restored = restored.with_context(|| format!("can't restore {bucket}"))?;
            all.insert(self.destination_of(&bucket).clone(), restored);
        }
        Ok(all)
    }

    async fn restore_bucket(
        &self,
        from: RestoredUpTo,
        partitions: BTreeSet<PartitionId>,
        workspace: &mut Workspace,
        bar: &ProgressBar,
    ) -> anyhow::Result<RestoredKeys> {
        let RestoredUpTo { bucket, keys: done } = from;
        let (sender, found) = mpsc::channel(AHEAD);
        let reading = BucketReading {
            merged: Arc::clone(&self.merged),
            bucket: bucket.clone(),
            policy: Resolve::deserialize(&self.plan.properties(&bucket)["resolve"])
                .unwrap_or_default(),
            at_ms: self.plan.begun_ms,
            limits: self.limits.of_bucket(&self.client, self.destination_of(&bucket)).await?,
            bar: bar.clone(),
        };
        let refused = spawn_blocking(move || reading.send(partitions, &sender));
        let destination = Destination {
            client: self.client.clone(),
            bucket: self.destination_of(&bucket).clone(),
            level: Some(self.args.consistency),
            jobs: self.args.jobs,
            keeps_newer: false,
        };
        let (mut progress, mut read, mut expired) = (RestoredUpTo { bucket, keys: done }, 0, 0);
        let written = destination.write_all(found, done, |batch| {
            (read, expired) = (read + batch.entries, expired + batch.expired);
            progress.keys = read.max(done);
            workspace.keep_now_and_then(&progress);
            bar.set_message(format!("{}: {} keys", progress.bucket, HumanCount(read)));
        });
        let written = written.await;
        workspace.keep(&progress);
        written.map_err(|stopped| stopped.error)?;
        Ok(RestoredKeys { keys: progress.keys - done - expired, expired, refused: refused.await? })
    }
}

/// Reads the keys of one bucket from the checkpoints.
struct BucketReading {
    merged: Arc<MergedCheckpoints>,
    bucket: Bucket,
    policy: Resolve,
    /// The time of the backup. With the present time, a command that continues would number the keys differently.
    at_ms: u64,
    limits: Limits,
    bar: ProgressBar,
}

impl BucketReading {
    /// Sends the keys until nobody takes them. Returns how many the cluster would refuse. Blocks.
    fn send(
        &self,
        partitions: BTreeSet<PartitionId>,
        sender: &mpsc::Sender<anyhow::Result<FoundEntry>>,
    ) -> u64 {
        let (mut count, mut refused) = (0, 0);
        for partition in partitions {
            for found in self.merged.keys((&self.bucket, partition), self.policy, self.at_ms) {
                let found = found.map(|(key, versions)| (entry_of(&key, &versions), key));
                if let Ok((entry, key)) = &found
                    && let Err(why) = self.limits.check(entry)
                {
                    let (bucket, why) = (&self.bucket, in_one_line(&why));
                    self.bar.suspend(|| tell!("starling: {bucket}/{key} is left out: {why}"));
                    refused += 1;
                    continue;
                }
                count += 1;
                let has_failed = found.is_err();
                let found = found.map(|(entry, _)| FoundEntry::of_backup(entry, count));
                if sender.blocking_send(found).is_err() || has_failed {
                    return refused;
                }
            }
            self.bar.inc(1);
        }
        refused
    }
}

/// A key as an export has it.
fn entry_of(key: &Key, versions: &[Version]) -> Entry {
    let version = |version: &Version| {
        let mut entry = Entry {
            modified: Some(rfc3339(version.stamp().wall_ms())),
            expires: version.expires_ms().map(rfc3339),
            ..Entry::default()
        };
        if let Some(value) = version.value() {
            entry.value = Some(STANDARD.encode(&value.body));
            entry.content_type = value.content_type.as_ref().map(|it| it.as_str().into());
            entry.content_encoding = value.content_encoding.as_ref().map(|it| it.as_str().into());
            let meta = value.meta.iter();
            entry.meta =
                meta.map(|(name, text)| (name.as_str().into(), text.as_str().into())).collect();
        }
        entry
    };
    let mut entry = match versions {
        [only] => version(only),
        _ => Entry { versions: versions.iter().map(version).collect(), ..Entry::default() },
    };
    match KeyName::of(key.as_bytes()) {
        KeyName::Text(text) => entry.key = Some(text.into()),
        KeyName::Base64(text) => entry.key64 = Some(text),
    }
    entry
}

fn report(
    args: &RestoreArgs,
    name: &str,
    buckets: &BTreeMap<Bucket, RestoredKeys>,
    seconds: f64,
) -> anyhow::Result<Outcome> {
    let sum = |of: fn(&RestoredKeys) -> u64| buckets.values().map(of).sum::<u64>();
    let (keys, expired, refused) = (sum(|it| it.keys), sum(|it| it.expired), sum(|it| it.refused));
    if args.json {
        let result = json!({
            "name": name, "keys": keys, "expired": expired, "refused": refused, "buckets": buckets, "seconds": seconds
        });
        output::write_json(&result)?;
    } else {
        for (bucket, restored) in buckets {
            output::write_line(&format!(
                "{bucket}: {}",
                import::counted(restored.keys, "key", "keys")
            ))?;
        }
        let expired = if expired > 0 { format!("; {expired} had expired") } else { String::new() };
        let keys = import::counted(keys, "key", "keys");
        output::write_line(&format!(
            "restored {keys} from backup {name} in {seconds:.1} s{expired}"
        ))?;
    }
    ensure!(refused == 0, "the cluster can't take {refused} of the keys; they are named above");
    Ok(Outcome::Done)
}
