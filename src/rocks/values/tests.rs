//! Large records in a whole store.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::io::Errno;
use tokio::time::{sleep, timeout};
use zstd_safe::CCtx;

use super::append::Lane;
use super::pointer::Packed;
use super::{Row, is_value_file};
use crate::{CheckpointReader, RocksOptions, RocksStore};
use starling_protocol::causality::{Content, Context, Record, Value};
use starling_storage::{
    Batch, Cached, Health, KeyRange, ScanLimit, Space, Store, Syncing, outline_of,
};
use starling_types::{ActorId, FeatureLevel, HlcStamp};

pub(crate) const LARGE: usize = 100_000;

const ALL: ScanLimit = ScanLimit { entries: 1_000, bytes: 1 << 30 };

/// The time of many looks of the sweep.
const A_WHILE: Duration = Duration::from_millis(400);

/// Longer than anything that is bound to happen.
const LONG: Duration = Duration::from_secs(60);

pub(crate) type Records = BTreeMap<Bytes, Bytes>;

/// Options with which a value file has about four large records.
fn options() -> RocksOptions {
    RocksOptions { memtable_bytes: 4 * LARGE, ..RocksOptions::default() }
}

pub(crate) async fn open(dir: &Path) -> RocksStore {
    let store = RocksStore::open(dir, &options()).expect("a healthy directory");
    store.require(Space::Values.since()).await.expect("healthy");
    store
}

/// A large record that does not compress.
pub(crate) fn large(seed: u64) -> Bytes {
    let mut record = vec![0; LARGE];
    StdRng::seed_from_u64(seed).fill(&mut record[..]);
    record.into()
}

pub(crate) fn key(number: u64) -> Bytes {
    format!("{number:03}").into()
}

/// Puts a record, or deletes it.
pub(crate) fn change(number: u64, record: Option<Bytes>) -> Batch {
    let mut batch = Batch::new();
    match record {
        Some(record) => batch.put(Space::Records, key(number), record),
        None => batch.delete(Space::Records, key(number)),
    }
    batch
}

pub(crate) async fn set(store: &RocksStore, number: u64, record: Option<Bytes>) {
    store.commit(change(number, record), Syncing::AsConfigured).await.expect("healthy");
}

/// Stores `large(number)` under each key below `count`.
async fn fill(store: &RocksStore, count: u64) -> Records {
    for number in 0..count {
        set(store, number, Some(large(number))).await;
    }
    (0..count).map(|number| (key(number), large(number))).collect()
}

pub(crate) async fn records(store: &dyn Store) -> Records {
    let page = store.scan(Space::Records, KeyRange::all(), ALL).await;
    page.expect("readable").entries.into_iter().collect()
}

fn value_files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("readable").map(|entry| entry.expect("readable"));
    let files = entries.filter(|entry| entry.file_name().to_str().is_some_and(is_value_file));
    files.map(|entry| entry.path()).collect()
}

fn file_bytes(dir: &Path) -> usize {
    value_files(dir).iter().map(|file| file.metadata().map_or(0, |it| it.len() as usize)).sum()
}

/// Waits until the value files have at most an eighth more than this many large records.
pub(crate) async fn space_returns(dir: &Path, live: usize) {
    let waiting = async {
        while file_bytes(dir) > live * LARGE * 9 / 8 {
            sleep(Duration::from_millis(10)).await;
        }
    };
    let waited = timeout(LONG, waiting).await;
    assert!(waited.is_ok(), "{} bytes for {live} records", file_bytes(dir));
}

#[tokio::test]
async fn large_records_go_to_value_files_from_their_feature_level_on_and_all_reads_find_them() {
    let dir = tempfile::tempdir().expect("room");
    let store = RocksStore::open(dir.path(), &options()).expect("a new directory");
    store.require(FeatureLevel::new(3)).await.expect("healthy");
    set(&store, 0, Some(large(0))).await;
    assert!(value_files(dir.path()).is_empty());
    store.require(Space::Values.since()).await.expect("healthy");
    let all = [large(0), large(1), "small".into(), large(3)];
    for number in 1..4 {
        set(&store, number, Some(all[number as usize].clone())).await;
    }
    assert_eq!(file_bytes(dir.path()), 2 * LARGE);
    assert_eq!(store.statistics().value_file_bytes, 2 * LARGE as u64);
    assert_eq!(store.get_cached(Space::Records, &key(1)), Ok(Cached::Miss));
    assert!(store.get(Space::Records, key(1)).await == Ok(Some(large(1))));
    assert!(store.get_cached(Space::Records, &key(1)) == Ok(Cached::Hit(Some(large(1)))));
    drop(store);

    let store = open(dir.path()).await;
    let keys = (0..4).map(key).collect::<Vec<_>>();
    let entries: Vec<_> = keys.iter().cloned().zip(all.clone()).collect();
    store.warm(Space::Records, keys.clone()).await;
    assert!(store.get_first(Space::Records, keys, usize::MAX).await == all.map(|it| Ok(Some(it))));
    assert!(
        store.scan_each(Space::Records, vec![KeyRange::all()], 1).await
            == Ok(vec![entries.clone()])
    );
    let limit = ScanLimit { bytes: 5 * LARGE / 2, ..ALL };
    let page = store.scan(Space::Records, KeyRange::all(), limit).await.expect("readable");
    assert!(page.entries == entries[..3] && page.next == Some(key(3)));
    store.close().await.expect("healthy");
    RocksStore::destroy(dir.path()).expect("it can be emptied");
    assert!(value_files(dir.path()).is_empty());
}

