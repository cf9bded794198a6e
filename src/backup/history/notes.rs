//! The *note* of a follower: a small file that it replaces every few seconds.
//!
//! It shows other followers which buckets are taken. It also has the latest marks of all idle buckets, which therefore
//! need no files of their own. No change is lost with a note.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use object_store::path::Path;
use serde::{Deserialize, Serialize};

use super::HISTORY;
use super::file::Mark;
use super::names::FileId;
use crate::target::BackupTarget;
use starling_types::Bucket;

pub const NOTE_EVERY: Duration = Duration::from_secs(10);

/// A follower counts as dead once its note has not changed for this long.
pub const DEAD_AFTER: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowerNote {
    /// Rises with each version of the note.
    pub count: u64,
    pub has_stopped: bool,
    /// The buckets whose histories this follower writes.
    pub claims: BTreeSet<Bucket>,
    /// Includes the entries of the dead followers whose notes it has removed.
    pub ends: HistoryEnds,
}

pub type HistoryEnds = BTreeMap<Bucket, HistoryEnd>;

/// The end of a bucket's history, as a follower last knew it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEnd {
    /// The last file that was stored.
    pub file: FileId,
    /// See [`super::names::FileKind::Changes`].
    pub followed_ms: u64,
    /// A later mark with the same state as that file's last one.
    pub quiet: Option<Mark>,
    /// The bucket was dropped, or its changes were switched off.
    pub is_off: bool,
    /// Somebody has deleted the history by its name.
    pub is_deleted: bool,
}

impl HistoryEnd {
    pub const fn expects_files(&self) -> bool {
        self.file.number > 0 && !self.is_deleted
    }
}

/// Keeps the later end of each bucket.
pub fn merge_ends(ends: &mut HistoryEnds, others: &HistoryEnds) {
    let rank = |end: &HistoryEnd| (end.file.number, end.followed_ms, end.is_off);
    for (bucket, other) in others {
        let end = ends.entry(bucket.clone()).or_default();
        if rank(other) > rank(end) {
            *end = *other;
        }
    }
}

fn folder(cluster: &str) -> String {
    format!("{HISTORY}/{cluster}/followers")
}

pub fn note_path(cluster: &str, follower: u64) -> Path {
    format!("{}/{follower:016x}", folder(cluster)).into()
}

impl BackupTarget {
    /// The ids of the followers that have a note.
    pub(crate) async fn followers(&self, cluster: &str) -> anyhow::Result<Vec<u64>> {
        self.list_as(&folder(cluster), |file| {
            u64::from_str_radix(file.location.filename()?, 16).ok()
        })
        .await
    }

    /// Reads a note. A damaged or missing one counts as empty.
    pub(crate) async fn note(&self, cluster: &str, follower: u64) -> anyhow::Result<FollowerNote> {
        Ok(self.read(&note_path(cluster, follower)).await?.sound().unwrap_or_default())
    }

    /// The ends of a cluster's histories. Read them before the files are listed, or the last file may seem to be missing.
    pub(crate) async fn history_ends(&self, cluster: &str) -> anyhow::Result<HistoryEnds> {
        let mut ends = HistoryEnds::new();
        for follower in self.followers(cluster).await? {
            merge_ends(&mut ends, &self.note(cluster, follower).await?.ends);
        }
        Ok(ends)
    }
}
