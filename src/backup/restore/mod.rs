//! Restores a backup, or a moment of the history.

mod aside;
mod choice;
mod jobs;
mod keys;
mod newest;
mod outcome;
mod past;
mod recovery;
mod share;
mod source;

use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

use anyhow::{bail, ensure};
use serde_json::json;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use self::aside::Aside;
pub use self::jobs::BucketJob;
use self::keys::{EntrySender, KeyFilter};
pub use self::outcome::{RestoreEnd, Restored, RestoredKeys};
pub use self::recovery::{Recovery, recover};
pub use self::share::Share;
use self::source::RestoreSource;
use crate::contents::{BackupDocuments, BackupPart};
use crate::coverage;
use crate::history::times::TimeArg;
use crate::limits::SavedLimits;
use crate::naming::introduce;
use crate::planted::PlantedBug;
use crate::properties::{self, ClusterBuckets};
use crate::target::BackupTarget;
use crate::workspace::{BegunRestore, BucketProgress, RestoreStage, Workspace};
use starling_admin::buckets::last_drop;
use starling_admin::client::{Client, quoted_key};
use starling_admin::errors::{Refused, Unanswered, in_one_line};
use starling_admin::node_clock::NodeClock;
use starling_admin::note;
use starling_admin::progress::{Meter, Work};
use starling_admin::sites::before_bulk_writes;
use starling_admin::transition::settled_properties;
use starling_admin::words::counted;
use starling_api::codes::Code;
use starling_import::{BATCH_BYTES, Cluster, Destination, Limits, Replacing};
use starling_types::{Bucket, Level};

/// How many keys are read ahead.
const AHEAD: usize = 200;

/// How many keys of a bucket are named if they stay deleted, and if they have another value.
const NAMED_KEYS: u64 = 20;

/// The source and the manner of a restore. The flags of `starling backup restore` describe the fields.
#[derive(Clone, Debug)]
pub struct RestoreOptions {
    pub backup: Option<String>,
    pub at: Option<TimeArg>,
    pub partial: bool,
    pub with_deleted: bool,
    pub cluster: Option<String>,
    pub part: BackupPart,
    pub without_history: bool,
    pub new_name: Option<Bucket>,
    pub only_missing: bool,
    pub keep_properties: bool,
    pub accept_loss: bool,
    /// Finds out which buckets have keys, for the plan.
    pub looks_for_keys: bool,
    pub fresh: bool,
    pub only: Option<Share>,
    pub jobs: u16,
    pub consistency: Level,
    /// Set by [`recover`]. The values in a new cluster are newer than all saved ones, so they stay.
    pub is_recovery: bool,
}

/// The changes that a restore is about to make.
pub struct RestorePlan<'a> {
    /// Names the backup or the moment.
    pub introduction: &'a str,
    pub jobs: &'a [BucketJob],
}

impl Default for RestoreOptions {
    /// Restores all of the latest backup.
    fn default() -> Self {
        Self {
            backup: None,
            at: None,
            partial: false,
            with_deleted: false,
            cluster: None,
            part: BackupPart::default(),
            without_history: false,
            new_name: None,
            only_missing: false,
            keep_properties: false,
            accept_loss: false,
            looks_for_keys: true,
            fresh: false,
            only: None,
            jobs: 4,
            consistency: Level::Quorum,
            is_recovery: false,
        }
    }
}

impl RestoreOptions {
    const fn keeps_values(&self) -> bool {
        self.only_missing || self.at.is_some() || self.is_recovery
    }

    fn prefix(&self) -> &[u8] {
        self.part.prefix.as_deref().unwrap_or_default().as_bytes()
    }

    /// Describes this restore of a backup or a time for other restores.
    fn begun(&self, source: &str, cluster_id: &str) -> BegunRestore {
        BegunRestore {
            backup: source.into(),
            cluster_id: cluster_id.into(),
            destination: self.new_name.clone().or_else(|| self.part.bucket.clone()),
            moment_prefix: self.at.map(|_| self.prefix().into()),
        }
    }

