//! Collects the keys that have changed between two moments, in a map on the disk.

use std::ops::Range;

use futures_util::TryStreamExt;

use super::decision::object_in;
use super::fields::ChangedFields;
use crate::backup::history::file::{Change, KeyState};
use crate::backup::history::reading::Point;
use crate::backup::history::timeline::Timeline;
use starling_rocks::ScratchMap;
use starling_types::Key;

/// The first bytes of the map's keys: a key's state at `--from` and at `--to`, and the fields that have changed later.
const FROM: u8 = b'f';
const TO: u8 = b't';
const LATER: u8 = b'l';

/// The number and the size of the keys that are handled together.
const KEYS_AT_ONCE: usize = 500;
const BYTES_AT_ONCE: usize = 4 << 20;

/// A key that has changed in the window.
#[derive(Debug)]
pub struct WindowKey {
    pub key: Key,
    pub from: Option<KeyState>,
    pub to: Option<KeyState>,
    /// `None` if the history has no later write of it.
    pub later: Option<ChangedFields>,
}

pub struct Window {
    map: ScratchMap,
    /// The time of the next mark after the window, if keys have changed up to it.
    pub next_change_ms: Option<u64>,
}

fn tagged(tag: u8, key: &[u8]) -> Vec<u8> {
    [&[tag], key].concat()
}

impl Window {
    /// Reads the keys with `prefix`. It checks all files from the last copy on.
    pub async fn read(
        timeline: &Timeline<'_>,
        points: Range<Point>,
        prefix: &[u8],
        map: ScratchMap,
    ) -> anyhow::Result<Self> {
        let is_wanted = |change: &&Change| change.key.starts_with(prefix);
        let start = timeline.run_up_to(points.end).start;
        let mut files = timeline.backwards(start.max(points.start)..points.end);
        while let Some((_, changes)) = files.try_next().await? {
            for Change { key, state } in changes.iter().filter(is_wanted) {
                map.put_new(&tagged(TO, key), state)?;
            }
        }
        let (mut files, has_reset) =
            (timeline.backwards(timeline.run_up_to(points.start)), start > points.start);
        while let Some((_, changes)) = files.try_next().await? {
            for Change { key, state } in changes.iter().filter(is_wanted) {
                // A reset has no deletions: a key that its copy lacks is gone.
                if has_reset {
                    map.put_new(&tagged(TO, key), &[])?;
                }
                if map.get(&tagged(TO, key))?.is_some() {
                    map.put_new(&tagged(FROM, key), state)?;
                }
            }
        }
        let mut window = Self { map, next_change_ms: None };
        window.read_later(timeline, points.end, prefix).await?;
        Ok(window)
    }

    async fn read_later(
        &mut self,
        timeline: &Timeline<'_>,
        end: Point,
        prefix: &[u8],
    ) -> anyhow::Result<()> {
        let (mut files, mut has_changed) = (timeline.read(end.file..timeline.files.len()), false);
        while let Some((index, file)) = files.try_next().await? {
            let mut first_wanted = 0;
            for (at, change) in file.changes.iter().enumerate() {
                if (Point { file: index, changes: at }) >= end && change.key.starts_with(prefix) {
                    self.note_later(change)?;
                    if !std::mem::replace(&mut has_changed, true) {
                        first_wanted = at + 1;
                    }
                }
            }
            let next =
                file.head.marks.iter().find(|(count, _)| has_changed && *count >= first_wanted);
            self.next_change_ms = self.next_change_ms.or(next.map(|(_, mark)| mark.ended_ms));
        }
        Ok(())
    }

    fn note_later(&self, Change { key, state }: &Change) -> anyhow::Result<()> {
        let Some(to) = self.map.get(&tagged(TO, key))? else { return Ok(()) };
        let (to, later) = (KeyState::decode(&to)?, KeyState::decode(state)?);
        // A state may come twice.
        if to.as_ref().map(|it| &it.etag) != later.as_ref().map(|it| &it.etag) {
            let [to, later] = [to, later].map(|state| object_in(&state?.entry));
            let mut fields = self.later(key)?.unwrap_or_default();
            fields.add("", to.as_deref(), later.as_deref());
            self.map.put(&tagged(LATER, key), &serde_json::to_vec(&fields)?)?;
        }
        Ok(())
    }

    fn later(&self, key: &[u8]) -> anyhow::Result<Option<ChangedFields>> {
        Ok(self
            .map
            .get(&tagged(LATER, key))?
            .map(|stored| serde_json::from_slice(&stored))
            .transpose()?)
    }

    /// The keys in their order, a few at a time.
    pub fn chunks(&self) -> impl Iterator<Item = anyhow::Result<Vec<WindowKey>>> {
        let mut entries = self.map.entries(TO).fuse();
        let mut next = move || {
            let (mut keys, mut bytes) = (Vec::new(), 0);
            while keys.len() < KEYS_AT_ONCE && bytes < BYTES_AT_ONCE {
                let Some((key, to)) = entries.next().transpose()? else { break };
                let from = self.map.get(&tagged(FROM, &key))?.unwrap_or_default();
                if from != to {
                    bytes += from.len() + to.len();
                    let (from, to, later) =
                        (KeyState::decode(&from)?, KeyState::decode(&to)?, self.later(&key)?);
                    keys.push(WindowKey { key: Key::new(key)?, from, to, later });
                }
            }
            Ok(Some(keys).filter(|keys| !keys.is_empty()))
        };
        std::iter::from_fn(move || next().transpose())
    }
}
