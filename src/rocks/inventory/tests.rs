//! Files that are missing, short, forbidden or foreign, and folders that are exchanged under an open store.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use tempfile::{TempDir, tempdir};
use tokio::time::{sleep, timeout};

use super::*;
use crate::file_names::is_data;
use crate::marker::SYNC_NOTES_SINCE;
use crate::tests::copy_of;
use crate::values::tests::{key, large, records, set};
use crate::{Recovery, RocksOptions, RocksStore};
use starling_storage::{Batch, FileCondition, ReadError, Store as _, Syncing};

/// More than the 16 that RocksDB checks.
const DATA_FILES: u64 = 40;

/// The records of [`filled`].
const RECORDS: usize = DATA_FILES as usize + 2;

/// Opens a store whose memtables are so large that only the test flushes them.
async fn open(dir: &Path) -> RocksStore {
    let store = RocksStore::open(dir, &RocksOptions::default()).unwrap();
    store.require(Space::Values.since()).await.unwrap();
    store
}

/// Opens a store with many data files, a value file, and two records in its log.
async fn filled(dir: &Path) -> RocksStore {
    let store = open(dir).await;
    for number in 0..DATA_FILES {
        let file = store.prepare_sorted(Space::Records, vec![(key(number), "v".into())]).await;
        store.add_prepared(file.unwrap()).await.unwrap();
    }
    set(&store, 100, Some(large(100))).await;
    set(&store, 101, Some("v".into())).await;
    store
}

/// The directory of such a store after a kill.
async fn killed() -> TempDir {
    let dir = tempdir().unwrap();
    let _store = filled(dir.path()).await;
    copy_of(dir.path())
}

fn contents(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let names = operator_files::names(dir).unwrap().into_iter();
    names.filter_map(|name| Some((name.clone(), fs::read(dir.join(name)).ok()?))).collect()
}

fn all_with(dir: &Path, ending: &str) -> Vec<String> {
    contents(dir).into_keys().filter(|name| name.ends_with(ending)).collect()
}

fn last_with(dir: &Path, ending: &str) -> PathBuf {
    dir.join(all_with(dir, ending).pop().unwrap())
}

fn take(dir: &Path) -> Result<Inventory, OpenError> {
    Inventory::take(&DataFolder::hold(dir)?)
}

async fn until(what: &str, is_so: impl Fn() -> bool) {
    let waiting = async {
        while !is_so() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(60), waiting).await.expect(what);
}

async fn notices(store: &RocksStore, condition: FileCondition, path: &Path) {
    let is_there =
        || store.file_notices().iter().any(|it| it.condition == condition && it.path == path);
    until(&format!("{condition:?} {path:?}"), is_there).await;
}

#[tokio::test]
async fn each_missing_or_short_file_is_named_and_nothing_is_changed() {
    let dir = killed().await;
    let whole = contents(dir.path());
    assert_eq!(all_with(dir.path(), ".sst").len() as u64, DATA_FILES);
    assert!(take(dir.path()).unwrap().missing().is_empty());
    for (name, bytes) in whole.iter().filter(|(name, _)| is_data(name)) {
        let path = dir.path().join(name);
        fs::remove_file(&path).unwrap();
        assert_eq!(take(dir.path()).unwrap().missing(), [name]);
        if !name.ends_with(".log") {
            fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
            assert_eq!(take(dir.path()).unwrap().missing(), [name]);
        }
        fs::write(path, bytes).unwrap();
    }
    assert!(contents(dir.path()) == whole);
}

#[tokio::test]
async fn each_of_several_logs_is_missed() {
    let dir = tempdir().unwrap();
    open(dir.path()).await.close().await.unwrap();
    let store = open(dir.path()).await;
    // The unflushed hint keeps all logs alive.
    let mut batch = Batch::new();
    batch.put(Space::Hints, "hint", "x");
    store.commit(batch, Syncing::Always).await.unwrap();
    let database = store.inner.database.load_full().unwrap();
    for number in 0..2 {
        set(&store, number, Some("v".into())).await;
        database.db().flush_cf(database.family(Space::Records)).unwrap();
    }
    let logs = all_with(dir.path(), ".log");
    assert_eq!(logs.len(), 3);
    for log in logs {
        let copy = copy_of(dir.path());
        fs::remove_file(copy.path().join(&log)).unwrap();
        assert_eq!(take(copy.path()).unwrap().missing(), [log]);
        assert!(open(copy.path()).await.lacks_log());
    }
}

