//! Takes back the changes of a bucket between two moments.
//!
//! `window` finds the keys that have changed between two moments. `decision` compares each one with its
//! present state, and `writing` sends the conditional writes.

mod decision;
mod exact;
mod expiry;
mod report;
#[cfg(test)]
mod tests;
mod window;
mod writing;

use std::cell::Cell;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};
use rand::rngs::{StdRng, SysRng};
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

pub use self::decision::Difference;
use self::decision::UndoRules;
pub use self::report::{UndoCounts, UndoFinding, UndoReport};
use self::window::Window;
use self::writing::UndoWriter;
use crate::history::moment::Moment;
use crate::history::timeline::Timeline;
use crate::history::times::{TimeArg, shown_time};
use crate::properties::is_same_kind;
use crate::target::BackupTarget;
use crate::workspace::{BucketProgress, Workspace};
use starling_admin::client::Client;
use starling_admin::errors::{WrongUsage, in_one_line};
use starling_admin::note;
use starling_admin::progress::{Meter, Work};
use starling_admin::sites::before_bulk_writes;
use starling_admin::words::{counted, span};
use starling_import::Cluster;
use starling_types::Bucket;
use starling_types::shell;

/// The window and the manner of an undo. The flags of `starling backup undo` describe the fields.
#[derive(Clone, Debug)]
pub struct UndoOptions {
    pub bucket: Bucket,
    pub from: TimeArg,
    pub to: Option<TimeArg>,
    pub prefix: Option<OsString>,
    pub field: Vec<String>,
    pub partial: bool,
    pub with_deleted: bool,
    /// Otherwise it only plans.
    pub writes: bool,
    pub work_dir: Option<PathBuf>,
}

fn unfinished(error: anyhow::Error) -> anyhow::Error {
    anyhow!(
        "{}. The undo is unfinished: remove the cause or name another --node, and run the command again",
        in_one_line(&error)
    )
}

/// The two moments of an undo.
struct Moments<'a> {
    timeline: Timeline<'a>,
    from: Moment,
    to: Moment,
}

/// An undo whose keys are known.
struct Undoing<'a> {
    options: &'a UndoOptions,
    workspace: &'a Workspace,
    window: Window,
    writer: UndoWriter<'a>,
    bar: Arc<dyn Meter>,
}

pub struct UndoEnd {
    pub report: UndoReport,
    pub is_written: bool,
    /// The reason why it needs `--partial`.
    pub obstacle: Option<String>,
}

/// An undo that has ended, or was only planned.
pub struct Undone {
    /// The times of its two moments.
    pub times_ms: [u64; 2],
    pub end: UndoEnd,
    /// The outcome of the removal of its temporary files.
    pub cleaned: anyhow::Result<()>,
}

/// Takes back the changes of a bucket between two times.
pub async fn undo(
    target: &BackupTarget,
    client: &Client,
    options: &UndoOptions,
) -> anyhow::Result<Undone> {
    let cluster = Cluster::fetch(client).await?;
    let moments = options.moments(target, &cluster).await?;
    options.refuse_unfollowed(client, &moments).await?;
    let states = [&moments.from, &moments.to].map(|it| it.mark.state_id);
    let identity =
        json!(["undo", moments.timeline.history.folder(), states, options.prefix, options.field])
            .to_string();
    let workspace = Workspace::open(options.work_dir.as_deref(), &identity)?;
    let end = options.carry_out(client, &cluster, &moments, &workspace).await;
    let is_finished = end.as_ref().is_ok_and(|end| end.is_written);
    let cleaned = if is_finished || workspace.progress(&options.bucket).is_none() {
        workspace.remove()
    } else {
        Ok(())
    };
    Ok(Undone {
        times_ms: [&moments.from, &moments.to].map(|it| it.mark.ended_ms),
        end: end?,
        cleaned,
    })
}

