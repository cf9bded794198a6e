//! Collects the keys that have changed between two moments, in a map on the disk.

use std::cell::Cell;
use std::ops::Range;

use anyhow::ensure;
use futures_util::TryStreamExt;

use super::decision::object_in;
use super::fields::ChangedFields;
use crate::backup::history::feed::{PageSize, page_in, page_request};
use crate::backup::history::file::{Change, KeyState, has_value};
use crate::backup::history::moment::Moment;
use crate::backup::history::timeline::Timeline;
use crate::client::{Client, problem};
use crate::output::tell;
use crate::pages::send_again;
use starling_rocks::ScratchMap;
use starling_types::{Bucket, Key};

/// The first bytes of the map's keys: a key's state at `--from` and at `--to`, and the fields that have changed later.
const FROM: u8 = b'f';
const TO: u8 = b't';
const LATER: u8 = b'l';

/// The number and the size of the keys that are handled together.
const KEYS_AT_ONCE: usize = 500;
const BYTES_AT_ONCE: usize = 4 << 20;

const DELETIONS_UNKNOWN: &str = "starling: warning: the bucket's changes were reset after --to. A deleted key comes back even if \
    somebody has deleted it once more since";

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
    /// The window has deleted a key.
    has_deletions: bool,
    /// All deletions of a key have the same context, as in exact and document buckets.
    are_deletions_alike: bool,
    /// The position up to which later changes were read.
    position: Cell<Option<String>>,
}

fn tagged(tag: u8, key: &[u8]) -> Vec<u8> {
    [&[tag], key].concat()
}

impl Window {
    /// Reads the keys with `prefix`. It checks all files from the last copy on.
    pub async fn read(
        timeline: &Timeline<'_>,
        moments: Range<&Moment>,
        prefix: &[u8],
        map: ScratchMap,
    ) -> anyhow::Result<Self> {
        let points = moments.start.point..moments.end.point;
        let are_deletions_alike =
            ["exact", "documents"].iter().any(|name| moments.end.properties[name] == true);
        let is_wanted = |change: &&Change| change.key.starts_with(prefix);
        let start = timeline.run_up_to(points.end).start;
        let (mut files, mut has_deletions) =
            (timeline.backwards(start.max(points.start)..points.end), start > points.start);
        while let Some((_, changes)) = files.try_next().await? {
            for Change { key, state } in changes.iter().filter(is_wanted) {
                has_deletions |= map.put_new(&tagged(TO, key), state)? && !has_value(state);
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
        let window = Self { map, has_deletions, are_deletions_alike, position: Cell::new(None) };
        let mut files = timeline.read(points.end.file..timeline.files.len());
        while let Some((index, file)) = files.try_next().await? {
            let earlier = if index == points.end.file { points.end.changes } else { 0 };
            file.changes[earlier..]
                .iter()
                .filter(is_wanted)
                .try_for_each(|change| window.note_later(change))?;
            window.position.set(file.head.position);
        }
        if has_deletions && timeline.run_start(timeline.files.len() - 1) > points.end.file {
            tell!("{DELETIONS_UNKNOWN}");
        }
        Ok(window)
    }

    /// Adds the changes after the end of the history. A read can't show that a deleted key was deleted once more.
    pub async fn catch_up(&self, client: &Client, bucket: &Bucket) -> anyhow::Result<()> {
        while let Some(position) = self.position.take().filter(|_| self.has_deletions) {
            let response =
                send_again(|| Ok(page_request(client, bucket, &position, PageSize::Full, 30)))
                    .await?;
            ensure!(response.status.is_success(), problem(&response));
            let page = page_in(response.body)?;
            if page.reset {
                tell!("{DELETIONS_UNKNOWN}");
                break;
            }
            page.changes.iter().try_for_each(|change| self.note_later(change))?;
            ensure!(
                page.caught_up || page.next != position,
                "too few replicas respond; see `starling cluster status`"
            );
            self.position.set(Some(page.next));
            if page.caught_up {
                break;
            }
        }
        Ok(())
    }

    fn note_later(&self, Change { key, state }: &Change) -> anyhow::Result<()> {
        // A state may come twice. If a deletion can't be told from its repeat, it counts as new.
        let may_be_new = self.are_deletions_alike && !has_value(state);
        let Some(to) = self.map.get(&tagged(TO, key))?.filter(|to| may_be_new || to != state)
        else {
            return Ok(());
        };
        let (to, later) = (KeyState::decode(&to)?, KeyState::decode(state)?);
        if to.as_ref().zip(later.as_ref()).is_none_or(|(to, later)| to.etag != later.etag) {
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
                if from != to && (has_value(&from) || has_value(&to)) {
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
