//! A data directory across restarts: persistence, detection of damage, and errors on opening.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::timeout;

use crate::{Recovery, RocksOptions, RocksStore};
use starling_storage::{Durability, OpenError, Space, Store, Syncing};
use starling_types::{FeatureLevel, Release};

use super::open;
use super::suite::{get, keys, put, puts};

fn refusal(dir: &Path) -> OpenError {
    RocksStore::open(dir, &RocksOptions::default()).err().expect("refused")
}

/// Copies a live directory, as a killed process would leave it.
pub(crate) fn copy_of(dir: &Path) -> TempDir {
    loop {
        let copy = tempfile::tempdir().expect("room");
        let files = sizes(dir);
        for path in files.keys() {
            let copied = fs::copy(path, copy.path().join(path.file_name().expect("a name")));
            // The store removes files while it runs.
            assert!(copied.is_ok() || !path.exists(), "{copied:?}");
        }
        // Retry if files changed during the copy: a kill leaves the state of a single moment.
        if sizes(dir) == files {
            return copy;
        }
    }
}

/// The files of a directory and their sizes.
fn sizes(dir: &Path) -> BTreeMap<PathBuf, u64> {
    let files = fs::read_dir(dir).expect("readable").map(|entry| entry.expect("readable").path());
    files.filter_map(|path| Some((path.clone(), fs::metadata(path).ok()?.len()))).collect()
}

fn file_with(dir: &Path, extension: &str) -> PathBuf {
    let mut found: Vec<PathBuf> = fs::read_dir(dir)
        .expect("readable")
        .map(|entry| entry.expect("readable").path())
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .collect();
    found.sort();
    found.pop().expect("there is such a file")
}

pub(super) fn flip_byte(file: &Path, at: usize) {
    let mut bytes = fs::read(file).expect("readable");
    bytes[at] ^= 0xff;
    fs::write(file, bytes).expect("room");
}

#[tokio::test]
async fn a_cleanly_stopped_store_reopens_at_its_last_sequence() {
    let dir = tempfile::tempdir().expect("room");
    let mut last = 0;
    for start in 0..4 {
        let store = open(dir.path(), Durability::Interval);
        assert_eq!(store.last_sequence(), last, "start {start} itself writes nothing");
        assert_eq!(store.recovery(), &Recovery::Whole);
        // The second start writes nothing at all.
        if start != 1 {
            put(&store, &[("a", "1"), ("b", "2")]).await;
            store.commit(puts(&[("marker", "")]), Syncing::Always).await.expect("healthy");
        }
        last = store.last_sequence();
        store.close().await.expect("healthy");
        assert_eq!(store.last_sequence(), 0, "closed");
    }
    assert_eq!(last, 9);
}

#[tokio::test]
async fn a_killed_store_reopens_at_the_sequence_of_its_last_commit() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path(), Durability::Sync);
    put(&store, &[("a", "1"), ("b", "2")]).await;
    let copy = copy_of(dir.path());
    assert_eq!(open(copy.path(), Durability::Sync).last_sequence(), store.last_sequence());
}

#[tokio::test]
async fn a_copy_taken_while_running_holds_every_acknowledged_batch() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path(), Durability::Sync);
    for i in 0..200 {
        put(&store, &[(&format!("{i:03}"), "v")]).await;
    }
    let copy = copy_of(dir.path());
    let survivor = open(copy.path(), Durability::Sync);
    assert_eq!(keys(&survivor).await.len(), 200);
    assert_eq!(survivor.recovery(), &Recovery::Whole);
}

#[tokio::test]
async fn a_torn_last_write_costs_nothing_that_was_acknowledged() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path(), Durability::Sync);
    put(&store, &[("a", "1")]).await;
    let whole = fs::metadata(file_with(dir.path(), "log")).expect("there").len();
    put(&store, &[("b", "a value that is cut in two")]).await;
    let copy = copy_of(dir.path());
    let log = file_with(copy.path(), "log");
    let cut = OpenOptions::new().write(true).open(&log).expect("there");
    cut.set_len(whole + 20).expect("shorter");

    let survivor = open(copy.path(), Durability::Sync);
    assert_eq!(survivor.recovery(), &Recovery::Whole);
    assert_eq!(keys(&survivor).await, ["a"]);
}

#[tokio::test]
async fn damage_in_the_middle_of_the_log_is_survived_and_reported() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path(), Durability::Sync);
    put(&store, &[("a", "1")]).await;
    let whole = fs::metadata(file_with(dir.path(), "log")).expect("there").len();
    put(&store, &[("b", "2")]).await;
    put(&store, &[("c", "3")]).await;
    let copy = copy_of(dir.path());
    flip_byte(&file_with(copy.path(), "log"), whole as usize + 12);

    let survivor = open(copy.path(), Durability::Sync);
    assert!(matches!(survivor.recovery(), Recovery::CutShort(_)), "{:?}", survivor.recovery());
    assert_eq!(keys(&survivor).await, ["a"], "c came after the damage");
    put(&survivor, &[("d", "4")]).await;
    drop(survivor);

    let again = open(copy.path(), Durability::Sync);
    assert_eq!(keys(&again).await, ["a", "d"]);
    assert!(matches!(again.recovery(), Recovery::CutShort(_)), "reported until `forget_cut`");
    again.forget_cut().expect("removable");
    again.forget_cut().expect("gone already");
    drop(again);
    assert_eq!(open(copy.path(), Durability::Sync).recovery(), &Recovery::Whole);
}

