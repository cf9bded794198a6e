//! Nodes of different releases.

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::{LONG, Node, UPGRADE, call, eventually, read_head};
use crate::http::{HttpOptions, HttpTransport};
use crate::{CallError, Condition, Lane, NotSentReason, Transport, Written};
use starling_types::MessageVersions;

fn speaking(versions: &str) -> HttpOptions {
    let versions: MessageVersions = versions.parse().expect("as in 11-12");
    HttpOptions { versions, ..HttpOptions::default() }
}

#[tokio::test]
async fn a_message_goes_only_over_a_connection_of_its_version() {
    let node = Node::with(speaking("11-11"));
    let transport = HttpTransport::new(speaking("11-12"), 1);
    assert_eq!(transport.version(&node.address), 12, "the newest, as long as nothing is known");
    let send = |version| {
        let message = Written { version, bytes: "x".into() };
        transport.call(&node.address, Lane::Data, message, Instant::now() + LONG)
    };
    assert_eq!(send(12).await, Err(CallError::NotSent(NotSentReason::OtherVersion(11))));
    assert_eq!(transport.version(&node.address), 11);
    assert_eq!(send(11).await, Ok("x".into()));
}

#[tokio::test]
async fn an_incompatible_peer_is_still_known_to_be_alive() {
    let node = Node::with(speaking("13-14"));
    let transport = HttpTransport::new(speaking("11-12"), 1);
    let refused = call(&transport, &node.address, "x").await;
    assert_eq!(refused, Err(CallError::NotSent(NotSentReason::NoCommonVersion)));
    assert_eq!(transport.condition(&node.address), Condition::Foreign);
    let socket = node.socket;
    let address = node.address.clone();
    drop(node);
    let mut upgraded = None;
    eventually("the port is free", || {
        upgraded = Node::on(socket, speaking("12-13")).ok();
        upgraded.is_some()
    })
    .await;
    eventually("a probe", || transport.condition(&address) == Condition::Good).await;
    assert_eq!(transport.version(&address), 12);
}

#[tokio::test]
async fn both_sides_send_their_versions_in_the_headers() {
    let node = Node::with(speaking("11-12"));
    for (header, answer) in [
        ("", "426 Upgrade Required"),
        ("Starling-Versions: 11-12\r\n", "starling-version: 12"),
        ("Starling-Versions: 12-15\r\n", "starling-version: 12"),
        ("Starling-Versions: 13-15\r\n", "426 Upgrade Required"),
        ("Starling-Versions: 12\r\n", "426 Upgrade Required"),
    ] {
        let mut stream = TcpStream::connect(node.socket).await.expect("the node listens");
        let request = String::from_utf8_lossy(UPGRADE).replace("\r\n\r\n", "\r\n");
        let request = request.replace("Starling-Versions: 16-17\r\n", "");
        stream.write_all(format!("{request}{header}\r\n").as_bytes()).await.expect("it reads");
        let head = read_head(&mut stream).await;
        assert!(head.contains(answer), "{header}: {head}");
    }
}
