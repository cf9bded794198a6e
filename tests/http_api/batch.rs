//! `POST /v1/batch`.

use std::time::Duration;

use serde_json::{Value, json};
use starling_node::operation::{Condition, EtagSet, OperationError, Seen};
use starling_protocol::causality::{Content, Context, Shown};
use starling_types::{Epoch, Level};

use crate::client::{Client, Reply};
use crate::node::{SET, Server, Step, VERSION_1, answered, one, siblings, wrote};

const JSON: (&str, &str) = ("Content-Type", "application/json");
const LINES: (&str, &str) = ("Content-Type", "application/x-ndjson");

async fn ask(client: &mut Client, query: &str, operations: &Value) -> Reply {
    let target = format!("/v1/batch{query}");
    let body = json!({"operations": operations}).to_string();
    client.ask_with(("POST", &target), &[JSON], body).await
}

fn statuses(reply: &Reply) -> Vec<u64> {
    let results = reply.json()["results"].clone();
    let status = |result: &Value| result["status"].as_u64().expect("a status");
    results.as_array().expect("a list").iter().map(status).collect()
}

fn get(key: impl std::fmt::Display) -> Value {
    json!({"method": "GET", "bucket": "b", "key": key.to_string()})
}

fn put(key: impl std::fmt::Display) -> Value {
    json!({"method": "PUT", "bucket": "b", "key": key.to_string(), "text": "v"})
}

fn not_there() -> Step {
    Step::Found(Shown::Nothing { deleted: true }, 0)
}

#[tokio::test]
async fn each_operation_has_the_result_of_a_request_of_its_own() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let set = Some(EtagSet(0xab));
    let reached = answered();
    let context = "now".to_owned();
    let changed =
        OperationError::PreconditionFailed { set, context, reached, epoch: Epoch::new(7) };
    for step in [wrote(), one("value"), siblings(b"s"), not_there(), Step::Fails(changed), one("x")]
    {
        server.script.then(step);
    }
    let known =
        json!({"method": "GET", "bucket": "b", "key": "f", "if_none_match": format!("\"{SET}\"")});
    let operations = json!([put("a"), get("b"), get("c"), get("d"), put("e"), known]);
    let reply = ask(&mut client, "", &operations).await;
    assert_eq!(reply.status, 200);
    assert_eq!(reply.header("content-type"), Some("application/json"));
    assert_eq!(reply.header("cache-control"), Some("no-store"));
    let context = "a-context-token-made-up";
    let etag = format!("\"{SET}\"");
    let modified = "1994-11-06T08:49:37.042Z";
    let answer = reply.json();
    let results = answer["results"].as_array().expect("a list");
    assert_eq!((&answer["failed"], results.len()), (&json!(2), 6));
    let written = json!({
        "status": 204, "version": VERSION_1, "etag": etag, "context": "the-new-context-token",
        "siblings": 1,
    });
    assert_eq!(results[0], written);
    let found = json!({
        "status": 200, "key": "b", "version": VERSION_1, "etag": etag, "context": context, "siblings": 1,
        "modified": modified, "expires": null, "bytes": 5, "content_type": "application/octet-stream",
        "content_encoding": null, "meta": {}, "value": "dmFsdWU=",
    });
    assert_eq!(results[1], found);
    assert_eq!(results[2]["versions"][0]["value"], "cw==");
    assert_eq!(results[2]["versions"][1]["deleted"], true);
    // Siblings have the same form as in a list.
    let mut several = results[2].clone();
    several.as_object_mut().expect("an object").remove("versions");
    let found = json!({
        "status": 300, "key": "c", "version": null, "etag": format!("\"{SET}.j\""), "context": context,
        "siblings": 2, "modified": modified, "expires": null, "bytes": null, "content_type": null,
        "content_encoding": null, "meta": {},
    });
    assert_eq!(several, found);
    assert_eq!((&results[3]["status"], &results[3]["code"]), (&json!(404), &json!("not-found")));
    assert_eq!(
        (&results[3]["context"], &results[3]["maybe_applied"]),
        (&json!(context), &json!(false))
    );
    assert_eq!(
        (&results[4]["status"], &results[4]["code"]),
        (&json!(412), &json!("precondition-failed"))
    );
    assert_eq!((&results[4]["context"], &results[4]["etag"]), (&json!("now"), &json!(etag)));
    assert_eq!(results[5], json!({"status": 304, "etag": etag, "context": context, "siblings": 1}));
}

