//! Restores a time: finds each bucket's moment in its history, and reads its keys.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use futures_util::TryStreamExt;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::jobs::BucketJob;
use super::keys::{EntrySender, KeyFilter};
use super::newest::{LatestBackup, ends_before};
use super::outcome::{LeftOut, RestoreEnd, Restored, RestoredKeys};
use super::source::RestoreSource;
use super::{RestoreOptions, RestorePlan, Restoring};
use crate::history::History;
use crate::history::file::{KeyState, Mark};
use crate::history::moment::Moment;
use crate::history::names::FileName;
use crate::history::notes::HistoryEnd;
use crate::history::reading::Point;
use crate::history::timeline::Timeline;
use crate::history::times::{TimeArg, shown_time};

use crate::properties::is_same_kind;
use crate::target::BackupTarget;
use crate::workspace::{BucketProgress, RestoreStage, Workspace};
use starling_admin::buckets::last_drop;
use starling_admin::client::Client;
use starling_admin::errors::in_one_line;
use starling_admin::node_clock::NodeClock;
use starling_admin::note;
use starling_admin::pages::Pages;
use starling_admin::progress::Work;
use starling_admin::sites::before_bulk_writes;
use starling_admin::words::counted;
use starling_admin::words::span;
use starling_import::Cluster;
use starling_server::backup::ScratchMap;
use starling_types::{Bucket, Level};

/// A bucket at a moment. Its files are listed again when they are read, because all lists together may be large.
pub(super) struct PastBucket<'a> {
    history: History<'a>,
    pub moment: Moment,
    /// The file with its mark.
    file: FileName,
    /// The number of its files.
    pub files: u64,
    /// The defaults of its cluster, as far as the history has them.
    pub defaults: Value,
}

#[derive(Default)]
pub(super) struct PastEnd {
    /// `None` if nothing was to be written.
    pub end: Option<RestoreEnd>,
    pub left_out: LeftOut,
    /// The folder of a finished restore, if a recovery still needs it.
    pub workspace: Option<Workspace>,
}

pub(super) async fn restore(
    target: &BackupTarget,
    client: Client,
    options: &RestoreOptions,
    at: TimeArg,
    approve: impl AsyncFnOnce(RestorePlan<'_>) -> anyhow::Result<bool>,
) -> anyhow::Result<PastEnd> {
    let began = Instant::now();
    let Cluster { cluster_id, limits, clock } = Cluster::fetch(&client).await?;
    let at_ms = at.ms(clock.now_ms());
    let histories =
        target.choose_histories(options.cluster.as_deref(), options.part.bucket.as_ref()).await?;
    let backup = match at_ms {
        None => LatestBackup::of(target, &histories[0].cluster).await?,
        Some(_) => None,
    };
    let (buckets, left_out) = find(options, histories, at_ms, clock, backup.as_ref()).await?;
    if buckets.is_empty() {
        return Ok(PastEnd { left_out, ..PastEnd::default() });
    }
    let identify = |it: &PastBucket<'_>| {
        json!([it.history.folder(), it.moment.mark.state_id, cluster_id, options.new_name])
            .to_string()
    };
    let identities: BTreeMap<Bucket, String> =
        buckets.iter().map(|(name, it)| (name.clone(), identify(it))).collect();
    let moments = buckets.iter().map(|(name, it)| (name.clone(), it.moment.mark)).collect();
    let only_ms =
        buckets.values().next().filter(|_| buckets.len() == 1).map(|it| it.moment.mark.ended_ms);
    let name = at_ms.or(only_ms).map_or("latest".into(), shown_time);
    let restoring =
        Restoring { options, client, source: RestoreSource::History(buckets), limits, clock };
    let jobs = restoring.prepare().await?;
    let identity = json!([identities, options.prefix()]).to_string();
    let workspace = Workspace::open(options.part.work_dir.as_deref(), &identity)?;
    workspace.adopt_progress(&identities, options.prefix())?;
    let mut refused = BTreeMap::new();
    let jobs = match restoring.unfinished(jobs, &workspace, &mut refused).await {
        Ok(jobs) => jobs,
        Err(error) => return workspace.leave(target).and(Err(error)),
    };
    if !approve(RestorePlan { introduction: &format!("the moment {name}"), jobs: &jobs }).await? {
        return workspace.leave(target).map(|()| PastEnd::default());
    }
    options.begin(&workspace, &options.begun(&name, &cluster_id), &jobs)?;
    restoring.note_begun(&jobs, &workspace).await?;
    let mut restored = restoring.restore_all(&jobs, &workspace).await;
    restored.failed.extend(refused);
    restoring.tell_of_lacking(&jobs, &restored);
    let lacks_keys = restored.sum(RestoredKeys::lacking) > 0;
    let (cleaned, workspace) = if !restored.failed.is_empty() || lacks_keys {
        (workspace.leave(target), None)
    } else if options.is_recovery {
        (Ok(()), Some(workspace))
    } else {
        (workspace.remove(), None)
    };
    let is_done = |bucket: &&Bucket| {
        jobs.iter().all(|job| job.source != **bucket) && !restored.failed.contains_key(*bucket)
    };
    let restored_before = identities.keys().filter(is_done).cloned().collect();
    let has_next_step = at_ms.is_none() && options.part.bucket.is_none() && !options.is_recovery;
    let end = RestoreEnd {
        name,
        moments: Some(moments),
        took: began.elapsed(),
        lacks_replicas: Vec::new(),
        is_whole: left_out.is_empty() && !lacks_keys && restored.sum(|it| it.differing) == 0,
        next_step: has_next_step.then(|| LatestBackup::next_step(backup.as_ref(), target)),
        restored,
        restored_before,
        cleaned,
    };
    Ok(PastEnd { end: Some(end), left_out, workspace })
}

