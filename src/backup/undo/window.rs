//! Collects the keys that have changed between two moments, in a map on the disk.

use std::borrow::Cow;
use std::cell::Cell;
use std::convert::Infallible;
use std::ops::Range;
use std::time::Duration;

use anyhow::ensure;
use chrono::DateTime;
use futures_util::TryStreamExt;
use http::StatusCode;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::decision::object_in;
use super::expiry::SiblingExpiry;
use crate::fields::ChangedFields;
use crate::history::feed::{PageBounds, PageSize, page_in, page_request};
use crate::history::file::{Change, HistoryFile, KeyState, has_value};
use crate::history::moment::Moment;
use crate::history::timeline::Timeline;
use starling_admin::client::{Client, problem};
use starling_server::backup::ScratchMap;
use starling_types::{Bucket, Key};

/// The first bytes of the map's keys: a key's state at `--from` and at `--to`, and the fields that have changed later.
const FROM: u8 = b'f';
const TO: u8 = b't';
const LATER: u8 = b'l';

/// Begins the map's key for a later deletion that may be no client's: an expiry, or a repeated change.
const DOUBTFUL: u8 = b'd';

/// The number and the size of the keys that are handled together.
const KEYS_AT_ONCE: usize = 500;
const BYTES_AT_ONCE: usize = 4 << 20;

/// The changes have only the last state of a key, so they are read as often as the history reads them.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);

/// A key that has changed in the window.
#[derive(Clone, Debug)]
pub(super) struct WindowKey {
    pub key: Key,
    pub from: Option<KeyState>,
    pub to: Option<KeyState>,
    /// `None` if the history has no later write of it, apart from a [`DOUBTFUL`] deletion.
    pub later: Option<ChangedFields>,
    /// The history has such a deletion.
    pub has_vanished: bool,
    /// A reset after `--to` may hide later deletions.
    pub has_later_reset: bool,
    pub expiry: SiblingExpiry,
}

pub(super) struct Window {
    map: ScratchMap,
    /// The window has deleted a key, or has left it with an expiry date.
    may_revive: bool,
    has_later_reset: Cell<bool>,
    is_exact: bool,
    has_documents: bool,
    expiry: SiblingExpiry,
    /// The position up to which later changes were read, and the bounds of the next page.
    next_page: Mutex<Option<(String, PageBounds)>>,
}

fn tagged(tag: u8, key: &[u8]) -> Vec<u8> {
    [&[tag], key].concat()
}

/// The time at which the last value of an encoded state expires. `None` if that never happens.
fn expiry_ms(state: &[u8]) -> Option<u64> {
    memchr::memmem::find(state, b"\"expires\"")?;
    let entry = KeyState::decode(state).ok()??.entry;
    let mut values = entry.all_versions().iter().filter(|version| version.has_value());
    values.try_fold(0, |last, it| Some(it.left_ms(DateTime::UNIX_EPOCH).ok()??.max(last)))
}