#[tokio::test]
async fn write_options_in_a_batch_reach_the_node() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let full = json!({
        "method": "PUT", "bucket": "b", "key64": "_w==", "value": "AP8=", "content_type": " image/png",
        "content_encoding": "gzip", "meta": {"Zoo": "z\u{fc}letzt", "art": "first"}, "context": "none",
        "if_match": "*",
    });
    let delete = json!({
        "method": "DELETE", "bucket": "b", "key": "a/../b", "context": "a-good-context-token",
        "if_none_match": format!("\"{SET}.j\", \"other\""),
    });
    let typed = json!({"method": "PUT", "bucket": "b", "key": "j", "json": [1]});
    let reply =
        ask(&mut client, "?w=3&sloppy=true&timeout=9s", &json!([full, delete, typed])).await;
    assert_eq!(statuses(&reply), [204, 204, 204]);
    let writes = server.script.writes.lock().expect("no panic").clone();
    let [put, delete, typed] = &writes[..] else { panic!("{writes:?}") };
    assert_eq!(put.mutation.path.key.as_bytes(), b"\xff");
    let Content::Value(value) = &put.mutation.content else { panic!("a tombstone") };
    assert_eq!(value.body, &b"\0\xff"[..]);
    assert_eq!(value.content_type.as_deref(), Some("image/png"));
    assert_eq!(value.content_encoding.as_deref(), Some("gzip"));
    let meta: Vec<_> = value.meta.iter().map(|(n, v)| (n.as_str(), v.as_str())).collect();
    assert_eq!(meta, [("art", "first"), ("zoo", "z\u{fc}letzt")]);
    assert_eq!(put.mutation.seen, Seen::Nothing);
    assert_eq!(put.mutation.conditions, [Condition::SomethingLive]);
    assert_eq!((put.terms.level, put.terms.sloppy), (Level::parse_count("3").ok(), Some(true)));
    assert!(
        put.terms.deadline.duration_since(tokio::time::Instant::now()) > Duration::from_secs(5)
    );
    assert_eq!(delete.mutation.path.key.as_bytes(), b"a/../b");
    assert_eq!(delete.mutation.content, Content::Tombstone);
    assert_eq!(delete.mutation.seen, Seen::Token(Context::default()));
    assert_eq!(delete.mutation.conditions, [Condition::SetIsNoneOf(vec![EtagSet(0xab)])]);
    let Content::Value(value) = &typed.mutation.content else { panic!("a tombstone") };
    assert_eq!(
        (&value.body[..], value.content_type.as_deref()),
        (&b"[1]"[..], Some("application/json"))
    );
}

#[tokio::test]
async fn a_refused_operation_fails_alone() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let wrong = |field: &str, value: &str| {
        let mut operation = put("k");
        operation[field] = value.into();
        operation
    };
    let long = "x".repeat(2_049);
    let refused = [
        (wrong("bucket", "a b"), 400, "invalid-bucket"),
        (wrong("key", ""), 400, "invalid-key"),
        (wrong("key", &long), 400, "invalid-key"),
        (wrong("context", "foreign"), 400, "invalid-context"),
        (wrong("if_match", "unquoted"), 400, "invalid-request"),
        (wrong("content_type", "a\nb"), 400, "invalid-request"),
        (wrong("ttl", "30"), 400, "invalid-parameter"),
        (wrong("idempotency_key", "two words"), 400, "invalid-request"),
        (wrong("text", &"v".repeat(1_000_001)), 413, "value-too-large"),
    ];
    let mut operations: Vec<Value> =
        refused.iter().map(|(operation, ..)| operation.clone()).collect();
    operations.push(put("good"));
    let reply = ask(&mut client, "", &operations.into()).await;
    let answer = reply.json();
    assert_eq!(answer["failed"], refused.len());
    for (index, (_, status, code)) in refused.iter().enumerate() {
        let result = &answer["results"][index];
        assert_eq!(
            (&result["status"], &result["code"]),
            (&json!(status), &json!(code)),
            "{result}"
        );
        assert_eq!(result["maybe_applied"], false);
        assert!(result["detail"].as_str().is_some_and(|detail| !detail.is_empty()));
    }
    assert_eq!(answer["results"][refused.len()]["status"], 204);
    assert_eq!(server.script.writes.lock().expect("no panic").len(), 1);
}

#[tokio::test]
async fn operations_on_one_key_wait_for_one_another_and_for_no_others() {
    let server = Server::start().await;
    let mut client = server.client().await;
    server.script.then(Step::Waits);
    // The second operation fails early, but must not let the third overtake the first.
    let mut refused = put("k");
    refused["context"] = "foreign".into();
    let operations = json!([get("k"), refused, put("k"), get("other")]);
    let asking = ask(&mut client, "", &operations);
    let looking = async {
        server.script.waiting.notified().await;
        while server.script.gets.lock().expect("no panic").len() < 2 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert!(server.script.writes.lock().expect("no panic").is_empty(), "it is not its turn");
        server.script.go_on.notify_one();
    };
    let (reply, ()) = tokio::join!(asking, looking);
    assert_eq!(statuses(&reply), [200, 400, 204, 200]);
}

#[tokio::test]
async fn an_operation_does_not_wait_for_other_keys_that_are_read_together_with_its_own() {
    let server = Server::start().await;
    let mut client = server.client().await;
    server.script.then(Step::Waits);
    let operations = json!([get("hangs"), get("k"), put("k")]);
    let asking = ask(&mut client, "", &operations);
    let looking = async {
        server.script.waiting.notified().await;
        while server.script.writes.lock().expect("no panic").is_empty() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        server.script.go_on.notify_one();
    };
    let both = async { tokio::join!(asking, looking) };
    let (reply, ()) = tokio::time::timeout(Duration::from_secs(20), both).await.expect("no wait");
    assert_eq!(statuses(&reply), [200, 200, 204]);
}

