//! Tests that need a child process, to kill it, fill its disk, or start RocksDB's threads afresh. The child runs a
//! single other test, which is marked `ignore`.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use rustix::process::{Pid, Signal, getpid, getpriority_process, kill_process};

use crate::values::tests as values;
use crate::{Recovery, RocksOptions, RocksStore};
use starling_storage::{Batch, Durability, OpenError, Space, Store, Syncing};

use super::open;
use super::suite::{get, keys, puts};

const DIR_VARIABLE: &str = "STARLING_TEST_DIR";

/// Begins every line on which a child names an acknowledged key.
const ACKNOWLEDGED: &str = "acknowledged ";

/// The child's directory; `None` if `--include-ignored` runs the child's function as an ordinary test.
fn dir_of_child() -> Option<PathBuf> {
    std::env::var_os(DIR_VARIABLE).map(PathBuf::from)
}

/// The keys in the complete lines of a child's output.
fn acknowledged(output: &str) -> BTreeSet<String> {
    let lines = output.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    lines.filter_map(|line| line.strip_prefix(ACKNOWLEDGED)).map(str::to_owned).collect()
}

#[tokio::test]
async fn a_process_holds_its_lock_until_killed_and_loses_no_acknowledged_commit() {
    let dir = tempfile::tempdir().expect("room");
    let mut child = Command::new(std::env::current_exe().expect("known"))
        .args(["--ignored", "--exact", "--nocapture"])
        .arg("tests::process::commit_until_killed")
        .env(DIR_VARIABLE, dir.path())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the test binary runs");
    let mut lines = BufReader::new(child.stdout.take().expect("piped"));
    let mut output = String::new();
    while acknowledged(&output).len() < 300 {
        assert_ne!(lines.read_line(&mut output).expect("readable"), 0, "it ended: {output}");
    }
    let refused = RocksStore::open(dir.path(), &RocksOptions::default()).err();
    assert_eq!(refused, Some(OpenError::Locked { dir: dir.path().into() }));
    child.kill().expect("it runs");
    child.wait().expect("it was killed");
    while lines.read_line(&mut output).expect("readable") > 0 {}

    let store = open(dir.path(), Durability::Sync);
    assert_eq!(store.recovery(), &Recovery::Whole);
    let found: BTreeSet<String> = keys(&store).await.into_iter().collect();
    assert!(acknowledged(&output).is_subset(&found));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run, and killed, by the test above"]
async fn commit_until_killed() {
    let Some(dir) = dir_of_child() else { return };
    let store = Arc::new(open(&dir, Durability::Sync));
    let tasks: Vec<_> = (0..8)
        .map(|task| {
            let store = Arc::clone(&store);
            tokio::spawn(async move {
                for i in 0.. {
                    let key = format!("{task}-{i:06}");
                    store.commit(puts(&[(&key, "v")]), Syncing::AsConfigured).await?;
                    println!("{ACKNOWLEDGED}{key}");
                }
                Ok::<(), starling_storage::CommitError>(())
            })
        })
        .collect();
    for task in tasks {
        task.await.expect("no task panics").expect("the disk is healthy");
    }
}

/// The number of the step on value files after which a child kills itself.
const LAST_STEP_VARIABLE: &str = "STARLING_TEST_LAST_STEP";

pub(crate) fn stop_if_due() {
    static STEPS: AtomicUsize = AtomicUsize::new(0);
    if std::env::var(LAST_STEP_VARIABLE) == Ok(STEPS.fetch_add(1, Ordering::SeqCst).to_string()) {
        kill_process(getpid(), Signal::KILL).expect("a process may end itself");
    }
}

/// Writes, an overwrite and a delete. Afterwards the first file has two live records, which a sweep moves.
fn changes_of_large_records() -> Vec<(u64, Option<Bytes>)> {
    let writes = (0..4).map(|key| (key, Some(values::large(key))));
    writes.chain([(0, Some(values::large(9))), (1, None)]).collect()
}

#[tokio::test]
async fn a_kill_after_any_step_of_a_write_an_overwrite_or_a_sweep_loses_nothing_and_leaks_nothing()
{
    let after = |count: usize| {
        let mut records = values::Records::new();
        for (key, record) in changes_of_large_records().into_iter().take(count) {
            records.remove(&values::key(key));
            records.extend(record.map(|record| (values::key(key), record)));
        }
        records
    };
    for last_step in 0.. {
        let dir = tempfile::tempdir().expect("room");
        let Output { status, stdout, .. } = Command::new(std::env::current_exe().expect("known"))
            .args(["--ignored", "--exact", "--nocapture", "tests::process::change_large_records"])
            .env(DIR_VARIABLE, dir.path())
            .env(LAST_STEP_VARIABLE, last_step.to_string())
            .output()
            .expect("the test binary runs");
        let done = acknowledged(&String::from_utf8_lossy(&stdout)).len();
        let store = values::open(dir.path()).await;
        store.sync().await.expect("healthy");
        let found = values::records(&store).await;
        assert!(found == after(done) || found == after(done + 1), "step {last_step}");
        values::space_returns(dir.path(), found.len()).await;
        assert!(values::records(&store).await == found, "step {last_step}");
        if status.signal().is_none() {
            assert!(status.success() && last_step >= 19, "{last_step} steps");
            break;
        }
    }
}

#[tokio::test]
#[ignore = "run by the test above, once for each step"]
async fn change_large_records() {
    let Some(dir) = dir_of_child() else { return };
    let store = values::open(&dir).await;
    for (number, (key, record)) in changes_of_large_records().into_iter().enumerate() {
        values::set(&store, key, record).await;
        println!("\n{ACKNOWLEDGED}{number}");
    }
    values::space_returns(&dir, 3).await;
}

/// A file-size limit simulates a full disk: the write to the log fails halfway.
#[tokio::test]
async fn a_failed_write_has_an_unknown_outcome_is_invisible_and_loses_no_earlier_commit() {
    let dir = tempfile::tempdir().expect("room");
    let Output { status, stdout, .. } = Command::new("sh")
        // Ignore SIGXFSZ, so that exceeding the file size limit fails the write instead of killing the process. The
        // limit is in blocks of at least 512 bytes.
        .args(["-c", "trap '' XFSZ; ulimit -f 4096; exec \"$0\" \"$@\""])
        .arg(std::env::current_exe().expect("known"))
        .args(["--ignored", "--exact", "--nocapture"])
        .arg("tests::process::write_until_the_disk_is_full")
        .env(DIR_VARIABLE, dir.path())
        .output()
        .expect("there is a shell");
    let output = String::from_utf8_lossy(&stdout);
    assert!(status.success() && output.contains("1 passed"), "{output}");

    let store = open(dir.path(), Durability::Sync);
    assert_eq!(store.recovery(), &Recovery::Whole);
    let found: BTreeSet<String> = keys(&store).await.into_iter().collect();
    assert!(acknowledged(&output).len() > 10, "{output}");
    assert!(acknowledged(&output).is_subset(&found));
}

#[tokio::test]
#[ignore = "run by the test above, under a file-size limit"]
async fn write_until_the_disk_is_full() {
    let Some(dir) = dir_of_child() else { return };
    let store = open(&dir, Durability::Sync);
    let mut acknowledged = 0;
    let (failed_key, error) = loop {
        let key = format!("{acknowledged:04}");
        let mut batch = Batch::new();
        batch.put(Space::Records, key.clone(), vec![b'x'; 100_000]);
        match store.commit(batch, Syncing::AsConfigured).await {
            Ok(()) => println!("{ACKNOWLEDGED}{key}"),
            Err(error) => break (key, error),
        }
        acknowledged += 1;
    };
    assert!(error.may_be_applied(), "{error}");
    assert_eq!(get(&store, &failed_key).await, None, "not durable, hence not shown");
    let after = store.commit(puts(&[("after", "")]), Syncing::AsConfigured).await;
    assert!(after.is_err(), "what follows a hole in the log can't be acknowledged");
    assert_eq!(keys(&store).await.len(), acknowledged, "reads go on");
    assert_eq!(store.statistics().failed_groups, 2);
}

/// At the lowest priority a flush takes many seconds when requests keep all processors busy, and writes wait for it.
#[test]
fn flushes_and_compactions_have_a_low_but_not_the_lowest_priority() {
    if !cfg!(target_os = "linux") {
        return;
    }
    let dir = tempfile::tempdir().expect("room");
    let Output { status, stdout, .. } = Command::new(std::env::current_exe().expect("known"))
        .args(["--ignored", "--exact", "tests::process::check_the_priority_of_threads"])
        .env(DIR_VARIABLE, dir.path())
        .output()
        .expect("the test binary runs");
    let output = String::from_utf8_lossy(&stdout);
    assert!(status.success() && output.contains("1 passed"), "{output}");
}

#[tokio::test]
#[ignore = "run by the test above: all databases of a process share the threads that the first one has started"]
async fn check_the_priority_of_threads() {
    let Some(dir) = dir_of_child() else { return };
    let _store = open(&dir, Durability::Os);
    let own = getpriority_process(None).expect("it has one");
    let mut pools = BTreeSet::new();
    for task in fs::read_dir("/proc/self/task").expect("readable") {
        let task = task.expect("readable");
        // The thread may have ended.
        let Ok(name) = fs::read_to_string(task.path().join("comm")) else { continue };
        let Some(pool) = name.trim().strip_prefix("rocksdb:") else { continue };
        let id = task.file_name().to_str().and_then(|id| Pid::from_raw(id.parse().ok()?));
        assert_eq!(getpriority_process(id).expect("it has one"), (own + 10).min(19), "{pool}");
        pools.insert(pool.to_owned());
    }
    assert_eq!(pools.into_iter().collect::<Vec<_>>(), ["high", "low"]);
}