/// The reasons why a restore of all buckets leaves one out.
enum Omission {
    /// A backup with this name is newer.
    Outdated(String),
    Ended,
    /// Nobody knows whether the bucket existed.
    NotBegun,
}

impl Omission {
    fn of(
        timeline: &Timeline<'_>,
        at_ms: Option<u64>,
        backup: Option<&LatestBackup>,
    ) -> Option<Self> {
        // A history that begins with a merged copy has had earlier moments.
        let has_its_start = timeline.files.first().is_none_or(|file| file.name.is_reset());
        let begins_later =
            timeline.stretches().iter().all(|it| at_ms.is_some_and(|ms| ms < it.span.from_ms));
        match backup {
            Some(backup) if ends_before(timeline, backup.begun_ms) => {
                Some(Self::Outdated(backup.name.clone()))
            }
            _ if !timeline.missing.is_empty() => None,
            _ if timeline.is_off() && (at_ms.is_none() || at_ms > timeline.latest_ms()) => {
                Some(Self::Ended)
            }
            _ => (has_its_start && begins_later).then_some(Self::NotBegun),
        }
    }

    fn describe(&self, timeline: &Timeline<'_>) -> String {
        match (self, timeline.stretches().first()) {
            (Self::Outdated(name), _) if timeline.is_broken => format!(
                "its history breaks off before the backup {name}. Later moments need these missing files: {}",
                timeline.missing_paths().join(", ")
            ),
            (Self::Outdated(name), _) => format!("its history ends before the backup {name}"),
            (Self::Ended, _) => format!(
                "it had been dropped, or its changes were off. `starling backup restore` with `--bucket {} --at latest` restores the end of its history",
                timeline.history.bucket
            ),
            (Self::NotBegun, Some(first)) => format!(
                "the time is before the earliest moment, {}",
                shown_time(first.span.from_ms)
            ),
            (Self::NotBegun, None) => "its history has no complete copy".into(),
        }
    }
}

