//! What a node logs.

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
    assert!(String::from_utf8_lossy(&misspelt.stderr).contains("is no level"), "{misspelt:?}");
    assert!(is_logged("while-debugging").await);
    assert_eq!(log("--reset").await.stdout, b"node-1 logs info\n");
    assert!(!is_logged("after-reset").await);
}
