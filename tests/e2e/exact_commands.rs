//! Exact buckets in the output of commands.

use std::time::Duration;

use crate::cluster::Cluster;
use crate::http::Request;
use crate::process::{eventually, run};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_make_a_bucket_exact_and_show_its_leader_and_members() {
    let mut cluster = Cluster::start(3).await;
    let node = format!("http://{}", cluster.http(0));
    let printed = async |arguments: &[&str]| {
        let output = run(&[arguments, &["--node", &node]].concat()).await;
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("UTF-8")
    };
    assert!(!printed(&["cluster", "status"]).await.contains("EXACT"));
    assert!(printed(&["bucket", "set", "stock", "--exact", "true"]).await.contains(" EXACT "));
    printed(&["put", "stock", "tea", "3"]).await;
    let refused = run(&["bucket", "set", "stock", "--exact", "false", "--node", &node]).await;
    assert!(String::from_utf8_lossy(&refused.stderr).contains("not empty"));

    cluster.kill9(2);
    for command in [
        &["cluster", "status"][..],
        &["cluster", "explain", "stock", "tea"],
        &["bucket", "get", "stock"],
    ] {
        eventually("the group is shown with a live leader", Duration::from_secs(60), || async {
            let page = printed(command).await;
            let row = page.lines().skip_while(|line| !line.starts_with("EXACT BUCKET")).nth(1);
            let cells: Vec<&str> = row.expect("a table of groups").split_whitespace().collect();
            matches!(
                cells[..],
                ["stock", "node-1" | "node-2", "1", _, "node-1,", "node-2,", "node-3", "(absent)"]
            )
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exact_bucket_is_created_while_a_node_is_down_only_with_consent() {
    let mut cluster = Cluster::start(3).await;
    cluster.kill9(2);
    cluster.wait_state(0, 2, "down").await;
    let node = format!("http://{}", cluster.http(0));
    let create = ["bucket", "create", "orders", "--exact", "true", "--node", &node];
    let refused = run(&create).await;
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--accept-loss"), "{refused:?}");
    let created = run(&[&create[..], &["--accept-loss"]].concat()).await;
    assert!(created.status.success(), "{created:?}");
    cluster.ask(1, Request::put("/v1/kv/orders/1", "paid")).await.expect(204);
    cluster.launch(2);
    cluster.wait_node_ready(2).await;
    let waited = run(&["cluster", "wait", "--node", &node]).await;
    assert!(waited.status.success(), "{waited:?}");
    cluster.kill9(0);
    let is_read =
        || async { cluster.ask(2, Request::get("/v1/kv/orders/1")).await.text() == "paid" };
    eventually("the returned node has a vote", Duration::from_secs(60), is_read).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_keys_that_an_absent_node_sets_aside_can_be_imported() {
    let mut cluster = Cluster::start(3).await;
    (0..2).for_each(|i| cluster.kill9(i));
    let put = Request::put("/v1/kv/orders/%FF?consistency=one&ttl=1h", "paid")
        .header("Content-Type", "text/plain")
        .header("Starling-Meta-By", "ada");
    for other in 0..2 {
        cluster.wait_state(2, other, "down").await;
    }
    cluster.ask(2, put).await.expect(204);
    cluster.kill9(2);
    (0..2).for_each(|i| cluster.launch(i));
    for i in 0..2 {
        cluster.wait_node_ready(i).await;
        cluster.wait_state(i, 2, "down").await;
    }
    let node = format!("http://{}", cluster.http(0));
    let create =
        ["bucket", "create", "orders", "--exact", "true", "--accept-loss", "--node", &node];
    let is_created = || async { run(&create).await.status.success() };
    eventually("the bucket is created", Duration::from_secs(60), is_created).await;
    cluster.launch(2);
    cluster.wait_node_ready(2).await;
    assert_eq!(cluster.metric(2, "starling_alarms_total").await, 1.0);
    let log = cluster.nodes[2].log();
    let advice = log.split('`').find_map(|it| it.strip_prefix("starling import ")).expect(&log);
    let advice = advice.replace("NEW-BUCKET", "aside");
    let import = [&["import", "--node", &node][..], &Vec::from_iter(advice.split(' '))].concat();
    let imported = run(&import).await;
    assert!(imported.status.success(), "{imported:?}");
    let read = cluster.ask(1, Request::get("/v1/kv/aside/%FF")).await.expect(200);
    assert_eq!(read.text(), "paid");
    assert_eq!(read.header("content-type"), Some("text/plain"));
    assert_eq!(read.header("starling-meta-by"), Some("ada"));
    assert!(read.header("starling-expires").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grouped_document_bucket_is_restored_under_a_new_name_while_a_node_is_down() {
    let mut cluster = Cluster::start(3).await;
    let node = format!("http://{}", cluster.http(0));
    let target = cluster.folder().join("backups").display().to_string();
    let work_dir = cluster.folder().join("work").display().to_string();
    let succeed = async |arguments: &[&str]| {
        let done = run(&[arguments, &["--node", &node]].concat()).await;
        assert!(done.status.success(), "{done:?}");
    };
    succeed(&["bucket", "create", "posts", "--documents", "true", "--group-by", "/"]).await;
    succeed(&["put", "posts", "a/1", r#"{"n":1}"#]).await;
    succeed(&["backup", "create", &target]).await;
    cluster.kill9(2);
    cluster.wait_state(0, 2, "down").await;
    let restore = ["backup", "restore", &target, "--bucket", "posts", "--as", "old"];
    succeed(&[&restore[..], &["--accept-loss", "--work-dir", &work_dir]].concat()).await;
    let bucket = cluster.ask(0, Request::get("/v1/buckets/old")).await.expect(200).json();
    assert_eq!((&bucket["documents"], &bucket["group_by"]), (&true.into(), &"/".into()));
    assert_eq!(cluster.ask(1, Request::get("/v1/kv/old/a/1")).await.expect(200).json()["n"], 1);
}