#[tokio::test]
async fn a_damaged_block_is_reported_and_never_served() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path(), Durability::Sync);
    put(&store, &[("a", &"x".repeat(2_000))]).await;
    store.close().await.expect("healthy");
    flip_byte(&file_with(dir.path(), "sst"), 10);

    let store = open(dir.path(), Durability::Sync);
    assert_eq!(store.is_damaged(), None);
    let read = store.get(Space::Records, "a".into()).await;
    assert!(
        matches!(read, Err(starling_storage::ReadError::Corrupt { space: Space::Records, .. })),
        "{read:?}"
    );
    // The failed read must report the damage. RocksDB itself would notice it only when compacting the file.
    let broken =
        timeout(Duration::from_secs(60), store.broken()).await.expect("the damage is reported");
    assert!(broken.damaged.is_some(), "{broken:?}");
    // The damage is still reported after closing, for the caller that reopens the store.
    store.close().await.expect("healthy");
    assert!(store.is_damaged().is_some_and(|broken| broken.damaged.is_some()));
}

#[tokio::test]
async fn a_key_that_is_only_on_disk_is_a_cache_miss() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path(), Durability::Sync);
    put(&store, &[("a", "1")]).await;
    store.close().await.expect("healthy");

    let store = open(dir.path(), Durability::Sync);
    let cached = store.get_cached(Space::Records, b"a").expect("readable");
    assert_eq!(cached, starling_storage::Cached::Miss);
    assert_eq!(get(&store, "a").await.as_deref(), Some("1"));
    let cached = store.get_cached(Space::Records, b"a").expect("readable");
    assert_eq!(cached, starling_storage::Cached::Hit(Some("1".into())));
    let statistics = store.statistics();
    assert_eq!((statistics.cache_hits, statistics.cache_misses), (1, 2));
    assert!(statistics.disk_bytes > 0 && statistics.block_cache_bytes > 0, "{statistics:?}");
    assert!(store.free_bytes().expect("a disk") > 0);
}

#[tokio::test]
async fn a_directory_has_one_user_at_a_time() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path(), Durability::Sync);
    let refused = refusal(dir.path());
    assert_eq!(refused, OpenError::Locked { dir: dir.path().into() });
    assert!(refused.to_string().contains("in use by another process"), "{refused}");

    store.close().await.expect("healthy");
    open(dir.path(), Durability::Sync);
}

#[tokio::test]
async fn dropping_a_store_commits_what_is_queued() {
    let dir = tempfile::tempdir().expect("room");
    for durability in [Durability::Sync, Durability::Interval, Durability::Os] {
        let store = open(dir.path(), durability);
        let key = format!("{durability:?}");
        let queued = store.commit(puts(&[(&key, "")]), Syncing::AsConfigured);
        drop(store);
        queued.await.expect("drained");
    }
    let found = keys(&open(dir.path(), Durability::Sync)).await;
    assert_eq!(found, ["Interval", "Os", "Sync"]);
}

#[tokio::test]
async fn data_without_a_current_file_is_not_treated_as_an_empty_directory() {
    let dir = tempfile::tempdir().expect("room");
    open(dir.path(), Durability::Sync).close().await.expect("healthy");
    fs::remove_file(dir.path().join("CURRENT")).expect("there");
    let refused = refusal(dir.path());
    assert!(matches!(refused, OpenError::Corrupt { .. }), "{refused:?}");
    assert!(refused.to_string().contains("CURRENT is missing"), "{refused}");
}

#[tokio::test]
async fn a_damaged_manifest_is_corrupt() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path(), Durability::Sync);
    put(&store, &[("a", "1")]).await;
    store.close().await.expect("healthy");
    let current = fs::read_to_string(dir.path().join("CURRENT")).expect("there");
    flip_byte(&dir.path().join(current.trim()), 30);
    let refused = refusal(dir.path());
    assert!(matches!(refused, OpenError::Corrupt { .. }), "{refused:?}");
}

#[test]
fn an_unknown_column_family_means_a_newer_release() {
    let dir = tempfile::tempdir().expect("room");
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    drop(rocksdb::DB::open_cf(&options, dir.path(), ["records", "invented-later"]).expect("opens"));
    let refused = refusal(dir.path());
    assert!(matches!(refused, OpenError::Newer { .. }), "{refused:?}");
    assert!(refused.to_string().contains("invented-later"), "{refused}");
}

