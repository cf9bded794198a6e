//! Limits that protect a node from slow, oversized and malformed requests.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::json;
use starling_http::HttpLimits;
use tokio::time::sleep;

use crate::client::{Client, head};
use crate::node::{SHORT, Server, Step, UNSCRIPTED, limits, one};

#[tokio::test]
async fn invalid_http_gets_a_problem_document() {
    let server = Server::start().await;
    let many: String = (0..101).map(|i| format!("h{i}: x\r\n")).collect();
    let large = format!("GET / HTTP/1.1\r\nX-Large: {}\r\n\r\n", "x".repeat(60_000));
    let endless = format!("GET / HTTP/1.1\r\nX-Large: {}", "x".repeat(600_000));
    for (bytes, status, code) in [
        ("NONSENSE\r\n\r\n", 400, "invalid-request"),
        ("GET / HTTP/9.9\r\n\r\n", 400, "invalid-request"),
        ("GET /v1/kv/b/a<b HTTP/1.1\r\n\r\n", 400, "invalid-request"),
        ("GET / HTTP/1.1\r\nbad header\r\n\r\n", 400, "invalid-request"),
        ("GET / HTTP/1.1\r\nbad\u{e9}: x\r\n\r\n", 400, "invalid-request"),
        ("PUT / HTTP/1.1\r\nContent-Length: x\r\n\r\n", 400, "invalid-request"),
        (
            "PUT / HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n",
            400,
            "invalid-request",
        ),
        ("PUT / HTTP/1.1\r\nTransfer-Encoding: gzip\r\n\r\n", 400, "invalid-request"),
        ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 400, "invalid-request"),
        ("\x16\x03\x01\x02\x00\x01\x00\x01\u{fc}\x03\x03\r\n\r\n", 400, "invalid-request"),
        (&format!("GET / HTTP/1.1\r\n{many}\r\n"), 431, "headers-too-large"),
        (&large, 431, "headers-too-large"),
        (&endless, 431, "headers-too-large"),
    ] {
        let mut client = server.client().await;
        client.try_send(bytes).await;
        let reply = client.reply("GET").await;
        let short: String = bytes.chars().take(60).collect();
        assert_eq!((reply.status, reply.problem().as_str()), (status, code), "{short:?}");
        assert_eq!(reply.header("connection"), Some("close"));
        client.closed().await;
    }
    let mut client = server.client().await;
    assert_eq!(client.ask("GET", "/healthz", &[]).await.status, 200);
    client.send("NONSENSE\r\n\r\n").await;
    assert_eq!(client.reply("GET").await.problem(), "invalid-request");
}

#[tokio::test]
async fn a_request_names_its_host_once() {
    let server = Server::start().await;
    for (version, hosts, status) in [
        ("1.1", "Host: a:7070\r\n", 200),
        ("1.1", "Host: [::1]:7070\r\n", 200),
        ("1.1", "Host:\r\n", 200),
        ("1.1", "", 400),
        ("1.1", "Host: a\r\nHost: a\r\n", 400),
        ("1.1", "Host: a/b\r\n", 400),
        ("1.0", "", 200),
        ("1.0", "Host: a\r\nHost: b\r\n", 400),
    ] {
        for target in ["/healthz", "/v1/kv/b/k"] {
            let mut client = server.client().await;
            client.send(format!("GET {target} HTTP/{version}\r\n{hosts}\r\n")).await;
            let reply = client.reply("GET").await;
            assert_eq!(reply.status, status, "{target} {version} {hosts:?}");
            if status == 400 {
                assert_eq!(reply.problem(), "invalid-request");
                assert!(reply.json()["detail"].as_str().is_some_and(|text| text.contains("Host")));
            }
        }
    }
}

