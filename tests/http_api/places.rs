//! Slow transfers under limits.

use std::time::Duration;

use starling_http::HttpLimits;
use starling_types::Limit;
use tokio::time::sleep;

use crate::client::{Client, head};
use crate::node::{Server, limits, one};

const KEY: &str = "/v1/kv/b/k?timeout=1s";

/// Longer than the `timeout` of [`KEY`].
const OVERDUE: Duration = Duration::from_millis(1_500);

/// A server whose buckets take one request at a time, and that ends no transfer for a pause.
async fn server() -> Server {
    let body_timeout = Duration::from_hours(1);
    let server = Server::with(HttpLimits { body_timeout, ..limits() }).await;
    let one = 1.try_into().ok();
    server.script.bucket_limits.lock().expect("no panic").set(Limit::RequestsAtOnce, one);
    server
}

/// Repeats a GET until it has the place. The node holds back each refusal.
async fn take_place(server: &Server) {
    for attempt in 0.. {
        if server.client().await.ask("GET", KEY, &[]).await.status == 200 {
            return;
        }
        assert!(attempt < 40, "the slow transfer keeps its place");
    }
}

/// A client that has the place, and has sent half of its value.
async fn begun_upload(server: &Server) -> Client {
    let mut slow = server.client().await;
    slow.send(head("PUT", KEY, &[("Content-Length", "2"), ("Expect", "100-continue")])).await;
    assert_eq!(slow.reply("PUT").await.status, 100);
    slow.send("a").await;
    slow
}

#[tokio::test]
async fn a_slow_upload_ends_only_if_another_request_needs_its_place() {
    let server = server().await;
    let mut slow = begun_upload(&server).await;
    sleep(OVERDUE).await;
    slow.send("b").await;
    assert_eq!(slow.reply("PUT").await.status, 204);
    let mut slow = begun_upload(&server).await;
    take_place(&server).await;
    let reply = slow.reply("PUT").await;
    assert_eq!((reply.status, reply.problem().as_str()), (408, "body-timeout"));
    assert!(reply.json()["detail"].as_str().is_some_and(|it| it.contains("requests_at_once")));
}

#[tokio::test]
async fn a_slow_download_ends_only_if_another_request_needs_its_place() {
    // Exceed the socket buffers, which may hold 32 MiB.
    const WHOLE: usize = 64 << 20;
    let server = server().await;
    for is_needed in [false, true] {
        server.script.then(one(vec![0; WHOLE]));
        let mut slow = server.client().await;
        slow.send(head("GET", KEY, &[("Connection", "close")])).await;
        let first = slow.receive(1).await;
        match is_needed {
            true => take_place(&server).await,
            false => sleep(OVERDUE).await,
        }
        assert_eq!(first + slow.rest().await.len() < WHOLE, is_needed);
    }
}

#[tokio::test]
async fn a_slow_upload_does_not_pass_a_quota_that_has_filled_meanwhile() {
    let server = server().await;
    let mut slow = begun_upload(&server).await;
    server
        .script
        .bucket_limits
        .lock()
        .expect("no panic")
        .set(Limit::StoredBytes, 1.try_into().ok());
    slow.send("b").await;
    assert_eq!(slow.reply("PUT").await.problem(), "quota-exceeded");
}