#[tokio::test]
async fn json_takes_no_more_space_than_in_a_data_file() {
    let line =
        |i: u64| format!(r#"{{"id":{i},"name":"user-{}","active":true}},"#, i * 7_919 % 10_007);
    let json = Bytes::from((0..20_000).map(line).collect::<String>());
    let mut sizes = Vec::new();
    for level in [FeatureLevel::new(3), Space::Values.since()] {
        let dir = tempfile::tempdir().expect("room");
        let store = RocksStore::open(dir.path(), &options()).expect("a new directory");
        store.require(level).await.expect("healthy");
        set(&store, 0, Some(json.clone())).await;
        store.close().await.expect("healthy");
        let store = open(dir.path()).await;
        assert!(store.get(Space::Records, key(0)).await == Ok(Some(json.clone())));
        sizes.push(store.statistics().disk_bytes);
    }
    assert!(sizes[1] <= sizes[0] && sizes[1] < json.len() as u64 / 5, "{sizes:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_see_every_record_during_random_changes_and_their_space_returns() {
    const KEYS: u64 = 12;
    let dir = tempfile::tempdir().expect("room");
    let mut random = StdRng::seed_from_u64(1);
    let mut model = Records::new();
    for _ in 0..3 {
        let store = Arc::new(open(dir.path()).await);
        let read = Arc::clone(&store);
        let reader = tokio::spawn(async move {
            for number in (0..KEYS).cycle() {
                let Ok(found) = read.get(Space::Records, key(number)).await else { break };
                assert_ne!(found, Some(Bytes::new()), "a file was removed under a read");
                // Cached reads never wait. This task would then keep the runtime from running its timers.
                tokio::task::yield_now().await;
            }
        });
        for _ in 0..20 {
            let mut commits = Vec::new();
            for _ in 0..5 {
                let number = random.random_range(0..KEYS);
                let record = [None, Some("small".into()), Some(large(random.random()))];
                let record = record[random.random_range(0..6).min(2)].clone();
                model.remove(&key(number));
                model.extend(record.clone().map(|record| (key(number), record)));
                commits.push(store.commit(change(number, record), Syncing::Later));
            }
            if random.random_bool(0.2) {
                let mut batch = Batch::new();
                let range = key(3)..key(7);
                model.retain(|key, _| !range.contains(key));
                batch.delete_range(Space::Records, range.start, range.end);
                commits.push(store.commit(batch, Syncing::Later));
            }
            for commit in commits {
                commit.await.expect("healthy");
            }
            assert!(records(&*store).await == model);
        }
        space_returns(dir.path(), model.values().filter(|it| it.len() == LARGE).count()).await;
        assert!(records(&*store).await == model);
        store.close().await.expect("healthy");
        reader.await.expect("no read was wrong");
    }
}

#[tokio::test]
#[expect(clippy::await_holding_lock, reason = "the lock holds up another thread")]
async fn a_small_commit_overtakes_a_large_record_of_another_key_but_not_of_its_own() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path()).await;
    let database = store.inner.database.load_full().expect("it is open");
    let slow_disk = database.values().open[Lane::Commits as usize].lock();
    let commit = |number, record| store.commit(change(number, Some(record)), Syncing::AsConfigured);
    let first = commit(0, large(0));
    let second = commit(0, "later".into());
    let mut synced = store.sync();
    commit(1, "small".into()).await.expect("healthy");
    assert!(timeout(A_WHILE, &mut synced).await.is_err());
    assert_eq!(records(&store).await, [(key(1), "small".into())].into());
    drop(slow_disk);
    assert_eq!([synced.await, first.await, second.await], [Ok(()), Ok(()), Ok(())]);
    assert_eq!(store.get(Space::Records, key(0)).await, Ok(Some("later".into())));
}

