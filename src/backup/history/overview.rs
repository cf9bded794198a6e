//! Summarizes and checks the histories of a target.

use anyhow::bail;
use futures_util::StreamExt;

use super::History;
use super::names::TimeSpan;
use super::reading::BadFile;
use super::timeline::Timeline;

use crate::naming::seconds_since;
use crate::target::BackupTarget;
use starling_admin::progress::Work;
use starling_admin::words::span;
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
    let bar = timeline
        .history
        .target
        .progress
        .meter(Work::Bytes("verified", timeline.files.iter().map(|file| file.bytes).sum()));
    let mut files = timeline.fetch(0..timeline.files.len());
    let mut damaged = Vec::new();
    while let Some(file) = files.next().await {
        match file.map_err(anyhow::Error::downcast) {
            Ok((_, content)) => bar.advance(content.len() as u64),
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

    pub const fn state(&self) -> &'static str {
        match () {
            () if !self.is_sound() => "broken",
            () if self.is_off => "ended",
            () if self.spans.is_empty() => "copying",
            () => "open",
        }
    }

    pub fn earliest_ms(&self) -> Option<u64> {
        self.spans.first().map(|span| span.from_ms)
    }

    pub fn latest_ms(&self) -> Option<u64> {
        self.spans.last().map(|span| span.until_ms)
    }

    pub fn gaps(&self) -> impl Iterator<Item = TimeSpan> {
        self.spans
            .windows(2)
            .map(|pair| TimeSpan { from_ms: pair[0].until_ms, until_ms: pair[1].from_ms })
    }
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
