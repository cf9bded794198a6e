//! Keeps a deletion from removing files that a concurrent `create` needs.
//!
//! Backups share files, so a `create` may reuse a file of a backup that is being deleted. To prevent its loss, a
//! deletion first stores a marker file, and then reads the manifests. A `create` first stores its manifests, then waits
//! until no marker is left, and only then checks which files exist. So either the deletion sees the new manifests and
//! keeps the file, or the `create` finds the file missing and copies it again.
//!
//! A `create` ignores a marker that has not changed for a minute. So a deletion that could not renew its marker for
//! half that time rescans the target before it deletes more.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use object_store::ObjectMeta;
use object_store::path::Path;
use rand::rngs::{StdRng, SysRng};
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use super::naming::now_ms;
use super::target::{BackupTarget, MOST_VERSIONS};
use starling_admin::note;

const MARKERS: &str = "deleting";

/// A marker that is unchanged for this long was left by a command that has died.
const LASTS: Duration = Duration::from_secs(60);

/// How long a deletion relies on its marker. The rest of `LASTS` is a margin for requests in flight.
const TRUSTED: Duration = Duration::from_secs(30);

const RENEW_EVERY: Duration = Duration::from_secs(5);

/// The marker of one deletion.
pub(crate) struct Marker<'a> {
    target: &'a BackupTarget,
    id: u64,
    count: Cell<u64>,
    /// When the last successful upload of the marker began, by the monotonic clock and the wall clock. Both are needed,
    /// because the monotonic clock stops while a machine is suspended.
    stored: Cell<(Instant, u64)>,
}

impl<'a> Marker<'a> {
    pub(crate) fn new(target: &'a BackupTarget) -> anyhow::Result<Self> {
        let id: u64 = StdRng::try_from_rng(&mut SysRng)?.random();

        Ok(Self { target, id, count: Cell::new(0), stored: Cell::new((Instant::now(), 0)) })
    }

    /// Stores the marker. Anything read from the target before this call is out of date.
    pub(crate) async fn store(&self) -> anyhow::Result<()> {
        self.stored.set(self.put().await?);
        Ok(())
    }

    async fn put(&self) -> anyhow::Result<(Instant, u64)> {
        let began = (Instant::now(), now_ms());
        self.count.set(self.count.get() + 1);
        self.target
            .put(&self.path(self.count.get() / MOST_VERSIONS), self.count.get().to_string().into())
            .await?;
        Ok(began)
    }

    /// How much longer the marker is certain to block every `create`; `None` if it has expired.
    pub(crate) fn time_left(&self) -> Option<Duration> {
        let (instant, wall_ms) = self.stored.get();
        let by_wall = Duration::from_millis(now_ms().saturating_sub(wall_ms));
        TRUSTED.checked_sub(instant.elapsed().max(by_wall)).filter(|left| !left.is_zero())
    }

    /// Keeps renewing the marker. Returns once it has expired.
    pub(crate) async fn until_lapsed(&self) {
        while let Some(left) = self.time_left() {
            let renewal = async {
                sleep(RENEW_EVERY).await;
                self.put().await
            };
            if let Ok(Ok(began)) = timeout(left, renewal).await
                && self.time_left().is_some()
            {
                self.stored.set(began);
            }
        }
    }

    pub(crate) async fn remove(self) -> anyhow::Result<()> {
        for turn in 0..=self.count.get() / MOST_VERSIONS {
            self.target.remove(&self.path(turn)).await?;
        }
        Ok(())
    }

    fn path(&self, turn: u64) -> Path {
        Path::from_iter([MARKERS, &format!("{:016x}", self.id.wrapping_add(turn))])
    }
}

/// Waits until no command deletes files.
pub(crate) async fn wait_for_deletions(target: &BackupTarget) -> anyhow::Result<()> {
    let is_marker = |object: &ObjectMeta| {
        object.location.filename().is_some_and(|name| u64::from_str_radix(name, 16).is_ok())
    };
    let mut unchanged_since = BTreeMap::new();
    loop {
        let asked = Instant::now();
        let mut is_any_running = false;
        let has_warned = !unchanged_since.is_empty();
        for marker in target.list(MARKERS).await?.into_iter().filter(is_marker) {
            let version = (marker.location.clone(), marker.last_modified, marker.e_tag);
            if asked > *unchanged_since.entry(version).or_insert_with(Instant::now) + LASTS {
                // Remove the abandoned marker. Ignore a failure, because the credentials may not allow deletes. The
                // next command then has to wait out the marker too.
                drop(target.remove(&marker.location).await);
            } else {
                is_any_running = true;
            }
        }
        if !is_any_running {
            return Ok(());
        }
        if !has_warned {
            note!(target, "waiting for another command that deletes a backup");
        }
        sleep(Duration::from_millis(500)).await;
    }
}