impl Window {
    /// Reads the keys with `prefix`. It checks all files from the last copy on.
    pub(super) async fn read(
        timeline: &Timeline<'_>,
        moments: Range<&Moment>,
        prefix: &[u8],
        map: ScratchMap,
    ) -> anyhow::Result<Self> {
        let points = moments.start.point..moments.end.point;
        let [is_exact, has_documents] =
            ["exact", "documents"].map(|name| moments.end.properties[name] == true);
        let is_wanted = |change: &&Change| change.key.starts_with(prefix);
        let start = timeline.run_up_to(points.end).start;
        let mut files = timeline.backwards(start.max(points.start)..points.end);
        let mut may_revive = start > points.start;
        while let Some((_, changes)) = files.try_next().await? {
            for Change { key, state } in changes.iter().filter(is_wanted) {
                may_revive |= map.put_new(&tagged(TO, key), state)?
                    && !may_revive
                    && (!has_value(state) || expiry_ms(state).is_some());
            }
        }
        let mut files = timeline.backwards(timeline.run_up_to(points.start));
        let has_reset = start > points.start;
        while let Some((_, changes)) = files.try_next().await? {
            for Change { key, state } in changes.iter().filter(is_wanted) {
                // A reset has no deletions: a key that its copy lacks is gone.
                if has_reset {
                    map.put_new(&tagged(TO, key), &[])?;
                }
                if map.contains(&tagged(TO, key))? {
                    map.put_new(&tagged(FROM, key), state)?;
                }
            }
        }
        let has_later_reset =
            Cell::new(timeline.run_start(timeline.files.len() - 1) > points.end.file);
        let window = Self {
            map,
            may_revive,
            has_later_reset,
            is_exact,
            has_documents,
            expiry: SiblingExpiry {
                to_ms: moments.end.mark.begun_ms,
                is_lww: moments.end.properties["resolve"] == "lww" && !is_exact && !has_documents,
            },
            next_page: Mutex::default(),
        };
        let mut files = timeline.read(points.end.file..timeline.files.len());
        while let Some((index, HistoryFile { head, changes })) = files.try_next().await? {
            let earlier = if index == points.end.file { points.end.changes } else { 0 };
            let next_ms =
                timeline.files[index + 1..].iter().find_map(|it| Some(it.name.span()?.until_ms));
            for (at, change) in
                changes.iter().enumerate().skip(earlier).filter(|(_, it)| is_wanted(it))
            {
                let mark = head.marks.get(head.marks.partition_point(|(count, _)| *count <= at));
                window.note_later(change, mark.map(|(_, mark)| mark.ended_ms).or(next_ms))?;
            }
            *window.next_page.lock().await =
                head.position.map(|it| (it, PageBounds::new(PageSize::Large)));
        }
        Ok(window)
    }

    /// Keeps adding changes, so that a long undo sees as much as the history would. A read can't show that a key was
    /// deleted and created again.
    pub(super) async fn follow(
        &self,
        client: &Client,
        bucket: &Bucket,
    ) -> anyhow::Result<Infallible> {
        loop {
            if !self.add_page(client, bucket).await? {
                sleep(FOLLOW_EVERY).await;
            }
        }
    }

    /// Adds all changes so far, if the undo may revive a key. A read can't show that a deleted key was deleted once more.
    /// Other undos don't wait for that, because busy clients could hold them up.
    pub(super) async fn catch_up(&self, client: &Client, bucket: &Bucket) -> anyhow::Result<()> {
        while self.may_revive && self.add_page(client, bucket).await? {}
        Ok(())
    }

    /// Adds the next page of the changes after the end of the history. Returns whether there are more.
    pub(super) async fn add_page(&self, client: &Client, bucket: &Bucket) -> anyhow::Result<bool> {
        let mut next = self.next_page.lock().await;
        let Some((position, bounds)) = next.take() else { return Ok(false) };
        let response =
            client.send_again(|| page_request(client, bucket, &position, bounds, 30)).await?;
        // A token that is limited to a prefix can still undo changed values.
        if response.status == StatusCode::FORBIDDEN && !self.may_revive {
            return Ok(false);
        }
        ensure!(response.status.is_success(), problem(&response));
        let page = page_in(response.body)?;
        if page.reset {
            self.has_later_reset.set(true);
            return Ok(false);
        }
        page.changes.iter().try_for_each(|change| self.note_later(change, None))?;
        ensure!(
            page.caught_up || page.next != position,
            "too few replicas respond; see `starling cluster status`"
        );
        let mut bounds = bounds.after(Some(&page));
        bounds.size = PageSize::Large;
        *next = Some((page.next, bounds));
        Ok(!page.caught_up)
    }