/// Finds the moment of each bucket, and checks its files. Also returns the buckets that the restore will lack.
async fn find<'a>(
    options: &RestoreOptions,
    histories: Vec<History<'a>>,
    at_ms: Option<u64>,
    clock: NodeClock,
    backup: Option<&LatestBackup>,
) -> anyhow::Result<(BTreeMap<Bucket, PastBucket<'a>>, LeftOut)> {
    let mut found = BTreeMap::new();
    let mut failures = Vec::new();
    let mut left_out = LeftOut::new();
    let _meter = histories[0].target.progress.meter(Work::Unknown("checking the history"));
    let target = histories[0].target;
    let cluster = histories[0].cluster.clone();
    let mut ends = target.history_ends(&cluster).await?;
    // The history of a running follower is only seconds behind a new backup.
    let needed_ms = at_ms.or(backup.map(|it| it.begun_ms.min(clock.now_ms())));
    for history in histories {
        let bucket = history.bucket.clone();
        let end = ends.get(&history.bucket).copied().unwrap_or_default();
        let timeline = history.timeline_to(end).await?.awaiting(needed_ms, clock).await?;
        // It has waited for a newer note, which the other buckets need too.
        if timeline.end != end {
            ends = target.history_ends(&cluster).await?;
        }
        match Omission::of(&timeline, at_ms, backup) {
            Some(why) if options.part.bucket.is_none() => {
                let cause = why.describe(&timeline);
                let state = if options.is_recovery {
                    "does not come from a history"
                } else {
                    "is left out"
                };
                note!(target, "{bucket} {state}, because {cause}");
                // A recovery takes an outdated bucket from the backup. One that the backup lacks was only temporary.
                let is_saved = backup.is_none_or(|it| it.buckets.contains(&bucket));
                if !options.is_recovery || (matches!(why, Omission::Ended) && is_saved) {
                    left_out.insert(bucket, format!("LEFT OUT, because {cause}"));
                } else if matches!(why, Omission::Outdated(_)) && timeline.is_broken {
                    left_out.insert(
                        bucket,
                        format!("LACKS all writes since the backup, because {cause}"),
                    );
                }
                continue;
            }
            Some(why @ Omission::Outdated(_)) => note!(
                target,
                "warning: a backup may have a newer {bucket}, because {}",
                why.describe(&timeline)
            ),
            _ => {}
        }
        let moment = match timeline.sound_moment(at_ms).await {
            Ok(moment) => moment,
            Err(error) if options.partial && options.part.bucket.is_none() => {
                note!(
                    target,
                    "{bucket} is left out, so restore it with `backup restore --bucket`, from another moment or a backup: {}",
                    in_one_line(&error)
                );
                left_out.insert(bucket, format!("LEFT OUT: {}", in_one_line(&error)));
                continue;
            }
            Err(error) => {
                failures.push(in_one_line(&error));
                continue;
            }
        };
        let age = span(clock.now_ms().saturating_sub(moment.mark.ended_ms) / 1_000);
        note!(target, "{bucket}: using the moment {}, {age} ago", moment.describe(at_ms));
        let earlier_runs = &timeline.files[..timeline.run_start(moment.point.file)];
        if let Some(span) = earlier_runs.iter().rev().find_map(|file| file.name.span())
            && options.only_missing
            && at_ms.is_none()
            && !options.is_recovery
        {
            let time = shown_time(span.until_ms);
            note!(
                target,
                "warning: {bucket} was copied again after {time}. If it was dropped then, use `--at {time}` instead"
            );
        }
        let file = timeline.files[moment.point.file].name;
        let defaults = json!({"n": moment.default_n});
        let files = (moment.point.file + 1 - timeline.run_start(moment.point.file)) as u64;
        found.insert(bucket, PastBucket { history, moment, file, files, defaults });
    }
    let advice = if found.is_empty() { "" } else { ". --partial restores the other buckets" };
    ensure!(failures.is_empty(), "nothing was restored: {}{advice}", failures.join("; "));
    if options.is_recovery {
        return Ok((found, left_out));
    }
    if found.is_empty() && backup.is_some() {
        target.progress.note(&LatestBackup::next_step(backup, target));
    }
    ensure!(!found.is_empty(), "nothing was restored, because all buckets are left out");
    Ok((found, left_out))
}

