//! Finds the mark for a time.

use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use futures_util::StreamExt;
use serde_json::Value;
use tokio::time::sleep;

use super::file::{GAP_MS, HistoryFile, Mark};
use super::notes::NOTE_EVERY;
use super::reading::{BadFile, Point};
use super::timeline::{Stretch, Timeline};
use super::times::shown_time;
use starling_admin::node_clock::NodeClock;

/// A follower that runs has stored a later moment within this time.
const STORED_WITHIN_MS: u64 = 2 * NOTE_EVERY.as_millis() as u64;

const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// A mark, its place, and the bucket's properties then.
#[derive(Clone, Debug)]
pub struct Moment {
    pub point: Point,
    pub mark: Mark,
    pub properties: Value,
    pub default_n: u8,
    /// No key has changed between this mark and the next one.
    pub is_quiet: bool,
}

impl Moment {
    /// Formats the moment that was found for a time.
    pub fn describe(&self, asked_ms: Option<u64>) -> String {
        let own = shown_time(self.mark.ended_ms);
        match asked_ms.filter(|ms| self.is_quiet && *ms > self.mark.ended_ms + 1_000) {
            Some(ms) => format!("{own} (unchanged until {})", shown_time(ms)),
            None => own,
        }
    }
}

impl Timeline<'_> {
    /// Lists the files again for a few seconds, if a follower may be about to store the time `at_ms`.
    pub async fn awaiting(mut self, at_ms: Option<u64>, clock: NodeClock) -> anyhow::Result<Self> {
        let now_ms = clock.now_ms();
        while let Some((at_ms, latest_ms)) =
            at_ms.zip(self.latest_ms()).filter(|(at, latest)| at > latest)
        {
            ensure!(
                at_ms <= now_ms + GAP_MS,
                "{} is in the future: it is {} now. A time without a date means today",
                shown_time(at_ms),
                shown_time(now_ms)
            );
            if clock.now_ms() > latest_ms + STORED_WITHIN_MS || self.is_off() {
                break;
            }
            sleep(LOOK_AGAIN).await;
            self = self.history.timeline().await?;
        }
        Ok(self)
    }

    /// The last mark that has ended by this time, or without a time the latest one.
    pub async fn moment(&self, at_ms: Option<u64>) -> anyhow::Result<Moment> {
        let stretches = self.stretches();
        let bucket = &self.history.bucket;
        let Some(last) = stretches.last() else {
            return Err(self.refusal(format!(
                "the history of {bucket} has no moment, because it has no complete copy of the keys"
            )));
        };
        let Some(at_ms) = at_ms else {
            self.refuse_if_broken()?;
            return self.moment_in(last, last.span.until_ms).await;
        };
        let mut found = Vec::new();
        for stretch in
            stretches.iter().filter(|it| (it.span.from_ms..=it.span.until_ms).contains(&at_ms))
        {
            found.push(self.moment_in(stretch, at_ms).await?);
        }
        let unknown = why_unknown(&stretches, at_ms);
        if found.is_empty() {
            let before =
                || format!("before the earliest moment, {}", shown_time(stretches[0].span.from_ms));
            let time = shown_time(at_ms);
            let why = unknown.unwrap_or_else(before);
            return Err(self.refusal(format!("the history of {bucket} lacks {time}: it is {why}")));
        }
        if found.len() == 1 && unknown.is_none() {
            return Ok(found.remove(0));
        }
        // A clock was wrong, so the history passes this time more than once.
        let within =
            |ms: u64| found.iter().filter(|it| at_ms - it.mark.ended_ms <= ms).collect::<Vec<_>>();
        if let ([.., moment], _) | (_, [moment]) = (&within(0)[..], &within(GAP_MS)[..]) {
            return Ok((*moment).clone());
        }
        let times: Vec<String> = found.iter().map(|it| shown_time(it.mark.ended_ms)).collect();
        bail!(
            "{} is ambiguous in the history of {bucket}, because a clock was set back. Name a moment exactly. In their true \
             order, the candidates are: {}",
            shown_time(at_ms),
            times.join(", ")
        )
    }

    /// Like [`Self::moment`], but also checks the files that its state needs.
    pub async fn sound_moment(&self, at_ms: Option<u64>) -> anyhow::Result<Moment> {
        let checked = async {
            let moment = self.moment(at_ms).await?;
            self.check_up_to(moment.point).await.map(|()| moment)
        };
        match checked.await {
            Err(error) if matches!(error.downcast_ref(), Some(BadFile::Damaged(_))) => {
                let mut files = self.fetch(0..self.files.len());
                let mut sound = None;
                while let Some(Ok((index, _))) = files.next().await {
                    sound = self.files[index].name.span().or(sound);
                }
                let Some(span) = sound else { return Err(error) };
                bail!("{error}. The history is sound up to {}", shown_time(span.until_ms))
            }
            outcome => outcome,
        }
    }

    /// Fails if the latest changes can't be read, because a file is missing.
    pub fn refuse_if_broken(&self) -> anyhow::Result<()> {
        let bucket = &self.history.bucket;
        let until = self.latest_ms().map_or("before its first moment".into(), |ms| {
            format!("at the moment that `--bucket {bucket} --at {}` restores", shown_time(ms))
        });
        ensure!(
            !self.is_broken,
            self.refusal(format!("the history of {bucket} breaks off {until}"))
        );
        Ok(())
    }

    fn refusal(&self, why: String) -> anyhow::Error {
        match &self.missing_paths()[..] {
            [] => anyhow!(why),
            paths => anyhow!(
                "{why}. These files are missing: {}. `starling backup verify` says how to go on",
                paths.join(", ")
            ),
        }
    }

    async fn moment_in(&self, stretch: &Stretch, at_ms: u64) -> anyhow::Result<Moment> {
        let marked = || {
            stretch.files.clone().filter_map(|index| Some((index, self.files[index].name.span()?)))
        };
        let ended = marked().rfind(|(_, span)| span.until_ms <= at_ms);
        // The next file may be damaged, so read it only if it can have a later mark.
        let next = marked().find(|(_, span)| span.until_ms > at_ms);
        let next = next.filter(|_| ended.is_none_or(|(_, span)| span.until_ms < at_ms));
        let mut following = None;
        for (file, _) in next.into_iter().chain(ended) {
            let HistoryFile { head, changes: all } =
                self.history.read(&self.files[file].name).await?;
            let (earlier, later) =
                head.marks.split_at(head.marks.partition_point(|(_, mark)| mark.ended_ms <= at_ms));
            following =
                later.first().map(|(changes, _)| Point { file, changes: *changes }).or(following);
            if let Some(&(changes, mark)) = earlier.last() {
                let is_quiet = following.is_none_or(|next| {
                    next == Point { file, changes }
                        || (changes == all.len() && next == Point::before(file + 1))
                });
                let quiet = self
                    .quiet()
                    .filter(|it| it.ended_ms == at_ms && at_ms == stretch.span.until_ms);
                let point = Point { file, changes };
                let mark = quiet.unwrap_or(mark);
                return Ok(Moment {
                    point,
                    mark,
                    properties: head.properties,
                    default_n: head.default_n,
                    is_quiet,
                });
            }
        }
        bail!("the files of the history lack a mark that their names promise")
    }
}

/// Describes the gap that a time is in. The time after the latest moment counts as one.
fn why_unknown(stretches: &[Stretch], at_ms: u64) -> Option<String> {
    let mut ended = stretches.iter().enumerate().rev().filter(|(_, it)| it.span.until_ms < at_ms);
    ended.find_map(|(index, stretch)| {
        let end = shown_time(stretch.span.until_ms);
        match stretches.get(index + 1).map(|next| next.span.from_ms) {
            None => Some(format!(
                "after the latest moment, {end}. The recorder has stopped or is behind, or the bucket was dropped"
            )),
            Some(next_ms) if next_ms <= at_ms => None,
            Some(next_ms) => {
                Some(format!("in a gap between the moments {end} and {}", shown_time(next_ms)))
            }
        }
    })
}