#[tokio::test]
async fn a_file_is_kept_while_a_write_may_still_point_into_it() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path()).await;
    let database = store.inner.database.load_full().expect("it is open");
    let record = Packed::new(&large(0), &mut CCtx::create());
    let (_, pin) = database.values().append(Lane::Commits, &[record]).expect("healthy");
    database.values().table.lock().note_all_replaced(0);
    store.sync().await.expect("healthy");
    sleep(A_WHILE).await;
    assert_eq!(file_bytes(dir.path()), LARGE);
    drop(pin);
    space_returns(dir.path(), 0).await;
}

#[tokio::test]
#[expect(clippy::await_holding_lock, reason = "the lock holds up another thread")]
async fn a_sweep_does_not_undo_a_write_that_comes_while_it_copies() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path()).await;
    fill(&store, 4).await;
    let database = store.inner.database.load_full().expect("it is open");
    let slow_copy = database.values().open[Lane::Sweeps as usize].lock();
    set(&store, 0, None).await;
    sleep(A_WHILE).await;
    set(&store, 1, None).await;
    set(&store, 2, Some("newer".into())).await;
    drop(slow_copy);
    space_returns(dir.path(), 1).await;
    assert!(records(&store).await == [(key(2), "newer".into()), (key(3), large(3))].into());
}

#[tokio::test]
async fn a_snapshot_and_a_checkpoint_keep_their_records() {
    let dir = tempfile::tempdir().expect("room");
    let folder = "checkpoint";
    let store = open(dir.path()).await;
    let folder = dir.path().join(folder);
    let before = fill(&store, 6).await;
    store.checkpoint(folder.clone()).await.expect("healthy");
    let snapshot = store.snapshot().expect("it is open");
    let _keeps_nothing = store.snapshot_without_records().expect("it is open");
    set(&store, 9, Some(large(9))).await;
    assert_eq!(file_bytes(&folder), 6 * LARGE, "a linked file never changes");
    for number in 0..6 {
        set(&store, number, None).await;
    }
    sleep(A_WHILE).await;
    let page = snapshot.scan(Space::Records, KeyRange::all(), ALL).await.expect("readable");
    assert!(Records::from_iter(page.entries) == before);
    drop(snapshot);
    space_returns(dir.path(), 1).await;

    let reader = CheckpointReader::open(&folder, 16).expect("it is whole");
    assert!(records(&reader).await == before);
    assert_eq!(reader.verify(|_| true), Ok(()));
    fs::remove_file(&value_files(&folder)[0]).expect("it is there");
    assert!(reader.verify(|_| true).is_err_and(|it| it.to_string().contains(".values is missing")));
}

#[tokio::test]
async fn no_record_is_copied_out_of_a_file_that_a_checkpoint_keeps_on_the_disk() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path()).await;
    let folder = dir.path().join("checkpoint");
    fill(&store, 4).await;
    store.checkpoint(folder.clone()).await.expect("healthy");
    let files = value_files(dir.path());
    set(&store, 0, None).await;
    sleep(A_WHILE).await;
    assert_eq!(value_files(dir.path()), files);
    fs::remove_dir_all(folder).expect("it is there");
    space_returns(dir.path(), 3).await;
}

#[tokio::test]
async fn a_record_that_is_missing_short_or_changed_is_empty_and_its_file_goes_once_it_is_replaced()
{
    type Harm = fn(&Path) -> io::Result<()>;
    // Only an opening gives up a file that is missing or short.
    let harms: [(Harm, u64, bool); 3] = [
        (|file| fs::remove_file(file), 0, true),
        (|file| File::options().write(true).open(file)?.set_len(3 * LARGE as u64 - 1), 2, true),
        (|file| File::options().write(true).open(file)?.write_all_at(b"wrong", 250_000), 2, false),
    ];
    for (harm, first_damaged, reopens) in harms {
        let dir = tempfile::tempdir().expect("room");
        let mut store = open(dir.path()).await;
        let mut expected = fill(&store, 3).await;
        let [file] = &value_files(dir.path())[..] else { panic!("there is one file") };
        assert!(store.get(Space::Records, key(2)).await == Ok(Some(large(2))), "it is cached now");
        harm(file).expect("it is writable");
        if reopens {
            store.close().await.expect("healthy");
            store = open(dir.path()).await;
            store.sync().await.expect("healthy");
        }
        expected.extend((first_damaged..3).map(|number| (key(number), Bytes::new())));
        assert!(records(&store).await == expected);
        assert_eq!(store.get(Space::Records, key(2)).await, Ok(Some(Bytes::new())));
        let reported = timeout(LONG, store.damaged_records()).await.expect("a sweep finds them");
        assert_eq!(reported, (first_damaged..3).map(key).collect::<Vec<_>>());
        let expected = fill(&store, 3).await;
        space_returns(dir.path(), 3).await;
        assert!(!file.exists() && records(&store).await == expected);
    }
}

