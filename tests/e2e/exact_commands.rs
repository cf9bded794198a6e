//! Exact buckets in the output of commands.

use std::time::Duration;

use crate::cluster::Cluster;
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
