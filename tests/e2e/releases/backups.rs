//! Backups of earlier releases are verified and restored.

use starling::types::Release;

use super::contents::{
    assert_documents_and_indexes, assert_siblings_and_properties, assert_values, get,
};
use super::{Fixture, launch};
use crate::cluster::Cluster;
use crate::process::command;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_the_third_release_is_restored_whole() {
    restore(Release::THIRD).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_the_fourth_release_is_restored_whole() {
    assert_documents_and_indexes(&restore(Release::FOURTH).await).await;
}

/// Restores a release's backup into a new cluster, and checks the buckets that all these backups have.
async fn restore(release: Release) -> Cluster {
    let fixture = Fixture::of(release);
    let mut cluster = Cluster::planned(1, "");
    let clock = fixture.clock(&cluster);
    launch(&mut cluster, &[0], &clock).await;
    let backup = fixture.folder.join("backup");
    for action in ["verify", "restore"] {
        let mut command = command(&["backup", action]);
        command.arg(&backup).envs(clock.clone()).env("XDG_CACHE_HOME", cluster.folder());
        let output = command.env("STARLING_NODE", cluster.http(0).to_string()).output();
        let output = output.expect("it starts");
        assert!(output.status.success(), "{action}: {output:?}");
    }
    for bucket in ["files", "exact", "news"] {
        assert_values(&cluster, bucket).await;
    }
    assert_siblings_and_properties(&cluster).await;
    assert_eq!(get(&cluster, "buckets/exact").await.expect(200).json()["exact"], true);
    assert_eq!(get(&cluster, "buckets/news").await.expect(200).json()["changes"], true);
    cluster
}
