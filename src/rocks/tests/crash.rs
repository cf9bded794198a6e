//! Simulated crashes and injected faults of the in-memory store.

use starling_storage::{
    CommitError, CommitFault, Durability, MemoryStore, NotAppliedCause, Store, Syncing,
};

use super::suite::{get, keys, put, puts};

#[tokio::test]
async fn a_crash_loses_unsynced_commits() {
    for (durability, expected) in [
        (Durability::Sync, vec!["1", "2", "3"]),
        (Durability::Interval, vec!["1", "2"]),
        (Durability::Os, vec!["1", "2"]),
    ] {
        let store = MemoryStore::new(durability);
        put(&store, &[("1", "")]).await;
        store.commit(puts(&[("2", "")]), Syncing::Always).await.expect("healthy");
        put(&store, &[("3", "")]).await;
        assert_eq!(keys(&store.crash()).await, expected, "{durability:?}");
        assert_eq!(keys(&store).await.len(), 3, "the store itself goes on");
    }
}

#[tokio::test]
async fn an_unsynced_commit_becomes_durable_with_the_next_fsync() {
    for durability in [Durability::Sync, Durability::Interval, Durability::Os] {
        let store = MemoryStore::new(durability);
        store.commit(puts(&[("1", "")]), Syncing::Later).await.expect("healthy");
        assert_eq!(keys(&store.crash()).await, Vec::<String>::new(), "{durability:?}");
        store.commit(puts(&[("2", "")]), Syncing::Always).await.expect("healthy");
        assert_eq!(keys(&store.crash()).await, ["1", "2"], "{durability:?}");
    }
}

#[tokio::test]
async fn a_planted_fault_fails_one_commit() {
    let store = MemoryStore::new(Durability::Sync);
    for (fault, may_be_applied, applied) in [
        (CommitFault::NotApplied, false, None),
        (CommitFault::UnknownAndLost, true, None),
        (CommitFault::UnknownButApplied, true, Some("v")),
    ] {
        store.fail_next_commit(fault);
        let failed = store.commit(puts(&[("a", "v")]), Syncing::AsConfigured).await;
        assert_eq!(failed.expect_err("planted").may_be_applied(), may_be_applied);
        assert_eq!(get(&store, "a").await.as_deref(), applied);
        put(&store, &[("b", "")]).await;
    }
}

#[test]
fn refusals_say_whether_a_retry_helps() {
    let full = CommitError::NotApplied { cause: NotAppliedCause::QueueFull };
    assert_eq!(
        full.to_string(),
        "nothing was written: the store's queue is full: the disk does not keep up"
    );
}
