//! Reads the changes of a history, with memory for only a few files.

use std::ops::Range;

use anyhow::Context as _;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};

use super::History;
use super::file::{Change, HistoryFile, has_value};
use super::names::FileName;
use super::timeline::{ListedFile, Timeline};
use crate::planted::PlantedBug;
use starling_server::backup::ScratchMap;

/// The number and the size of the files that are fetched at once. A larger file is fetched alone.
const FILES_AT_ONCE: u64 = 32;
const BYTES_AT_ONCE: u64 = 24 << 20;

/// A place in a [`Timeline`]: after some of the changes of the file with this index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    pub file: usize,
    pub changes: usize,
}

impl Point {
    pub const fn before(file: usize) -> Self {
        Self { file, changes: 0 }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum BadFile {
    #[error("{0} is damaged. Only earlier moments, and those after a new copy, can be restored")]
    Damaged(String),
    #[error("{0} is missing. A recorder may just have replaced it, so run the command again")]
    Vanished(String),
}

impl History<'_> {
    /// Fetches a file, and checks it.
    ///
    /// # Errors
    /// [`BadFile`], or a failure of the target.
    async fn fetch(&self, name: &FileName) -> anyhow::Result<Bytes> {
        match self.target.get(&self.path(name)).await? {
            Some(content) if name.matches(&self.folder(), &content) => Ok(content),
            Some(_) => Err(BadFile::Damaged(self.shown(name)).into()),
            None => Err(BadFile::Vanished(self.shown(name)).into()),
        }
    }

    fn decode(&self, name: &FileName, content: &[u8]) -> anyhow::Result<HistoryFile> {
        HistoryFile::decode(content).with_context(|| format!("can't read {}", self.shown(name)))
    }

    pub async fn read(&self, name: &FileName) -> anyhow::Result<HistoryFile> {
        self.decode(name, &self.fetch(name).await?)
    }
}

impl Timeline<'_> {
    /// Fetches and checks the files with these indexes, in this order.
    pub fn fetch(
        &self,
        indexes: impl Iterator<Item = usize>,
    ) -> impl Stream<Item = anyhow::Result<(usize, Bytes)>> + Unpin {
        let mut indexes = indexes.peekable();
        let files = &self.files;
        let weight = |file: &ListedFile| file.bytes.max(BYTES_AT_ONCE / FILES_AT_ONCE);
        let groups = std::iter::from_fn(move || {
            let mut group = vec![indexes.next()?];
            let mut bytes = weight(&files[group[0]]);
            while let Some(index) =
                indexes.next_if(|it| bytes + weight(&files[*it]) <= BYTES_AT_ONCE)
            {
                bytes += weight(&files[index]);
                group.push(index);
            }
            Some(group)
        });
        // Finish each group before the caller gets it. A request that is not polled meanwhile would time out.
        let fetch = move |index: usize| async move {
            Ok((index, self.history.fetch(&files[index].name).await?))
        };
        let groups = stream::iter(groups)
            .then(move |group| futures_util::future::join_all(group.into_iter().map(fetch)));
        Box::pin(groups.flat_map(stream::iter))
    }

    /// Like [`Self::fetch`], but decodes the files.
    pub fn read(
        &self,
        indexes: impl Iterator<Item = usize>,
    ) -> impl Stream<Item = anyhow::Result<(usize, HistoryFile)>> + Unpin {
        self.fetch(indexes).map(|fetched| {
            let (index, content) = fetched?;
            Ok((index, self.history.decode(&self.files[index].name, &content)?))
        })
    }

    /// Fails unless all files that the state at a point needs are sound.
    pub async fn check_up_to(&self, point: Point) -> anyhow::Result<()> {
        self.fetch(self.run_start(point.file)..=point.file).try_for_each(async |_| Ok(())).await
    }

    /// The changes that lead to the state at a point.
    pub fn run_up_to(&self, point: Point) -> Range<Point> {
        Point::before(self.run_start(point.file))..point
    }

    /// The changes between two points, the latest first. Each item has the index and the changes of one file.
    pub fn backwards(
        &self,
        Range { start, end }: Range<Point>,
    ) -> impl Stream<Item = anyhow::Result<(usize, Vec<Change>)>> + Unpin {
        self.read((start.file..=end.file).rev()).map_ok(
            move |(index, HistoryFile { mut changes, .. })| {
                if index == end.file {
                    changes.truncate(end.changes);
                }
                if index == start.file {
                    changes.drain(..start.changes);
                }
                changes.reverse();
                (index, changes)
            },
        )
    }

    /// The keys with `prefix` that have a value at a point, each once. Each item has those of one file. `seen` must be empty.
    pub fn state_at(
        &self,
        point: Point,
        prefix: &[u8],
        seen: ScratchMap,
    ) -> impl Stream<Item = anyhow::Result<Vec<Change>>> + Unpin {
        self.backwards(self.run_up_to(point)).map(move |file| {
            let (index, changes) = file?;
            let mut live = Vec::new();
            let is_copy = self.files[index].name.replaces().is_some();
            for change in changes.into_iter().filter(|change| change.key.starts_with(prefix)) {
                if !has_value(&change.state) && PlantedBug::DeletionsSkipped.is_planted() {
                    continue;
                }
                let is_latest = match is_copy {
                    true => !seen.contains(&change.key)?,
                    false => seen.put_new(&change.key, &[])?,
                };
                live.extend((is_latest && has_value(&change.state)).then_some(change));
            }
            Ok(live)
        })
    }
}
