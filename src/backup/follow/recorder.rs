//! Turns the pages of one bucket into files. It does no I/O.

use std::collections::VecDeque;

use bytes::Bytes;
use serde_json::Value;
use tokio::time::Instant;

use crate::history::file::{Change, FileBuilder, FileHead, GAP_MS, Mark};
use crate::history::names::{FileId, FileKind, FileName, TimeSpan};
use crate::history::timeline::Timeline;

pub(super) struct Recorder {
    folder: String,
    started: Instant,
    followed_before_ms: u64,
    /// The predecessor of the open file.
    previous: FileId,
    builder: FileBuilder,
    head: FileHead,
    is_reset: bool,
    /// The start of the open file's [`TimeSpan`].
    from_ms: u64,
    /// The open file has more than a *quiet* mark: one that only repeats the state of the mark before it.
    has_news: bool,
    /// The open file's last mark is quiet, so the next quiet mark can replace it.
    ends_quietly: bool,
    has_new_position: bool,
    /// The files to store, in their order.
    pub sealed: VecDeque<(FileName, Bytes)>,
}

impl Recorder {
    /// Continues a history. `head` is that of its tip; without one, the first page has to be a reset.
    pub(super) fn new(timeline: &Timeline<'_>, head: Option<FileHead>) -> Self {
        let followed = timeline.listed.iter().map(|file| file.name.followed_ms());
        let quiet = timeline.quiet().filter(|_| head.is_some());
        let mut recorder = Self {
            folder: timeline.history.folder(),
            started: Instant::now(),
            followed_before_ms: followed.fold(timeline.end.followed_ms, u64::max),
            previous: timeline
                .tip()
                .map_or(FileId { number: timeline.last_number(), checksum: 0 }, |tip| tip.id),
            builder: FileBuilder::default(),
            head: FileHead { marks: Vec::new(), ..head.unwrap_or_default() },
            is_reset: false,
            from_ms: 0,
            has_news: false,
            ends_quietly: false,
            has_new_position: false,
            sealed: VecDeque::new(),
        };
        quiet.into_iter().for_each(|mark| recorder.mark(mark));
        recorder
    }

    pub(super) const fn head(&self) -> &FileHead {
        &self.head
    }

    pub(super) fn followed_ms(&self) -> u64 {
        self.followed_before_ms + self.started.elapsed().as_millis() as u64
    }

    /// The size of all that is not stored yet.
    pub(super) fn bytes(&self) -> usize {
        self.builder.bytes() + self.sealed.iter().map(|(_, content)| content.len()).sum::<usize>()
    }

    /// The latest mark, if all files are stored and nothing has changed since.
    pub(super) fn quiet(&self) -> Option<Mark> {
        self.head
            .last_mark
            .filter(|_| self.ends_quietly && !self.has_news && self.sealed.is_empty())
    }

    /// Begins a copy of all keys. Its first page has to follow before the file is sealed.
    pub(super) fn reset(&mut self, properties: Value, default_n: u8) {
        if self.has_news || !self.head.marks.is_empty() {
            self.seal();
        }
        self.head = FileHead { properties, default_n, ..FileHead::default() };
        self.is_reset = true;
        self.has_news = true;
    }

    /// Sets the properties for later marks. `exact` changes only with a reset, so such properties are of another run.
    pub(super) fn set_properties(&mut self, properties: &Value) {
        if *properties != self.head.properties
            && properties["exact"] == self.head.properties["exact"]
        {
            self.seal_marks();
            self.head.properties = properties.clone();
            self.head.has_changed = true;
        }
    }

    /// Adds the changes of a page, and the position after them.
    pub(super) fn add(&mut self, changes: Vec<Change>, position: String) {
        for change in changes {
            self.builder.push(&change);
            self.head.has_changed = true;
            self.has_news = true;
        }
        self.has_new_position |= self.head.position.as_ref() != Some(&position);
        self.head.position = Some(position);
        if self.builder.is_full() {
            self.seal();
        }
    }

    /// Notes that the last page has caught up.
    pub(super) fn mark(&mut self, mut mark: Mark) {
        // The response was held up, so its state may be much older than its end.
        if mark.ended_ms > mark.begun_ms + GAP_MS {
            return;
        }
        let continued = self.head.last_mark.filter(|last| {
            last.ended_ms <= mark.ended_ms
                && (!self.head.has_changed || mark.ended_ms <= last.begun_ms + GAP_MS)
        });
        if continued.is_none() {
            // A file's name can't show a gap among its marks.
            self.seal_marks();
        }
        if self.head.marks.is_empty() {
            self.from_ms = continued.unwrap_or(mark).ended_ms;
        }
        let is_quiet = continued.is_some() && !self.head.has_changed;
        mark.state_id = continued.filter(|_| is_quiet).unwrap_or(mark).state_id;
        if is_quiet && self.ends_quietly {
            self.head.marks.pop();
        }
        self.head.marks.push((self.builder.changes, mark));
        self.head.last_mark = Some(mark);
        self.head.has_changed = false;
        self.ends_quietly = is_quiet;
        self.has_news = self.has_news || !is_quiet;
    }

    /// Ends the open file if it has news. With `saves_position`, a new position counts as news.
    pub(super) fn flush(&mut self, saves_position: bool) {
        if self.has_news || (saves_position && self.has_new_position) {
            self.seal();
        }
    }

    fn seal_marks(&mut self) {
        if !self.head.marks.is_empty() {
            self.seal();
        }
    }

    fn seal(&mut self) {
        let span = self
            .head
            .marks
            .last()
            .map(|(_, last)| TimeSpan { from_ms: self.from_ms, until_ms: last.ended_ms });
        let kind =
            FileKind::Changes { is_reset: self.is_reset, followed_ms: self.followed_ms(), span };
        let content = self.builder.finish(&self.head);
        let name = FileName::after(self.previous, kind, &self.folder, &content);
        self.sealed.push_back((name, content));
        self.previous = name.id;
        self.head.marks.clear();
        self.is_reset = false;
        self.has_news = false;
        self.ends_quietly = false;
        self.has_new_position = false;
    }
}