#[tokio::test]
async fn a_malformed_batch_is_not_started() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let lines = format!("{}\n{}\n{{\"method\": \"PUT\"}}\n", put("a"), put("b"));
    let reply = client.ask_with(("POST", "/v1/batch"), &[LINES], lines).await;
    assert_eq!((reply.status, reply.problem().as_str()), (400, "invalid-request"));
    let problem = reply.json();
    assert!(problem["detail"].as_str().is_some_and(|text| text.contains("line 3: ")), "{problem}");
    assert_eq!(problem["maybe_applied"], false);
    let thousand: Vec<Value> = (0..1_000).map(put).collect();
    let more = [&thousand[..], &[put("one more")]].concat();
    assert_eq!(ask(&mut client, "", &more.into()).await.status, 400);
    for (query, headers, status) in [
        ("", vec![("Content-Type", "text/plain")], 415),
        ("?ttl=1s", vec![JSON], 400),
        ("?timeout=x", vec![JSON], 400),
        ("", vec![JSON, ("If-Match", "*")], 400),
        ("", vec![JSON, ("Starling-Context", "none")], 400),
        ("", vec![JSON, ("Starling-Ttl", "30m")], 400),
    ] {
        let body = json!({"operations": [put("a")]}).to_string();
        let reply = client.ask_with(("POST", &format!("/v1/batch{query}")), &headers, body).await;
        assert_eq!(reply.status, status, "{query} {headers:?}");
    }
    assert!(server.script.writes.lock().expect("no panic").is_empty());
    let reply = ask(&mut client, "", &thousand.into()).await;
    assert!(statuses(&reply).iter().all(|status| *status == 204));
    assert_eq!(server.script.writes.lock().expect("no panic").len(), 1_000);
}

#[tokio::test]
async fn requests_and_answers_have_at_most_16_mib() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let whole = format!("{}{}", " ".repeat((16 << 20) - 19), "{\"operations\": []}\n");
    let reply = client.ask_with(("POST", "/v1/batch"), &[JSON], &whole).await;
    assert_eq!((reply.status, reply.json()), (200, json!({"failed": 0, "results": []})));
    let reply = client.ask_with(("POST", "/v1/batch"), &[JSON], whole + " ").await;
    assert_eq!((reply.status, reply.problem().as_str()), (413, "value-too-large"));
    let mut client = server.client().await;
    for bytes in [7_000_000, 7_000_000, 4_000_000, 1_000_000] {
        server.script.then(one(vec![0; bytes]));
    }
    let reply = ask(&mut client, "", &json!([get("a"), get("b"), get("c"), get("d")])).await;
    assert_eq!(statuses(&reply), [200, 429, 200, 200]);
    let answer = reply.json();
    assert_eq!((&answer["failed"], &answer["results"][1]["retry_after"]), (&json!(1), &json!(1)));
    assert!(reply.body.len() <= 16 << 20);
    // Errors count towards the response size, too.
    (0..1_000).for_each(|_| server.script.then(one(vec![0; 20_000])));
    let all: Vec<Value> = (0..1_000).map(get).collect();
    let reply = ask(&mut client, "", &json!(all)).await;
    assert!(statuses(&reply).contains(&429) && reply.body.len() <= 16 << 20);
    drop(client);
    for _ in 0..500 {
        if server.script.memory.held_bytes() == 0 {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("memory is still held");
}

#[tokio::test]
async fn a_value_that_can_never_fit_the_response_gets_a_final_status() {
    let server = Server::start().await;
    let mut client = server.client().await;
    // The first value exceeds 16 MiB in base64. The second is just below that, but leaves no space for the other
    // results.
    for bytes in [13_000_000, 12_582_000, 1, 1] {
        server.script.then(one(vec![0; bytes]));
    }
    let reply = ask(&mut client, "", &json!([get("a"), get("b"), get("c"), get("d")])).await;
    assert_eq!(statuses(&reply), [413, 413, 200, 200]);
    let result = &reply.json()["results"][0];
    assert_eq!((&result["code"], result.get("retry_after")), (&json!("value-too-large"), None));
}

#[tokio::test]
async fn a_node_that_is_not_ready_for_any_operation_refuses_the_whole_batch() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let unready = || Step::Fails(OperationError::NotReady("it starts".into()));
    for step in [unready(), unready(), wrote(), unready()] {
        server.script.then(step);
    }
    let operations = json!([put("a"), put("b")]);
    let refused = ask(&mut client, "", &operations).await;
    assert_eq!((refused.status, refused.problem().as_str()), (503, "not-ready"));
    assert_eq!(statuses(&ask(&mut client, "", &operations).await), [204, 503]);
}
