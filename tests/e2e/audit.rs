//! The audit log of writes.

use std::fs;
use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;

use crate::cluster::Cluster;
use crate::http::Request;
use crate::process::{eventually, run};

const WITHIN: Duration = Duration::from_secs(60);

/// Returns the audit lines that contain `text`, without their leading timestamp and the word "audit".
fn grep(text: &str, file: &Path) -> Vec<String> {
    let log = fs::read_to_string(file).unwrap_or_default();
    let lines = log.lines().filter(|line| line.contains(text));
    lines.filter_map(|line| Some(line.split_once(" audit ")?.1.to_owned())).collect()
}

#[tokio::test]
async fn one_grep_says_who_deleted_a_key() {
    let mut cluster = Cluster::planned(1, "");
    let file = cluster.folder().join("audit.log");
    let rotated = cluster.folder().join("audit.log.1");
    cluster.write_settings(
        0,
        &format!("auth = \"enforce\"\naudit.file = {file:?}\naudit.buckets = [\"ord*\"]\n"),
    );
    cluster.launch(0);
    cluster.wait_node_ready(0).await;
    let token =
        fs::read_to_string(cluster.nodes[0].data_dir().join("admin-token")).expect("readable");
    let send = async |request: Request| {
        let request = request.header("Authorization", format!("Bearer {}", token.trim()));
        cluster.ask(0, request.header("X-Forwarded-For", "192.0.2.7")).await
    };
    send(Request::put("/v1/kv/orders/17", "v")).await.expect(204);
    send(Request::put("/v1/kv/orders/17", "v").header("If-None-Match", "*")).await.expect(412);
    send(Request::new("PATCH", "/v1/kv/orders/17?ttl=1h")).await.expect(204);
    send(Request::get("/v1/kv/orders/17")).await.expect(200);
    send(Request::put("/v1/kv/carts/17", "not logged")).await.expect(204);
    let operations = json!({"operations": [
        {"method": "DELETE", "bucket": "orders", "key": "17"},
        {"method": "PUT", "bucket": "orders", "key": "170", "text": "v"},
    ]});
    let batch = Request::new("POST", "/v1/batch").header("Content-Type", "application/json");
    send(batch.header("Starling-Request-Id", "clean-up").body(operations.to_string()))
        .await
        .expect(200);
    eventually("the lines are written", WITHIN, || async { grep("", &file).len() == 5 }).await;
    let [deleted] = &grep(" delete orders/17 ", &file)[..] else { panic!("{:?}", grep("", &file)) };
    for part in [
        "outcome=ok token=\"admin-token of node-1\" token_id=",
        " client=127.0.0.1:",
        " forwarded_for=\"192.0.2.7\" request_id=clean-up node=node-1",
    ] {
        assert!(deleted.contains(part), "{deleted}");
    }
    assert_eq!(grep(" put orders/17 outcome=precondition-failed ", &file).len(), 1);
    assert_eq!(grep(" patch orders/17 outcome=ok ", &file).len(), 1);

    cluster.ask(0, Request::delete("/v1/kv/orders/18")).await.expect(401);
    let log = cluster.nodes[0].log();
    assert!(
        log.lines().any(|it| it.contains("was refused") && it.contains("client=127.0.0.1:")),
        "{log}"
    );

    fs::rename(&file, &rotated).expect("renamed");
    cluster.signal(0, Signal::HUP);
    eventually("the file is reopened", WITHIN, || async { file.exists() }).await;
    send(Request::delete("/v1/kv/orders/170")).await.expect(204);
    assert!(cluster.sigterm(0).await.success());
    assert_eq!((grep("", &file).len(), grep("", &rotated).len()), (1, 5));
}

#[tokio::test]
async fn a_node_does_not_start_without_its_audit_log() {
    let cluster = Cluster::planned(1, "");
    cluster.write_settings(
        0,
        &format!("audit.file = {:?}\n", cluster.folder().join("missing/audit.log")),
    );
    let failed =
        run(&["server", "--config", cluster.nodes[0].settings().to_str().expect("UTF-8")]).await;
    let said = String::from_utf8_lossy(&failed.stderr);
    assert!(!failed.status.success() && said.contains("missing/audit.log"), "{said}");
}
