//! Backups, restores and imports on a machine whose clock differs from those of the nodes.

use std::fs;

use serde_json::json;
use time::format_description::well_known::Rfc3339;
use time::{Duration, OffsetDateTime};

use super::Shell;
use crate::cluster::Cluster;
use crate::http::Request;

async fn expiry(cluster: &Cluster, bucket: &str) -> OffsetDateTime {
    let list = Request::get(format!("/v1/keys/{bucket}?prefix=long"));
    let listed = cluster.ask(0, list).await.expect(200).json();
    let date =
        listed["keys"][0]["expires"].as_str().unwrap_or_else(|| panic!("{bucket}: {listed}"));
    OffsetDateTime::parse(date, &Rfc3339).expect("a date")
}

/// Saves two values, lets one expire, and then restores and imports both.
async fn assert_expiry_follows_the_node(node_ahead: Duration, warning: &str) {
    let shift = tempfile::NamedTempFile::new().expect("a file");
    let set_clock = |ahead: Duration| {
        fs::write(shift.path(), ahead.whole_milliseconds().to_string()).expect("it is written");
    };
    set_clock(node_ahead);
    let settings = format!("clock_shift_file = {:?}\n", shift.path());
    let mut cluster = Cluster::with(1, &settings).await;
    let shell = Shell::new(cluster.folder()).at(&cluster, 0);
    let [backup, export] = ["backup", "export.ndjson"].map(|name| cluster.folder().join(name));
    for key in ["short?ttl=1h", "long?ttl=5h"] {
        cluster.ask(0, Request::put(format!("/v1/kv/b/{key}"), "v")).await.expect(204);
    }
    shell.ends(0, &format!("backup create {}", backup.display())).await;
    fs::write(&export, shell.ends(0, "export b").await.0).expect("it is written");
    // A running node could read the file while it is empty.
    cluster.sigterm_all().await;
    set_clock(node_ahead + Duration::hours(2));
    cluster.launch(0);
    cluster.wait_ready().await;

    let restore = format!("backup restore {} --bucket b --as restored", backup.display());
    assert_eq!(shell.json(&restore).await["buckets"]["restored"]["keys"], json!(1));
    let (_, told) = shell.ends(0, &format!("import imported {}", export.display())).await;
    assert!(told.contains(warning), "{told}");
    for bucket in ["restored", "imported"] {
        cluster.ask(0, Request::get(format!("/v1/kv/{bucket}/short"))).await.expect(404);
        let later = expiry(&cluster, bucket).await - expiry(&cluster, "b").await;
        assert!(later.abs() < Duration::minutes(5), "{bucket}: {later}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_clock_revives_no_expired_value() {
    assert_expiry_follows_the_node(Duration::days(20 * 365), "behind").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fast_clock_leaves_out_no_live_value() {
    assert_expiry_follows_the_node(Duration::days(-3), "ahead of").await;
}