#[tokio::test]
async fn headers_that_stop_arriving_are_408() {
    let server = Server::with(HttpLimits { header_timeout: SHORT, ..limits() }).await;
    let mut client = server.client().await;
    client.send("GET /healthz HTTP/1.1\r\n").await;
    let reply = client.reply("GET").await;
    assert_eq!((reply.status, reply.problem().as_str()), (408, "body-timeout"));
    client.closed().await;
    // Sending byte by byte does not help, because the timeout covers all headers.
    let mut client = server.client().await;
    assert_eq!(client.ask("GET", "/healthz", &[]).await.status, 200);
    for byte in head("PUT", "/v1/kv/b/k", &[]).as_bytes() {
        if !client.try_send([*byte]).await {
            break;
        }
        sleep(SHORT / 10).await;
    }
    let reply = client.reply("PUT").await;
    assert_eq!((reply.status, reply.problem().as_str()), (408, "body-timeout"));
    assert_eq!(reply.json()["maybe_applied"], false);
    // A client that never sends anything gets no answer.
    server.client().await.closed().await;
}

#[tokio::test]
async fn idle_connections_are_closed_silently() {
    let server = Server::with(HttpLimits { idle_timeout: SHORT, ..limits() }).await;
    let mut client = server.client().await;
    for _ in 0..3 {
        assert_eq!(client.ask("GET", "/healthz", &[]).await.status, 200);
        sleep(SHORT / 2).await;
    }
    client.closed().await;
}

#[tokio::test]
async fn a_slow_response_does_not_trigger_the_idle_timeout() {
    let limits =
        HttpLimits { idle_timeout: SHORT, header_timeout: SHORT, body_timeout: SHORT, ..limits() };
    let server = Server::with(limits).await;
    let mut client = server.client().await;
    server.script.then(Step::Waits);
    client.send(head("GET", "/v1/kv/b/k", &[])).await;
    sleep(SHORT * 4).await;
    server.script.go_on.notify_one();
    assert_eq!(client.reply("GET").await.body, b"late");
}

#[tokio::test]
async fn a_body_that_stops_halfway_is_408_and_not_written() {
    let server = Server::with(HttpLimits { body_timeout: SHORT, ..limits() }).await;
    for framing in [("Content-Length", "10"), ("Transfer-Encoding", "chunked")] {
        let mut client = server.client().await;
        client.send(head("PUT", "/v1/kv/b/k", &[framing])).await;
        client.send("5\r\nab").await;
        let reply = client.reply("PUT").await;
        assert_eq!((reply.status, reply.problem().as_str()), (408, "body-timeout"));
        assert_eq!(reply.json()["maybe_applied"], false);
        assert_eq!(reply.header("connection"), Some("close"));
        client.closed().await;
    }
    // A slow body that keeps arriving is accepted.
    let mut client = server.client().await;
    client.send(head("PUT", "/v1/kv/b/k", &[("Content-Length", "6")])).await;
    for byte in ["a", "b", "c", "d", "e", "f"] {
        sleep(SHORT / 3).await;
        client.send(byte).await;
    }
    assert_eq!(client.reply("PUT").await.status, 204);
    assert_eq!(server.script.writes.lock().expect("no panic").len(), 1);
}

#[tokio::test]
async fn a_client_that_hangs_up_within_its_body_writes_nothing() {
    let server = Server::start().await;
    let mut client = server.client().await;
    client.send(head("PUT", "/v1/kv/b/k", &[("Content-Length", "10")])).await;
    client.send("half").await;
    client.finish_sending().await;
    let reply = client.reply("PUT").await;
    assert_eq!((reply.status, reply.problem().as_str()), (400, "invalid-request"));
    assert!(server.script.writes.lock().expect("no panic").is_empty());
}

#[tokio::test]
async fn a_client_that_has_finished_sending_is_still_answered() {
    let server = Server::start().await;
    let mut client = server.client().await;
    client.send(head("GET", "/v1/kv/b/k", &[])).await;
    client.finish_sending().await;
    assert_eq!(client.reply("GET").await.status, 200);
    client.closed().await;
}

