//! `starling backup undo`.
//!
//! `window` finds the keys that have changed between two moments. `decision` compares each one with its
//! present state, and `writing` sends the conditional writes.

mod command;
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

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::Args;
use indicatif::ProgressBar;
use rand::rngs::{StdRng, SysRng};
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use self::decision::UndoRules;
use self::report::UndoReport;
use self::window::Window;
use self::writing::UndoWriter;
use super::history::ClusterChoice;
use super::history::moment::Moment;
use super::history::timeline::Timeline;
use super::history::times::{TimeArg, shown_time};
use super::list::rfc3339_with_ms;
use super::target::{BackupTarget, TargetArgs};
use super::workspace::{BucketProgress, Workspace};
use crate::client::{Client, NodeArgs};
use crate::exit::{Outcome, WrongUsage, in_one_line};
use crate::import::{Cluster, Yielding, counted};
use crate::output::{self, span, tell};
use crate::site;
use starling_types::Bucket;

/// The exit code if keys or fields were skipped.
const SKIPPED: u8 = 4;

#[derive(Args, Debug)]
pub(crate) struct UndoArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The bucket
    bucket: Bucket,
    /// A time before the mistake: RFC 3339, a local 13:05, 'yesterday 13:05' or '2026-12-29 13:05', or 90m for that long ago
    #[arg(long, value_name = "TIME")]
    from: TimeArg,
    /// A time after the mistake. Later writes stay [default: latest]
    #[arg(long, value_name = "TIME")]
    to: Option<TimeArg>,
    /// Only the keys that begin with this text
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<OsString>,
    /// Only this field of JSON objects, such as /title; can be repeated. No key is then created or deleted
    #[arg(long, value_name = "/PATH", value_parser = pointer)]
    field: Vec<String>,
    /// In an exact bucket, write what can be undone, even if that is only a part of an atomic batch
    #[arg(long)]
    partial: bool,
    /// Also put back a key if the history can't rule out that a client has deleted it after --to, such as a key that
    /// has expired since
    #[arg(long, conflicts_with = "field")]
    with_deleted: bool,
    /// Write the changes. Needs --from and --to with their dates
    #[arg(long)]
    yes: bool,
    /// Where temporary files are kept [default: ~/.cache]
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,
    /// Write the result as JSON, with the whole values of skipped keys
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

fn pointer(text: &str) -> Result<String, &'static str> {
    let is_valid =
        text.starts_with('/') && text.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
    is_valid.then(|| text.to_owned()).ok_or(
        "write a field as /title or /address/city, with ~1 for a slash in a name, and ~0 for ~",
    )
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
    args: &'a UndoArgs,
    workspace: &'a Workspace,
    window: Window,
    writer: UndoWriter<'a>,
    bar: ProgressBar,
}

struct UndoEnd {
    report: UndoReport,
    is_written: bool,
    /// The reason why it needs `--partial`.
    obstacle: Option<String>,
}

pub(super) async fn run(args: UndoArgs) -> anyhow::Result<Outcome> {
    let why = "--yes needs both --from and --to with their dates, because a repeat with other times would undo later writes. \
               Without --yes, the command prints the line to run";
    let are_absolute =
        matches!((args.from, args.to), (TimeArg::Absolute(_), Some(TimeArg::Absolute(_))));
    ensure!(!args.yes || are_absolute, WrongUsage(why.into()));
    let (target, client) = (args.target.open()?, args.node.client()?);
    let cluster = Cluster::fetch(&client).await?;
    let moments = args.moments(&target, &cluster).await?;
    args.refuse_unfollowed(&client, &moments).await?;
    let states = [&moments.from, &moments.to].map(|it| it.mark.state_id);
    let identity =
        json!(["undo", moments.timeline.history.folder(), states, args.prefix, args.field])
            .to_string();
    let workspace = Workspace::open(args.work_dir.as_deref(), &identity)?;
    let end = args.carry_out(&client, &cluster, &moments, &workspace).await;
    let is_finished = end.as_ref().is_ok_and(|end| end.is_written);
    let cleaned = if is_finished || workspace.progress(&args.bucket).is_none() {
        workspace.remove()
    } else {
        Ok(())
    };
    let outcome = args.conclude(&moments, end?)?;
    cleaned.map(|()| outcome)
}

