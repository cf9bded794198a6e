//! Backups of earlier releases are verified and restored.

use std::path::PathBuf;

use serde_json::Value;

use super::contents::{
    assert_documents_and_indexes, assert_level_4, assert_level_5, assert_siblings_and_properties,
    assert_values, get,
};
use super::{Fixture, launch};
use crate::cluster::Cluster;
use crate::process::command;

/// An empty cluster, and the commands that read a fixture's folder `backup`. Both run at the fixture's date.
pub(super) struct Restorer {
    pub fixture: Fixture,
    pub cluster: Cluster,
    clock: [(&'static str, PathBuf); 2],
}

impl Restorer {
    pub(super) async fn start(release: &str) -> Self {
        let fixture = Fixture::named(release);
        let mut cluster = Cluster::planned(1, "");
        let clock = fixture.clock(&cluster);
        launch(&mut cluster, &[0], &clock).await;
        Self { fixture, cluster, clock }
    }

    /// Runs `starling backup ACTION TARGET ARGUMENTS --json`, which has to succeed.
    pub(super) fn backup(&self, action: &str, arguments: &[&str]) -> Value {
        let mut command = command(&["backup", action]);
        command.arg(self.fixture.folder.join("backup")).args(arguments).arg("--json");
        command.envs(self.clock.clone()).env("XDG_CACHE_HOME", self.cluster.folder());
        command.env("STARLING_NODE", self.cluster.http(0).to_string());
        let output = command.output().expect("it starts");
        assert!(output.status.success(), "{action}: {output:?}");
        serde_json::from_slice(&output.stdout).expect("JSON")
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_the_third_release_is_restored_whole() {
    restore("0.3.0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_the_fourth_release_is_restored_whole() {
    assert_documents_and_indexes(&restore("0.4.0").await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_the_fifth_release_is_restored_whole() {
    let cluster = restore("0.5.0").await;
    assert_documents_and_indexes(&cluster).await;
    assert_level_4(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_the_sixth_release_is_restored_whole() {
    let cluster = restore("0.6.0").await;
    assert_documents_and_indexes(&cluster).await;
    assert_level_4(&cluster).await;
    assert_level_5(&cluster).await;
}

/// Restores a release's backup into a new cluster, and checks the buckets that all these backups have.
async fn restore(release: &str) -> Cluster {
    let restorer = Restorer::start(release).await;
    restorer.backup("verify", &[]);
    restorer.backup("restore", &[]);
    let cluster = restorer.cluster;
    for bucket in ["files", "exact", "news"] {
        assert_values(&cluster, bucket).await;
    }
    assert_siblings_and_properties(&cluster).await;
    assert_eq!(get(&cluster, "buckets/exact").await.expect(200).json()["exact"], true);
    assert_eq!(get(&cluster, "buckets/news").await.expect(200).json()["changes"], true);
    cluster
}
