//! `starling backup restore --at`: finds each bucket's moment in its history, and reads its keys.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;

use anyhow::{bail, ensure};
use futures_util::TryStreamExt;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::jobs::BucketJob;
use super::keys::{EntrySender, KeyFilter};
use super::outcome::{Origin, report};
use super::source::RestoreSource;
use super::{RestoreArgs, Restoring};
use crate::backup::history::History;
use crate::backup::history::file::{KeyState, Mark};
use crate::backup::history::moment::Moment;
use crate::backup::history::names::FileId;
use crate::backup::history::reading::Point;
use crate::backup::history::times::{TimeArg, shown_time};
use crate::backup::list::rfc3339_with_ms;
use crate::backup::target::BackupTarget;
use crate::backup::workspace::{BegunRestore, Workspace};
use crate::exit::{Outcome, in_one_line};
use crate::import::Cluster;
use crate::node_clock::NodeClock;
use crate::output::{span, tell};
use starling_rocks::ScratchMap;
use starling_types::Bucket;

/// A bucket at a moment. Its files are listed again when they are read, because all lists together may be large.
pub(super) struct PastBucket<'a> {
    history: History<'a>,
    pub moment: Moment,
    place: (FileId, usize),
    /// The number of its files.
    pub files: u64,
    /// The defaults of its cluster, as far as the history has them.
    pub defaults: Value,
}

pub(super) async fn run(args: &RestoreArgs, at: TimeArg) -> anyhow::Result<Outcome> {
    let (began, target, client) = (Instant::now(), args.target.open()?, args.node.client()?);
    let Cluster { cluster_id, limits, clock, keeps_dates } = Cluster::fetch(&client).await?;
    let at_ms = at.ms(clock.now_ms());
    let buckets = find(args, &target, at_ms, clock).await?;
    let places: Vec<_> = buckets.values().map(|it| it.place).collect();
    let identity = json!([places, cluster_id, args.new_name, args.part.prefix]).to_string();
    let times = |mark: Mark| json!({"begun": rfc3339_with_ms(mark.begun_ms), "ended": rfc3339_with_ms(mark.ended_ms)});
    let moments = buckets.iter().map(|(name, it)| (name.clone(), times(it.moment.mark))).collect();
    let only_ms =
        buckets.values().next().filter(|_| buckets.len() == 1).map(|it| it.moment.mark.ended_ms);
    let name = at_ms.or(only_ms).map_or("latest".into(), shown_time);
    let restoring = Restoring {
        args,
        client,
        source: RestoreSource::History(buckets),
        limits,
        clock,
        keeps_dates,
    };
    let jobs = restoring.prepare().await?;
    let workspace = Workspace::open(args.part.work_dir.as_deref(), &identity)?;
    if let Err(error) = restoring.refuse_used_buckets(&jobs, &workspace).await {
        return workspace.leave().and(Err(error));
    }
    let destination = args.new_name.clone().or_else(|| args.part.bucket.clone());
    workspace.begin(&BegunRestore { backup: name.clone(), cluster_id, destination })?;
    let restored = restoring.restore_all(&jobs, &workspace).await;
    let cleaned = if restored.failed.is_empty() { workspace.remove() } else { workspace.leave() };
    report(
        args,
        &Origin { name, moments: Some(moments) },
        &restored,
        began.elapsed().as_secs_f64(),
    )?;
    cleaned.map(|()| Outcome::Done)
}

/// Finds the moment of each bucket, and checks its files.
async fn find<'a>(
    args: &RestoreArgs,
    target: &'a BackupTarget,
    at_ms: Option<u64>,
    clock: NodeClock,
) -> anyhow::Result<BTreeMap<Bucket, PastBucket<'a>>> {
    let histories = args.choice.choose(target, args.part.bucket.as_ref()).await?;
    let (mut found, mut failures) = (BTreeMap::new(), Vec::new());
    let bar = crate::backup::spinner("checking the history");
    for history in histories {
        let (timeline, bucket) =
            (history.timeline_with(at_ms, clock).await?, history.bucket.clone());
        if args.part.bucket.is_none()
            && timeline.is_off()
            && (at_ms.is_none() || at_ms > timeline.latest_ms())
        {
            let advice = format!("`--bucket {bucket} --at latest` restores its last state");
            bar.suspend(|| tell!("starling: {bucket} is left out, because it had been dropped, or its changes were off. {advice}"));
            continue;
        }
        let moment = match timeline.moment(at_ms).await {
            Ok(moment) => moment,
            Err(error) => {
                failures.push(in_one_line(&error));
                continue;
            }
        };
        timeline.check_up_to(moment.point).await?;
        let age = span(clock.now_ms().saturating_sub(moment.mark.ended_ms) / 1_000);
        bar.suspend(|| {
            tell!("starling: {bucket}: using the moment {}, {age} ago", moment.describe(at_ms))
        });
        let (place, defaults) = (timeline.place_of(moment.point), json!({"n": moment.default_n}));
        let files = (moment.point.file + 1 - timeline.run_start(moment.point.file)) as u64;
        found.insert(bucket, PastBucket { history, moment, place, files, defaults });
    }
    let advice = if found.is_empty() { "" } else { ". --bucket restores one bucket" };
    ensure!(failures.is_empty(), "nothing was restored: {}{advice}", failures.join("; "));
    ensure!(!found.is_empty(), "nothing was restored, because all histories had ended by then");
    Ok(found)
}

impl Restoring<'_> {
    /// Fails if a destination has keys, unless an interrupted run of this restore has written to it.
    async fn refuse_used_buckets(
        &self,
        jobs: &[BucketJob],
        workspace: &Workspace,
    ) -> anyhow::Result<()> {
        for BucketJob { source, destination, .. } in jobs {
            ensure!(
                workspace.has_written_to(source)
                    || !self.holds_keys(destination, self.args.part.prefix.as_deref()).await?,
                "nothing was restored, because {destination} has keys or can't be listed, and a restore deletes none. Use \
                 `--bucket {source} --as NAME` with an unused name, or `starling backup undo` to go back in place. An \
                 interrupted restore continues with the same moment and options"
            );
        }
        Ok(())
    }
}

impl PastBucket<'_> {
    /// Sends the keys to the channel, and stops if the receiver is dropped.
    pub(super) async fn send(
        &self,
        args: &RestoreArgs,
        seen: ScratchMap,
        filter: &mut KeyFilter,
        sender: &EntrySender,
    ) -> anyhow::Result<()> {
        let (timeline, (id, changes)) = (self.history.timeline().await?, self.place);
        let Some(file) = timeline.files.iter().position(|file| file.name.id == id) else {
            bail!(
                "its moment is no longer in the history; `starling backup list` shows the earliest one"
            );
        };
        let prefix = args.part.prefix.as_deref().unwrap_or_default().as_bytes();
        let mut state = timeline.state_at(Point { file, changes }, prefix, seen);
        while let Some(changes) = state.try_next().await? {
            for change in changes {
                if let Some(found) =
                    KeyState::decode(&change.state)?.and_then(|state| filter.admit(state.entry))
                    && sender.send(Ok(found)).await.is_err()
                {
                    return Ok(());
                }
            }
            filter.bar.inc(1);
        }
        Ok(())
    }
}