    /// The key with the later writes that were added since its chunk was made. `now` is its present state.
    pub(super) fn refreshed<'k>(
        &self,
        key: &'k WindowKey,
        now: &KeyState,
    ) -> anyhow::Result<Cow<'k, WindowKey>> {
        if key.to.as_ref().is_none_or(|to| to.etag == now.etag) {
            return Ok(Cow::Borrowed(key));
        }
        let later = self.later(key.key.as_bytes())?;
        let has_vanished = self.has_vanished(key.key.as_bytes())?;
        Ok(Cow::Owned(WindowKey { later, has_vanished, ..key.clone() }))
    }

    /// Notes a change after `--to`. It has happened by `seen_ms`.
    fn note_later(
        &self,
        Change { key, state }: &Change,
        seen_ms: Option<u64>,
    ) -> anyhow::Result<()> {
        let Some(to) = self.map.get(&tagged(TO, key))? else { return Ok(()) };
        // In exact and document buckets, all deletions of a key look alike. Only an exact bucket repeats no change.
        let is_deletion = !has_value(state);
        let may_repeat = |known: &Vec<u8>| known == state && !(self.is_exact && is_deletion);
        let may_be_expiry = is_deletion
            && expiry_ms(&to).is_some_and(|ms| seen_ms.is_none_or(|seen_ms| ms <= seen_ms))
            && self.map.get(&tagged(DOUBTFUL, key))?.as_ref().is_none_or(may_repeat);
        if may_be_expiry || (is_deletion && self.has_documents && may_repeat(&to)) {
            return Ok(self.map.put(&tagged(DOUBTFUL, key), state)?);
        }
        if may_repeat(&to) || self.expiry.explains_encoded(&to, state) {
            return Ok(());
        }
        let essence = |state| {
            anyhow::Ok(KeyState::decode(state)?.map(|it| (it.etag, object_in(&it.entry))).unzip())
        };
        let (to_etag, to) = essence(&to)?;
        let (etag, later) = essence(state)?;
        if etag.is_none() || etag != to_etag {
            let mut fields = self.later(key)?.unwrap_or_default();
            fields.add("", to.flatten().as_deref(), later.flatten().as_deref());
            self.map.put(&tagged(LATER, key), &serde_json::to_vec(&fields)?)?;
        }
        Ok(())
    }

    /// Whether the changes so far leave it open that a client has deleted this key after `--to`.
    pub(super) fn may_be_deleted(&self, key: &[u8]) -> anyhow::Result<bool> {
        Ok(self.has_later_reset.get() || self.has_vanished(key)?)
    }

    /// Whether the changes so far have a [`DOUBTFUL`] deletion of this key.
    fn has_vanished(&self, key: &[u8]) -> anyhow::Result<bool> {
        Ok(self.map.contains(&tagged(DOUBTFUL, key))?)
    }

    /// The present value of [`WindowKey::later`].
    pub(super) fn later(&self, key: &[u8]) -> anyhow::Result<Option<ChangedFields>> {
        Ok(self
            .map
            .get(&tagged(LATER, key))?
            .map(|stored| serde_json::from_slice(&stored))
            .transpose()?)
    }

    /// The keys in their order, a few at a time.
    pub(super) fn chunks(&self) -> impl Iterator<Item = anyhow::Result<Vec<WindowKey>>> {
        let mut entries = self.map.entries(TO).fuse();
        let mut next = move || {
            let mut keys = Vec::new();
            let mut bytes = 0;
            while keys.len() < KEYS_AT_ONCE && bytes < BYTES_AT_ONCE {
                let Some((key, to)) = entries.next().transpose()? else { break };
                let from = self.map.get(&tagged(FROM, &key))?.unwrap_or_default();
                if from != to && (has_value(&from) || has_value(&to)) {
                    bytes += from.len() + to.len();
                    let [from, to] = [from, to].map(|state| KeyState::decode(&state));
                    let later = self.later(&key)?;
                    let has_later_reset = self.has_later_reset.get();
                    let has_vanished = self.has_vanished(&key)?;
                    keys.push(WindowKey {
                        key: Key::new(key)?,
                        from: from?,
                        to: to?,
                        later,
                        has_vanished,
                        expiry: self.expiry,
                        has_later_reset,
                    });
                }
            }
            Ok(Some(keys).filter(|keys| !keys.is_empty()))
        };
        std::iter::from_fn(move || next().transpose())
    }
}