#[tokio::test]
async fn oversized_values_are_413_with_or_without_a_content_length() {
    let server = Server::start().await;
    // An excessive `Content-Length` is rejected before the body arrives. Any body bytes are discarded.
    let mut client = server.client().await;
    client.send(head("PUT", "/v1/kv/b/k", &[("Content-Length", "5000000")])).await;
    let reply = client.reply("PUT").await;
    assert_eq!((reply.status, reply.problem().as_str()), (413, "value-too-large"));
    assert_eq!(reply.json()["maybe_applied"], false);
    assert_eq!(reply.header("connection"), Some("close"));
    // A client that sends the whole oversized body before reading still receives the 413.
    let mut client = server.client().await;
    let body = vec![0; 5_000_000];
    let reply = client.ask_with(("PUT", "/v1/kv/b/k"), &[], &body).await;
    assert_eq!((reply.status, reply.problem().as_str()), (413, "value-too-large"));
    client.finish_sending().await;
    client.closed().await;
    // A chunked body is rejected once the received bytes exceed the limit.
    let mut client = server.client().await;
    client.send(head("PUT", "/v1/kv/b/k", &[("Transfer-Encoding", "chunked")])).await;
    for _ in 0..20 {
        client.send("10000\r\n").await;
        client.send(vec![0; 65_536]).await;
        client.send("\r\n").await;
    }
    let reply = client.reply("PUT").await;
    assert_eq!((reply.status, reply.problem().as_str()), (413, "value-too-large"));
    assert!(server.script.writes.lock().expect("no panic").is_empty());
    // A value of exactly the maximum size is accepted.
    let mut client = server.client().await;
    let body = vec![0; 1_000_000];
    assert_eq!(client.ask_with(("PUT", "/v1/kv/b/k"), &[], &body).await.status, 204);
}

#[tokio::test]
async fn expect_100_continue_is_honoured() {
    let server = Server::start().await;
    let expect = ("Expect", "100-continue");
    let mut client = server.client().await;
    client.send(head("PUT", "/v1/kv/b/k", &[expect, ("Content-Length", "4")])).await;
    assert_eq!(client.reply("PUT").await.status, 100);
    client.send("body").await;
    assert_eq!(client.reply("PUT").await.status, 204);
    for (target, len, status) in
        [("/v1/kv/b/k", "5000000", 413), ("/v1/kv/b/k?r=1", "4", 400), ("/nowhere", "4", 404)]
    {
        let mut client = server.client().await;
        client.send(head("PUT", target, &[expect, ("Content-Length", len)])).await;
        let reply = client.reply("PUT").await;
        assert_eq!(reply.status, status, "the body is not asked for");
        reply.problem();
        assert_eq!(reply.header("connection"), Some("close"));
        client.finish_sending().await;
        client.closed().await;
    }
}

#[tokio::test]
async fn an_error_with_a_small_body_keeps_the_connection() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for _ in 0..3 {
        let reply = client.ask_with(("PUT", "/v1/kv/b/k?r=1"), &[], vec![0; 10_000]).await;
        assert_eq!((reply.status, reply.header("connection")), (400, None));
    }
    let reply = client.ask_with(("GET", "/v1/kv/b/k"), &[], "strange, but allowed").await;
    assert_eq!(reply.status, 200);
}

