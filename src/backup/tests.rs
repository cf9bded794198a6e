//! Deletions and retries, against a store in memory whose requests fail or hang. Time is virtual.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use object_store::memory::InMemory;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::catalog::{completion_path, file_path, manifest_path, plan_path};
use super::delete::{delete, older_than_latest};
use super::documents::{BackupPlan, Completion};
use super::follow::backups::{Schedule, outdated};
use super::marker::wait_for_deletions;
use super::naming::now_ms;
use super::order::followed_by;
use super::s3::{Hanging, S3Call, S3Refusal, S3Server};
use super::target::{BackupTarget, TargetStorage};
use starling_admin::progress::Unobserved;
use starling_api::checkpoints::{Manifest, SavedFile};
use starling_api::cluster::ClusterView;
use starling_types::NodeId;

pub(crate) fn target_on(store: Arc<dyn object_store::ObjectStore>) -> BackupTarget {
    let storage = TargetStorage::S3(S3Server::of(Arc::clone(&store), store, Arc::new(Unobserved)));
    BackupTarget { storage, name: "memory".into(), progress: Arc::new(Unobserved) }
}

/// The view of the first of some members with these states.
pub(super) fn cluster_view(states: &[&str]) -> ClusterView {
    let node = |(number, state)| json!({"id": format!("n{number}"), "zone": "", "peer": "", "weight": 1, "state": state, "role": "member", "vnodes": 1, "may_stop": false});
    let view = json!({
        "cluster_id": "c", "recovery": 0, "epoch": 1, "layout_version": 1, "replication_factor": 3, "partitions": 1,
        "this_node": "n0", "nodes": Vec::from_iter(states.iter().enumerate().map(node)), "under_replicated": 0,
        "feature_level": 5, "bucket_copies": [], "declared_only": false, "finished_drops": 0, "time": "",
        "limits": {"max_value_bytes": 1, "max_siblings": 1, "max_siblings_bytes": 1},
    });
    serde_json::from_value(view).expect("a view")
}

fn node() -> NodeId {
    NodeId::new("a").expect("valid")
}

fn file(name: &str) -> SavedFile {
    SavedFile { name: name.into(), bytes: 1, hash: "0".repeat(64) }
}

/// Stores a backup with one data file, in the order of `create`.
async fn create(target: &BackupTarget, name: &str, cluster: &str, data: &str) {
    create_edited(target, name, cluster, data, |_| {}).await;
}

async fn create_edited(
    target: &BackupTarget,
    name: &str,
    cluster: &str,
    data: &str,
    edit: impl FnOnce(&mut BackupPlan),
) {
    let follows = followed_by(name, target.backups().await.expect("listed").into_keys());
    let plan = json!({
        "id": "1".repeat(32), "begun_ms": 1, "cluster_id": cluster, "partitions": 1, "buckets": {}, "defaults": {},
        "nodes": {"a": []}, "groups": {}, "absent": {}, "is_shared": false, "follows": follows
    });
    let mut plan: BackupPlan = serde_json::from_value(plan).expect("a plan");
    edit(&mut plan);
    target.write(&plan_path(name), &plan).await.expect("stored");
    let manifest = Manifest { hash: String::new(), files: vec![file(data)] };
    target.write(&manifest_path(name, &node()), &manifest).await.expect("stored");
    wait_for_deletions(target).await.expect("listed");
    let path = file_path(&node(), &file(data));
    if !target.files().await.expect("listed").contains_key(&path) {
        target.put(&path, Bytes::from_static(b"x")).await.expect("stored");
    }
    let done = Completion { plan, finished_ms: 1, manifests: BTreeMap::new(), files: 1, bytes: 1 };
    target.write(&completion_path(name), &done).await.expect("stored");
}

#[tokio::test]
async fn backups_are_ordered_by_creation_and_not_by_name() {
    for made in
        [["2", "9", "3", "4"], ["5", "6", "1", "7"], ["5", "1", "6", "2"], ["8", "2", "9", "3"]]
    {
        let target = target_on(Arc::new(InMemory::new()));
        for name in made {
            create(&target, name, "c", name).await;
        }
        assert_eq!(target.choose(None).await.expect("there is one").name, made[3]);
        assert_eq!(older_than_latest(&target, 1).await.expect("listed"), made[..3]);
        delete(&target, &[made[1].into()]).await.expect("deleted");
        assert_eq!(older_than_latest(&target, 1).await.expect("listed"), [made[0], made[2]]);
    }
}

