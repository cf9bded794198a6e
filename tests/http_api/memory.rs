//! The memory budget for requests, with slow clients and large values.

use std::sync::atomic::Ordering;
use std::time::Duration;

use starling_http::HttpLimits;
use starling_node::memory::Memory;
use starling_protocol::causality::{Content, Shown, Value};
use tokio::time::{Instant, sleep};

use crate::client::{Client, Reply, head};
use crate::node::{SHORT, Server, Step, limits, one, value, version};

const LARGE: usize = 900_000;

/// A server whose memory budget fits only one large value at a time.
async fn small_server(limits: HttpLimits) -> Server {
    Server::within(Memory::new(2 << 20), limits).await
}

/// A client that has begun to send a large value.
async fn begun_upload(server: &Server) -> Client {
    let mut client = server.client().await;
    let len = LARGE.to_string();
    client.send(head("PUT", "/v1/kv/b/k", &[("Content-Length", &len)])).await;
    while server.script.memory.held_bytes() == 0 {
        sleep(Duration::from_millis(1)).await;
    }
    client
}

#[tokio::test]
async fn large_values_that_do_not_fit_are_429_and_small_ones_are_taken() {
    let server = small_server(limits()).await;
    let mut first = begun_upload(&server).await;
    let len = LARGE.to_string();
    let asked = Instant::now();
    let mut second = server.client().await;
    let expect = [("Expect", "100-continue"), ("Content-Length", &*len)];
    second.send(head("PUT", "/v1/kv/b/k", &expect)).await;
    let reply = second.reply("PUT").await;
    assert_eq!((reply.status, reply.problem().as_str()), (429, "overloaded"), "not asked for");
    assert_eq!(reply.json()["maybe_applied"], false);
    assert!(asked.elapsed() > Duration::from_millis(500), "it waits a little");
    let mut small = server.client().await;
    assert_eq!(small.ask_with(("PUT", "/v1/kv/b/k"), &[], vec![0; 60_000]).await.status, 204);
    small.send(head("PUT", "/v1/kv/b/k", &[("Transfer-Encoding", "chunked")])).await;
    small.send("3\r\nabc\r\n0\r\n\r\n").await;
    assert_eq!(small.reply("PUT").await.status, 204);
    assert_eq!(small.ask("GET", "/v1/kv/b/k", &[]).await.status, 200);
    first.send(vec![0; LARGE]).await;
    assert_eq!(first.reply("PUT").await.status, 204);
    // The scripted node keeps the recorded writes, and so holds their memory.
    assert!(server.script.memory.held_bytes() >= LARGE);
    server.script.writes.lock().expect("no panic").clear();
    assert_eq!(server.script.memory.held_bytes(), 0);
    assert_eq!(first.ask_with(("PUT", "/v1/kv/b/k"), &[], vec![0; LARGE]).await.status, 204);
}

#[tokio::test]
async fn small_values_with_long_headers_wait_for_their_memory() {
    let server = small_server(limits()).await;
    let mut client = server.client().await;
    let long_type = format!("a/{}", "b".repeat(30_000));
    let put = ("PUT", "/v1/kv/b/k");
    let headers = [("Content-Type", &*long_type)];
    let others = server.script.memory.admit_small(250_000).await.expect("it is free");
    let reply = client.ask_with(put, &headers, vec![0; 10]).await;
    assert_eq!((reply.status, reply.problem().as_str()), (429, "overloaded"));
    assert_eq!(client.ask_with(put, &[], vec![0; 4_000]).await.status, 204);
    drop(others);
    for _ in 0..20 {
        assert_eq!(client.ask_with(put, &headers, vec![0; 10]).await.status, 204);
    }
}

#[tokio::test]
async fn only_a_response_with_long_headers_ends_its_connection() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for (bytes, connection) in [(8_000, None), (30_000, Some("close"))] {
        let content_type = Some("t".repeat(bytes).as_str().into());
        let content = Content::Value(Value { content_type, ..value("v") });
        server.script.then(Step::Found(Shown::One(version(1, content)), 1));
        let reply = client.ask("GET", "/v1/kv/b/k", &[]).await;
        assert_eq!((reply.status, reply.header("connection")), (200, connection));
    }
}

#[tokio::test]
async fn a_body_of_unknown_length_counts_as_the_largest_until_it_is_whole() {
    let server = small_server(limits()).await;
    let mut client = server.client().await;
    client.send(head("PUT", "/v1/kv/b/k", &[("Transfer-Encoding", "chunked")])).await;
    client.send("1d4c0\r\n").await;
    client.send(vec![0; 0x1d4c0]).await;
    while server.script.memory.held_bytes() < LARGE {
        sleep(Duration::from_millis(1)).await;
    }
    client.send("\r\n0\r\n\r\n").await;
    assert_eq!(client.reply("PUT").await.status, 204);
    let held = server.script.memory.held_bytes();
    assert!((0x1d4c0..0x1d4c0 + 1_024).contains(&held), "{held}");
}

#[tokio::test]
async fn a_slow_sender_does_not_block_other_clients() {
    let server = Server::with(HttpLimits { max_requests: 1, ..limits() }).await;
    let mut slow = server.client().await;
    slow.send(head("PUT", "/v1/kv/b/k", &[("Content-Length", "4")])).await;
    slow.send("ab").await;
    let mut other = server.client().await;
    for attempt in 0.. {
        if other.ask("GET", "/v1/kv/b/k", &[]).await.status == 200 {
            break;
        }
        assert!(attempt < 500, "the slow one has the only place");
        sleep(Duration::from_millis(10)).await;
    }
    slow.send("cd").await;
    assert_eq!(slow.reply("PUT").await.status, 204);
}