impl UndoArgs {
    async fn moments<'a>(
        &self,
        target: &'a BackupTarget,
        cluster: &Cluster,
    ) -> anyhow::Result<Moments<'a>> {
        let (choice, now_ms) =
            (ClusterChoice { cluster: Some(cluster.cluster_id.clone()) }, cluster.clock.now_ms());
        let history = choice.choose(target, Some(&self.bucket)).await?.remove(0);
        let (from_ms, to_ms) = (self.from.ms(now_ms), self.to.and_then(|to| to.ms(now_ms)));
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
        tell!(
            "starling: comparing {} at {} and at {}",
            self.bucket,
            from.describe(from_ms),
            to.describe(to_ms)
        );
        if to_ms.is_none() && to.mark.ended_ms < now_ms {
            let age = span((now_ms - to.mark.ended_ms) / 1_000);
            tell!(
                "starling: warning: the history ends {age} ago, so later changes stay. Does `starling backup follow` run?"
            );
        }
        if from_ms > Some(from.mark.ended_ms) && !from.is_quiet {
            tell!(
                "starling: the bucket has changed right after {}, perhaps before --from. Those changes are taken back too",
                from.describe(None)
            );
        }
        if to_ms > Some(to.mark.ended_ms) && !to.is_quiet {
            tell!(
                "starling: the bucket has changed right after {}, perhaps before --to. Those changes stay",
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
        let (bucket, target, from) =
            (&self.bucket, &moments.timeline.history.target.name, &moments.from);
        let present: Value = client.get_patiently(&format!("/v1/buckets/{bucket}")).await?;
        let restore = format!(
            "starling backup restore {target} --bucket {bucket} --at {}",
            shown_time(from.mark.ended_ms)
        );
        ensure!(
            ["exact", "documents", "group_by"]
                .iter()
                .all(|name| present[name] == from.properties[name]),
            "{bucket} was dropped, or has become another kind of bucket. `{restore}` brings it back"
        );
        let switch_on = format!("starling bucket set {bucket} --changes true");
        match present["changes"] == true {
            true => Ok(()),
            false if present["last_drop"].is_null() => {
                bail!("an undo needs the changes of {bucket}: run `{switch_on}`")
            }
            false => bail!(
                "{bucket} was dropped: `{restore}` brings it back. If it has been used since, an undo needs `{switch_on}`"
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
        let bar = super::spinner("reading the history");
        let prefix = self.prefix.as_deref().unwrap_or_default().as_bytes();
        let window = Window::read(
            &moments.timeline,
            &moments.from..&moments.to,
            prefix,
            workspace.scratch()?,
        )
        .await?;
        if self.yes {
            site::wait::before_bulk_writes(client, &self.bucket, true).await?;
        }
        let (&Cluster { clock, keeps_dates, .. }, limits) =
            (cluster, cluster.limits.of_bucket(client, &self.bucket).await?);
        let rules = UndoRules {
            bucket: &self.bucket,
            fields: &self.field,
            with_deleted: self.with_deleted,
            limits,
            clock,
            keeps_dates,
        };
        let writer = UndoWriter {
            client,
            rules,
            yielding: Yielding::where_needed(&self.bucket, limits),
            last_id: Cell::new(StdRng::try_from_rng(&mut SysRng)?.random()),
        };
        window.add_page(client, &self.bucket).await.map_err(unfinished)?;
        let undoing = Undoing { args: self, workspace, window, writer, bar };
        tokio::select! {
            end = undoing.run() => end,
            Err(error) = undoing.window.follow(client, &self.bucket) => Err(unfinished(error)),
        }
    }

    fn conclude(
        &self,
        moments: &Moments<'_>,
        UndoEnd { report, is_written, obstacle }: UndoEnd,
    ) -> anyhow::Result<Outcome> {
        let (counts, times) =
            (report.counts, [&moments.from, &moments.to].map(|it| it.mark.ended_ms));
        let command =
            command::confirming(std::env::args_os(), &shown_time(times[0]), &shown_time(times[1]));
        let (command, [from, to]) = (
            (!self.yes && counts.writes() > 0 && obstacle.is_none()).then_some(command),
            times.map(rfc3339_with_ms),
        );
        report.print(json!({"bucket": self.bucket, "from": from, "to": to, "command": command, "obstacle": obstacle}), is_written)?;
        match obstacle {
            Some(why) if self.yes => {
                bail!("nothing was written: {why}. With --partial, the undo writes what it can")
            }
            Some(why) => tell!(
                "starling: this undo would write nothing: {why}. With --partial, it writes what it can"
            ),
            None => {}
        }
        if counts.writes() + counts.skipped + counts.present == 0 {
            tell!(
                "starling: warning: there is NOTHING TO UNDO. Check the times, --prefix and --field; \
                 `starling backup history` shows when a key has changed"
            );
        }
        if let Some(command) = command.filter(|_| !self.json) {
            output::write_line(&format!("nothing was written. To do it, run:\n  {command}"))?;
        }
        Ok(if is_written && counts.skipped > 0 { Outcome::Code(SKIPPED) } else { Outcome::Done })
    }
}

impl Undoing<'_> {
    async fn run(&self) -> anyhow::Result<UndoEnd> {
        if self.writer.rules.limits.is_exact {
            return self.in_exact_bucket().await;
        }
        if self.args.yes {
            return self.write_each().await;
        }
        Ok(UndoEnd { report: self.plan_all(|_| ()).await?, is_written: false, obstacle: None })
    }

    fn new_report(&self) -> anyhow::Result<UndoReport> {
        Ok(UndoReport::new(self.args.json, self.workspace.temporary_file()?))
    }

    async fn catch_up(&self) -> anyhow::Result<()> {
        self.window.catch_up(self.writer.client, &self.args.bucket).await.map_err(unfinished)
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
                .set_message(format!("{} to undo", counted(report.counts.writes(), "key", "keys")));
        }
        Ok(report)
    }

    async fn write_each(&self) -> anyhow::Result<UndoEnd> {
        let (mut report, mut done) = (self.new_report()?, Vec::new());
        // The writer catches up again before it revives a key.
        self.catch_up().await?;
        for keys in self.window.chunks() {
            let keys = keys?;
            let begun = keys.last().map(|last| last.key.as_bytes().to_vec()).unwrap_or_default();
            let reached =
                BucketProgress::UpTo { done: std::mem::replace(&mut done, begun.clone()), begun };
            if self.workspace.progress(&self.args.bucket).is_none_or(|before| before < reached) {
                self.workspace.advance(&self.args.bucket, &reached)?;
            }
            self.writer
                .write_each(&self.window, &keys, |plan| report.add(plan))
                .await
                .map_err(unfinished)?;
            self.bar
                .set_message(format!("{} undone", counted(report.counts.writes(), "key", "keys")));
        }
        Ok(UndoEnd { report, is_written: true, obstacle: None })
    }
}