#[tokio::test]
async fn the_records_of_a_file_that_was_given_up_are_reported_without_a_read() {
    let dir = tempfile::tempdir().expect("room");
    fill(&open(dir.path()).await, 2).await;
    fs::remove_file(&value_files(dir.path())[0]).expect("it is there");
    let store = open(dir.path()).await;
    store.sync().await.expect("healthy");
    assert_eq!(timeout(LONG, store.damaged_records()).await, Ok(vec![key(0), key(1)]));
}

#[tokio::test]
async fn no_record_is_written_into_a_file_that_was_moved_away_or_cut() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path()).await;
    fill(&store, 1).await;
    fs::rename(&value_files(dir.path())[0], dir.path().join("moved")).expect("it can be moved");
    set(&store, 1, Some(large(1))).await;
    assert!(store.get(Space::Records, key(1)).await == Ok(Some(large(1))));
    let cut = &value_files(dir.path())[0];
    fs::write(cut, "").expect("it is writable");
    set(&store, 2, Some(large(2))).await;
    assert_eq!(cut.metadata().expect("it is there").len(), 0);
}

#[tokio::test]
async fn a_file_that_can_not_even_be_listed_keeps_no_store_from_starting_and_is_given_up() {
    let dir = tempfile::tempdir().expect("room");
    fill(&open(dir.path()).await, 1).await;
    let file = &value_files(dir.path())[0];
    fs::remove_file(file).and_then(|()| symlink(file, file)).expect("it becomes a loop");
    let store = open(dir.path()).await;
    store.sync().await.expect("healthy");
    assert_eq!(timeout(LONG, store.damaged_records()).await, Ok(vec![key(0)]));
}

#[tokio::test]
async fn moved_records_survive_the_loss_of_the_log() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path()).await;
    fill(&store, 4).await;
    store.close().await.expect("healthy");
    let store = open(dir.path()).await;
    set(&store, 0, None).await;
    space_returns(dir.path(), 3).await;
    drop(store);
    for file in fs::read_dir(dir.path()).expect("readable").map(|it| it.expect("readable").path()) {
        if file.extension().is_some_and(|it| it == "log") {
            fs::write(file, "").expect("it is writable");
        }
    }
    // The drop may have cut a flush short. Its file would show that the log was emptied.
    let inventory = || crate::Inventory::take(&crate::DataFolder::hold(dir.path())?);
    while let Err(starling_storage::OpenError::Mixed { file, .. }) = inventory() {
        fs::remove_file(dir.path().join(file)).expect("it is there");
    }
    let store = open(dir.path()).await;
    store.sync().await.expect("healthy");
    sleep(A_WHILE).await;
    assert!(records(&store).await == (1..4).map(|number| (key(number), large(number))).collect());
}

#[tokio::test]
async fn rows_beyond_the_end_of_a_short_file_do_not_hide_lost_rows() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path()).await;
    fill(&store, 4).await;
    let rows = store.scan(Space::Values, KeyRange::all(), ALL).await.expect("readable").entries;
    let mut batch = Batch::new();
    batch.delete(Space::Values, rows[0].0.clone());
    store.commit(batch, Syncing::Always).await.expect("healthy");
    store.close().await.expect("healthy");
    let file = File::options().write(true).open(&value_files(dir.path())[0]);
    file.and_then(|file| file.set_len(2 * LARGE as u64)).expect("it is writable");
    let store = open(dir.path()).await;
    for number in 1..4 {
        set(&store, number, None).await;
    }
    space_returns(dir.path(), 1).await;
    assert!(records(&store).await == [(key(0), large(0))].into());
}

#[tokio::test]
async fn an_io_error_is_damage_only_once_it_has_outlasted_several_sweeps() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path()).await;
    store.end_upkeep();
    fill(&store, 1).await;
    let database = store.inner.database.load_full().expect("it is open");
    let pointer = crate::read::pointer(&database, &key(0)).expect("readable").expect("it is large");
    let is_damage = |has_bad_sector| {
        database.values().table.lock().note_sweep_reads(pointer.row.file, has_bad_sector);
        database.values().unless_damaged::<()>(&pointer, Err(Errno::IO.into())).is_ok()
    };
    let sweeps = [true, true, false, true, true, true, true];
    let too_many_files =
        || database.values().unless_damaged::<()>(&pointer, Err(Errno::MFILE.into()));
    assert_eq!(sweeps.map(is_damage), [false, false, false, false, false, false, true]);
    assert!(too_many_files().is_err());
}

