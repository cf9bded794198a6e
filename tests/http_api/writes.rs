//! PUT and DELETE.

use starling_node::operation::{
    Acks, OperationError, Reached, ReplicaOutcome, ReplicaReport, Seen, WriteAnswer,
};
use starling_protocol::causality::{Content, Context, Shown, Text, Value};

use crate::client::head;
use crate::node::{SET, Server, Step, VERSION_1, value, version, wrote};

fn written(server: &Server) -> Value {
    match server.script.last_write().mutation.content {
        Content::Value(value) => value,
        Content::Tombstone => panic!("a tombstone"),
    }
}

#[tokio::test]
async fn put_stores_the_body_with_its_type_and_metadata() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let headers = [
        ("Content-Type", "Text/X;  y=\"z\""),
        ("Content-Encoding", "gzip, br"),
        ("Starling-Meta-Zoo", "z\u{fc}letzt"),
        ("starling-meta-art", "first"),
    ];
    let reply = client.ask_with(("PUT", "/v1/kv/b/k?w=2"), &headers, b"\0body\xff").await;
    assert_eq!((reply.status, reply.body.len()), (204, 0));
    let etag = format!("\"{SET}\"");
    for (name, value) in [
        ("starling-context", Some("the-new-context-token")),
        ("starling-version", Some(VERSION_1)),
        ("starling-siblings", Some("1")),
        ("starling-acks", Some("2/2/3")),
        ("starling-epoch", Some("7")),
        ("etag", Some(&*etag)),
        ("cache-control", Some("no-store")),
        ("content-length", None),
        ("content-type", None),
    ] {
        assert_eq!(reply.header(name), value, "{name}");
    }
    let value = written(&server);
    assert_eq!(value.body, &b"\0body\xff"[..]);
    assert_eq!(value.content_type.as_deref(), Some("Text/X;  y=\"z\""));
    assert_eq!(value.content_encoding.as_deref(), Some("gzip, br"));
    let meta: Vec<_> = value.meta.iter().map(|(n, v)| (n.as_str(), v.as_str())).collect();
    assert_eq!(meta, [("art", "first"), ("zoo", "z\u{fc}letzt")]);
}

#[tokio::test]
async fn naming_the_default_type_and_naming_none_is_the_same_value() {
    let server = Server::start().await;
    let mut client = server.client().await;
    client.ask_with(("PUT", "/v1/kv/b/k"), &[], "v").await;
    let unnamed = written(&server);
    let named = [("Content-Type", "application/octet-stream")];
    client.ask_with(("PUT", "/v1/kv/b/k"), &named, "v").await;
    assert_eq!(unnamed, written(&server));
}

#[tokio::test]
async fn empty_types_and_encodings_count_as_absent() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let empty = [("Content-Type", ""), ("Content-Encoding", "")];
    assert_eq!(client.ask_with(("PUT", "/v1/kv/b/k"), &empty, "v").await.status, 204);
    let stored = written(&server);
    assert_eq!((stored.content_type, stored.content_encoding), (None, None));
    // Stored values may still have empty types and encodings.
    let text = Some(Text::from(""));
    let old = Value { content_type: text.clone(), content_encoding: text, ..value("v") };
    server.script.then(Step::Found(Shown::One(version(1, Content::Value(old.clone()))), 1));
    let reply = client.ask("GET", "/v1/kv/b/k", &[]).await;
    assert_eq!(reply.header("content-type"), Some("application/octet-stream"));
    assert_eq!(reply.header("content-encoding"), None);
    let two = vec![version(1, Content::Value(old)), version(2, Content::Tombstone)];
    server.script.then(Step::Found(Shown::Siblings(two), 2));
    let sibling = client.ask("GET", "/v1/kv/b/k", &[]).await.json()["siblings"][0].clone();
    assert_eq!(sibling["content_type"], "application/octet-stream");
    assert_eq!(sibling["content_encoding"], serde_json::Value::Null);
}

#[tokio::test]
async fn bodies_come_in_any_framing() {
    let server = Server::start().await;
    let mut client = server.client().await;
    client.send("PUT /v1/kv/b/k HTTP/1.1\r\nHost: x\r\n\r\n").await;
    assert_eq!(client.reply("PUT").await.status, 204);
    assert_eq!(written(&server).body.len(), 0, "no body is an empty value");
    let chunked = [("Transfer-Encoding", "chunked")];
    client.send(head("PUT", "/v1/kv/b/k", &chunked)).await;
    client.send("3\r\nabc\r\n4;x=y\r\ndefg\r\n0\r\nTrailer: x\r\n\r\n").await;
    assert_eq!(client.reply("PUT").await.status, 204);
    assert_eq!(written(&server).body, "abcdefg");
    let large = vec![7; 900_000];
    assert_eq!(client.ask_with(("PUT", "/v1/kv/b/k"), &[], &large).await.status, 204);
    assert!(written(&server).body == large);
    client.send(head("PUT", "/v1/kv/b/k", &chunked)).await;
    client.send("zz\r\nabc\r\n").await;
    let reply = client.reply("PUT").await;
    assert_eq!((reply.status, reply.problem().as_str()), (400, "invalid-request"));
    client.closed().await;
    assert_eq!(server.script.writes.lock().expect("no panic").len(), 3);
}