#[tokio::test]
async fn a_file_that_returns_after_it_was_given_up_completes_the_kept_store() {
    for ending in [".sst", ".values", ".log"] {
        for is_open in [true, false] {
            let dir = killed().await;
            let file = last_with(dir.path(), ending);
            let bytes = fs::read(&file).unwrap();
            fs::remove_file(&file).unwrap();
            let mut store = open(dir.path()).await;
            notices(&store, FileCondition::GivenUp, &file).await;
            // A node drops the records that it can't read.
            set(&store, 100, None).await;
            let left = records(&store).await;
            if is_open {
                fs::write(&file, &bytes).unwrap();
            } else {
                store.close().await.unwrap();
                fs::write(&file, &bytes).unwrap();
                store = open(dir.path()).await;
                store.sync().await.unwrap();
            }
            let kept = dir.path().join("set-aside/1");
            notices(&store, FileCondition::SetAside, &kept.join(file.file_name().unwrap())).await;
            until("it leaves the store", || !file.exists()).await;
            assert!(records(&store).await == left, "{ending} is not merged");

            let copy = copy_of(&kept);
            let rescued = records(&open(copy.path()).await).await;
            assert!(rescued.len() == RECORDS && rescued[&key(100)] == large(100), "{ending}");
            store.settle_kept_store(false).unwrap();
            assert!(Vec::from_iter(contents(&kept).into_values()) == [bytes], "{ending} stays");
        }
    }
}

#[tokio::test]
async fn an_open_store_names_a_missing_file_and_uses_it_when_it_returns() {
    let dir = tempdir().unwrap();
    let store = filled(dir.path()).await;
    for ending in [".values", ".sst"] {
        let file = last_with(dir.path(), ending);
        fs::rename(&file, dir.path().join("away")).unwrap();
        notices(&store, FileCondition::Missing, &file).await;
        assert_ne!(store.get(Space::Records, key(100)).await, Ok(Some(Bytes::new())), "no damage");
        fs::rename(dir.path().join("away"), &file).unwrap();
        until("all files are there", || store.file_notices().is_empty()).await;
        assert!(records(&store).await[&key(100)] == large(100));
    }
}

#[tokio::test]
async fn a_log_that_is_removed_or_emptied_under_an_open_store_loses_nothing() {
    let dir = tempdir().unwrap();
    let store = filled(dir.path()).await;
    let harms: [fn(&Path); 3] = [
        |log| fs::remove_file(log).unwrap(),
        |log| fs::write(log, "").unwrap(),
        |log| fs::rename(log, log.with_extension("log.1")).unwrap(),
    ];
    for (round, harm) in (0..).zip(harms) {
        let log = last_with(dir.path(), ".log");
        harm(&log);
        set(&store, 200 + round, Some("v".into())).await;
        notices(&store, FileCondition::Saved, &log).await;
        set(&store, 300 + round, Some("v".into())).await;
        let copy = copy_of(dir.path());
        let survivor = open(copy.path()).await;
        assert_eq!(survivor.recovery(), &Recovery::Whole);
        assert!(records(&survivor).await == records(&store).await);
    }
}

#[tokio::test]
async fn an_open_store_writes_its_manifest_and_current_again() {
    let harms: [fn(&Path); 3] = [
        |manifest| fs::remove_file(manifest).unwrap(),
        |manifest| fs::write(manifest, "").unwrap(),
        |manifest| crate::open::replace_file(manifest, &fs::read(manifest).unwrap()).unwrap(),
    ];
    for harm in harms {
        let dir = tempdir().unwrap();
        let store = filled(dir.path()).await;
        fs::remove_file(dir.path().join(CURRENT)).unwrap();
        until("it is back", || dir.path().join(CURRENT).exists()).await;
        let manifest =
            dir.path().join(Numbered::Manifest.name(current_manifest(dir.path()).unwrap()));
        harm(&manifest);
        notices(&store, FileCondition::ManifestLost, &manifest).await;
        store.close().await.unwrap();
        assert!(take(dir.path()).unwrap().missing().is_empty());
        assert_eq!(records(&open(dir.path()).await).await.len(), RECORDS);
    }
}

