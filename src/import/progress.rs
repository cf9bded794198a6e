//! Saves an import's progress in a small file next to the input, so that an interrupted import can resume.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::options::About;
use super::present::Replacing;
use starling_admin::private;
use starling_types::Bucket;

/// How often the progress is saved.
const KEEP_EVERY: Duration = Duration::from_secs(1);

/// The contents of the progress file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KeptProgress {
    cluster: String,
    bucket: Bucket,
    last_drop: u64,
    keeps_newer: bool,
    only_missing: bool,
    /// The options with which the file was read.
    flags: String,
    /// The input's size and modification time. If they have changed, the import starts over.
    bytes: u64,
    modified_ms: u128,
    /// How many entries are written, counting from the first.
    done: u64,
}

impl KeptProgress {
    fn save(&self, path: &Path) -> io::Result<()> {
        let json = serde_json::to_vec(self)?;
        private::file_options().truncate(true).open(path)?.write_all(&json)
    }
}

/// An import starts over after a pause of this length, because its keys may have been deleted since.
const LONGEST_BREAK: Duration = Duration::from_hours(24);

/// Where an import writes to, and how its file is read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target<'a> {
    /// The cluster's id.
    pub(super) cluster: &'a str,
    pub(super) bucket: &'a Bucket,
    /// The number of the bucket's last drop, or 0.
    pub(super) last_drop: u64,
    /// Unless it replaces everything, an entry may count as done although it was not written.
    pub(super) replacing: Replacing,
    pub(super) about: About<'a>,
}

/// An import's progress. Nothing is saved for stdin.
pub(super) struct Progress {
    file: Option<(PathBuf, KeptProgress)>,
    other_flags: Option<String>,
    kept_at: Instant,
}

impl Progress {
    /// Loads the progress of an earlier import of this file to the same target.
    pub(super) fn of(path: Option<&Path>, target: Target<'_>, is_fresh: bool) -> Self {
        let mut other_flags = None;
        let file = path.and_then(|path| {
            let about = path.metadata().ok()?;
            let modified = about.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
            let bytes = about.len();
            let modified_ms = modified.as_millis();
            let fresh = KeptProgress {
                cluster: target.cluster.to_owned(),
                bucket: target.bucket.clone(),
                last_drop: target.last_drop,
                keeps_newer: target.replacing == Replacing::Older,
                only_missing: target.replacing == Replacing::NothingButListing,
                flags: target.about.flags(),
                bytes,
                modified_ms,
                done: 0,
            };
            let mut beside = path.as_os_str().to_owned();
            beside.push(".imported");
            let kept_at = fs::metadata(&beside).and_then(|kept| kept.modified()).ok();
            let age = kept_at.map(|kept_at| kept_at.elapsed().unwrap_or_default());
            let goes_on = !is_fresh && age.is_some_and(|age| age < LONGEST_BREAK);
            let found = fs::read(&beside).ok().filter(|_| goes_on);
            let found = found.and_then(|kept| serde_json::from_slice::<KeptProgress>(&kept).ok());
            let mut same = found.filter(|kept| {
                KeptProgress { done: 0, flags: fresh.flags.clone(), ..kept.clone() } == fresh
            });
            other_flags = same
                .take_if(|kept| kept.flags != fresh.flags)
                .filter(|kept| kept.done > 0)
                .map(|kept| kept.flags);
            Some((beside.into(), same.unwrap_or(fresh)))
        });
        Self { file, other_flags, kept_at: Instant::now() }
    }

    /// The flags of an earlier import that could be continued, except that it read the file differently.
    pub(super) fn other_flags(&self) -> Option<&str> {
        self.other_flags.as_deref()
    }

    /// How many entries need not be written again.
    pub(super) fn done(&self) -> u64 {
        self.file.as_ref().map_or(0, |(_, kept)| kept.done)
    }

    /// Saves the progress, at most once per `KEEP_EVERY`.
    pub(super) fn keep_now_and_then(&mut self, done: u64) {
        if self.kept_at.elapsed() >= KEEP_EVERY {
            self.keep(done);
        }
    }

    /// Saves the progress. If the folder is not writable, the next import starts over.
    pub(super) fn keep(&mut self, done: u64) {
        self.kept_at = Instant::now();
        if let Some((path, kept)) = &mut self.file {
            kept.done = done.max(kept.done);
            drop(kept.save(path));
        }
    }

    /// Deletes the progress file.
    pub(super) fn finish(self) {
        if let Some((path, _)) = self.file {
            drop(fs::remove_file(path));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_resumes_only_with_the_same_file_and_target() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("export");
        fs::write(&path, "lines").expect("written");
        let [bucket, other] = ["b", "c"].map(|name| Bucket::new(name).expect("valid"));
        let target = |bucket| Target {
            cluster: "c1",
            bucket,
            last_drop: 0,
            replacing: Replacing::Older,
            about: About::default(),
        };
        let of = |bucket, is_fresh| Progress::of(Some(&path), target(bucket), is_fresh);
        assert_eq!(of(&bucket, false).done(), 0);
        of(&bucket, false).keep(7);
        assert_eq!(of(&bucket, false).done(), 7);
        assert_eq!((of(&other, false).done(), of(&bucket, true).done()), (0, 0));
        for other in [
            Target { last_drop: 1, ..target(&bucket) },
            Target { replacing: Replacing::Everything, ..target(&bucket) },
            Target { replacing: Replacing::NothingButListing, ..target(&bucket) },
            Target { cluster: "c2", ..target(&bucket) },
            Target { about: About { keys: &["id".into()], ..About::default() }, ..target(&bucket) },
            Target { about: About { sheet: Some("A"), ..About::default() }, ..target(&bucket) },
        ] {
            assert_eq!(Progress::of(Some(&path), other, false).done(), 0, "{other:?}");
        }
        fs::write(&path, "other lines").expect("written");
        assert_eq!(of(&bucket, false).done(), 0);
        fs::write(&path, "lines").expect("written");
        of(&bucket, false).keep(7);
        of(&bucket, false).finish();
        assert_eq!(of(&bucket, false).done(), 0);
        assert_eq!(Progress::of(None, target(&bucket), false).done(), 0);
    }
}