    /// Notes that the restore begins to change the cluster.
    fn begin(
        &self,
        workspace: &Workspace,
        own: &BegunRestore,
        jobs: &[BucketJob],
    ) -> anyhow::Result<()> {
        // This comes first, so that of two restores that begin together, at least one sees the other.
        workspace.begin(own)?;
        let rivals = workspace.rivals(own);
        if let Some(job) = jobs.iter().find(|job| rivals.contains(&job.destination)) {
            bail!(
                "nothing was restored, because another moment is being restored into {}. Stop that restore, or use --as",
                job.destination
            );
        }
        let is_new =
            |job: &&BucketJob| self.at.is_none() || workspace.progress(&job.source).is_none();
        let new = jobs.iter().filter(is_new).map(|job| (&job.source, &job.destination));
        workspace.displace_others(&own.cluster_id, self.prefix(), &new.collect());
        Ok(())
    }

    /// Whether it puts back only some keys of its buckets.
    const fn is_selective(&self) -> bool {
        (self.only_missing && self.at.is_none()) || self.part.prefix.is_some()
    }
}

/// A restore whose files are ready.
struct Restoring<'a> {
    options: &'a RestoreOptions,
    client: Client,
    source: RestoreSource<'a>,
    limits: Limits,
    clock: NodeClock,
}

