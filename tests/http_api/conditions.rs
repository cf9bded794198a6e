//! Conditional requests.

use starling_node::operation::{Condition, EtagSet, OperationError};
use starling_protocol::causality::Shown;
use starling_types::{Epoch, Level};

use crate::client::Reply;
use crate::node::{SET, Server, Step, answered, one, siblings};

#[tokio::test]
async fn a_read_with_a_current_etag_is_304() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let plain = format!("\"{SET}\"");
    let json = format!("\"{SET}.j\"");
    let several = format!("\"x\", W/\"{SET}\"");
    for tags in [&plain, "*", &several] {
        for method in ["GET", "HEAD"] {
            server.script.then(one("value"));
            let reply = client.ask(method, "/v1/kv/b/k", &[("If-None-Match", tags)]).await;
            assert_eq!((reply.status, reply.header("etag")), (304, Some(&*plain)), "{tags}");
            assert_eq!(reply.header("starling-context"), Some("a-context-token-made-up"));
            assert_eq!(reply.header("content-type"), None);
            assert_eq!(reply.header("cache-control"), Some("no-store"));
        }
    }
    server.script.then(siblings(b"x"));
    let reply = client.ask("GET", "/v1/kv/b/k", &[("If-None-Match", &json)]).await;
    assert_eq!((reply.status, reply.header("etag")), (304, Some(&*json)));
    let multipart = [("If-None-Match", json.as_str()), ("Accept", "multipart/mixed")];
    // The second read fetches the bodies.
    server.script.then(siblings(b"x"));
    server.script.then(siblings(b"x"));
    assert_eq!(client.ask("GET", "/v1/kv/b/k", &multipart).await.status, 300, "another form");
    for (date, status) in
        [("Sun, 06 Nov 1994 08:49:37 GMT", 304), ("Sun, 06 Nov 1994 08:49:36 GMT", 200)]
    {
        let reply = client.ask("GET", "/v1/kv/b/k", &[("If-Modified-Since", date)]).await;
        assert_eq!(reply.status, status, "{date}");
    }
    let reply = client.ask("GET", "/v1/kv/b/k", &[("If-None-Match", "bare")]).await;
    assert_eq!(reply.problem(), "invalid-request");
}

#[tokio::test]
async fn if_match_on_a_read_is_honoured() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let plain = format!("\"{SET}\"");
    let reply = client.ask("GET", "/v1/kv/b/k", &[("If-Match", &plain)]).await;
    assert_eq!(reply.status, 200);
    let weak = format!("W/{plain}");
    let reply = client.ask("GET", "/v1/kv/b/k", &[("If-Match", &weak)]).await;
    assert_eq!((reply.status, reply.problem().as_str()), (412, "precondition-failed"));
    assert_eq!(reply.header("etag"), Some(&*plain));
    assert!(detail(&reply).contains("without the W/"), "{reply:?}");
}

fn detail(reply: &Reply) -> String {
    reply.json()["detail"].as_str().expect("a sentence").to_owned()
}

/// A proxy that compresses responses changes their ETags.
#[tokio::test]
async fn a_tag_that_can_match_nothing_is_pointed_out() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let own = format!("\"{SET}\"");
    let weak = format!("W/\"{SET}\"");
    let changed = format!("\"{SET}-gzip\"");
    let both = format!("{weak}, {own}");
    for (tags, part) in [
        (&weak, "without the W/"),
        (&changed, "Starling did not issue"),
        (&own, "the key has changed"),
        (&both, "the key has changed"),
    ] {
        for method in ["PUT", "DELETE"] {
            server.script.then(Step::Fails(OperationError::PreconditionFailed {
                set: Some(EtagSet(0xab)),
                context: "what-is-there".into(),
                reached: answered(),
                epoch: Epoch::new(9),
            }));
            let reply = client.ask(method, "/v1/kv/b/k", &[("If-Match", tags)]).await;
            assert_eq!((reply.status, reply.problem().as_str()), (412, "precondition-failed"));
            assert!(detail(&reply).contains(part), "{tags}: {}", detail(&reply));
        }
    }
}

/// When the scripted values were written.
const WRITTEN: &str = "Sun, 06 Nov 1994 08:49:37 GMT";

#[tokio::test]
async fn reads_ignore_if_unmodified_since() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let earlier = ("If-Unmodified-Since", "Sun, 06 Nov 1994 08:49:36 GMT");
    let reply = client.ask("GET", "/v1/kv/b/k", &[earlier]).await;
    assert_eq!((reply.status, reply.header("last-modified")), (200, Some(WRITTEN)));
}

#[tokio::test]
async fn a_date_becomes_the_condition_that_the_key_is_as_it_was_read() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let before = "Sun, 06 Nov 1994 08:49:36 GMT";
    let same = vec![EtagSet(0xab)];
    let never = Vec::new();
    let missing = || Step::Found(Shown::Nothing { deleted: false }, 0);
    for (found, date, context, sets) in [
        (one("v"), WRITTEN, None, &same),
        (one("v"), before, None, &never),
        (missing(), before, None, &same),
        (siblings(b"v"), WRITTEN, None, &never),
        (siblings(b"v"), WRITTEN, Some("a-good-context-token"), &same),
    ] {
        server.script.then(found);
        let context = context.map(|token| ("Starling-Context", token));
        let headers: Vec<_> = context.into_iter().chain([("If-Unmodified-Since", date)]).collect();
        let reply = client.ask("PUT", "/v1/kv/b/k?consistency=any", &headers).await;
        assert_eq!(reply.status, 204);
        let read = server.script.last_get();
        assert_eq!((read.with_bodies, read.terms.level), (false, Some(Level::One)));
        let conditions = server.script.last_write().mutation.conditions;
        assert_eq!(conditions, [Condition::SetIsOneOf(sets.clone())], "{headers:?}");
    }
}

