//! Sessions, beyond the behaviours that all clients share. The tests choose when each response comes.

use std::time::Duration;

use starling_client::{Client, Error};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::spawn;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::timeout;

const SHORT: Duration = Duration::from_millis(10);

/// A node in memory. Each request has its own connection.
struct HeldNode(UnboundedReceiver<DuplexStream>);

impl HeldNode {
    fn with_session() -> (Self, Client) {
        let (opened, connections) = unbounded_channel();
        let client = Client::builder("http://node").connect_with(move |_, _| {
            let (near, far) = duplex(1 << 16);
            opened.send(far).unwrap();
            async { Ok(near) }
        });
        (Self(connections), client.build().unwrap().session())
    }

    /// Takes the next request, and checks its token.
    async fn request(&mut self, token: &str) -> DuplexStream {
        let opened = timeout(Duration::from_secs(100), self.0.recv()).await;
        let mut stream = opened.unwrap().unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap().into());
        }
        assert!(head.contains(&format!("starling-session: {token}\r\n")), "{head}");
        stream
    }
}

async fn respond(mut stream: DuplexStream, digit: u8) {
    let headers = format!("starling-session: A{digit}\r\netag: \"{digit}\"\r\nconnection: close");
    let text = format!("HTTP/1.1 200 OK\r\n{headers}\r\ncontent-length: 1\r\n\r\n{digit}");
    stream.write_all(text.as_bytes()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_call_that_ends_in_the_queue_lets_no_other_call_pass() {
    let (mut node, session) = HeldNode::with_session();
    let bucket = session.json::<u8>("b");
    spawn(bucket.get("k").into_future());
    let first = node.request("new").await;
    assert!(timeout(SHORT, bucket.put("k", &1)).await.is_err());
    let last = spawn(bucket.get("k").into_future());
    assert!(matches!(bucket.put("k", &1).timeout(SHORT).await, Err(Error::Unavailable(_))));
    let other = spawn(bucket.get("other").into_future());
    respond(node.request("new").await, 7).await;
    assert_eq!(other.await.unwrap().unwrap().value, Some(7));
    respond(first, 1).await;
    respond(node.request("A1").await, 2).await;
    assert_eq!(last.await.unwrap().unwrap().value, Some(2));
}

#[tokio::test(start_paused = true)]
async fn wait_blocks_no_call_and_never_returns_an_older_value() {
    let (mut node, session) = HeldNode::with_session();
    let bucket = session.json::<u8>("b");
    let first = spawn(bucket.get("k").into_future());
    respond(node.request("new").await, 1).await;
    let entry = first.await.unwrap().unwrap();
    let waiting = spawn(bucket.wait(&entry, Duration::from_secs(10)).into_future());
    let poll = node.request("A1").await;
    let second = spawn(bucket.get("k").into_future());
    respond(node.request("A1").await, 3).await;
    second.await.unwrap().unwrap();
    respond(poll, 2).await;
    respond(node.request("A3").await, 3).await;
    assert_eq!(waiting.await.unwrap().unwrap().unwrap().value, Some(3));
}

#[tokio::test(start_paused = true)]
async fn a_response_does_not_undo_resume() {
    let (mut node, session) = HeldNode::with_session();
    let bucket = session.json::<u8>("b");
    let reading = spawn(bucket.get("k").into_future());
    let request = node.request("new").await;
    bucket.resume("k", "A9").unwrap();
    respond(request, 1).await;
    reading.await.unwrap().unwrap();
    assert_eq!(bucket.token("k").unwrap(), "A9");
}

#[test]
fn each_session_keeps_the_tokens_of_its_last_10_000_keys() {
    let (_, session) = HeldNode::with_session();
    for key in (0..10_000).chain([0, 10_000]) {
        session.bytes("b").resume(key.to_string(), "A1").unwrap();
    }
    let tokens = ["0", "1", "2"].map(|key| session.text("b").token(key).unwrap());
    assert_eq!(tokens, ["A1", "new", "A1"]);
    assert_eq!(session.text("other").token("0").unwrap(), "new");
    assert_eq!(session.session().text("b").token("0").unwrap(), "new");
}
