//! Puts the files of a history in order, by their names alone.
//!
//! Each file names its predecessor. If two followers have continued the same file, both branches are true, and the longer
//! one counts. A *run* is a copy of all keys with the changes that follow it.

use std::ops::RangeInclusive;

use super::History;
use super::file::Mark;
use super::names::{FileId, FileKind, FileName, TimeSpan};
use super::notes::HistoryEnd;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedFile {
    pub name: FileName,
    pub bytes: u64,
}

pub struct Timeline<'a> {
    pub history: History<'a>,
    /// The files that can be used, in order: each run up to its first missing file.
    pub files: Vec<ListedFile>,
    /// All files, sorted by [`FileName::rank`].
    pub listed: Vec<ListedFile>,
    /// The numbers of missing files, the latest first. Of several in a row, only the last one is known.
    pub missing: Vec<u64>,
    /// The last run lacks a file.
    pub is_broken: bool,
    pub end: HistoryEnd,
}

/// A time without gaps, and the indexes of the first and the last file with its marks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stretch {
    pub span: TimeSpan,
    pub files: RangeInclusive<usize>,
}

impl<'a> History<'a> {
    pub async fn timeline(&self) -> anyhow::Result<Timeline<'a>> {
        let ends = self.target.history_ends(&self.cluster).await?;
        self.timeline_to(ends.get(&self.bucket).copied().unwrap_or_default()).await
    }

    /// Like [`Self::timeline`], for a caller that has read the followers' notes.
    pub async fn timeline_to(&self, end: HistoryEnd) -> anyhow::Result<Timeline<'a>> {
        let first = Timeline::of(self.clone(), self.list().await?, end);
        if first.missing.is_empty() {
            return Ok(first);
        }
        // A listing is no snapshot: it may show a new file without its predecessor. That one is in the next listing.
        let last = first.last_number();
        let mut listed = self.list().await?;
        listed.retain(|file| file.name.rank().0 <= last);
        Ok(Timeline::of(self.clone(), listed, end))
    }

    async fn list(&self) -> anyhow::Result<Vec<ListedFile>> {
        let folder = self.folder();
        let listed = self.target.list_as(&folder, |file| {
            let name = FileName::parse(file.location.as_ref().splitn(4, '/').nth(3)?)?;
            Some(ListedFile { name, bytes: file.size })
        });
        listed.await
    }
}

impl<'a> Timeline<'a> {
    fn of(history: History<'a>, mut listed: Vec<ListedFile>, end: HistoryEnd) -> Self {
        // Among branches of the same length, prefer the one that a follower is known to continue.
        listed.sort_by_key(|ListedFile { name, .. }| {
            (name.rank(), name.id.number, name.id == end.file, name.id, name.is_pack())
        });
        let mut timeline =
            Self { history, files: Vec::new(), listed, missing: Vec::new(), is_broken: false, end };
        let mut next = timeline.last_before(u64::MAX);
        let mut run = Vec::new();
        if (end.expects_files() || !timeline.listed.is_empty())
            && next.is_none_or(|last| last.name.id.number < end.file.number)
        {
            timeline.note_missing(timeline.last_number());
        }
        while let Some(file @ ListedFile { name, .. }) = next {
            run.push(file);
            let previous = name.predecessor();
            next = timeline.ending_with(previous);
            if name.is_reset() {
                timeline.files.append(&mut run);
            } else if let Some(parts) = timeline.whole_copy(previous) {
                timeline.files.extend(run.into_iter().chain(parts));
                break;
            } else if next.is_none() {
                timeline.note_missing(previous.number);
                run.clear();
            }
            next = next.or_else(|| timeline.last_before(name.first_number()));
        }
        timeline.files.reverse();
        timeline
    }

    fn note_missing(&mut self, number: u64) {
        self.missing.push(number);
        self.is_broken |= self.files.is_empty();
    }

    /// The listed files from this rank and number on.
    fn listed_from(&self, rank: (u64, bool), number: u64) -> impl Iterator<Item = ListedFile> {
        let start =
            self.listed.partition_point(|it| (it.name.rank(), it.name.id.number) < (rank, number));
        self.listed[start..].iter().copied().take_while(move |it| it.name.rank() == rank)
    }

    fn find(&self, rank: (u64, bool), id: FileId) -> Option<ListedFile> {
        self.listed_from(rank, id.number).find(|file| file.name.id == id)
    }

