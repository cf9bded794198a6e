//! Damaged data files and logs: readable data is kept, and doubtful ranges are reported.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::timeout;

use crate::{Recovery, RocksOptions, RocksStore};
use starling_storage::{Batch, Broken, Durability, OpenError, Space, Store, Syncing};

use super::directory::{copy_of, flip_byte};
use super::open;

const KEYS: usize = 600;

fn name(key: usize) -> String {
    format!("{key:05}")
}

/// An incompressible value, so that its size on disk equals its length.
fn value(key: usize, round: u64) -> Vec<u8> {
    let seed = round << 32 | key as u64;
    let words =
        (0..50).flat_map(|i| xxhash_rust::xxh3::xxh3_64_with_seed(&[i], seed).to_be_bytes());
    [&round.to_be_bytes()[..], &words.collect::<Vec<u8>>()].concat()
}

fn round_of(value: &[u8]) -> u64 {
    u64::from_be_bytes(value[..8].try_into().expect("as it was made"))
}

/// Writes keys and closes the store, which makes one more data file.
async fn write(dir: &Path, keys: Range<usize>, round: u64) {
    let store = open(dir, Durability::Sync);
    let mut batch = Batch::new();
    keys.for_each(|key| batch.put(Space::Records, name(key), value(key, round)));
    store.commit(batch, Syncing::AsConfigured).await.expect("healthy");
    store.close().await.expect("healthy");
}

/// The files of a kind, in the order of their numbers.
fn files_with(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).expect("readable").map(|entry| entry.expect("readable").path());
    let is_one = |file: &PathBuf| file.extension().is_some_and(|found| found == extension);
    let mut files: Vec<PathBuf> = files.filter(is_one).collect();
    files.sort();
    files
}

/// Returns 0 for a file that the store has just removed.
fn size_of(file: &Path) -> u64 {
    fs::metadata(file).map_or(0, |found| found.len())
}

fn largest_file(dir: &Path) -> PathBuf {
    files_with(dir, "sst").into_iter().max_by_key(|file| size_of(file)).expect("one")
}

/// Three data files, the first of them the largest: the later ones overwrite a part of its keys.
async fn directory() -> TempDir {
    let dir = tempfile::tempdir().expect("room");
    write(dir.path(), 0..KEYS, 0).await;
    write(dir.path(), 100..200, 1).await;
    write(dir.path(), 150..160, 2).await;
    dir
}

fn newest(key: usize) -> u64 {
    match key {
        150..160 => 2,
        100..200 => 1,
        _ => 0,
    }
}

/// Waits until the store refuses writes, as it does once compaction has met the damaged file.
async fn until_broken(store: &RocksStore) -> Broken {
    let broken = timeout(Duration::from_secs(60), store.broken()).await;
    assert!(store.commit(Batch::new(), Syncing::Always).await.is_err());
    drop(store.close().await);
    broken.expect("the damaged file is merged with the others")
}

/// Counts the keys that are missing or outdated, and checks that each lies in a doubtful range.
async fn count_missing(store: &RocksStore) -> usize {
    let mut missing = 0;
    for key in 0..KEYS {
        let name = name(key);
        let found = store.get(Space::Records, name.clone().into()).await.expect("readable");
        if found.as_deref().map(round_of) != Some(newest(key)) {
            let is_said = |doubt: &starling_storage::Doubtful| {
                doubt.space == Space::Records
                    && (&doubt.first[..]..=&doubt.last[..]).contains(&name.as_bytes())
            };
            assert!(store.doubts().iter().any(is_said), "{name}: {:?}", store.doubts());
            missing += 1;
        }
    }
    missing
}

