//! The histories of a target in `list` and `verify`.

use anyhow::bail;
use futures_util::StreamExt;
use indicatif::HumanBytes;
use serde_json::{Value, json};

use super::History;
use super::names::TimeSpan;
use super::reading::BadFile;
use super::timeline::Timeline;
use super::times::shown_time;
use crate::backup::list::{rfc3339_with_ms, seconds_since};
use crate::backup::target::BackupTarget;
use crate::output::span;
use crate::table::{Align, Table};
use starling_types::Ttl;

/// The facts about one history.
pub struct HistorySummary<'a> {
    pub history: History<'a>,
    spans: Vec<TimeSpan>,
    pub files: usize,
    pub bytes: u64,
    is_off: bool,
    pub missing: Vec<String>,
    pub damaged: Vec<String>,
}

/// Lists all histories. With `reads_files`, it also finds their damaged files.
pub async fn summaries(
    target: &BackupTarget,
    reads_files: bool,
) -> anyhow::Result<Vec<HistorySummary<'_>>> {
    let mut all = Vec::new();
    for of_cluster in target.histories().await?.chunk_by(|one, other| one.cluster == other.cluster)
    {
        let ends = target.history_ends(&of_cluster[0].cluster).await?;
        for history in of_cluster {
            let mut timeline =
                history.timeline_to(ends.get(&history.bucket).copied().unwrap_or_default()).await?;
            let mut damaged = Vec::new();
            if reads_files {
                damaged = damaged_files(&timeline).await?;
            }
            if damaged.iter().any(Option::is_none) {
                timeline = history.timeline().await?;
            }
            all.push(HistorySummary {
                history: history.clone(),
                spans: timeline.stretches().iter().map(|stretch| stretch.span).collect(),
                files: timeline.listed.len(),
                bytes: timeline.listed.iter().map(|file| file.bytes).sum(),
                is_off: timeline.is_off(),
                missing: timeline.missing_paths(),
                damaged: damaged.into_iter().flatten().collect(),
            });
        }
    }
    all.retain(|summary| summary.files > 0 || !summary.is_sound());
    Ok(all)
}

/// The paths of the damaged files, and a `None` for each file that was deleted since the listing.
async fn damaged_files(timeline: &Timeline<'_>) -> anyhow::Result<Vec<Option<String>>> {
    let bar =
        crate::backup::bytes_bar("verified", timeline.files.iter().map(|file| file.bytes).sum());
    let (mut files, mut damaged) = (timeline.fetch(0..timeline.files.len()), Vec::new());
    while let Some(file) = files.next().await {
        match file.map_err(anyhow::Error::downcast) {
            Ok((_, content)) => bar.inc(content.len() as u64),
            Err(Ok(BadFile::Damaged(path))) => damaged.push(Some(path)),
            Err(Ok(BadFile::Vanished(_))) => damaged.push(None),
            Err(Err(error)) => return Err(error),
        }
    }
    Ok(damaged)
}

impl HistorySummary<'_> {
    pub const fn is_sound(&self) -> bool {
        self.missing.is_empty() && self.damaged.is_empty()
    }

    const fn state(&self) -> &'static str {
        match () {
            () if !self.is_sound() => "broken",
            () if self.is_off => "ended",
            () if self.spans.is_empty() => "copying",
            () => "open",
        }
    }

    fn earliest_ms(&self) -> Option<u64> {
        self.spans.first().map(|span| span.from_ms)
    }

    fn latest_ms(&self) -> Option<u64> {
        self.spans.last().map(|span| span.until_ms)
    }

    fn gaps(&self) -> impl Iterator<Item = TimeSpan> {
        self.spans
            .windows(2)
            .map(|pair| TimeSpan { from_ms: pair[0].until_ms, until_ms: pair[1].from_ms })
    }

    /// The history as `--json` shows it.
    pub fn describe(&self) -> Value {
        let gap = |gap: TimeSpan| json!({"from": rfc3339_with_ms(gap.from_ms), "until": rfc3339_with_ms(gap.until_ms)});
        json!({
            "bucket": self.history.bucket, "cluster_id": self.history.cluster, "state": self.state(),
            "earliest": self.earliest_ms().map(rfc3339_with_ms), "latest": self.latest_ms().map(rfc3339_with_ms),
            "gaps": self.gaps().map(gap).collect::<Vec<_>>(), "missing": self.missing, "files": self.files, "bytes": self.bytes,
        })
    }
}

pub fn render(all: &[HistorySummary<'_>]) -> String {
    let columns = ["HISTORY", "STATE", "EARLIEST", "LATEST", "SIZE", "CLUSTER"];
    let mut table = Table::new(
        columns.map(|name| (name, if name == "SIZE" { Align::Right } else { Align::Left })),
    );
    let mut remarks = String::new();
    for summary in all {
        let (bucket, cluster) = (&summary.history.bucket, summary.history.short_cluster());
        let [earliest, latest] = [summary.earliest_ms(), summary.latest_ms()]
            .map(|ms| ms.map_or("-".into(), shown_time));
        for TimeSpan { from_ms, until_ms } in summary.gaps() {
            let what = if from_ms < until_ms { "a gap" } else { "the clock was set back" };
            remarks += &format!(
                "{bucket} of {cluster}: {what} from {} to {}\n",
                shown_time(from_ms),
                shown_time(until_ms)
            );
        }
        remarks.extend(summary.missing.iter().map(|path| format!("missing: {path}\n")));
        let size = HumanBytes(summary.bytes).to_string();
        table.push(
            [bucket.to_string(), summary.state().into(), earliest, latest, size, cluster]
                .map(Into::into),
        );
    }
    table.render() + &remarks
}

/// Fails if the latest moment of a bucket is older than `most`. The newest history of each name counts, so
/// that of a lost cluster can stay.
pub fn check_ages(all: &[HistorySummary<'_>], most: Ttl) -> anyhow::Result<()> {
    for summary in all.iter().filter(|summary| !summary.is_off) {
        let bucket = &summary.history.bucket;
        let namesakes = all.iter().filter(|other| other.history.bucket == *bucket);
        let age = match namesakes.filter_map(HistorySummary::latest_ms).max().map(seconds_since) {
            Some(Some(seconds)) if seconds.saturating_mul(1_000) <= most.ms() => continue,
            Some(Some(seconds)) => format!("ends {} ago", span(seconds)),
            Some(None) => "ends in the future, so a clock is wrong".into(),
            None => "has no complete copy".into(),
        };
        bail!(
            "the history of {bucket} {age}, and --max-age allows {most}. See whether `starling backup follow` runs, and what it logs"
        );
    }
    Ok(())
}