#[tokio::test]
async fn keep_counts_the_whole_backups_of_each_cluster() {
    let target = target_on(Arc::new(InMemory::new()));
    for (name, cluster) in [("1", "lost"), ("2", "lost"), ("3", "new"), ("4", "new"), ("5", "new")]
    {
        create(&target, name, cluster, name).await;
    }
    target.remove(&file_path(&node(), &file("5"))).await.expect("deleted");
    assert_eq!(older_than_latest(&target, 1).await.expect("listed"), ["1", "3"]);
    assert!(older_than_latest(&target, 2).await.expect("listed").is_empty());
}

#[tokio::test]
async fn a_recorder_keeps_its_backups_by_age_and_by_number() {
    let schedule = Schedule { every: "1h".parse().unwrap(), keep: "2h".parse().unwrap() };
    for (ages_in_minutes, deleted) in [
        (vec![240, 180, 121, 60, 0], vec!["0", "1"]),
        // They were made more often.
        (vec![130, 125, 30, 20, 10, 0], vec!["0"]),
        // The recorder has paused, or its clock has jumped.
        (vec![9_120, 9_060, 9_000, 0], vec!["0"]),
    ] {
        let target = target_on(Arc::new(InMemory::new()));
        create(&target, "00-by-hand", "c", "hand").await;
        create_edited(&target, "00-other", "lost", "other", |plan| plan.by_recorder = true).await;
        for (name, minutes) in ages_in_minutes.iter().enumerate() {
            let name = name.to_string();
            let own = |plan: &mut BackupPlan| {
                plan.by_recorder = true;
                plan.begun_ms = now_ms() - minutes * 60_000;
            };
            create_edited(&target, &name, "c", &name, own).await;
        }
        assert_eq!(outdated(&target, "c", schedule).await.expect("listed"), deleted);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_deletion_keeps_the_files_of_a_new_backup() {
    let memory = Arc::new(InMemory::new());
    let other = target_on(Arc::clone(&memory) as _);
    let slowly = ThrottleConfig { wait_delete_per_call: Duration::from_secs(1), ..<_>::default() };
    let target = target_on(Arc::new(ThrottledStore::new(memory, slowly)));
    create(&other, "1", "c", "shared").await;
    let names = ["1".to_owned()];
    let mut deleting = Box::pin(delete(&target, &names));
    // The deletion has made its list of files when its process is stopped.
    assert!(tokio::time::timeout(Duration::from_millis(1_500), &mut deleting).await.is_err());
    create(&other, "2", "c", "shared").await;
    deleting.await.expect("it ends");
    let backups = other.backups_in_order().await.expect("listed");
    let files = other.files().await.expect("listed");
    assert!(backups.len() == 1 && other.is_whole(&backups[0], &files).await.expect("read"));
}

#[tokio::test(start_paused = true)]
async fn transient_failures_are_retried_for_ten_minutes() {
    let store = Arc::new(InMemory::new());
    let server = S3Server::of(Arc::clone(&store) as _, store, Arc::new(Unobserved));
    let failing = async |status: u16, minutes: u64| {
        let began = Instant::now();
        let request = async |_: &dyn object_store::ObjectStore, _| match began.elapsed().as_secs()
            < 60 * minutes
        {
            true => {
                Err(anyhow!(S3Refusal { status: status.try_into().unwrap(), body: "Why".into() }))
            }
            false => Ok(()),
        };
        (server.call(S3Call::Upload, request).await.is_ok(), began.elapsed().as_secs() / 60)
    };
    assert_eq!(failing(503, 9).await, (true, 9));
    assert_eq!(failing(503, 60).await, (false, 10));
    assert_eq!(failing(403, 1).await, (false, 0));
    assert_eq!(failing(507, 1).await, (false, 0));

    let attempts = AtomicU32::new(0);
    let hanging_twice = async |_: &dyn object_store::ObjectStore, patience| {
        if attempts.fetch_add(1, Ordering::Relaxed) == 2 {
            return Ok(patience);
        }
        sleep(patience).await;
        Err(Hanging.into())
    };
    assert_eq!(server.call(S3Call::Other, hanging_twice).await.expect("it ends").as_secs(), 120);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_hangs_is_given_up() {
    let never = ThrottleConfig { wait_put_per_call: Duration::from_hours(24), ..<_>::default() };
    let target = target_on(Arc::new(ThrottledStore::new(InMemory::new(), never)));
    let began = Instant::now();
    let failed = target.put(&plan_path("1"), Bytes::new()).await.expect_err("it hangs");
    assert!(failed.is::<Hanging>() && began.elapsed() < Duration::from_mins(20), "{failed:#}");
}