async fn is_sound(dir: &Path, store: RocksStore) {
    let mut batch = Batch::new();
    batch.put(Space::Records, "later", "x");
    store.commit(batch, Syncing::Always).await.expect("it takes writes");
    let missing = count_missing(&store).await;
    store.close().await.expect("healthy");
    let store = open(dir, Durability::Sync);
    assert!(!store.doubts().is_empty(), "reported until `forget_doubts`");
    assert_eq!(count_missing(&store).await, missing);
    store.forget_doubts().expect("removable");
    store.close().await.expect("healthy");
    assert!(open(dir, Durability::Sync).doubts().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_block_loses_only_its_own_entries() {
    let dir = directory().await;
    let file = largest_file(dir.path());
    let length = size_of(&file) as usize;
    // Damage three blocks. The data between them must be salvaged too.
    [length / 4, length / 2, length * 3 / 4].into_iter().for_each(|at| flip_byte(&file, at));
    write(dir.path(), 0..0, 3).await;
    let store = open(dir.path(), Durability::Sync);
    let mut batch = Batch::new();
    batch.put(Space::Records, "fourth", "x");
    store.commit(batch, Syncing::Always).await.expect("not merged yet");
    drop(store.close().await);

    let store = open(dir.path(), Durability::Sync);
    let broken = until_broken(&store).await;
    assert!(broken.damaged.is_some(), "{broken:?}");
    drop(store);
    let options = RocksOptions::default();
    let store = RocksStore::open_without(dir.path(), &options, broken.damaged).expect("replaced");
    let missing = count_missing(&store).await;
    assert!(
        (1..=45).contains(&missing),
        "three blocks of 4 KiB hold some 30 values, not {missing}"
    );
    is_sound(dir.path(), store).await;
}

/// A key of the older file that lies just before the damaged block can be reached only backwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_keys_between_the_blocks_of_a_damaged_file_do_not_stop_its_salvage() {
    let older = ["ab", "cb", "eb", "gb"];
    let newer = ["a", "c", "e", "g", "i"];
    let whole_block: Vec<u8> = (0..20).flat_map(|key| value(key, 0)).collect();
    for (block, damaged_key) in newer.into_iter().enumerate() {
        let dir = tempfile::tempdir().expect("room");
        for keys in [&older[..], &newer] {
            let store = open(dir.path(), Durability::Sync);
            let mut batch = Batch::new();
            keys.iter().for_each(|key| batch.put(Space::Records, *key, whole_block.clone()));
            store.commit(batch, Syncing::AsConfigured).await.expect("healthy");
            store.close().await.expect("healthy");
        }
        let file = largest_file(dir.path());
        flip_byte(&file, whole_block.len() * (2 * block + 1) / 2);
        let number = file.file_stem().and_then(|stem| stem.to_str()?.parse().ok());

        let store = RocksStore::open_without(dir.path(), &RocksOptions::default(), number);
        let store = store.expect("replaced");
        let mut missing = Vec::new();
        for key in older.into_iter().chain(newer) {
            if store.get(Space::Records, key.into()).await.expect("readable").is_none() {
                missing.push(key);
            }
        }
        assert_eq!(missing, [damaged_key]);
    }
}

/// RocksDB imports a file by hard-linking it, and then removing the original name. A crash in between leaves both
/// names.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_was_imported_before_a_crash_is_not_overwritten() {
    let dir = directory().await;
    let file = largest_file(dir.path());
    fs::hard_link(&file, dir.path().join("salvaged.sst")).expect("linked");
    let number = file.file_stem().and_then(|name| name.to_str()?.parse().ok()).expect("a number");
    let options = RocksOptions::default();
    let store = RocksStore::open_without(dir.path(), &options, Some(number)).expect("replaced");
    assert_eq!(count_missing(&store).await, 0);
    is_sound(dir.path(), store).await;
}

/// Other files' keys just before a damaged block can be read only by a backward scan.
#[tokio::test]
async fn keys_of_other_files_near_a_damaged_block_are_kept() {
    let dir = tempfile::tempdir().expect("room");
    let beside = |key: usize| name(key * 20 + 5);
    for is_damaged in [true, false] {
        let store = open(dir.path(), Durability::Sync);
        let mut batch = Batch::new();
        for key in 0..KEYS {
            match is_damaged {
                true => batch.put(Space::Records, name(key * 20), value(key, 0)),
                false => batch.put(Space::Records, beside(key), "x"),
            }
        }
        store.commit(batch, Syncing::Always).await.expect("healthy");
        store.close().await.expect("healthy");
    }
    let file = largest_file(dir.path());
    let length = size_of(&file) as usize;
    (1..8).for_each(|part| flip_byte(&file, length * part / 8));

    let number = file.file_stem().and_then(|name| name.to_str()?.parse().ok());
    let store = RocksStore::open_without(dir.path(), &RocksOptions::default(), number);
    let store = store.expect("the file is replaced");
    for key in 0..KEYS {
        let found = store.get(Space::Records, beside(key).into()).await.expect("readable");
        assert!(found.is_some(), "{}", beside(key));
    }
    assert_eq!(store.doubts().len(), 1);
}