#[tokio::test]
async fn a_space_has_no_column_family_before_its_feature_level() {
    let dir = tempfile::tempdir().expect("room");
    for level in [1, 2].map(FeatureLevel::new) {
        let store = open(dir.path(), Durability::Sync);
        store.require(level).await.expect("healthy");
        store.close().await.expect("healthy");
        let families = rocksdb::DB::list_cf(&rocksdb::Options::default(), dir.path());
        let families = families.expect("readable");
        for space in starling_storage::Space::ALL {
            assert_eq!(families.contains(&space.name().into()), space.since() <= level);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_callers_may_require_a_feature_level_at_once() {
    for _ in 0..5 {
        let dir = tempfile::tempdir().expect("room");
        let store = std::sync::Arc::new(open(dir.path(), Durability::Sync));
        let mut callers = tokio::task::JoinSet::new();
        for store in vec![store; 8] {
            callers.spawn(async move { store.require(Release::THIS.level).await });
        }
        callers.join_all().await.into_iter().for_each(|outcome| outcome.expect("healthy"));
    }
}

#[tokio::test]
async fn a_directory_that_needs_this_release_still_opens_with_it() {
    let dir = tempfile::tempdir().expect("room");
    for _ in 0..2 {
        let store = open(dir.path(), Durability::Sync);
        store.require(Release::THIS.level).await.expect("healthy");
        put(&store, &[("a", "1")]).await;
        store.close().await.expect("healthy");
    }
    let options = rocksdb::Options::default();
    let families = rocksdb::DB::list_cf(&options, dir.path()).expect("readable");
    let needed = Release::THIS.level.up_to().filter_map(FeatureLevel::release_needed);
    for release in needed {
        assert!(families.contains(&format!("needs starling {release}")), "{families:?}");
    }
}

#[test]
fn an_io_error_is_reported_with_the_systems_message() {
    let dir = tempfile::tempdir().expect("room");
    let file = dir.path().join("file");
    fs::File::create(&file).and_then(|mut file| file.write_all(b"x")).expect("room");
    let refused = refusal(&file.join("data"));
    assert!(matches!(refused, OpenError::Io { .. }), "{refused:?}");
    assert!(refused.to_string().contains("Not a directory"), "{refused}");
}

#[tokio::test]
async fn missing_folders_are_created() {
    let dir = tempfile::tempdir().expect("room");
    let deep = dir.path().join("not/yet/there");
    put(&open(&deep, Durability::Sync), &[("a", "1")]).await;
    assert_eq!(get(&open(&deep, Durability::Sync), "a").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interval_store_syncs_on_its_own_and_only_when_written_to() {
    let dir = tempfile::tempdir().expect("room");
    let store = Arc::new(open(dir.path(), Durability::Interval));
    put(&*store, &[("a", "1")]).await;
    tokio::time::timeout(std::time::Duration::from_secs(10), async {
        while store.statistics().syncs == 0 {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    })
    .await
    .expect("the background thread syncs within 100 ms");
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    assert_eq!(store.statistics().syncs, 1);
}

#[tokio::test]
async fn always_syncs_whatever_the_setting_says() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path(), Durability::Os);
    put(&store, &[("a", "1")]).await;
    assert_eq!(store.statistics().syncs, 0);
    store.commit(puts(&[("b", "2")]), Syncing::Always).await.expect("healthy");
    assert_eq!(store.statistics().syncs, 1);
    store.sync().await.expect("healthy");
    assert_eq!(store.statistics().syncs, 2);
}

/// A user may put files there, for example by running `starling server 2>data/node.log`.
#[tokio::test]
async fn foreign_files_in_the_directory_are_ignored_and_kept() {
    let dir = tempfile::tempdir().expect("room");
    let others = ["node.log", "LOGS", "OPTIONS-notes", "old.sst"].map(|name| dir.path().join(name));
    for other in &others {
        fs::write(other, "mine").expect("written");
    }
    open(dir.path(), Durability::Sync).close().await.expect("healthy");
    assert!(dir.path().join("CURRENT").exists());
    RocksStore::destroy(dir.path()).expect("it can be emptied");
    let left: BTreeSet<PathBuf> = sizes(dir.path()).into_keys().collect();
    let lock = dir.path().join("LOCK");
    assert_eq!(
        left.into_iter().filter(|path| *path != lock).collect::<BTreeSet<_>>(),
        others.into()
    );
}

#[tokio::test]
async fn a_kill_keeps_added_files_and_leaves_no_prepared_one() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), Durability::Os);
    let prepare =
        |key: &'static str| store.prepare_sorted(Space::Records, vec![(key.into(), "v".into())]);
    store.add_prepared(prepare("added").await.unwrap()).await.unwrap();
    let _waiting = prepare("prepared").await.unwrap();
    let copy = copy_of(dir.path());
    let is_prepared = |path: &PathBuf| path.extension().is_some_and(|it| it == "incoming");
    assert!(sizes(copy.path()).keys().any(is_prepared));
    assert_eq!(keys(&open(copy.path(), Durability::Os)).await, ["added"]);
    assert!(!sizes(copy.path()).keys().any(is_prepared));
}
