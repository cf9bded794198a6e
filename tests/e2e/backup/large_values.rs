//! Backups of value files.

use std::fs;
use std::time::Duration;

use super::{Shell, contents, flip};
use crate::cluster::Cluster;
use crate::large_values::{BYTES, value_files, write};
use crate::process::eventually;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_values_are_copied_once_verified_and_restored() {
    let mut cluster = Cluster::start(3).await;
    let shell = Shell::new(cluster.folder()).at(&cluster, 0);
    let folder = cluster.folder().join("b");
    let target = folder.display();
    for (keys, new) in [(0..10, 10), (10..12, 2)] {
        write(&cluster, "files", keys, 0).await;
        let backup = shell.json(&format!("backup create {target}")).await;
        assert_eq!(backup["copied_bytes"].as_u64().expect("a number") / (3 * BYTES as u64), new);
        let name = backup["name"].as_str().expect("a name");
        let manifest = fs::read_to_string(folder.join(format!("backups/{name}/nodes/node-1.json")));
        assert!(manifest.expect("it is there").contains(r#""format":4"#));
    }
    shell.ends(0, &format!("backup restore {target} --bucket files --as copy")).await;
    assert!(contents(&shell, "copy").await == contents(&shell, "files").await);

    let saved = &value_files(&folder.join("files/node-1"))[0];
    flip(saved);
    let (named, _) = shell.ends(1, &format!("backup verify {target}")).await;
    assert_eq!(named, format!("damaged: {}\n", saved.display()));
    flip(saved);

    // The node has hashed this file for the earlier backups, and a new target lacks it.
    let saved = &value_files(&folder.join("files/node-3"))[0];
    let (_, name) = saved.to_str().and_then(|it| it.rsplit_once('-')).expect("a hash and a name");
    flip(&cluster.nodes[2].data_dir().join(name));
    let create = format!("backup create {}", cluster.folder().join("other").display());
    shell.ends(0, &create).await;
    eventually("the node is repaired, and takes part again", Duration::from_secs(120), || async {
        !shell.ends(0, &create).await.1.contains("took no part")
    })
    .await;
    // Dropping the cluster fails the test if a log has an internal error.
    cluster.kill9(2);
    assert!(cluster.nodes[2].log().contains(&format!("{name} is missing or damaged")));
    fs::write(cluster.nodes[2].log_file(), "").expect("written");
}
