//! `starling watch`.

use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::Cluster;
use crate::http::Request;
use crate::process::{Process, eventually, run};

async fn wait_for_line(watch: &Process, line: &str) {
    let is_there = || async { watch.log().lines().any(|it| it == line) };
    eventually(line, Duration::from_secs(90), is_there).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_goes_on_when_its_node_dies_and_continues_from_its_file() {
    let mut cluster = Cluster::start(3).await;
    let nodes: Vec<String> = cluster.http_all().iter().map(|it| format!("http://{it}")).collect();
    let nodes = nodes.join(",");
    let refused = run(&["watch", "news", "--node", &nodes]).await;
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(1) && said.contains("changes-off"), "{said}");
    let set = run(&["bucket", "set", "news", "--changes", "true", "--node", &nodes]).await;
    assert!(set.status.success());
    cluster.ask(1, Request::put("/v1/kv/news/a/old", "two\nlines")).await.expect(204);

    let file = cluster.folder().join("position");
    let position = file.to_str().expect("UTF-8");
    let watch =
        ["watch", "news", "a/", "--since", "beginning", "--save", position, "--node", &nodes];
    let mut first =
        Process::start(&[&watch[..], &["--values"]].concat(), &cluster.folder().join("first.out"));
    wait_for_line(&first, "+ a/old\ttwo\\nlines").await;
    wait_for_line(&first, "caught up: all keys have come").await;
    cluster.kill9(0);
    cluster.ask(1, Request::put("/v1/kv/news/b/other", "x")).await.expect(204);
    cluster.ask(1, Request::delete("/v1/kv/news/a/old")).await.expect(204);
    wait_for_line(&first, "- a/old").await;
    first.signal(Signal::INT);
    assert!(first.wait(Duration::from_secs(30)).await.success());
    assert!(!first.log().contains("b/other"), "{}", first.log());

    cluster.ask(2, Request::put("/v1/kv/news/a/meanwhile", "x")).await.expect(204);
    let second =
        Process::start(&[&watch[..], &["--json"]].concat(), &cluster.folder().join("second.out"));
    let has_come = || async { second.log().contains(r#""key":"a/meanwhile""#) };
    eventually("the change comes", Duration::from_secs(90), has_come).await;
    assert!(!second.log().contains("reset"), "{}", second.log());
}