#[tokio::test]
async fn the_context_of_a_write_reaches_the_node() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for (token, seen) in [
        (None, Seen::OwnRead),
        (Some("none"), Seen::Nothing),
        (Some("a-good-context-token"), Seen::Token(Context::default())),
    ] {
        let headers: Vec<_> = token.map(|token| ("Starling-Context", token)).into_iter().collect();
        for method in ["PUT", "DELETE"] {
            assert_eq!(client.ask(method, "/v1/kv/b/k", &headers).await.status, 204);
            assert_eq!(server.script.last_write().mutation.seen, seen);
        }
    }
    let done = server.script.writes.lock().expect("no panic").len();
    let long = "A".repeat(8_193);
    for bad in ["", "foreign", "NONE", "!!", &long] {
        let headers = [("Starling-Context", bad)];
        let reply = client.ask_with(("PUT", "/v1/kv/b/k"), &headers, "x").await;
        assert_eq!((reply.status, reply.problem().as_str()), (400, "invalid-context"), "{bad}");
        assert_eq!(reply.json()["maybe_applied"], false);
    }
    let headers = [("Starling-Context", "a-token-before-this-node-serves")];
    let reply = client.ask_with(("PUT", "/v1/kv/b/k"), &headers, "x").await;
    assert_eq!((reply.status, reply.problem().as_str()), (503, "not-ready"), "others may serve");
    assert_eq!(server.script.writes.lock().expect("no panic").len(), done);
}

#[tokio::test]
async fn delete_writes_a_tombstone_and_drops_a_body() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let reply = client.ask_with(("DELETE", "/v1/kv/b/k"), &[], "dropped").await;
    assert_eq!(reply.status, 204);
    assert_eq!(server.script.last_write().mutation.content, Content::Tombstone);
    assert_eq!(client.ask("GET", "/v1/kv/b/k", &[]).await.status, 200, "the connection goes on");
}

#[tokio::test]
async fn malformed_writes_are_refused_before_the_body_is_looked_at() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let large = "v".repeat(4_090);
    for (headers, status, code) in [
        (&[("Content-Range", "bytes 0-1/2")][..], 400, "invalid-request"),
        (&[("Starling-Meta-", "x")], 400, "invalid-request"),
        (&[("Starling-Meta-a", "1"), ("Starling-Meta-a", "2")], 400, "invalid-request"),
        (&[("Content-Type", "a/b"), ("Content-Type", "c/d")], 400, "invalid-request"),
        (&[("Starling-Meta-abcdefg", &large)], 431, "headers-too-large"),
        (&[("If-Match", "unquoted")], 400, "invalid-request"),
    ] {
        let reply = client.ask_with(("PUT", "/v1/kv/b/k"), headers, "body").await;
        assert_eq!((reply.status, reply.problem().as_str()), (status, code), "{headers:?}");
        assert_eq!(reply.json()["maybe_applied"], false);
    }
    client.send(&b"PUT /v1/kv/b/k HTTP/1.1\r\nHost: x\r\nStarling-Meta-a: \xe9\r\n\r\n"[..]).await;
    let latin1 = client.reply("PUT").await;
    assert_eq!((latin1.status, latin1.problem().as_str()), (400, "invalid-request"), "no UTF-8");
    let fitting = [("Starling-Meta-abcdef", large.as_str())];
    assert_eq!(client.ask_with(("PUT", "/v1/kv/b/k"), &fitting, "body").await.status, 204);
    assert_eq!(server.script.writes.lock().expect("no panic").len(), 1);
}

