//! Proofs of the cluster's secret.

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::{Mute, Node, UPGRADE, WHO, call, read_head, spawned};
use crate::http::{HttpOptions, HttpTransport, ProofKeys};
use crate::{CallError, NotSentReason, Transport};
use starling_types::Release;

const OLD: &str = "the old secret of a test";
const NEW: &str = "the new secret of a test";

fn with_secrets(secrets: &[&str]) -> HttpOptions {
    let proof_keys = ProofKeys::of(secrets.iter().map(|secret| secret.as_bytes()));
    HttpOptions { proof_keys, ..HttpOptions::default() }
}

/// Whether the listener takes a call for proven.
async fn is_proven(transport: &HttpTransport, node: &Node) -> bool {
    call(transport, &node.address, WHO).await.expect("answered") == "KnowsSecret"
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

/// Sends an upgrade request with further headers, and returns the head of the response.
async fn ask(stream: &mut TcpStream, headers: &str) -> String {
    let request = [&UPGRADE[..UPGRADE.len() - 2], headers.as_bytes(), b"\r\n\r\n"].concat();
    stream.write_all(&request).await.expect("written");
    read_head(stream).await
}

#[tokio::test]
async fn both_sides_are_proven_if_they_share_any_secret() {
    let cases: [(&[&str], &[&str], bool); 7] = [
        (&[OLD], &[OLD], true),
        (&[OLD, NEW], &[NEW], true),
        (&[NEW], &[OLD, NEW], true),
        (&[OLD], &[NEW], false),
        (&[OLD], &[], false),
        (&[], &[OLD], false),
        (&[], &[], false),
    ];
    for (of_dialler, of_listener, expected) in cases {
        let node = Node::with(with_secrets(of_listener));
        let transport = HttpTransport::new(with_secrets(of_dialler), 1);
        let proven = [is_proven(&transport, &node).await, transport.is_proven(&node.address)];
        assert_eq!(proven, [expected; 2], "{of_dialler:?} to {of_listener:?}");
    }
}

#[tokio::test]
async fn nothing_is_sent_to_an_unproven_listener_if_proofs_are_required() {
    for secrets in [&[NEW][..], &[]] {
        let node = Node::with(with_secrets(secrets));
        let transport = HttpTransport::new(with_secrets(&[OLD]), 1);
        transport.require_proof(true);
        let refused = call(&transport, &node.address, "a value").await;
        assert_eq!(refused, Err(CallError::NotSent(NotSentReason::Unproven)));
        assert_eq!(node.server.statistics().bytes_received, 0);
    }
}

#[tokio::test]
async fn an_overheard_proof_lacks_the_secret_and_works_in_no_other_way() {
    let impostor = Mute::new().await;
    let node = Node::with(with_secrets(&[OLD]));
    let transport = HttpTransport::new(with_secrets(&[OLD]), 1);
    transport.require_proof(true);
    let called = spawned(&transport, &impostor.address, "a value");

    // The impostor passes on the challenges of a real connection, and so overhears a proof.
    let (mut dialled, _) = impostor.listener.accept().await.expect("a connection");
    let first = read_head(&mut dialled).await;
    let challenge = header(&first, "starling-challenge").expect("a challenge");
    let challenge = format!("starling-challenge: {challenge}");
    let mut real = TcpStream::connect(node.socket).await.expect("connected");
    let challenged = ask(&mut real, &challenge).await;
    assert_eq!(header(&challenged, "starling-proof"), None, "the listener has proved first");
    dialled.write_all(challenged.as_bytes()).await.expect("written");
    let second = read_head(&mut dialled).await;
    assert!(![first, second.clone(), challenged].concat().contains(OLD));
    let proof = format!("starling-proof: {}", header(&second, "starling-proof").expect("a proof"));

    let mut again = TcpStream::connect(node.socket).await.expect("connected");
    ask(&mut again, &challenge).await;
    assert_eq!(header(&ask(&mut again, &proof).await, "starling-proof"), None, "a replay");

    let version = Release::THIS.messages.newest();
    let reflected = format!(
        "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: starling-peer/1\r\n\
         Starling-Version: {version}\r\n{proof}\r\n\r\n"
    );
    dialled.write_all(reflected.as_bytes()).await.expect("written");
    assert!(called.await.expect("no panic").is_err_and(CallError::is_not_sent));
    assert!(!transport.is_proven(&impostor.address), "a reflection");
}
