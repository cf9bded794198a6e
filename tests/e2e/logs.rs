//! A node's log output.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;

use crate::cluster::Cluster;
use crate::http::Request;
use crate::process::run;

fn json_lines(log: &str) -> Vec<Value> {
    log.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

#[tokio::test]
async fn the_first_line_describes_the_node_and_its_data_directory_is_private() {
    let mut cluster = Cluster::planned(1, "log.format = \"json\"\n");
    let dir = cluster.nodes[0].data_dir();
    fs::create_dir(&dir).expect("a new folder");
    fs::set_permissions(&dir, Permissions::from_mode(0o755)).expect("an own folder");
    cluster.launch(0);
    cluster.wait_ready().await;
    assert!(cluster.sigterm(0).await.success());
    let first = &json_lines(&cluster.nodes[0].log())[0];
    assert_eq!(first["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(first["http"], cluster.http(0).to_string());
    assert_eq!(first["peer"], cluster.nodes[0].peer.address().to_string());
    assert_eq!(first["data_dir"].as_str(), dir.to_str());
    assert_eq!(fs::metadata(&dir).expect("it is there").permissions().mode() & 0o777, 0o700);
}

#[tokio::test]
async fn the_last_line_of_a_failed_start_is_json_too() {
    let cluster = Cluster::with(1, "log.format = \"json\"\n").await;
    let settings = cluster.nodes[0].settings();
    for (further, reason) in [("", "can't listen"), ("max_siblings = \"many\"\n", "max_siblings")] {
        cluster.write_settings(0, &format!("log.format = \"json\"\n{further}"));
        let failed = run(&["server", "--config", settings.to_str().expect("UTF-8")]).await;
        assert_eq!(failed.status.code(), Some(1));
        let last = json_lines(&String::from_utf8_lossy(&failed.stderr)).pop().expect("a line");
        assert_eq!(last["level"], "ERROR");
        assert!(last["message"].as_str().is_some_and(|text| text.contains(reason)), "{last}");
    }
}

#[tokio::test]
async fn a_command_changes_the_level_of_a_running_node() {
    let cluster = Cluster::start(1).await;
    let node = format!("http://{}", cluster.http(0));
    let log = async |argument: &str| run(&["log", argument, "--node", &node]).await;
    let is_logged = async |id: &str| {
        cluster.ask(0, Request::get("/healthz").header("Starling-Request-Id", id)).await;
        cluster.nodes[0].log().contains(id)
    };
    assert!(!is_logged("before-change").await);
    assert!(log("debug").await.stdout.starts_with(b"node-1 logs debug;"));
    let misspelt = log("dbug").await;
    assert!(
        String::from_utf8_lossy(&misspelt.stderr).contains("is not a log level"),
        "{misspelt:?}"
    );
    assert!(is_logged("while-debugging").await);
    assert_eq!(log("--reset").await.stdout, b"node-1 logs info\n");
    assert!(!is_logged("after-reset").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_request_is_logged_with_its_key_and_the_slow_replica() {
    // The paused node must still count as up when the request comes.
    let settings =
        "log.format = \"json\"\nlog.slow_requests = \"500ms\"\nmembership.suspicion = \"5m\"\n";
    let cluster = Cluster::with(3, settings).await;
    cluster.ask(0, Request::put("/v1/kv/orders/17?w=3", "v")).await.expect(204);
    cluster.pause(2);
    let put = Request::put("/v1/kv/orders/17?w=3&timeout=2s", "v").context("none");
    assert!(cluster.ask(0, put.header("Starling-Request-Id", "slow-1")).await.status >= 500);
    let lines = json_lines(&cluster.nodes[0].log());
    let line =
        lines.iter().find(|it| it["target"] == "starling::slow" && it["request_id"] == "slow-1");
    let line = line.expect("it is logged before the response");
    assert_eq!([&line["operation"], &line["bucket"], &line["key"]], ["put", "orders", "17"]);
    let has = |field: &str, text: &str| line[field].as_str().is_some_and(|it| it.contains(text));
    assert!(has("phases", "receive ") && has("slow_replicas", "node-3 ("), "{line}");
}
