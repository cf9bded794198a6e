//! Responses of unknown length: the ring of a cluster with many partitions.

use std::sync::atomic::Ordering;

use starling_http::HttpLimits;
use tokio::time::sleep;

use crate::client::head;
use crate::node::{SHORT, Server, limits};

const RING: &str = "/v1/cluster/ring";

async fn server_with(partitions: u32, limits: HttpLimits) -> Server {
    let server = Server::with(limits).await;
    server.script.partitions.store(partitions, Ordering::Relaxed);
    server
}

#[tokio::test]
async fn a_long_table_comes_in_chunks_and_the_connection_goes_on() {
    let server = server_with(5_000, limits()).await;
    let mut client = server.client().await;
    for _ in 0..2 {
        let reply = client.ask("GET", RING, &[]).await;
        assert_eq!((reply.status, reply.header("transfer-encoding")), (200, Some("chunked")));
        assert_eq!(reply.header("content-length"), None);
        assert_eq!(reply.header("content-type"), Some("application/json"));
        let table = reply.json();
        assert_eq!(table["layout_version"], 1);
        let partitions = table["partitions"].as_array().expect("a list");
        assert!(partitions.iter().map(|partition| &partition["id"]).eq(0..5_000));
        let bare = client.ask("HEAD", RING, &[]).await;
        assert_eq!((bare.status, bare.header("content-length")), (200, None));
    }
    client.send(head("GET", RING, &[]) + &head("GET", "/healthz", &[]) + "NONSENSE\r\n\r\n").await;
    assert_eq!(client.reply("GET").await.json()["layout_version"], 1);
    assert_eq!(client.reply("GET").await.json()["status"], "ok");
    assert_eq!(client.reply("GET").await.problem(), "invalid-request");
    client.closed().await;
}

#[tokio::test]
async fn a_client_without_chunked_encoding_reads_until_the_close() {
    let server = server_with(5_000, limits()).await;
    let mut client = server.client().await;
    client.send(format!("GET {RING} HTTP/1.0\r\n\r\n")).await;
    let reply = client.reply("GET").await;
    assert_eq!((reply.status, reply.header("transfer-encoding")), (200, None));
    let body = client.rest().await;
    let table: serde_json::Value = serde_json::from_slice(&body).expect("JSON alone");
    assert_eq!(table["partitions"].as_array().map(Vec::len), Some(5_000));
}

#[tokio::test]
async fn a_client_that_stops_reading_is_dropped_and_holds_no_memory() {
    let limits = HttpLimits { body_timeout: SHORT, ..limits() };
    let server = server_with(500_000, limits).await;
    let mut client = server.client().await;
    client.send(head("GET", RING, &[])).await;
    assert!(client.receive(1_000).await > 0);
    assert!(server.script.memory.held_bytes() > 100 << 20, "the table");
    let is_held =
        || server.script.memory.held_bytes() > 0 || server.script.open.load(Ordering::Relaxed) > 0;
    for attempt in 0.. {
        if !is_held() {
            break;
        }
        assert!(attempt < 100, "it is still held");
        sleep(SHORT / 3).await;
    }
    // The client has kept its connection open until now.
    drop(client);
}
