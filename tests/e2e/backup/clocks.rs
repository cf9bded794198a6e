//! Backups, restores and imports while the clock of the command or of a node is wrong.

use std::fs;

use chrono::{DateTime, TimeDelta, Utc};
use serde_json::json;

use super::{Shell, contents};
use crate::cluster::Cluster;
use crate::http::Request;
use crate::process::eventually;
use crate::secured::Secured;
use starling_types::dates;

async fn expiry(cluster: &Cluster, bucket: &str) -> DateTime<Utc> {
    let list = Request::get(format!("/v1/keys/{bucket}?prefix=long"));
    let listed = cluster.ask(0, list).await.expect(200).json();
    let date =
        listed["keys"][0]["expires"].as_str().unwrap_or_else(|| panic!("{bucket}: {listed}"));
    dates::parse(date).expect("a date")
}

/// Saves two values, lets one expire, and then restores and imports both.
async fn assert_expiry_follows_the_node(node_ahead: TimeDelta, warning: &str) {
    let shift = tempfile::NamedTempFile::new().expect("a file");
    let set_clock = |ahead: TimeDelta| {
        fs::write(shift.path(), ahead.num_milliseconds().to_string()).expect("it is written");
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
    // Stop the node first. Rewriting the clock file truncates it, and a running node could read it while it is empty.
    cluster.sigterm_all().await;
    set_clock(node_ahead + TimeDelta::hours(2));
    cluster.launch(0);
    cluster.wait_ready().await;

    let restore = format!("backup restore {} --bucket b --as restored", backup.display());
    assert_eq!(shell.json(&restore).await["buckets"]["restored"]["keys"], json!(1));
    let (_, told) = shell.ends(0, &format!("import imported {}", export.display())).await;
    assert!(told.contains(warning), "{told}");
    for bucket in ["restored", "imported"] {
        cluster.ask(0, Request::get(format!("/v1/kv/{bucket}/short"))).await.expect(404);
        let later = expiry(&cluster, bucket).await - expiry(&cluster, "b").await;
        assert!(later.abs() < TimeDelta::minutes(5), "{bucket}: {later}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_clock_revives_no_expired_value() {
    assert_expiry_follows_the_node(TimeDelta::days(20 * 365), "behind").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fast_clock_leaves_out_no_live_value() {
    assert_expiry_follows_the_node(TimeDelta::days(-3), "ahead of").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiring_values_are_not_written_while_one_node_has_a_wrong_clock() {
    let mut cluster = Cluster::planned(3, "");
    let [shift, backup, export] =
        ["shift", "backup", "export.ndjson"].map(|name| cluster.folder().join(name));
    cluster.write_settings(2, &format!("clock_shift_file = {shift:?}\n"));
    (0..3).for_each(|i| cluster.launch(i));
    cluster.wait_ready().await;
    let shell = Shell::new(cluster.folder()).at(&cluster, 0);
    for key in (0..30).map(|i| format!("{i}?ttl=1h")).chain(["lasting".into()]) {
        cluster.ask(0, Request::put(format!("/v1/kv/b/{key}"), "v")).await.expect(204);
    }
    shell.ends(0, &format!("backup create {}", backup.display())).await;
    fs::write(&export, shell.ends(0, "export b").await.0).expect("it is written");
    let set_clock = async |ahead_ms: i64| {
        fs::write(&shift, ahead_ms.to_string()).expect("it is written");
        eventually("the status shows the clock", std::time::Duration::from_mins(1), || async {
            let view = cluster.ask(0, Request::get("/v1/cluster")).await.expect(200).json();
            view["nodes"][2]["status"]["clock_ahead_ms"].is_null() == (ahead_ms == 0)
        })
        .await;
    };

    set_clock(-2 * 3_600_000).await;
    let restore = format!("backup restore {} --fresh --yes", backup.display());
    let (result, told) = shell.ends(1, &restore).await;
    assert!(result.contains("1 key") && told.contains("the clock of node-3"), "{result}{told}");
    let (_, told) = shell.ends(1, &format!("import b {}", export.display())).await;
    assert!(told.contains("correct that clock"), "{told}");

    set_clock(0).await;
    assert_eq!(contents(&shell, "b").await.len(), 31);
    assert_eq!(shell.json(&restore).await["keys"], 31);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_that_is_not_valid_yet_points_to_the_clock() {
    let secured = Secured::start(1, "").await;
    let shell = Shell::default()
        .with("STARLING_NODE", format!("https://{}", secured.cluster.http(0)))
        .with("STARLING_CA", secured.certificates.pair("authority").certificate.display())
        .with("LD_PRELOAD", secured.cluster.compile_library("shifted_clock").display())
        .with("CLOCK_SHIFT", -7 * 24 * 3_600);
    let (_, told) = shell.ends(1, "get b k").await;
    assert!(told.contains("check this machine's clock"), "{told}");
}
