//! Concurrent writes without a context, both plain and conditional. Each key's first live replica serializes them.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::JoinSet;

use crate::cluster::Cluster;
use crate::http::{Client, Request};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_plain_writes_at_once_leave_one_value() {
    let cluster = Cluster::start(3).await;
    for round in 0..200 {
        let target = format!("/v1/kv/meeting/{round}");
        let one = round % 3;
        let two = (round + 1) % 3;
        let (left, right) = tokio::join!(
            cluster.ask(one, Request::put(&target, "left")),
            cluster.ask(two, Request::put(&target, "right")),
        );
        left.expect(204);
        right.expect(204);
        cluster.ask((round + 2) % 3, Request::get(&target)).await.expect(200);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_counter_with_conditional_writes_is_exact() {
    const CLIENTS: usize = 6;
    const EACH: u64 = 20;
    let cluster = Cluster::start(3).await;
    let target = "/v1/kv/meeting/counter";
    cluster.ask(0, Request::put(target, "0")).await.expect(204);
    let mut clients = JoinSet::new();
    for node in cluster.http_all().into_iter().cycle().take(CLIENTS) {
        clients.spawn(async move {
            let mut client = Client::new(node);
            for _ in 0..EACH {
                loop {
                    let read =
                        client.send(&Request::get(target)).await.expect("an answer").expect(200);
                    let count: u64 = read.text().parse().expect("a number");
                    let etag = read.header("ETag").expect("a value has one");
                    let next =
                        Request::put(target, (count + 1).to_string()).header("If-Match", etag);
                    match client.send(&next).await.expect("an answer").status {
                        204 => break,
                        412 => {}
                        other => panic!("{other}"),
                    }
                }
            }
        });
    }
    while let Some(client) = clients.join_next().await {
        client.expect("no panic");
    }
    let counted = cluster.ask(1, Request::get(target)).await.expect(200);
    assert_eq!(counted.text(), (CLIENTS as u64 * EACH).to_string());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_is_sent_again_through_another_node_has_no_second_effect() {
    let cluster = Cluster::start(3).await;
    let target = "/v1/kv/meeting/job";
    let claim = |key: &str| {
        let claim = Request::put(target, "worker 1").header("If-None-Match", "*");
        claim.header("Idempotency-Key", key)
    };
    let first = cluster.ask(0, claim("a")).await.expect(204);
    assert_eq!(first.header("Starling-Replayed"), Some("false"));
    for node in 0..3 {
        let again = cluster.ask(node, claim("a")).await.expect(204);
        assert_eq!(again.header("Starling-Replayed"), Some("true"));
        assert_eq!(again.header("Starling-Version"), first.header("Starling-Version"));
        assert_eq!(again.header("ETag"), first.header("ETag"));
    }
    let other = cluster.ask(1, claim("b")).await.expect_problem(412, "precondition-failed");
    assert_eq!(other.header("Starling-Replayed"), Some("false"));
    let reused = Request::put(target, "worker 2").header("Idempotency-Key", "a");
    cluster.ask(2, reused).await.expect_problem(422, "idempotency-key-reused");
    let bad = Request::put(target, "x").header("Idempotency-Key", "two words");
    cluster.ask(0, bad).await.expect_problem(400, "invalid-request");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conditional_writes_succeed_while_a_node_is_paused() {
    let cluster = Cluster::start(3).await;
    let target = |key: usize| format!("/v1/kv/paused/{key}?timeout=15s");
    for key in 0..30 {
        cluster.ask(0, Request::put(target(key), "old")).await.expect(204);
    }
    cluster.pause(2);
    // Wait, so that the coordinator probes the paused node before forwarding writes to it. The probe is skipped for a
    // node that responded very recently.
    tokio::time::sleep(Duration::from_millis(200)).await;
    let write = |key| cluster.ask(0, Request::put(target(key), "new").header("If-Match", "*"));
    let written = join_all((0..30).map(write)).await;
    cluster.resume(2);
    for (key, response) in written.into_iter().enumerate() {
        response.expect(204);
        assert_eq!(cluster.ask(1, Request::get(target(key))).await.expect(200).text(), "new");
    }
}