#[tokio::test]
async fn a_file_that_cannot_be_opened_loses_no_other_data() {
    for damage in [|file: &Path| fs::remove_file(file).expect("there"), cut_short] {
        let dir = directory().await;
        damage(&largest_file(dir.path()));
        let store = open(dir.path(), Durability::Sync);
        assert_eq!(store.recovery(), &Recovery::Whole, "the log is sound");
        assert_eq!(count_missing(&store).await, KEYS - 100, "the other files have the rest");
        is_sound(dir.path(), store).await;
    }
}

fn cut_short(file: &Path) {
    let length = fs::metadata(file).expect("there").len();
    fs::File::options()
        .write(true)
        .open(file)
        .and_then(|file| file.set_len(length / 2))
        .expect("cut");
}

#[tokio::test]
async fn the_error_for_damaged_metadata_says_how_to_recover() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path(), Durability::Sync);
    let mut batch = Batch::new();
    batch.put(Space::Meta, "identity", "x");
    store.commit(batch, Syncing::Always).await.expect("healthy");
    store.close().await.expect("healthy");
    fs::remove_file(largest_file(dir.path())).expect("there");
    let refused = RocksStore::open(dir.path(), &RocksOptions::default()).err().expect("refused");
    assert!(matches!(refused, OpenError::Corrupt { .. }), "{refused:?}");
    assert!(refused.to_string().contains("--rebuild"), "{refused}");
}

/// Data files already hold some commits from after the damage, so the log can't simply be truncated there.
#[tokio::test]
async fn damage_in_an_older_log_is_survived_and_reported() {
    const RECORDS: usize = 27_000;
    let dir = tempfile::tempdir().expect("room");
    let options = RocksOptions { memtable_bytes: 16 << 20, ..RocksOptions::default() };
    let store = RocksStore::open(dir.path(), &options).expect("a healthy directory");
    // The unflushed hint keeps the first log alive after its records are flushed.
    let mut batch = Batch::new();
    batch.put(Space::Hints, "hint", "x");
    store.commit(batch, Syncing::Always).await.expect("healthy");
    for records in (0..RECORDS).collect::<Vec<_>>().chunks(100) {
        let mut batch = Batch::new();
        records.iter().for_each(|key| batch.put(Space::Records, name(*key), value(*key, 0)));
        store.commit(batch, Syncing::Always).await.expect("healthy");
    }
    // Wait for a flush to finish. `disk_bytes` includes a data file only once the manifest lists it.
    while store.statistics().disk_bytes < 1 << 20 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let copy = copy_of(dir.path());
    let logs = files_with(copy.path(), "log");
    assert!(logs.len() > 1, "{logs:?}");
    flip_byte(&logs[0], 100_000);

    let survivor = open(copy.path(), Durability::Sync);
    assert!(matches!(survivor.recovery(), Recovery::CutShort(_)), "{:?}", survivor.recovery());
    let last = survivor.get(Space::Records, name(RECORDS - 1).into()).await.expect("readable");
    assert!(last.is_some(), "commits after the damage are kept");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_space_of_deleted_data_is_freed_without_new_writes() {
    let dir = tempfile::tempdir().expect("room");
    write(dir.path(), 0..20_000, 0).await;
    let store = open(dir.path(), Durability::Sync);
    let before = store.statistics().disk_bytes;
    assert!(before > 5 << 20, "{before}");
    let mut batch = Batch::new();
    (0..20_000).for_each(|key| batch.delete(Space::Records, name(key)));
    store.commit(batch, Syncing::AsConfigured).await.expect("healthy");
    let freed = timeout(Duration::from_secs(60), async {
        while store.statistics().disk_bytes > before / 10 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    freed.await.expect("the files are merged");
}