    /// The last file of changes with a lower number.
    fn last_before(&self, number: u64) -> Option<ListedFile> {
        let end = self.listed.partition_point(|file| file.name.rank().0 < number);
        self.ending_with(
            self.listed[..end].iter().rfind(|file| file.name.replaces().is_none())?.name.id,
        )
    }

    /// The file of changes with this id, or the largest pack that ends with it. A follower that has stalled may store a pack
    /// whose predecessor is gone, so such a pack comes last.
    fn ending_with(&self, id: FileId) -> Option<ListedFile> {
        let is_cut_off = |name: FileName| {
            let previous = name.predecessor();
            self.find((previous.number, false), previous).is_none()
                && self.whole_copy(previous).is_none()
        };
        let all = self.listed_from((id.number, false), id.number).filter(|file| file.name.id == id);
        all.min_by_key(|ListedFile { name, .. }| {
            (name.is_pack() && is_cut_off(*name), name.first_number())
        })
    }

    /// The index of the usable pack that replaces a listed file.
    pub fn pack_of(&self, name: &FileName) -> Option<usize> {
        let index = self.files.partition_point(|file| file.name.rank() < name.rank());
        let pack = self.files.get(index)?.name;
        (pack.is_pack()
            && pack != *name
            && name.replaces().is_none()
            && pack.first_number() <= name.first_number())
        .then_some(index)
    }

    /// The parts of a copy that replaces this file, the last one first. `None` unless all are there.
    fn whole_copy(&self, replaces: FileId) -> Option<Vec<ListedFile>> {
        let rank = (replaces.number, true);
        let kind = FileKind::Copy { replaces, is_last: true };
        self.listed_from(rank, 0).filter(|file| file.name.kind == kind).find_map(|last| {
            let parts =
                std::iter::successors(Some(last), |it| self.find(rank, it.name.predecessor()));
            Some(parts.collect::<Vec<_>>()).filter(|it| it.len() as u64 == last.name.id.number)
        })
    }

    /// Whether this file is in the target.
    pub fn has(&self, name: &FileName) -> bool {
        self.find(name.rank(), name.id).is_some()
    }

    /// The highest number that a file is known to have had.
    pub fn last_number(&self) -> u64 {
        self.listed.last().map_or(0, |file| file.name.rank().0).max(self.end.file.number)
    }

    /// The file that a follower can continue.
    pub fn tip(&self) -> Option<FileName> {
        self.files.last().map(|file| file.name).filter(|_| !self.is_broken)
    }

    /// See [`HistoryEnd::quiet`].
    pub fn quiet(&self) -> Option<Mark> {
        self.end.quiet.filter(|_| self.tip().is_some_and(|tip| tip.id == self.end.file))
    }

    /// See [`HistoryEnd::is_off`].
    pub fn is_off(&self) -> bool {
        self.end.is_off && self.end.file.number == self.last_number()
    }

    /// The index of the file with which a file's run begins.
    pub fn run_start(&self, file: usize) -> usize {
        self.files[..=file].iter().rposition(|file| file.name.is_reset()).unwrap_or_default()
    }

    /// The times that can be restored, in the order of the files.
    pub fn stretches(&self) -> Vec<Stretch> {
        let mut all: Vec<Stretch> = Vec::new();
        for (index, file) in self.files.iter().enumerate() {
            let Some(mut span) = file.name.span() else { continue };
            if let Some(last) = all.last_mut().filter(|last| last.span.until_ms == span.from_ms) {
                last.span.until_ms = span.until_ms;
                last.files = *last.files.start()..=index;
                continue;
            }
            // The span may begin at a mark that was deleted with its file.
            if index > 0 && self.files[index - 1].name.replaces().is_some() {
                span.from_ms = span.until_ms;
            }
            all.push(Stretch { span, files: index..=index });
        }
        if let Some((last, quiet)) = all.last_mut().zip(self.quiet()) {
            last.span.until_ms = quiet.ended_ms;
        }
        all
    }

    pub fn latest_ms(&self) -> Option<u64> {
        self.stretches().last().map(|last| last.span.until_ms)
    }

    /// Formats the paths of missing files for messages, as far as they are known.
    pub fn missing_paths(&self) -> Vec<String> {
        let folder = self.history.target.shown(&self.history.folder().into());
        self.missing.iter().map(|number| format!("{folder}/{number:010}-*")).collect()
    }
}
