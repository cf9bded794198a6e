//! Restores and imports of keys with siblings.

use super::{Shell, contents};
use crate::cluster::Cluster;
use crate::http::Request;

/// Starts nodes, and gives each of these keys in the bucket `b` its siblings in order. `None` is a deletion. Then
/// makes a backup and an export, and returns the commands that put them back.
async fn save(nodes: usize, keys: &[(&str, &[Option<&str>])]) -> (Cluster, Shell, [String; 2]) {
    let cluster = Cluster::start(nodes).await;
    for (key, siblings) in keys {
        write(&cluster, key, siblings).await;
    }
    let shell = Shell::new(cluster.folder()).at(&cluster, 0);
    let [target, file] = ["backups", "lines"].map(|it| cluster.folder().join(it));
    let target = target.display();
    let file = file.display();
    shell.ends(0, &format!("backup create {target}")).await;
    shell.ends(0, &format!("export b {file}")).await;
    (cluster, shell, [format!("backup restore {target}"), format!("import b {file}")])
}

async fn write(cluster: &Cluster, key: &str, siblings: &[Option<&str>]) {
    for sibling in siblings {
        let target = format!("/v1/kv/b/{key}");
        let request = sibling.map_or(Request::delete(&target), |it| Request::put(&target, it));
        cluster.ask(0, request.context("none")).await.expect(204);
        // Dates of modification have milliseconds.
        tokio::time::sleep(std::time::Duration::from_millis(2)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_that_keeps_present_values_completes_the_siblings_of_an_interrupted_one() {
    let all: &[_] = &[Some("first"), None, Some("last")];
    let (cluster, shell, [restore, import]) =
        save(1, &[("one", all), ("two", all), ("changed", all), ("resolved", all)]).await;
    let saved = contents(&shell, "b").await;
    for command in [format!("{restore} --only-missing"), format!("{import} --keep-newer")] {
        shell.ends(0, "bucket drop b --yes").await;
        write(&cluster, "one", &all[..1]).await;
        write(&cluster, "two", &all[..2]).await;
        write(&cluster, "changed", &[Some("by a client")]).await;
        write(&cluster, "resolved", &all[2..]).await;
        let before = contents(&shell, "b").await;
        shell.ends(0, &command).await;
        let after = contents(&shell, "b").await;
        for (key, expected) in
            [("one", &saved), ("two", &saved), ("changed", &before), ("resolved", &before)]
        {
            assert_eq!(after[key], expected[key], "{command}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_that_uses_lww_gets_the_newest_value_among_siblings() {
    let (cluster, shell, [restore, import]) =
        save(1, &[("k", &[Some("old"), Some("new"), None])]).await;
    let unsorted = cluster.folder().join("unsorted");
    let line = r#"{"key": "k", "versions": [{"text": "new", "modified": "2020-01-02T00:00:00Z"},
        {"text": "old", "modified": "2020-01-01T00:00:00Z"}]}"#;
    std::fs::write(&unsorted, line.replace('\n', "") + "\n{\"next\": null}").expect("written");
    shell.ends(0, "bucket set b --resolve lww --yes").await;
    for command in [
        format!("{restore} --keep-properties --yes"),
        import,
        format!("import b {}", unsorted.display()),
    ] {
        cluster.ask(0, Request::put("/v1/kv/b/k", "present")).await.expect(204);
        shell.ends(0, &command).await;
        let read = cluster.ask(0, Request::get("/v1/kv/b/k")).await;
        assert_eq!((read.status, read.text().as_str()), (200, "new"), "{command}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_sibling_is_left_out_while_a_transition_is_about_to_end_lww() {
    let (mut cluster, shell, [restore, import]) = save(3, &[("k", &[Some("a"), Some("b")])]).await;
    let saved = contents(&shell, "b").await;
    shell.ends(0, "bucket drop b --yes").await;
    shell.ends(0, "bucket set b --resolve lww --yes").await;
    cluster.kill9(2);
    cluster.wait_state(0, 2, "down").await;
    shell.ends(0, "bucket set b --n 2 --resolve siblings --yes").await;
    let restore = format!("{restore} --only-missing");
    for command in [&restore, &import] {
        assert!(shell.ends(1, command).await.1.contains("node-3, which is down"), "{command}");
    }
    cluster.launch(2);
    cluster.wait_ready().await;
    shell.ends(0, &restore).await;
    assert_eq!(contents(&shell, "b").await, saved);
}