impl Restoring<'_> {
    /// Says how to get the keys that were left out.
    fn tell_of_lacking(&self, jobs: &[BucketJob], restored: &Restored) {
        let RestoreSource::History(buckets) = &self.source else { return };
        let how = if self.options.is_recovery {
            "run `starling backup restore` with"
        } else {
            "replace --at and any --bucket in the command with"
        };
        for BucketJob { source, destination, .. } in jobs {
            let Some(counts) = restored.buckets.get(destination) else { continue };
            let moment = shown_time(buckets[source].moment.mark.ended_ms);
            let cluster = buckets[source].history.short_cluster();
            if counts.differing > 0 {
                note!(
                    self.client,
                    "somebody else has written {} of {destination}, which may lack saved data. To compare them, \
                     restore a copy with `starling backup restore` and `--cluster {cluster} --bucket {source} --at {moment} --as NAME`",
                    counted(counts.differing, "key", "keys")
                );
            }
            let reasons = [
                (
                    counts.deleted,
                    "somebody has deleted, before or since this restore began. To restore all keys,",
                    " --with-deleted",
                ),
                (counts.refused, "the cluster can't take. Correct the causes above, and", ""),
            ];
            for (keys, why, flag) in reasons.into_iter().filter(|(keys, ..)| *keys > 0) {
                note!(
                    self.client,
                    "{destination} LACKS {} that {why} {how} \
                     `--bucket {source} --at {moment}{flag}`. To use the bucket as it is, only run \
                     `starling bucket set {destination} --changes true`",
                    counted(keys, "key", "keys")
                );
            }
        }
    }

    /// Notes all buckets as begun. A later run then keeps the changes of clients, also where this one has written nothing.
    async fn note_begun(&self, jobs: &[BucketJob], workspace: &Workspace) -> anyhow::Result<()> {
        for job in jobs.iter().filter(|job| !job.continues) {
            let last_drop = last_drop(&self.client, &job.destination).await?;
            workspace
                .advance(&job.source, &BucketProgress::Restore { stage: job.stage, last_drop })?;
        }
        Ok(())
    }

    /// Fails if the keys in a bucket have made it another kind of bucket than the saved one.
    async fn refuse_other_kind(
        &self,
        BucketJob { source, destination, .. }: &BucketJob,
    ) -> anyhow::Result<()> {
        let saved = self.source.properties(source);
        // The file of an earlier attempt would lack the keys that were written since.
        let file = format!("{destination}-{}.ndjson", self.clock.now_ms());
        ensure!(
            is_same_kind(
                &self.client.bucket_view(destination).await?,
                saved.own.unwrap_or(saved.defaults)
            ),
            "{destination} has keys, and differs from the saved bucket in exact, documents or \
             group_by. To restore it and keep its present values, \
             let each of these steps succeed before the next one: 1. Stop its clients. 2. Run `starling export {destination} {file}`. \
             3. Run `starling bucket drop {destination} --yes`. 4. Run this command again, without any --dry-run. \
             5. Run `starling import {destination} {file}`, whose values replace restored ones. If it refuses keys, import the file into an unused bucket, correct them \
             there, and export that one. 6. Start the clients"
        );
        Ok(())
    }

    /// Leaves out the buckets that an interrupted run of this restore has finished. Fails if a bucket has other keys.
    /// A recovery goes on without a bucket of another kind, and adds it to `refused`.
    async fn unfinished(
        &self,
        jobs: Vec<BucketJob>,
        workspace: &Workspace,
        refused: &mut BTreeMap<Bucket, String>,
    ) -> anyhow::Result<Vec<BucketJob>> {
        let mut left = Vec::new();
        let mut used = Vec::new();
        for mut job in jobs {
            let name = &job.destination;
            // Another site may have keys that are still on their way.
            before_bulk_writes(&self.client, name, true).await?;
            let keys = Pages::new(self.client.clone(), name, Some(Level::Quorum))
                .with("prefix", self.options.part.prefix.as_deref());
            let has_keys = keys.has_keys().await.with_context(|| {
                format!("can't check that {name} is empty, which always needs a quorum")
            })?;
            let stage = match workspace.progress(&job.source) {
                Some(BucketProgress::Restore { stage, last_drop: known }) => {
                    (last_drop(&self.client, name).await? <= known).then_some(stage)
                }
                _ => None,
            };
            job.continues = stage.is_some();
            let refills =
                self.options.part.bucket.is_some() || (self.options.with_deleted && !has_keys);
            match stage {
                Some(RestoreStage::Finished) if !refills => {
                    let since = if has_keys {
                        ""
                    } else if self.options.is_recovery {
                        ". It is empty now; `starling backup restore` with --bucket and `--at latest` restores it again"
                    } else {
                        ". It is empty now; --with-deleted restores it again"
                    };
                    note!(self.client, "an earlier run has restored {name}{since}");
                }
                Some(RestoreStage::Finished) | None if has_keys && self.options.only_missing => {
                    match self.refuse_other_kind(&job).await {
                        Ok(()) => left.push(job),
                        Err(why) if self.options.is_recovery => {
                            note!(self.client, "can't restore {name}: {}", in_one_line(&why));
                            refused.insert(name.clone(), in_one_line(&why));
                        }
                        Err(why) => return Err(why.context("nothing was restored")),
                    }
                }
                Some(RestoreStage::Finished) | None if has_keys => used.push(name.to_string()),
                Some(RestoreStage::LacksKeys) => {
                    // The bucket may be in use, with properties that were set since.
                    job.properties.keep_only_finish();
                    left.push(BucketJob {
                        restores_properties: false,
                        stage: RestoreStage::LacksKeys,
                        ..job
                    });
                }
                _ => left.push(job),
            }
        }
        ensure!(
            used.is_empty() || !self.options.is_recovery,
            "nothing was restored, because there are keys in {}. If an earlier `recover` has ended with exit code 0, all is back. \
             Otherwise stop the clients, and add --yes: these keys stay, and the others are restored",
            used.join(", ")
        );
        ensure!(
            used.is_empty(),
            "nothing was restored, because there are keys in {}, and a restore deletes none. To continue an interrupted \
             restore, name its bucket and the moment that it has printed, on the same machine. If the bucket was dropped, \
             add --only-missing: the keys that were written since then stay. Otherwise use --bucket and --as with an unused name, \
             or `starling backup undo` to go back in place",
            used.join(", ")
        );
        Ok(left)
    }
}