#[tokio::test]
async fn an_open_store_outlasts_the_repetition_of_the_copy_that_it_began_with() {
    let dir = killed().await;
    let older = contents(dir.path());
    let store = open(dir.path()).await;
    set(&store, 200, Some("v".into())).await;
    copy_into(dir.path(), &older);
    store.close().await.unwrap();
    assert_eq!(records(&open(dir.path()).await).await.len(), RECORDS + 1);
}

/// RocksDB may delete the manifest of such a copy before the store has looked at it.
#[tokio::test]
async fn an_open_store_writes_current_again_if_it_names_a_deleted_manifest() {
    let dir = killed().await;
    let older = fs::read(dir.path().join(CURRENT)).unwrap();
    let manifest = dir.path().join(Numbered::Manifest.name(current_manifest(dir.path()).unwrap()));
    let store = open(dir.path()).await;
    until("RocksDB has deleted it", || !manifest.exists()).await;
    fs::write(dir.path().join(CURRENT), older).unwrap();
    store.close().await.unwrap();
    assert_eq!(records(&open(dir.path()).await).await.len(), RECORDS);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn removed_data_files_that_are_still_open_are_written_again() {
    let dir = tempdir().unwrap();
    let store = filled(dir.path()).await;
    let before = records(&store).await;
    let files = all_with(dir.path(), ".sst");
    files.iter().for_each(|name| fs::remove_file(dir.path().join(name)).unwrap());
    until("they are back", || all_with(dir.path(), ".sst") == files).await;
    store.close().await.unwrap();
    assert!(records(&open(dir.path()).await).await == before);
}

#[tokio::test]
async fn a_read_of_a_short_data_file_reports_no_damage() {
    let dir = killed().await;
    let file = last_with(dir.path(), ".sst");
    let store = open(dir.path()).await;
    let bytes = fs::read(&file).unwrap();
    fs::write(&file, &bytes[..5]).unwrap();
    let read = store.get(Space::Records, key(DATA_FILES - 1)).await;
    assert!(matches!(read, Err(ReadError::Io { .. })) && store.is_damaged().is_none(), "{read:?}");
    fs::write(&file, bytes).unwrap();
    assert_eq!(records(&store).await.len(), RECORDS);
}

#[tokio::test]
async fn a_log_that_lacks_durable_writes_is_named_and_its_intact_part_is_replayed() {
    let dir = tempdir().unwrap();
    let store = filled(dir.path()).await;
    store.require(SYNC_NOTES_SINCE).await.unwrap();
    set(&store, 200, Some("v".into())).await;
    store.sync().await.unwrap();
    let id = fs::read(dir.path().join("IDENTITY")).unwrap();
    let noted = || Some(SyncNote::read(dir.path(), &id).sequence);
    until("it is noted", || noted() == synced::reached(dir.path())).await;
    fs::remove_file(dir.path().join(SYNCED_FILE)).unwrap();
    until("it is noted again", || noted() == synced::reached(dir.path())).await;
    let harms: [fn(&mut Vec<u8>); 2] =
        [|log| log.truncate(log.len() - 1), |log| *log.last_mut().unwrap() ^= 1];
    for harm in harms {
        let copy = copy_of(dir.path());
        assert!(take(copy.path()).unwrap().missing().is_empty());
        let log = last_with(copy.path(), ".log");
        let mut bytes = fs::read(&log).unwrap();
        harm(&mut bytes);
        fs::write(&log, bytes).unwrap();
        assert_eq!(take(copy.path()).unwrap().missing(), all_with(copy.path(), ".log"));
        let survivor = open(copy.path()).await;
        assert_ne!(survivor.recovery(), &Recovery::Whole);
        assert_eq!(records(&survivor).await.len(), RECORDS);
        survivor.close().await.unwrap();
        assert!(take(copy.path()).unwrap().missing.is_empty());
    }
}

#[tokio::test]
async fn a_log_is_doubted_without_the_note_of_its_syncs() {
    let dir = tempdir().unwrap();
    let store = filled(dir.path()).await;
    store.require(SYNC_NOTES_SINCE).await.unwrap();
    let copy = copy_of(dir.path());
    assert!(take(copy.path()).unwrap().missing().is_empty());
    fs::remove_file(copy.path().join(SYNCED_FILE)).unwrap();
    assert!(take(copy.path()).unwrap().why_logs_are_short().unwrap().contains(SYNCED_FILE));
    assert_eq!(records(&open(copy.path()).await).await.len(), RECORDS);
    assert!(take(copy.path()).unwrap().missing().is_empty());
}

#[tokio::test]
async fn only_the_empty_log_of_a_closed_store_is_not_missed() {
    let dir = tempdir().unwrap();
    let mut store = filled(dir.path()).await;
    store.require(SYNC_NOTES_SINCE).await.unwrap();
    let mut note = Vec::new();
    // The second opening writes nothing.
    for _ in 0..2 {
        store.close().await.unwrap();
        note = fs::read(dir.path().join(SYNCED_FILE)).unwrap();
        fs::remove_file(last_with(dir.path(), ".log")).unwrap();
        store = open(dir.path()).await;
        assert_eq!(store.recovery(), &Recovery::Whole);
        assert_eq!(records(&store).await.len(), RECORDS);
    }
    set(&store, 200, Some("v".into())).await;
    let copy = copy_of(dir.path());
    fs::write(copy.path().join(SYNCED_FILE), note).unwrap();
    fs::remove_file(last_with(copy.path(), ".log")).unwrap();
    assert_eq!(take(copy.path()).unwrap().missing().len(), 1);
}

#[tokio::test]
async fn a_short_manifest_and_files_of_others_are_named() {
    let dir = killed().await;
    let other = killed().await;
    let name = Numbered::Manifest.name(current_manifest(dir.path()).unwrap());
    for stranger in ["20270101.log", "MANIFEST-000002"] {
        fs::copy(other.path().join(&name), dir.path().join(stranger)).unwrap();
        assert!(matches!(take(dir.path()), Err(OpenError::Mixed { file, .. }) if file == stranger));
        fs::remove_file(dir.path().join(stranger)).unwrap();
    }
    let manifest = fs::read(dir.path().join(&name)).unwrap();
    fs::write(dir.path().join(&name), &manifest[..manifest.len() - 1]).unwrap();
    fs::remove_file(last_with(dir.path(), ".log")).unwrap();
    assert!(take(dir.path()).err().unwrap().to_string().contains(&format!("{name} is too short")));
}

#[tokio::test]
async fn a_copy_that_has_only_its_manifest_is_no_empty_folder() {
    let mut arrived = contents(killed().await.path());
    arrived.retain(|name, _| Numbered::Manifest.number(name).is_some());
    let dir = tempdir().unwrap();
    copy_into(dir.path(), &arrived);
    assert!(matches!(take(dir.path()), Err(OpenError::Corrupt { .. })));
}

#[tokio::test]
async fn an_interrupted_creation_is_repeated() {
    let dir = tempdir().unwrap();
    fs::write(dir.path().join("000000.dbtmp"), "").unwrap();
    assert_eq!(open(dir.path()).await.recovery(), &Recovery::Whole);
}

#[tokio::test]
async fn an_older_copy_from_the_same_opening_is_refused() {
    let dir = tempdir().unwrap();
    let store = filled(dir.path()).await;
    let older = contents(dir.path());
    set(&store, 200, Some("v".into())).await;
    let all_logged = contents(dir.path());
    store.close().await.unwrap();
    copy_into(dir.path(), &older);
    assert!(matches!(take(dir.path()), Err(OpenError::Mixed { .. })));
    // A crash during the flush leaves this.
    copy_into(dir.path(), &all_logged);
    assert!(take(dir.path()).unwrap().missing().is_empty());
}

/// Makes permissions apply to root too, on this thread and on those that it starts.
fn obey_permissions() {
    #[cfg(target_os = "linux")]
    {
        let mut sets = rustix::thread::capabilities(None).unwrap();
        sets.effective = rustix::thread::CapabilitySet::empty();
        rustix::thread::set_capabilities(None, sets).unwrap();
    }
}

#[tokio::test]
async fn a_forbidden_file_is_named_with_the_cure_and_is_not_given_up() {
    obey_permissions();
    let dir = killed().await;
    let set_mode =
        |file: &Path, mode| fs::set_permissions(file, Permissions::from_mode(mode)).unwrap();
    for file in [".sst", ".values", ".log", CURRENT, "LOCK"].map(|it| last_with(dir.path(), it)) {
        set_mode(&file, 0);
        let refusal =
            RocksStore::open(dir.path(), &RocksOptions::default()).err().unwrap().to_string();
        assert!(refusal.contains(file.to_str().unwrap()) && refusal.contains("chown"), "{refusal}");
        set_mode(&file, 0o644);
    }
    let store = open(dir.path()).await;
    let file = last_with(dir.path(), ".values");
    set_mode(&file, 0);
    notices(&store, FileCondition::Forbidden, &file).await;
    set_mode(&file, 0o644);
    until("the notice ends", || store.file_notices().is_empty()).await;
    assert_eq!(records(&store).await.len(), RECORDS);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_folder_that_takes_the_path_of_an_open_store_is_never_touched() {
    let parent = tempdir().unwrap();
    let path = parent.path().join("data");
    let store = filled(&path).await;
    let disk = killed().await;
    let before = contents(disk.path());
    fs::rename(&path, parent.path().join("hidden")).unwrap();
    fs::rename(disk.path(), &path).unwrap();
    assert_eq!(store.folder().check(), Err(OpenError::Replaced { dir: path.clone() }));

    set(&store, 100, Some(large(1))).await;
    let database = store.inner.database.load_full().unwrap();
    database.db().compact_range_cf(database.family(Space::Records), None::<&[u8]>, None::<&[u8]>);
    drop(database);
    assert!(store.checkpoint(store.folder().held().join("checkpoint")).await.is_err());
    assert!(store.close().await.is_err());
    drop(store);
    assert!(contents(&path) == before);
}

fn copy_into(dir: &Path, files: &BTreeMap<String, Vec<u8>>) {
    for (name, bytes) in files {
        fs::write(dir.join(name), bytes).unwrap();
    }
}

#[tokio::test]
async fn data_files_of_another_store_are_deleted_by_no_stop_and_no_start() {
    let other = tempdir().unwrap();
    filled(other.path()).await.close().await.unwrap();
    let mut arrived = contents(other.path());
    arrived.retain(|name, _| name.ends_with(".sst"));
    let dir = tempdir().unwrap();
    let store = open(dir.path()).await;
    set(&store, 0, Some("v".into())).await;
    copy_into(dir.path(), &arrived);
    assert!(store.close().await.is_err());
    let copy = copy_of(dir.path());
    assert!(matches!(take(copy.path()), Err(OpenError::Mixed { .. })));
    let left = contents(copy.path());
    assert!(arrived.iter().all(|(name, bytes)| left[name] == *bytes));
}

#[tokio::test]
async fn an_older_copy_over_a_newer_state_is_refused() {
    let dir = killed().await;
    let older = contents(dir.path());
    open(dir.path()).await.close().await.unwrap();
    copy_into(dir.path(), &older);
    assert!(matches!(take(dir.path()), Err(OpenError::Mixed { .. })));
}

#[tokio::test]
async fn a_parked_store_comes_back_unless_another_one_was_copied_in() {
    let dir = tempdir().unwrap();
    let mut store = open(dir.path()).await;
    set(&store, 999, Some("parked".into())).await;
    for (copied, expected) in [(BTreeMap::new(), 1), (contents(killed().await.path()), RECORDS)] {
        assert!(store.park().await);
        assert!(!contents(dir.path()).keys().any(|name| name == CURRENT || is_data(name)));
        copy_into(dir.path(), &copied);
        store = open(dir.path()).await;
        assert_eq!(records(&store).await.len(), expected);
    }
}