/// Limits under which every large transfer counts as too slow once it has taken longer than [`SHORT`].
fn impatient() -> HttpLimits {
    HttpLimits { body_timeout: SHORT, least_bytes_per_second: u32::MAX, ..limits() }
}

/// Stores a large value, retrying until it is accepted.
async fn store_large(server: &Server) {
    for attempt in 0.. {
        let mut client = server.client().await;
        let reply = client.ask_with(("PUT", "/v1/kv/b/k"), &[], vec![0; LARGE]).await;
        if reply.status == 204 {
            return;
        }
        assert_eq!(reply.problem(), "overloaded");
        assert!(attempt < 20, "the slow one keeps all of the memory");
    }
}

/// Continues a slow upload until another client has stored a large value. Returns the response to the slow upload.
async fn until_it_gives_way(server: &Server, mut slow: Client, part: &str) -> Reply {
    let sending = async {
        while slow.try_send(part).await {
            sleep(SHORT / 6).await;
        }
    };
    tokio::select! {
        () = sending => {}
        () = store_large(server) => {}
    }
    let reply = slow.reply("PUT").await;
    assert_eq!((reply.status, reply.problem().as_str()), (408, "body-timeout"));
    reply
}

#[tokio::test]
async fn a_slow_upload_gives_way_once_others_wait() {
    let server = small_server(impatient()).await;
    let mut slow = begun_upload(&server).await;
    for _ in 0..20 {
        sleep(SHORT / 6).await;
        slow.send("x").await;
    }
    assert!(server.script.memory.held_bytes() > 0, "nobody waits");
    let reply = until_it_gives_way(&server, slow, "x").await;
    assert!(reply.json()["detail"].as_str().is_some_and(|text| text.contains("too slowly")));
}

/// A chunked upload reserves memory for the largest possible value. Its allowed time must still depend on the bytes
/// actually sent, not on that reservation.
#[tokio::test]
async fn a_slow_upload_of_unknown_length_gives_way_soon() {
    let limits = HttpLimits { body_timeout: SHORT, least_bytes_per_second: 40_000, ..limits() };
    let server = small_server(limits).await;
    let mut slow = server.client().await;
    slow.send(head("PUT", "/v1/kv/b/k", &[("Transfer-Encoding", "chunked")])).await;
    slow.send([format!("{:x}\r\n", 70_000).as_bytes(), &[0; 70_000], b"\r\n"].concat()).await;
    while server.script.memory.held_bytes() == 0 {
        slow.send("1\r\nx\r\n").await;
        sleep(SHORT / 6).await;
    }
    until_it_gives_way(&server, slow, "1\r\nx\r\n").await;
}

#[tokio::test]
async fn a_slow_download_gives_way_once_others_wait() {
    const WHOLE: usize = 64 << 20;
    let server = Server::within(Memory::new(2 * WHOLE), impatient()).await;
    let _spare = server.script.memory.clients.try_take(WHOLE / 8).expect("it is free");
    server.script.then(one(vec![0; WHOLE]));
    let mut slow = server.client().await;
    slow.send(head("GET", "/v1/kv/b/k", &[])).await;
    let mut taken = 0;
    let begun = Instant::now();
    while begun.elapsed() < 4 * SHORT {
        taken += slow.receive(256 << 10).await;
        sleep(SHORT / 20).await;
    }
    assert!(taken < WHOLE && server.script.memory.held_bytes() >= WHOLE, "nobody waits");
    let taking = async {
        loop {
            match slow.receive(256 << 10).await {
                0 => return,
                more => taken += more,
            }
            sleep(SHORT / 20).await;
        }
    };
    tokio::join!(taking, store_large(&server));
    assert!(taken < WHOLE, "it was cut off");
}

#[tokio::test]
async fn a_slow_reader_of_a_streamed_response_gives_way_too() {
    let server = Server::within(Memory::new(64 << 20), impatient()).await;
    let _spare = server.script.memory.clients.try_take(4 << 20).expect("it is free");
    // Exceed the socket buffers, which may hold 32 MiB.
    server.script.partitions.store(1_000_000, Ordering::Relaxed);
    let mut slow = server.client().await;
    slow.send(head("GET", "/v1/cluster/ring", &[])).await;
    assert!(slow.receive(1).await > 0, "it begins");
    // Read in large pieces: the kernel lets the server write again only after a third of the socket buffer has been
    // drained.
    let begun = Instant::now();
    while begun.elapsed() < 4 * SHORT {
        assert!(slow.receive(256 << 10).await > 0, "nobody waits");
        sleep(SHORT / 20).await;
    }
    let held = server.script.memory.held_bytes();
    assert!(held >= 32 << 20, "all that clients may hold, not {held} bytes");
    let taking = async {
        while slow.receive(256 << 10).await > 0 {
            sleep(SHORT / 20).await;
        }
    };
    tokio::join!(taking, store_large(&server));
}

#[tokio::test]
async fn a_batch_does_not_wait_for_the_memory_that_its_own_body_holds() {
    let server = Server::within(Memory::new(2 << 20), limits()).await;
    let put = |key| format!(r#"{{"method":"PUT","bucket":"b","key":"{key}","text":"{:900}"}}"#, "");
    let body = format!(r#"{{"operations":[{}]}}"#, Vec::from_iter((0..1_000).map(put)).join(","));
    let json = [("Content-Type", "application/json")];
    let reply = server.client().await.ask_with(("POST", "/v1/batch"), &json, body).await;
    assert_eq!((reply.status, &reply.json()["failed"]), (200, &0.into()));
}