impl PastBucket<'_> {
    /// Sends the keys to the channel, and stops if the receiver is dropped.
    pub(super) async fn send(
        &self,
        options: &RestoreOptions,
        seen: ScratchMap,
        filter: &mut KeyFilter,
        mut sender: EntrySender,
    ) -> anyhow::Result<()> {
        let timeline = self
            .history
            .timeline_to(HistoryEnd { file: self.file.id, ..HistoryEnd::default() })
            .await?;
        let point = match timeline.files.iter().position(|file| file.name == self.file) {
            Some(file) => Point { file, ..self.moment.point },
            // The file may have been packed since.
            None => {
                let Mark { state_id, .. } = self.moment.mark;
                let time_ms = self
                    .file
                    .span()
                    .map_or(state_id, |span| span.until_ms.min(self.moment.mark.ended_ms));
                let found = timeline
                    .moment(Some(time_ms))
                    .await
                    .ok()
                    .filter(|it| it.mark.state_id == state_id);
                found.context("its moment is no longer in the history; `starling backup list` shows the earliest one")?.point
            }
        };
        let prefix = options.prefix();
        let mut state = timeline.state_at(point, prefix, seen);
        while let Some(changes) = state.try_next().await? {
            for change in changes {
                if let Some(found) =
                    KeyState::decode(&change.state)?.and_then(|state| filter.admit(state.entry))
                    && !sender.send(found).await
                {
                    return Ok(());
                }
            }
            filter.bar.advance(1);
        }
        Ok(())
    }
}