impl UndoOptions {
    async fn moments<'a>(
        &self,
        target: &'a BackupTarget,
        cluster: &Cluster,
    ) -> anyhow::Result<Moments<'a>> {
        let now_ms = cluster.clock.now_ms();
        let history =
            target.choose_histories(Some(&cluster.cluster_id), Some(&self.bucket)).await?.remove(0);
        let from_ms = self.from.ms(now_ms);
        let to_ms = self.to.and_then(|to| to.ms(now_ms));
        // The mistake may have ended just now, so `latest` waits for the follower too.
        let timeline = history
            .timeline()
            .await?
            .awaiting(from_ms.max(to_ms.or(Some(now_ms))), cluster.clock)
            .await?;
        timeline.refuse_if_broken()?;
        let from = timeline.moment(from_ms).await.context("--from")?;
        let to = timeline.moment(to_ms).await.context("--to")?;
        let is_in_order =
            (from.point, from_ms.unwrap_or(u64::MAX)) < (to.point, to_ms.unwrap_or(u64::MAX));
        ensure!(is_in_order, WrongUsage("--from has to be before --to".into()));
        note!(
            target,
            "comparing {} at {} and at {}",
            self.bucket,
            from.describe(from_ms),
            to.describe(to_ms)
        );
        if to_ms.is_none() && to.mark.ended_ms < now_ms {
            let age = span((now_ms - to.mark.ended_ms) / 1_000);
            note!(
                target,
                "warning: the history ends {age} ago, so later changes stay. Does `starling backup follow` run?"
            );
        }
        if from_ms > Some(from.mark.ended_ms) && !from.is_quiet {
            note!(
                target,
                "the bucket has changed right after {}, perhaps before --from. Those changes are taken back too",
                from.describe(None)
            );
        }
        if to_ms > Some(to.mark.ended_ms) && !to.is_quiet {
            note!(
                target,
                "the bucket has changed right after {}, perhaps before --to. Those changes stay",
                to.describe(None)
            );
        }
        Ok(Moments { timeline, from, to })
    }

    /// Fails if the bucket was dropped since, or has its changes off. Keys in a dropped bucket would prevent its restore.
    async fn refuse_unfollowed(
        &self,
        client: &Client,
        moments: &Moments<'_>,
    ) -> anyhow::Result<()> {
        let bucket = &self.bucket;
        let target = &moments.timeline.history.target.name;
        let from = &moments.from;
        let present = client.bucket_view(bucket).await?;
        let restore = format!(
            "starling backup restore {} --bucket {bucket} --at {} --only-missing",
            shell::quote(target),
            shown_time(from.mark.ended_ms)
        );
        ensure!(
            is_same_kind(&present, &from.properties),
            "{bucket} was dropped, or has become another kind of bucket. `{restore}` brings it back"
        );
        let spans_reset = moments.timeline.run_start(moments.to.point.file) > from.point.file;
        if spans_reset && present.changes && present.last_drop.is_some() {
            note!(
                client,
                "warning: {bucket} may have been dropped between the two times. The undo deletes the keys that were created \
                 since then, and `{restore}` keeps them"
            );
        }
        let switch_on = format!("starling bucket set {bucket} --changes true");
        match present.changes {
            true => Ok(()),
            false if present.last_drop.is_none() => {
                bail!("an undo needs the changes of {bucket}: run `{switch_on}`")
            }
            false => bail!(
                "{bucket} was dropped: `{restore}` brings it back, and keeps the keys that were written since"
            ),
        }
    }

    async fn carry_out(
        &self,
        client: &Client,
        cluster: &Cluster,
        moments: &Moments<'_>,
        workspace: &Workspace,
    ) -> anyhow::Result<UndoEnd> {
        let bar = client.progress.meter(Work::Unknown("reading the history"));
        let prefix = self.prefix.as_deref().unwrap_or_default().as_bytes();
        let window = Window::read(
            &moments.timeline,
            &moments.from..&moments.to,
            prefix,
            workspace.scratch()?,
        )
        .await?;
        if self.writes {
            before_bulk_writes(client, &self.bucket, true).await?;
        }
        let limits = cluster.limits.of_bucket(client, &self.bucket).await?;
        let rules = UndoRules {
            bucket: &self.bucket,
            fields: &self.field,
            with_deleted: self.with_deleted,
            limits,
            clock: cluster.clock,
        };
        let writer = UndoWriter {
            client,
            rules,
            last_id: Cell::new(StdRng::try_from_rng(&mut SysRng)?.random()),
        };
        window.add_page(client, &self.bucket).await.map_err(unfinished)?;
        let undoing = Undoing { options: self, workspace, window, writer, bar };
        tokio::select! {
            end = undoing.run() => end,
            Err(error) = undoing.window.follow(client, &self.bucket) => Err(unfinished(error)),
        }
    }
}

impl Undoing<'_> {
    async fn run(&self) -> anyhow::Result<UndoEnd> {
        if self.writer.rules.limits.is_exact {
            return self.in_exact_bucket().await;
        }
        if self.options.writes {
            return self.write_each().await;
        }
        Ok(UndoEnd { report: self.plan_all(|_| ()).await?, is_written: false, obstacle: None })
    }

    fn new_report(&self) -> anyhow::Result<UndoReport> {
        Ok(UndoReport::new(self.workspace.temporary_file()?))
    }

    async fn catch_up(&self) -> anyhow::Result<()> {
        self.window.catch_up(self.writer.client, &self.options.bucket).await.map_err(unfinished)
    }

    /// Plans all keys, and writes none. `planned` gets the writes of each key.
    async fn plan_all(
        &self,
        mut planned: impl FnMut(&mut Vec<Value>),
    ) -> anyhow::Result<UndoReport> {
        let mut report = self.new_report()?;
        let mut chunks = self.window.chunks();
        loop {
            self.catch_up().await?;
            let Some(keys) = chunks.next().transpose()? else { break };
            let add = |_, mut plan: decision::KeyPlan| {
                planned(&mut plan.operations);
                report.add(plan)
            };
            self.writer.plan(Some(&self.window), &keys.iter().collect::<Vec<_>>(), add).await?;
            self.bar
                .describe(format!("{} to undo", counted(report.counts.writes(), "key", "keys")));
        }
        Ok(report)
    }

    async fn write_each(&self) -> anyhow::Result<UndoEnd> {
        let mut report = self.new_report()?;
        let mut done = Vec::new();
        // The writer catches up again before it revives a key.
        self.catch_up().await?;
        for keys in self.window.chunks() {
            let keys = keys?;
            let begun = keys.last().map(|last| last.key.as_bytes().to_vec()).unwrap_or_default();
            let reached =
                BucketProgress::UpTo { done: std::mem::replace(&mut done, begun.clone()), begun };
            if self.workspace.progress(&self.options.bucket).is_none_or(|before| before < reached) {
                self.workspace.advance(&self.options.bucket, &reached)?;
            }
            self.writer
                .write_each(&self.window, &keys, |plan| report.add(plan))
                .await
                .map_err(unfinished)?;
            self.bar.describe(format!("{} undone", counted(report.counts.writes(), "key", "keys")));
        }
        Ok(UndoEnd { report, is_written: true, obstacle: None })
    }
}
