//! Deletes the part of a history that is older than `--keep`.
//!
//! The oldest copy and the changes that have left the window are merged into a new copy. That needs no node, and leaves
//! no gap. The replaced files are deleted in the next round, so that a command that reads them can finish.

use futures_util::TryStreamExt;

use crate::history::file::{FileBuilder, FileHead};
use crate::history::names::{FileId, FileKind, FileName};
use crate::history::reading::Point;
use crate::history::timeline::{ListedFile, Timeline};
use starling_server::backup::ScratchMap;

/// One round of upkeep.
pub(super) struct Keeping<'a> {
    pub timeline: &'a Timeline<'a>,
    /// The present, on the scale of [`FileName::followed_ms`].
    pub followed_ms: u64,
    pub keep_ms: u64,
}

impl Keeping<'_> {
    /// The index of the last file whose marks are all older than this. The moments since then need no earlier mark.
    fn last_older_than(&self, age_ms: u64) -> Option<usize> {
        let is_older = |name: FileName| {
            name.span().is_some() && name.followed_ms() + age_ms <= self.followed_ms
        };
        self.timeline.files.iter().rposition(|file| is_older(file.name))
    }

    /// Deletes the files that no moment of the window needs, once the copy that replaces them has proved sound.
    pub(super) async fn delete_unused(&self) -> anyhow::Result<()> {
        let Timeline { history, files, listed, .. } = self.timeline;
        let Some(oldest) = self.last_older_than(self.keep_ms) else { return Ok(()) };
        let first = files[self.timeline.run_start(oldest)].name.rank();
        if listed[0].name.rank() < first {
            self.timeline.check_up_to(Point::before(oldest)).await?;
        }
        // In this order, an interruption leaves a shorter run, and not one that lacks files.
        for file in listed.iter().rev().filter(|file| file.name.rank() < first) {
            history.target.remove(&history.path(&file.name)).await?;
        }
        Ok(())
    }

    /// Whether the window begins in the last run. Upkeep reads only the run in which it begins.
    pub(super) fn is_in_last_run(&self) -> bool {
        self.last_older_than(self.keep_ms)
            >= Some(self.timeline.run_start(self.timeline.files.len() - 1))
    }

    /// The index of the file before which a new copy is due.
    pub(super) fn due_copy(&self) -> Option<usize> {
        let Timeline { files, listed, .. } = self.timeline;
        let oldest = self.last_older_than(self.keep_ms)?;
        let start = self.timeline.run_start(oldest);
        let first_marked = (start..oldest).find(|index| files[*index].name.span().is_some())?;
        // Finish an interrupted copy, or the parts of many attempts could fill the target.
        let begun = listed.iter().rev().find_map(|file| file.name.replaces());
        if let Some(replaced) =
            (first_marked..oldest).find(|index| Some(files[*index].name.id) == begun)
        {
            return Some(replaced + 1);
        }
        let bytes = |files: &[ListedFile]| files.iter().map(|file| file.bytes).sum::<u64>();
        let pays =
            2 * bytes(&files[first_marked + 1..=oldest]) >= bytes(&files[start..=first_marked]);
        (pays || self.last_older_than(self.keep_ms * 3 / 2) > Some(first_marked)).then_some(oldest)
    }

    /// Stores the state before a file as a copy. Each attempt makes the same parts.
    pub(super) async fn copy_before(&self, file: usize, seen: ScratchMap) -> anyhow::Result<()> {
        let timeline = self.timeline;
        let history = &self.timeline.history;
        let replaces = timeline.files[file].name.predecessor();
        let mut previous = FileId::default();
        let mut store = async |part: &mut FileBuilder, is_last| {
            let content = part.finish(&FileHead::default());
            let name = FileName::after(
                previous,
                FileKind::Copy { replaces, is_last },
                &history.folder(),
                &content,
            );
            previous = name.id;
            if timeline.has(&name) {
                Ok(())
            } else {
                history.target.put(&history.path(&name), content).await
            }
        };
        let mut state = timeline.state_at(Point::before(file), &[], seen);
        let mut part = FileBuilder::default();
        while let Some(changes) = state.try_next().await? {
            for change in changes {
                part.push(&change);
                if part.is_full() {
                    store(&mut part, false).await?;
                }
            }
            // The buckets' requests share this task.
            tokio::task::yield_now().await;
        }
        store(&mut part, true).await
    }
}
