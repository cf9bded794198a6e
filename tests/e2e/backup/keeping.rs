//! The nightly job: old backups, damage and foreign files.

use std::fs;
use std::time::Duration;

use super::{Shell, files_below, fill, flip};
use crate::cluster::Cluster;
use crate::http::Request;
use crate::process::eventually;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_knows_its_last_backup_and_verify_notices_an_old_one() {
    let cluster = Cluster::start(2).await;
    let shell = Shell::new(cluster.folder()).at(&cluster, 0);
    let backups = cluster.folder().join("b");
    let target = backups.display();
    let metric = async || {
        let text = cluster.ask(1, Request::get("/metrics")).await.text();
        let line =
            text.lines().find_map(|it| it.strip_prefix("starling_last_backup_timestamp_seconds "));
        line.expect("it is there").parse::<f64>().expect("a number")
    };
    assert!(shell.ends(0, "cluster status").await.0.contains("last complete backup: none"));
    assert!(metric().await < 1.0);
    shell.ends(0, &format!("backup create {target}")).await;
    assert!(shell.ends(0, "cluster status").await.0.contains(" s ago, at 20"));
    assert!(metric().await > 1e9);

    for folder in ["files", "files/node-1", "files/node-2", "backups"] {
        for litter in [".DS_Store", "Icon\r", "Thumbs.db"] {
            fs::write(backups.join(folder).join(litter), "").expect("written");
        }
    }
    shell.ends(0, &format!("backup verify {target} --max-age 1h")).await;
    fs::write(backups.join("files/notes.txt"), "").expect("written");
    shell.ends(4, &format!("backup verify {target}")).await;
    shell.ends(0, &format!("backup verify {target} --allow-foreign")).await;
    let is_old = || async {
        let mut verify =
            shell.command(&format!("backup verify {target} --allow-foreign --max-age 1ms"));
        let ended = verify.output().await.expect("it runs");
        ended.status.code() == Some(1)
            && String::from_utf8_lossy(&ended.stderr).contains("--max-age allows")
    };
    eventually("the backup is too old", Duration::from_secs(60), is_old).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_was_damaged_before_the_backup_is_not_in_it() {
    let mut cluster = Cluster::start(3).await;
    let shell = Shell::new(cluster.folder()).at(&cluster, 0);
    let target = cluster.folder().join("b").display().to_string();
    fill(&cluster, "bulk", 600, "all").await;
    // Restart the node, so that it flushes its write-ahead log into data files.
    cluster.kill9(2);
    cluster.launch(2);
    cluster.wait_ready().await;
    let mut data = files_below(&cluster.nodes[2].data_dir());
    data.retain(|file| file.extension().is_some_and(|it| it == "sst"));
    flip(data.iter().max_by_key(|file| file.metadata().map_or(0, |it| it.len())).expect("a file"));
    shell.ends(0, &format!("backup create {target}")).await;
    shell.ends(0, &format!("backup verify {target}")).await;
    assert_eq!(shell.json(&format!("backup show {target}")).await["buckets"]["bulk"]["keys"], 600);
    // The node has logged the damage as an internal error. Empty its log, because dropping the cluster fails the test
    // if a log has such an error.
    cluster.kill9(2);
    // Usually the backup finds the damage. A read that follows the node's start may be earlier.
    assert!(cluster.nodes[2].log().contains("checksum mismatch"));
    fs::write(cluster.nodes[2].log_file(), "").expect("written");
}
