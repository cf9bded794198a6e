//! Joins small files into packs, so that a command needs few requests to read a long history.
//!
//! The replaced files are deleted in the next round, so that a command that reads them can finish.

use std::ops::Range;

use futures_util::TryStreamExt;

use crate::history::file::{FileBuilder, FileHead, HistoryFile};
use crate::history::names::{FileName, TimeSpan};
use crate::history::reading::BadFile;
use crate::history::timeline::{ListedFile, Timeline};

/// Fewer files in a row stay as they are.
const LEAST_FILES: usize = 32;

/// An hour of a bucket that always changes. A pack is kept until its last moment is old, so it must not be much longer.
const MOST_FILES: usize = 720;

/// A larger file is worth its request.
const MOST_FILE_BYTES: u64 = 256 << 10;

/// Files that are being joined.
#[derive(Default)]
struct OpenPack {
    names: Vec<FileName>,
    builder: FileBuilder,
    head: FileHead,
    span: Option<TimeSpan>,
}

impl OpenPack {
    /// A pack has one set of properties, and no gap.
    fn takes(&self, name: &FileName, head: &FileHead) -> bool {
        self.names.len() < MOST_FILES
            && !self.builder.is_full()
            && head.properties == self.head.properties
            && head.default_n == self.head.default_n
            && self.span.zip(name.span()).is_none_or(|(own, next)| own.until_ms == next.from_ms)
    }

    fn add(&mut self, name: FileName, HistoryFile { head, changes }: HistoryFile) {
        let mut marks = std::mem::take(&mut self.head.marks);
        marks.extend(head.marks.iter().map(|(count, mark)| (self.builder.changes + count, *mark)));
        self.head = FileHead { marks, ..head };
        for change in &changes {
            self.builder.push(change);
        }
        if let Some(next) = name.span() {
            self.span.get_or_insert(next).until_ms = next.until_ms;
        }
        self.names.push(name);
    }
}

impl Timeline<'_> {
    /// Packs the small files from this index on, except the last one.
    pub(super) async fn pack_from(&self, mut start: usize) -> anyhow::Result<()> {
        let is_small = |file: &ListedFile| {
            let name = file.name;
            file.bytes <= MOST_FILE_BYTES
                && !name.is_pack()
                && !name.is_reset()
                && name.replaces().is_none()
        };
        let files = self.files.get(start..self.files.len().saturating_sub(1)).unwrap_or_default();
        for row in files.split(|file| !is_small(file)) {
            if row.len() >= LEAST_FILES {
                self.pack(start..start + row.len()).await?;
            }
            start += row.len() + 1;
        }
        Ok(())
    }

    async fn pack(&self, indexes: Range<usize>) -> anyhow::Result<()> {
        let mut files = self.read(indexes);
        let mut pack = OpenPack::default();
        while let Some((index, file)) = files.try_next().await? {
            let name = self.files[index].name;
            if !pack.takes(&name, &file.head) {
                self.store(std::mem::take(&mut pack)).await?;
            }
            pack.add(name, file);
        }
        self.store(pack).await
    }

    async fn store(&self, mut pack: OpenPack) -> anyhow::Result<()> {
        let [first, .., last] = &pack.names[..] else { return Ok(()) };
        let content = pack.builder.finish(&pack.head);
        let name = FileName::of_pack(first, last, pack.span, &self.history.folder(), &content);
        self.history.target.put(&self.history.path(&name), content).await
    }

    /// Deletes the files that sound packs replace. Of a damaged pack, it keeps those files, and deletes the pack.
    pub(super) async fn delete_packed(&self) -> anyhow::Result<()> {
        let pack_of = |file: &ListedFile| self.pack_of(&file.name);
        for replaced in self.listed.chunk_by(|one, other| pack_of(one) == pack_of(other)) {
            let Some(index) = pack_of(&replaced[0]) else { continue };
            let pack = self.files[index];
            let are_all = replaced.len() as u64 > pack.name.id.number - pack.name.first_number();
            match self.history.read(&pack.name).await {
                Ok(_) => self.history.remove(replaced).await?,
                Err(error) if error.is::<BadFile>() && are_all => {
                    self.history.remove(&[pack]).await?
                }
                Err(error) => return Err(error),
            };
        }
        Ok(())
    }
}
