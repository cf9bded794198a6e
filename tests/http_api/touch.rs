//! PATCH of keys: a new `ttl` for the value that is there.

use starling_node::operation::{Condition, EtagSet, OperationError, Seen, WriteKind};
use starling_protocol::causality::{Content, Shown, Text, Value};
use starling_types::{Epoch, Level, Lifespan};

use crate::node::{SET, Server, Step, answered, one, siblings, value, version, wrote};

const KEY: &str = "/v1/kv/b/k?ttl=30m";

/// The precondition failure of a key that holds this set of versions.
fn holds(set: u128) -> Step {
    Step::Fails(OperationError::PreconditionFailed {
        set: Some(EtagSet(set)),
        context: "what-is-there".into(),
        reached: answered(),
        epoch: Epoch::new(9),
    })
}

#[tokio::test]
async fn a_touch_reads_only_if_the_minter_refuses_it() {
    let server = Server::start().await;
    *server.script.takes_touches.lock().unwrap() = true;
    let mut client = server.client().await;
    server.script.then(wrote());
    let context = [("Starling-Context", "a-good-context-token")];
    assert_eq!(client.ask("PATCH", KEY, &context).await.status, 204);
    let write = server.script.last_write();
    assert_eq!((write.kind, write.mutation.seen), (WriteKind::Touch, Seen::OwnRead));
    assert!(server.script.gets.lock().unwrap().is_empty());
    for (found, status) in [(siblings(b"v"), 409), (one("v"), 204)] {
        server.script.then(holds(0xab));
        server.script.then(found);
        assert_eq!(client.ask("PATCH", KEY, &[]).await.status, status);
    }
    assert_eq!(server.script.last_write().mutation.content, Content::Value(value("v")));
}

#[tokio::test]
async fn the_value_is_written_again_with_its_type_and_metadata_and_a_new_ttl() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let stored = Value {
        content_type: Some(Text::from("text/plain")),
        meta: vec![(Text::from("colour"), Text::from("red"))],
        ..value("kept")
    };
    let found = || Step::Found(Shown::One(version(1, Content::Value(stored.clone()))), 1);
    for (target, ttl) in [(KEY, "30m"), ("/v1/kv64/b/aw?ttl=none", "none")] {
        server.script.then(found());
        let reply = client.ask("PATCH", target, &[("If-Match", "*")]).await;
        assert_eq!((reply.status, reply.body.len()), (204, 0));
        assert_eq!(reply.header("etag"), Some(&*format!("\"{SET}\"")));
        assert_eq!(reply.header("starling-context"), Some("the-new-context-token"));
        let write = server.script.last_write();
        assert_eq!(write.lifespan, ttl.parse::<Lifespan>().expect("valid"));
        assert_eq!(write.mutation.content, Content::Value(stored.clone()));
        assert_eq!((write.kind, write.mutation.seen), (WriteKind::Rewrite, Seen::OwnRead));
        let unchanged = Condition::SetIsOneOf(vec![EtagSet(0xab)]);
        assert_eq!(write.mutation.conditions, [Condition::SomethingLive, unchanged]);
    }
}

#[tokio::test]
async fn a_touch_retries_after_a_concurrent_write_but_not_if_its_own_condition_fails() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for step in [one("old"), holds(0xcd), one("new"), wrote()] {
        server.script.then(step);
    }
    assert_eq!(client.ask("PATCH", KEY, &[]).await.status, 204);
    let content = server.script.last_write().mutation.content;
    assert_eq!(content, Content::Value(value("new")));
    for step in [one("v"), holds(0xab)] {
        server.script.then(step);
    }
    let reply = client.ask("PATCH", KEY, &[("If-Match", "\"other\"")]).await;
    assert_eq!((reply.status, reply.problem().as_str()), (412, "precondition-failed"));
    for step in [one("v"), holds(0xcd)] {
        server.script.then(step);
    }
    let reply = client.ask("PATCH", "/v1/kv/b/k?ttl=30m&timeout=4ms", &[]).await;
    assert_eq!((reply.status, reply.problem().as_str()), (504, "timeout"));
    assert_eq!(reply.json()["maybe_applied"], false);
}

#[tokio::test]
async fn a_touch_reads_all_replicas_only_if_its_reads_stay_behind() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for (sets, reads_all) in [([1, 2, 3], false), ([1, 1, 1], true)] {
        for set in sets {
            server.script.then(Step::FoundSet(EtagSet(set)));
            server.script.then(holds(0xcd));
        }
        server.script.then(one("v"));
        server.script.then(wrote());
        assert_eq!(client.ask("PATCH", KEY, &[]).await.status, 204);
        assert_eq!(server.script.last_get().terms.level == Some(Level::All), reads_all);
    }
}

#[tokio::test]
async fn without_exactly_one_value_nothing_is_written() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let missing = |deleted| Step::Found(Shown::Nothing { deleted }, 0);
    for (found, status, code) in [
        (missing(false), 404, "not-found"),
        (missing(true), 404, "not-found"),
        (siblings(b"v"), 409, "has-siblings"),
    ] {
        server.script.then(found);
        let reply = client.ask("PATCH", KEY, &[]).await;
        assert_eq!((reply.status, reply.problem().as_str()), (status, code));
        assert_eq!(reply.header("starling-context"), Some("a-context-token-made-up"));
        assert_eq!(reply.json()["maybe_applied"], false);
    }
    assert!(server.script.writes.lock().expect("no panic").is_empty());
}

/// A retried touch must get its original response, even if the value was deleted in between.
#[tokio::test]
async fn a_replayed_touch_gets_its_first_response_though_the_key_has_changed() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let again = [("Idempotency-Key", "once")];
    for (answer, status) in [(wrote(), 204), (holds(0xab), 404)] {
        server.script.then(Step::Found(Shown::Nothing { deleted: true }, 0));
        server.script.then(answer);
        assert_eq!(client.ask("PATCH", KEY, &again).await.status, status);
        let write = server.script.last_write();
        assert!(write.intent.is_some());
        assert_eq!(write.mutation.conditions, [Condition::SetIsOneOf(vec![])], "it never holds");
    }
}

#[tokio::test]
async fn unsupported_patches_are_rejected() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for (target, headers, code) in [
        ("/v1/kv/b/k", vec![], "invalid-parameter"),
        ("/v1/kv/b/k?ttl=keep", vec![], "invalid-parameter"),
        ("/v1/kv/b/k?ttl=soon", vec![], "invalid-parameter"),
        (KEY, vec![("Starling-Meta-Colour", "blue")], "invalid-parameter"),
        ("/v1/kv/b/k?ttl=30m&w=9", vec![], "invalid-parameter"),
    ] {
        let reply = client.ask("PATCH", target, &headers).await;
        assert_eq!((reply.status, reply.problem().as_str()), (400, code), "{target}");
    }
    let reply = client.ask_with(("PATCH", KEY), &[], br#"{"colour": "blue"}"#).await;
    assert_eq!((reply.status, reply.problem().as_str()), (400, "invalid-request"));
    assert!(server.script.writes.lock().expect("no panic").is_empty());
}
