//! `starling backup delete --history`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use futures_util::{StreamExt, TryStreamExt, stream};
use rand::rngs::{StdRng, SysRng};
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::History;
use super::names::FileId;
use super::notes::{DEAD_AFTER, FollowerNote, HistoryEnd, note_path};
use super::timeline::ListedFile;
use starling_admin::note;
use starling_admin::words::span;

const AT_ONCE: usize = 16;

impl History<'_> {
    /// Deletes all its files, and returns their size. Fails if a follower writes it.
    pub async fn delete(&self) -> anyhow::Result<u64> {
        // A follower may move to another note meanwhile.
        let mut checked = BTreeSet::new();
        while let Some(follower) =
            self.target.followers(&self.cluster).await?.into_iter().find(|id| !checked.contains(id))
        {
            self.refuse_if_followed_by(follower).await?;
            checked.insert(follower);
        }
        let timeline = self.timeline().await?;
        self.target.remove_half_written(&self.folder());
        let bytes = self.remove(&timeline.listed).await?;
        // The followers' notes still name its last file. This note outranks them, and the next follower takes it over.
        let file = FileId { number: timeline.last_number() + 1, checksum: 0 };
        let ends =
            [(self.bucket.clone(), HistoryEnd { file, is_deleted: true, ..HistoryEnd::default() })]
                .into();
        let path = note_path(&self.cluster, StdRng::try_from_rng(&mut SysRng)?.random());
        self.target
            .write(&path, &FollowerNote { has_stopped: true, ends, ..FollowerNote::default() })
            .await?;
        Ok(bytes)
    }

    /// Deletes the files between a missing one and the next copy, and returns their size.
    pub async fn delete_unusable(&self) -> anyhow::Result<u64> {
        let timeline = self.timeline().await?;
        ensure!(
            !timeline.is_broken,
            "nothing was deleted: first restart `starling backup follow`, so that it copies the bucket again"
        );
        let usable = &timeline.files;
        let is_unusable = |file: &ListedFile| {
            usable.binary_search_by_key(&file.name.rank(), |it| it.name.rank()).is_err()
        };
        let is_needless = |file: &&ListedFile| {
            file.name.replaces().is_none()
                && is_unusable(file)
                && timeline.pack_of(&file.name).is_none()
        };
        self.remove(&Vec::from_iter(timeline.listed.iter().filter(is_needless).copied())).await
    }

    pub(crate) async fn remove(&self, files: &[ListedFile]) -> anyhow::Result<u64> {
        let paths = stream::iter(files.iter().rev()).map(|file| Ok(self.path(&file.name)));
        paths
            .try_for_each_concurrent(AT_ONCE, async |path| self.target.remove(&path).await)
            .await?;
        Ok(files.iter().map(|file| file.bytes).sum())
    }

    async fn refuse_if_followed_by(&self, follower: u64) -> anyhow::Result<()> {
        let first = self.target.note(&self.cluster, follower).await?;
        let bucket = &self.bucket;
        if !first.claims.contains(bucket) {
            return Ok(());
        }
        note!(
            self.target,
            "checking for up to {} whether a recorder still writes this history",
            span(DEAD_AFTER.as_secs())
        );
        let until = Instant::now() + DEAD_AFTER;
        while Instant::now() < until {
            sleep(Duration::from_secs(1)).await;
            let note = self.target.note(&self.cluster, follower).await?;
            if !note.claims.contains(bucket) {
                break;
            }
            ensure!(
                note == first,
                "nothing was deleted, because a recorder writes the history of {bucket}. Stop it first"
            );
        }
        Ok(())
    }
}