#[tokio::test]
async fn connections_beyond_the_limit_are_turned_away() {
    let server = Server::with(HttpLimits { max_connections: 3, ..limits() }).await;
    let mut within: Vec<Client> = Vec::new();
    for _ in 0..3 {
        let mut client = server.client().await;
        assert_eq!(client.ask("GET", "/healthz", &[]).await.status, 200);
        within.push(client);
    }
    for _ in 0..3 {
        let mut client = server.client().await;
        let reply = client.reply("GET").await;
        assert_eq!((reply.status, reply.problem().as_str()), (503, "too-many-connections"));
        assert_eq!(reply.header("connection"), Some("close"));
        client.closed().await;
    }
    assert_eq!(server.script.refused.load(Ordering::Relaxed), 3);
    // A request for a key is refused, but health checks and metrics are still served.
    let mut client = server.client().await;
    assert_eq!(client.ask("GET", "/v1/kv/b/healthz", &[]).await.problem(), "too-many-connections");
    for target in ["/healthz", "/readyz", "/metrics"] {
        let mut client = server.client().await;
        let reply = client.ask("GET", target, &[]).await;
        assert_eq!((reply.status, reply.header("connection")), (200, Some("close")), "{target}");
        client.closed().await;
    }
    assert_eq!(server.script.refused.load(Ordering::Relaxed), 4);
    for client in &mut within {
        assert_eq!(client.ask("GET", "/healthz", &[]).await.status, 200);
    }
    drop(within);
    for attempt in 0.. {
        let mut client = server.client().await;
        if client.ask("GET", "/v1/kv/b/k", &[]).await.status == 200 {
            break;
        }
        assert!(attempt < 100, "places come back");
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_flood_of_connections_hurts_nobody_within_the_limit() {
    let server = Server::with(HttpLimits { max_connections: 4, ..limits() }).await;
    let mut within = server.client().await;
    assert_eq!(within.ask("GET", "/healthz", &[]).await.status, 200);
    let mut flood = Vec::new();
    for _ in 0..400 {
        flood.push(server.client().await);
        if flood.len() % 50 == 0 {
            assert_eq!(within.ask("GET", "/healthz", &[]).await.status, 200);
        }
    }
    drop(flood);
    assert_eq!(within.ask("GET", "/v1/kv/b/k", &[]).await.status, 200);
}

/// Returns a server with a limit of one concurrent request, and the client that occupies it.
async fn busy_server() -> (Server, Client) {
    let server = Server::with(HttpLimits { max_requests: 1, ..limits() }).await;
    server.script.then(Step::Waits);
    let mut busy = server.client().await;
    busy.send(head("GET", "/v1/kv/b/k", &[])).await;
    server.script.waiting.notified().await;
    (server, busy)
}

#[tokio::test]
async fn requests_beyond_the_limit_are_429_and_health_is_exempt() {
    let (server, mut busy) = busy_server().await;
    let mut other = server.client().await;
    let reply = other.ask_with(("PUT", "/v1/kv/b/k"), &[], "body").await;
    assert_eq!((reply.status, reply.problem().as_str()), (429, "overloaded"));
    assert_eq!(reply.header("retry-after"), Some("1"));
    assert_eq!(reply.json()["maybe_applied"], false);
    for target in ["/healthz", "/readyz", "/metrics"] {
        assert_eq!(other.ask("GET", target, &[]).await.status, 200, "{target}");
    }
    server.script.go_on.notify_one();
    assert_eq!(busy.reply("GET").await.status, 200);
    assert_eq!(other.ask("GET", "/v1/kv/b/k", &[]).await.status, 200);
}

#[tokio::test]
async fn the_largest_request_of_another_site_reaches_a_busy_node() {
    let (server, _busy) = busy_server().await;
    let digest = "f".repeat(16);
    let longest_key = "A".repeat(2_731);
    let keys = vec![json!({"key64": longest_key, "digests": [digest, digest]}); 1_000];
    let body = json!({"from": "1", "to": "2", "feature_level": 3, "ask": "holds", "keys": keys});
    let mut site = server.client().await;
    let headers = [("Content-Type", "application/json")];
    let reply = site.ask_with(("POST", "/v1/replication/b"), &headers, body.to_string()).await;
    // This error comes from the scripted node, which proves that the request was not rejected as overload.
    assert_eq!(reply.json()["detail"], UNSCRIPTED);
}

/// The fast path rejects a simple request without parsing it fully.
#[tokio::test]
async fn rejections_are_identical_on_the_fast_and_the_normal_path() {
    let (server, mut busy) = busy_server().await;
    let mut other = server.client().await;
    let key = &[("Idempotency-Key", "a")][..];
    for (method, headers) in [
        ("GET", &[][..]),
        ("HEAD", &[]),
        ("PUT", &[]),
        ("DELETE", &[]),
        ("PUT", key),
        ("DELETE", key),
    ] {
        let target = "/v1/kv/b/k";
        let mine = [headers, &[("X-Request-Id", "mine")]].concat();
        let with_id = other.ask(method, target, &mine).await;
        assert_eq!(with_id.header("starling-request-id"), Some("mine"));
        let first = other.ask(method, target, headers).await;
        let second = other.ask(method, target, headers).await;
        assert_eq!(first.status, 429);
        assert_eq!(first.header("starling-replayed").is_some(), !headers.is_empty());
        assert_ne!(first.header("starling-request-id"), second.header("starling-request-id"));
        assert_eq!(first.names(), with_id.names(), "{method}");
        if method != "HEAD" {
            assert_eq!(
                (first.problem(), second.problem()),
                ("overloaded".into(), "overloaded".into())
            );
            let mut short = first.json();
            let mut long = with_id.json();
            short["request_id"] = "".into();
            long["request_id"] = "".into();
            assert_eq!(short, long, "{method}");
        }
    }
    // Bytes that look like a request may be the previous request's body.
    let inner = head("GET", "/v1/kv/b/k", &[]);
    let len = inner.len().to_string();
    let outer = head("PUT", "/v1/kv/b/k", &[("Content-Length", &len)]);
    other.send(head("GET", "/healthz", &[]) + &outer).await;
    assert_eq!(other.reply("GET").await.status, 200);
    other.send(inner).await;
    assert_eq!(other.reply("PUT").await.json()["maybe_applied"], false);
    assert_eq!(other.ask("GET", "/healthz", &[]).await.status, 200, "one answer to one request");
    server.script.go_on.notify_one();
    assert_eq!(busy.reply("GET").await.status, 200);
    assert_eq!(other.ask("GET", "/v1/kv/b/k", &[]).await.status, 200);
}

/// The scripted node completes one request at a time, so requests queue up.
#[tokio::test]
async fn the_concurrency_limit_falls_while_requests_queue() {
    const AT_ONCE: usize = 80;
    let server = Server::start().await;
    let mut clients = Vec::new();
    for _ in 0..AT_ONCE {
        clients.push(server.client().await);
    }
    let answering = async {
        loop {
            server.script.go_on.notify_one();
            sleep(Duration::from_millis(2)).await;
        }
    };
    let asking = futures_util::future::select_all(clients.iter_mut().map(|client| {
        let asking = async {
            loop {
                server.script.then(Step::Waits);
                let status = client.ask("GET", "/v1/kv/b/k", &[]).await.status;
                if status == 429 {
                    return;
                }
                assert_eq!(status, 200);
            }
        };
        Box::pin(asking)
    }));
    tokio::select! {
        () = answering => unreachable!("it goes on"),
        _ = asking => {}
    }
    // Once no requests wait, all are accepted again.
    while server.answers_at_once(AT_ONCE).await < AT_ONCE {}
}

#[tokio::test]
async fn a_client_that_does_not_read_its_response_is_dropped() {
    let server = Server::with(HttpLimits { body_timeout: SHORT, ..limits() }).await;
    let mut client = server.client().await;
    server.script.then(one(vec![0; 50_000_000]));
    client.send(head("GET", "/v1/kv/b/k", &[])).await;
    for attempt in 0.. {
        if server.script.open.load(std::sync::atomic::Ordering::Relaxed) == 0 && attempt > 2 {
            break;
        }
        assert!(attempt < 100, "it is still held");
        sleep(SHORT / 3).await;
    }
    drop(client);
}