/// Restores a backup or a moment, if `approve` returns true for the plan. Returns `None` otherwise.
pub async fn restore(
    target: &BackupTarget,
    client: Client,
    options: &RestoreOptions,
    approve: impl AsyncFnOnce(RestorePlan<'_>) -> anyhow::Result<bool>,
) -> anyhow::Result<Option<RestoreEnd>> {
    if let Some(at) = options.at {
        return Ok(past::restore(target, client, options, at, approve).await?.end);
    }
    let backup = choice::choose(target, options.backup.as_deref()).await?;
    let documents = BackupDocuments::read(target, &backup, &options.part.without).await?;
    let began = Instant::now();
    let plan = documents.plan.clone();
    plan.warn_of_drops(&target.progress);
    for gap in coverage::gaps(&plan) {
        note!(target, "acknowledged writes may be missing: {gap}");
    }
    let Cluster { cluster_id, limits, clock } = Cluster::fetch(&client).await?;
    let identity = json!([plan.id.to_string(), cluster_id, options.part.bucket, options.new_name]);
    let identity =
        format!("{identity}{}", options.only.map_or_else(String::new, |it| it.to_string()));
    let workspace = Workspace::open(options.part.work_dir.as_deref(), &identity)?;
    let own = options.begun(&backup.name, &cluster_id);
    let prepared = async {
        if options.backup.is_none() && !options.fresh {
            choice::refuse_other_backup(target, &workspace, &own).await?;
        }
        let mut contents = documents.open(target, &workspace, &options.part, clock).await?;
        newest::mind_histories(options, target, &mut contents).await?;
        options.only.inspect(|share| share.select(&mut contents));
        let source = RestoreSource::Backup(Arc::new(contents));
        let restoring = Restoring { options, client, source, limits, clock };
        let jobs = restoring.prepare().await?;
        let asked = Instant::now();
        let whose = if plan.cluster_id == cluster_id { "this" } else { "another" };
        let introduction = format!("{} ({whose} cluster)", introduce(&backup.name, &plan));
        if !approve(RestorePlan { introduction: &introduction, jobs: &jobs }).await? {
            return Ok(None);
        }
        options.begin(&workspace, &own, &jobs)?;
        anyhow::Ok(Some((restoring, jobs, asked.elapsed())))
    };
    let (restoring, jobs, waited) = match prepared.await {
        Ok(None) => return workspace.leave(target).map(|()| None),
        Ok(Some(prepared)) => prepared,
        Err(error) => {
            if let Err(cleanup) = workspace.leave(target) {
                note!(target, "warning: {}", in_one_line(&cleanup));
            }
            return Err(error);
        }
    };
    let restored = restoring.restore_all(&jobs, &workspace).await;
    let lacking = if options.part.without.is_empty() { Vec::new() } else { restoring.lacking() };
    drop(restoring);
    let is_whole = !options.is_selective() && options.only.is_none() && !options.without_history;
    if restored.failed.is_empty() && is_whole {
        workspace.remove_replaced(&own);
    }
    let cleaned =
        if restored.failed.is_empty() { workspace.remove() } else { workspace.leave(target) };
    Ok(Some(RestoreEnd {
        name: backup.name,
        moments: None,
        is_whole: restored.sum(|it| it.differing) == 0,
        restored,
        restored_before: Vec::new(),
        took: began.elapsed().saturating_sub(waited),
        lacks_replicas: lacking,
        next_step: None,
        cleaned,
    }))
}

impl Restoring<'_> {
    /// Restores one bucket after the other. One that fails does not stop the others.
    async fn restore_all(&self, jobs: &[BucketJob], workspace: &Workspace) -> Restored {
        let continues = jobs.iter().any(|job| workspace.progress(&job.source).is_some());
        if continues
            && self.options.at.is_none()
            && !self.options.fresh
            && !self.options.only_missing
        {
            note!(
                self.client,
                "continuing an earlier restore; its keys are read, and written again if they differ"
            );
        }
        let steps = self.source.buckets().iter().map(|(_, steps)| steps).sum();
        let bar = self.client.progress.meter(Work::Steps(steps));
        let mut all = Restored::default();
        let mut is_away = false;
        for job in jobs {
            let bucket = job.destination.clone();
            let mut counts = RestoredKeys::default();
            if is_away {
                all.failed.insert(bucket, "it was not tried, because no node responds".into());
                continue;
            }
            if let Err(error) = self.restore_unless_dropped(job, &mut counts, workspace, &bar).await
            {
                is_away = error.is::<Unanswered>();
                note!(self.client, "can't restore {bucket}: {}", in_one_line(&error));
                all.failed.insert(bucket.clone(), in_one_line(&error));
            }
            all.buckets.insert(bucket, counts);
        }
        all
    }

    /// Restores a bucket, and fails if it is dropped meanwhile.
    async fn restore_unless_dropped(
        &self,
        planned: &BucketJob,
        counts: &mut RestoredKeys,
        workspace: &Workspace,
        bar: &Arc<dyn Meter>,
    ) -> anyhow::Result<()> {
        ensure!(
            self.options.at.is_none() || workspace.progress(&planned.source).is_some(),
            "another restore has begun to write it meanwhile, so this one leaves it alone"
        );
        let has_other_n = planned.restores_properties
            && Some(u64::from(settled_properties(&self.client, &planned.destination).await?.n))
                != planned.n;
        let mut drop_before = last_drop(&self.client, &planned.destination).await?;
        // Plan again if a transition or a drop has changed the bucket's properties since the first plan.
        let job = match has_other_n || drop_before > planned.finished_drops {
            true => &BucketJob {
                continues: planned.continues,
                ..self.job(&ClusterBuckets::ask(&self.client).await?, &planned.source).await?
            },
            false => planned,
        };
        let outcome = self.restore_bucket(job, &mut drop_before, counts, workspace, bar).await;
        let is_away = outcome.as_ref().is_err_and(|error| error.is::<Unanswered>());
        if !is_away && last_drop(&self.client, &job.destination).await? > drop_before {
            *counts = RestoredKeys::default();
            bail!(
                "it was dropped during the restore, and may hold some keys now. To complete it, restore again"
            );
        }
        outcome?;
        if counts.lacking() == 0 {
            job.properties.finish(&self.client, &job.destination).await?;
        }
        // A repeated recovery has to name the differing keys again.
        let is_whole = counts.lacking() == 0 && !(self.options.is_recovery && counts.differing > 0);
        let stage = if is_whole { RestoreStage::Finished } else { RestoreStage::LacksKeys };
        workspace.advance(&job.source, &BucketProgress::Restore { stage, last_drop: drop_before })
    }

    async fn restore_bucket(
        &self,
        job: &BucketJob,
        known_drop: &mut u64,
        counts: &mut RestoredKeys,
        workspace: &Workspace,
        bar: &Arc<dyn Meter>,
    ) -> anyhow::Result<()> {
        let client = &self.client;
        let BucketJob { source, destination, .. } = job;
        ensure!(
            !job.would_block_properties,
            "it is empty, and lacks the backup's exact, documents or group_by, which can't be set once it has keys. \
             Restore it without --only-missing and --prefix. --keep-properties would put its keys into another kind of bucket"
        );
        let is_conditional = self.options.only_missing || self.options.is_recovery;
        before_bulk_writes(client, destination, is_conditional).await?;
        let applied = job.properties.apply(client, destination, self.options.accept_loss).await;
        // Setting up a bucket without some nodes counts as a drop of it.
        if self.options.accept_loss && job.properties.needs_empty_bucket() {
            *known_drop = last_drop(client, destination).await?;
        }
        applied?;
        if let Some(revision) = self.source.revision(source) {
            properties::raise_revisions(client, destination, revision).await?;
        }
        let Some(indexes) = &job.properties.indexes else {
            return self.write_keys(job, counts, workspace, bar).await;
        };
        let has_keys = self.holds_keys(destination, None).await?;
        indexes.prepare(client, destination, has_keys).await?;
        if let Some(limits) = &job.properties.limits {
            limits.lift(client, destination).await?;
        }
        let write = async |counts: &mut RestoredKeys| match job
            .properties
            .limits
            .as_ref()
            .zip(self.options.only)
        {
            Some(shared) => self.write_share(job, shared, counts, workspace, bar).await,
            None => self.write_keys(job, counts, workspace, bar).await,
        };
        let mut written = write(counts).await;
        let is_unindexable =
            written.as_ref().is_err_and(|it| Refused::has_caused(it, Code::WrongType));
        if is_unindexable && !has_keys && indexes.postpone(client, destination).await? {
            *counts = RestoredKeys::default();
            written = write(counts).await;
        }
        // A failed restore must not leave the bucket without limits, if a node still responds.
        let is_away = written.as_ref().is_err_and(|error| error.is::<Unanswered>());
        let limited = match &job.properties.limits {
            Some(limits) if !is_away => limits.set(client, destination).await,
            _ => Ok(()),
        };
        written?;
        limited.and(indexes.declare(client, destination).await)
    }

    /// Writes the keys of a share, although each other share sets the bucket's limits when it ends.
    async fn write_share(
        &self,
        job: &BucketJob,
        (limits, share): (&SavedLimits, Share),
        counts: &mut RestoredKeys,
        workspace: &Workspace,
        bar: &Arc<dyn Meter>,
    ) -> anyhow::Result<()> {
        let client = &self.client;
        let bucket = &job.destination;
        let mut attempts = 1;
        loop {
            let writing = self.write_keys(job, counts, workspace, bar);
            match limits.kept_lifted(client, bucket, writing).await {
                Err(error)
                    if attempts < share.count()
                        && Refused::has_caused(&error, Code::QuotaExceeded) =>
                {
                    limits.remove(client, bucket).await?;
                    *counts = RestoredKeys::default();
                    attempts += 1;
                }
                written => return written,
            }
        }
    }

    async fn write_keys(
        &self,
        job: &BucketJob,
        counts: &mut RestoredKeys,
        workspace: &Workspace,
        bar: &Arc<dyn Meter>,
    ) -> anyhow::Result<()> {
        let client = &self.client;
        let BucketJob { source, destination, .. } = job;
        let limits = self.limits.of_bucket(client, destination).await?;
        let filter = KeyFilter {
            bucket: source.clone(),
            limits,
            bar: bar.clone(),
            progress: client.progress.clone(),
            admitted: 0,
            refused: 0,
        };
        let (entries, found) = mpsc::channel(AHEAD);
        let (allowing, allowed_bytes) =
            watch::channel(2 * usize::from(self.options.jobs) * BATCH_BYTES);
        let sender = EntrySender { entries, sent_bytes: 0, allowed_bytes };
        let writing = Destination {
            client: client.clone(),
            bucket: destination.clone(),
            level: Some(self.options.consistency),
            jobs: self.options.jobs,
            clock: self.clock,
            limits,
            replacing: self.replacing(destination, job.continues).await?,
            sets_aside: true,
        };
        let last_drop = last_drop(client, destination).await?;
        workspace.advance(source, &BucketProgress::Restore { stage: job.stage, last_drop })?;
        let mut read = 0;
        let so_far = &mut *counts;
        let mut aside = Aside::default();
        let refused_so_far = &mut aside;
        // The sender stops waiting when `allowing` is dropped with this closure.
        let written = writing.write_all(found, 0, move |mut batch| {
            allowing.send_modify(|bytes| *bytes += batch.memory_bytes);
            // `--only-missing` expects other values.
            batch.differing.retain(|_| self.options.at.is_some() || self.options.is_recovery);
            for (named, keys, why) in [
                (so_far.deleted, &batch.deleted, "stays deleted"),
                (so_far.differing, &batch.differing, "keeps what somebody else has written"),
            ] {
                for (_, key) in (named..NAMED_KEYS).zip(keys) {
                    note!(client, "key {} of {destination} {why}", quoted_key(key));
                }
            }
            read += batch.entries;
            so_far.add(&batch);
            for (key, operation) in batch.set_aside {
                refused_so_far.add(key, operation);
            }
            bar.describe(format!("{destination}: {}", counted(read, "key", "keys")));
        });
        let (refused, written) =
            tokio::join!(self.source.send(self.options, workspace, filter, sender), written);
        counts.refused += refused?;
        written.map_err(|stopped| stopped.error)?;
        let written_last = aside.write(client, destination).await?;
        counts.refused -= written_last;
        counts.keys += written_last;
        Ok(())
    }

    async fn replacing(&self, bucket: &Bucket, continues: bool) -> anyhow::Result<Replacing> {
        if PlantedBug::NewKeysReplaced.is_planted() {
            return Ok(Replacing::Everything);
        }
        // A moment is restored into an empty bucket, so a value that differs is a client's later write.
        if continues || (self.options.only_missing && self.options.at.is_some()) {
            return Ok(Replacing::Continuing {
                revives: self.options.with_deleted || self.options.only_missing,
            });
        }
        // A recovery has to name the keys that keep another value.
        if self.options.is_recovery && self.options.at.is_none() {
            return Ok(Replacing::Continuing { revives: true });
        }
        // The deletions that a first run meets may be those that have emptied the bucket.
        if self.options.keeps_values() {
            return Ok(Replacing::Nothing);
        }
        // A comparison needs a majority, and would only slow down the restore of an empty bucket.
        let compares = !self.options.fresh
            && matches!(self.options.consistency, Level::Quorum | Level::All)
            && self.holds_keys(bucket, self.options.part.prefix.as_deref()).await?;
        // A key that is equal here may have a wrong value at another site, which would replace it later.
        if compares && before_bulk_writes(&self.client, bucket, true).await.is_err() {
            note!(
                self.client,
                "all keys of {bucket} are written, because it may lack writes of another site"
            );
            return Ok(Replacing::Everything);
        }
        Ok(if compares { Replacing::Differing } else { Replacing::Everything })
    }

    /// The buckets that have too few replicas on the nodes being read.
    fn lacking(&self) -> Vec<String> {
        let RestoreSource::Backup(contents) = &self.source else { return Vec::new() };
        let read = &contents.plan;
        let only = self.options.part.bucket.as_ref();
        let is_lacking = |bucket: &Bucket| coverage::lacks(read, bucket);
        let named = contents.buckets.keys().filter(|bucket| is_lacking(bucket));
        let mut lacking: Vec<String> = named.map(Bucket::to_string).collect();
        // A bucket without properties is known only by its keys. If all of them were on the nodes in `--without`, it is
        // missing from `contents.buckets`. So also check the coverage for the default properties.
        let has_defaults = only.is_none_or(|bucket| !read.buckets.contains_key(bucket));
        if lacking.is_empty() && has_defaults && is_lacking(&read.unused_name()) {
            lacking.push(only.map_or("buckets without properties".into(), Bucket::to_string));
        }
        lacking
    }
}