#[tokio::test]
async fn a_disk_without_any_room_is_freed_of_the_files_whose_deletion_is_durable() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path()).await;
    fill(&store, 8).await;
    let keep_full = async {
        loop {
            drop(store.inner.monitor.append::<()>(|| Err(ErrorKind::StorageFull.into())));
            sleep(Duration::from_millis(1)).await;
        }
    };
    let delete = async {
        sleep(A_WHILE).await;
        assert!(matches!(store.health(), Health::NoRoom(_)));
        for number in 0..8 {
            let syncing = if number < 4 { Syncing::Always } else { Syncing::Later };
            store.commit(change(number, None), syncing).await.expect("healthy");
        }
        space_returns(dir.path(), 4).await;
        sleep(A_WHILE).await;
        // The store's own probe may have found room meanwhile, and a sweep has then synced the log.
        let is_synced = store.synced_sequence() == store.last_sequence();
        assert!(file_bytes(dir.path()) == 4 * LARGE || is_synced);
    };
    tokio::select! {
        biased;
        () = keep_full => {}
        () = delete => {}
    }
}

#[tokio::test]
async fn records_stay_readable_while_their_directory_is_moved() {
    let parent = tempfile::tempdir().expect("room");
    let store = open(&parent.path().join("data")).await;
    let expected = fill(&store, 2).await;
    fs::rename(parent.path().join("data"), parent.path().join("moved")).expect("it can be moved");
    assert!(records(&store).await == expected);
}

#[tokio::test]
async fn no_record_is_swept_away_after_its_row_was_lost() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path()).await;
    let mut expected = fill(&store, 8).await;
    let rows = store.scan(Space::Values, KeyRange::all(), ALL).await.expect("readable").entries;
    let mut batch = Batch::new();
    for (row, _) in rows.into_iter().skip(2) {
        assert!(Row::of_key(&row).is_some());
        batch.delete(Space::Values, row);
    }
    store.commit(batch, Syncing::Always).await.expect("healthy");
    store.close().await.expect("healthy");
    let store = open(dir.path()).await;
    for number in [0, 1, 4] {
        set(&store, number, None).await;
        expected.remove(&key(number));
    }
    space_returns(dir.path(), 5).await;
    sleep(A_WHILE).await;
    assert!(records(&store).await == expected);
}

#[tokio::test]
async fn a_sweep_commits_nothing_before_the_first_commit_or_after_the_end_of_upkeep() {
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path()).await;
    store.end_upkeep();
    fill(&store, 4).await;
    set(&store, 0, None).await;
    let sequence = store.last_sequence();
    sleep(A_WHILE).await;
    store.close().await.expect("healthy");
    let store = open(dir.path()).await;
    sleep(A_WHILE).await;
    assert_eq!(store.last_sequence(), sequence);
    store.sync().await.expect("healthy");
    space_returns(dir.path(), 3).await;
}

#[tokio::test]
async fn outlines_need_no_value_file_and_survive_a_sweep() {
    let record = |seed| {
        let mut record = Record::absent();
        let value = Value { body: large(seed), ..Value::default() };
        let stamp = HlcStamp::default();
        record.update(&Context::new(), Content::Value(value), stamp, ActorId::new(1), 0);
        record.to_stored_bytes()
    };
    let dir = tempfile::tempdir().expect("room");
    let store = open(dir.path()).await;
    // These bytes are no record, so their pointer has no outline, like those of release 0.5.0.
    set(&store, 0, Some(large(0))).await;
    for number in 1..4 {
        set(&store, number, Some(record(number))).await;
    }
    for number in 2..4 {
        set(&store, number, None).await;
    }
    space_returns(dir.path(), 2).await;
    let expected = vec![(key(0), large(0)), (key(1), outline_of(&record(1)).expect("a record"))];
    let page = store.scan(Space::Outlines, KeyRange::all(), ALL).await.expect("readable");
    assert_eq!(page.entries, expected);
    assert_eq!(store.get(Space::Records, key(1)).await, Ok(Some(record(1))));

    for file in value_files(dir.path()) {
        fs::remove_file(file).expect("it is there");
    }
    assert_eq!(store.get(Space::Outlines, key(1)).await, Ok(Some(expected[1].1.clone())));
    let page = store.scan(Space::Outlines, KeyRange::only(key(1)), ALL).await.expect("readable");
    assert_eq!(page.entries, expected[1..]);
}