#[tokio::test]
async fn only_an_entity_tag_takes_the_place_of_a_date() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let date = ("If-Unmodified-Since", WRITTEN);
    let with_tag = client.ask("DELETE", "/v1/kv/b/k", &[date, ("If-Match", "\"a\"")]).await;
    assert_eq!(with_tag.status, 204);
    assert!(server.script.gets.lock().expect("no panic").is_empty(), "nothing has to be read");
    client.ask("DELETE", "/v1/kv/b/k", &[date, ("If-Match", "*")]).await;
    assert_eq!(server.script.gets.lock().expect("no panic").len(), 1, "the date is checked");
}

#[tokio::test]
async fn a_condition_that_a_write_cant_apply_is_refused() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let date = ("If-Unmodified-Since", WRITTEN);
    let unusable = [
        vec![("If-Unmodified-Since", "2026-12-01T10:00:00.000Z")],
        vec![("If-Unmodified-Since", "")],
        vec![("If-Unmodified-Since", "yesterday"), ("If-Match", "*")],
        vec![date, date],
        vec![("If-Modified-Since", WRITTEN)],
    ];
    for headers in unusable {
        for (method, query) in [("PUT", ""), ("DELETE", ""), ("POST", ""), ("PATCH", "?ttl=1h")] {
            let reply = client.ask(method, &format!("/v1/kv/b/k{query}"), &headers).await;
            let detail = reply.json()["detail"].to_string();
            assert!(
                reply.status == 400 && detail.contains("odified-Since"),
                "{method} {headers:?}: {detail}"
            );
        }
    }
    for tags in ["\"*\"", "\"\"", "\"notes.txt\""] {
        let reply = client.ask("PUT", "/v1/kv/b/k", &[("If-None-Match", tags)]).await;
        assert_eq!(reply.status, 400, "{tags}");
    }
    for (method, path) in
        [("POST", "/v1/batch"), ("DELETE", "/v1/buckets/b"), ("POST", "/v1/buckets/b/drop")]
    {
        for header in [date, ("If-Match", "*")] {
            let reply = client.ask(method, path, &[header]).await;
            let detail = reply.json()["detail"].to_string();
            assert!(
                reply.status == 400 && detail.contains("for one key"),
                "{path} {header:?}: {detail}"
            );
        }
    }
}

#[tokio::test]
async fn conditions_of_writes_reach_the_node() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let set = EtagSet(0xab);
    let all_forms = format!("\"{SET}\", \"{SET}.j\", \"{SET}.m\"");
    let weak = format!("W/\"{SET}\"");
    for (name, value, condition) in [
        ("If-None-Match", "*", Condition::NothingLive),
        ("If-Match", "*", Condition::SomethingLive),
        ("If-Match", &all_forms, Condition::SetIsOneOf(vec![set; 3])),
        ("If-Match", &weak, Condition::SetIsOneOf(vec![])),
        ("If-Match", "\"foreign\"", Condition::SetIsOneOf(vec![])),
        ("If-None-Match", &weak, Condition::SetIsNoneOf(vec![set])),
    ] {
        for method in ["PUT", "DELETE"] {
            let reply = client.ask(method, "/v1/kv/b/k", &[(name, value)]).await;
            assert_eq!(reply.status, 204, "{name}: {value}");
            let conditions = server.script.last_write().mutation.conditions;
            assert_eq!(conditions, std::slice::from_ref(&condition), "{value}");
        }
    }
    let tags = format!("\"foreign\", {weak}");
    let both = [("If-Match", "*"), ("If-None-Match", &tags)];
    assert_eq!(client.ask("PUT", "/v1/kv/b/k", &both).await.status, 204);
    assert_eq!(
        server.script.last_write().mutation.conditions,
        [Condition::SomethingLive, Condition::SetIsNoneOf(vec![set])]
    );
}

#[tokio::test]
async fn a_failed_create_says_that_the_key_exists() {
    let server = Server::start().await;
    let mut client = server.client().await;
    server.script.then(Step::Fails(OperationError::PreconditionFailed {
        set: Some(EtagSet(0xab)),
        context: "what-is-there".into(),
        reached: answered(),
        epoch: Epoch::new(9),
    }));
    let reply = client.ask("PUT", "/v1/kv/b/k", &[("If-None-Match", "*")]).await;
    assert!(detail(&reply).contains("the key exists"), "{}", detail(&reply));
}

#[tokio::test]
async fn a_failed_condition_is_412_with_the_current_state() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for set in [Some(EtagSet(0xab)), None] {
        server.script.then(Step::Fails(OperationError::PreconditionFailed {
            set,
            context: "what-is-there".into(),
            reached: answered(),
            epoch: Epoch::new(9),
        }));
        let reply = client.ask("PUT", "/v1/kv/b/k", &[("If-Match", "*")]).await;
        assert_eq!((reply.status, reply.problem().as_str()), (412, "precondition-failed"));
        assert_eq!(reply.header("etag"), set.map(|_| format!("\"{SET}\"")).as_deref());
        assert_eq!(reply.header("starling-context"), Some("what-is-there"));
        assert_eq!(reply.header("starling-acks"), Some("2/2/3"));
        assert_eq!(reply.header("starling-epoch"), Some("9"));
        assert_eq!(reply.json()["maybe_applied"], false);
    }
}