#[tokio::test]
async fn a_write_with_an_idempotency_key_reports_a_replay() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let key = [("Idempotency-Key", "order-17")];
    let reply = client.ask_with(("PUT", "/v1/kv/b/k"), &key, "v").await;
    assert_eq!((reply.status, reply.header("starling-replayed")), (204, Some("false")));
    let mut other = server.client().await;
    other.send("PUT /v1/kv/b/k HTTP/1.1\r\nIdempotency-Key: order-17\r\nbad header\r\n\r\n").await;
    let reply = other.reply("PUT").await;
    assert_eq!((reply.status, reply.header("starling-replayed")), (400, Some("false")));
    let intent = server.script.last_write().intent.expect("named");
    client.ask("DELETE", "/v1/kv/b/k", &key).await;
    let of_a_delete = server.script.last_write().intent.expect("named");
    assert!(of_a_delete.key == intent.key && of_a_delete.request != intent.request);
    let Step::Wrote(answer) = wrote() else { panic!("an answer") };
    server.script.then(Step::Wrote(WriteAnswer { is_replay: true, ..answer }));
    let reply = client.ask_with(("PUT", "/v1/kv/b/k"), &key, "v").await;
    assert_eq!((reply.status, reply.header("starling-replayed")), (204, Some("true")));
    server.script.then(Step::Fails(OperationError::KeyReused));
    let reply = client.ask_with(("PUT", "/v1/kv/b/k"), &key, "w").await;
    assert_eq!((reply.status, reply.problem().as_str()), (422, "idempotency-key-reused"));
    assert_eq!(reply.json()["maybe_applied"], false);
    let reply = client.ask_with(("PUT", "/v1/kv/b/k"), &[], "v").await;
    assert_eq!(reply.header("starling-replayed"), None);
}

#[tokio::test]
async fn only_writes_of_keys_take_an_idempotency_key() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let key = [("Idempotency-Key", "a")];
    for (method, target) in [("GET", "/v1/kv/b/k"), ("POST", "/v1/repair"), ("GET", "/v1/cluster")]
    {
        let reply = client.ask(method, target, &key).await;
        assert_eq!((reply.status, reply.problem().as_str()), (400, "invalid-request"), "{target}");
    }
}

#[tokio::test]
async fn a_ttl_goes_to_the_node_and_answers_say_when_the_key_expires() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for (target, headers, sent) in [
        ("/v1/kv/b/k", &[][..], ""),
        ("/v1/kv/b/k?ttl=30m", &[], "30m"),
        ("/v1/kv/b/k?ttl=30m0s&timeout=1.5s", &[], "30m"),
        ("/v1/kv/b/k?ttl=1h30m&timeout=1m0s", &[], "90m"),
        ("/v1/kv/b/k?ttl=keep", &[("Starling-Ttl", "keep")], "keep"),
        ("/v1/kv64/b/aw", &[("Starling-Ttl", "none")], "none"),
    ] {
        assert_eq!(client.ask_with(("PUT", target), headers, "v").await.status, 204, "{target}");
        assert_eq!(server.script.last_write().lifespan.to_string(), sent);
    }
    for (method, target) in [
        ("PUT", "/v1/kv/b/k?ttl=5"),
        ("PUT", "/v1/kv/b/k?ttl=3651d"),
        ("GET", "/v1/kv/b/k?ttl=5m"),
        ("DELETE", "/v1/kv/b/k?ttl=5m"),
    ] {
        let reply = client.ask(method, target, &[]).await;
        assert_eq!(
            (reply.status, reply.problem().as_str()),
            (400, "invalid-parameter"),
            "{target}"
        );
    }

    let Step::Wrote(answer) = wrote() else { unreachable!("it is a write's") };
    server.script.then(Step::Wrote(WriteAnswer { expires_ms: Some(784_111_777_042), ..answer }));
    let reply = client.ask_with(("PUT", "/v1/kv/b/k?ttl=5m"), &[], "v").await;
    assert_eq!(reply.header("starling-expires"), Some("1994-11-06T08:49:37.042Z"));
}

#[tokio::test]
async fn a_posted_value_is_told_to_use_put() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for value in ["hello", "[1]", "{}", r#"{"colour":"red"}"#] {
        let reply = client.ask_with(("POST", "/v1/kv/b/k"), &[], value).await;
        assert_eq!(reply.problem(), "invalid-request");
        assert!(reply.json()["detail"].to_string().contains("use PUT"), "{value}");
    }
}

#[test]
fn a_failed_write_of_a_moving_key_does_not_claim_enough_responses() {
    let report = |id: &str| ReplicaReport {
        node: id.parse().expect("an id"),
        outcome: ReplicaOutcome::Pending,
    };
    let replicas = ["a", "b", "c", "joining"].map(report).into();
    let reached = Reached { acks: Acks { got: 3, required: 3, n: 3 }, replicas };
    let text =
        OperationError::LevelNotReached { reached, maybe_applied: true, context: None }.to_string();
    assert!(text.contains("the key is moving") && !text.contains("3 of 3"), "{text}");
}
