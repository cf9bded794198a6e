//! Lists of a bucket's keys.

use serde_json::{Value as Json, json};
use starling_http::HttpLimits;
use starling_node::operation::{
    EtagSet, ListAnswer, ListError, ListedKey, OperationError, Selection,
};
use starling_protocol::causality::{BodyLengths, Content, Shown};
use starling_types::{Bucket, Key, Level, Order};

use crate::node::{SET, SHORT, Server, VERSION_1, VERSION_2, limits, siblings_of, value, version};

const CONTEXT: &str = "a-context-token-made-up";

fn listed(key: &[u8], shown: Shown) -> ListedKey {
    ListedKey {
        key: Key::new(key.to_vec()).expect("a key"),
        shown,
        lengths: BodyLengths::default(),
        expires_ms: None,
        set: EtagSet(0xab),
        context: CONTEXT.into(),
        revision: None,
    }
}

fn with_value(key: &str, body: Vec<u8>) -> ListedKey {
    listed(key.as_bytes(), Shown::One(version(1, Content::Value(value(body)))))
}

fn page(keys: Vec<ListedKey>, next: Option<&str>) -> ListAnswer {
    ListAnswer { keys, next: next.map(str::to_owned), ..ListAnswer::default() }
}

fn lines(body: &[u8]) -> Vec<Json> {
    let text = std::str::from_utf8(body).expect("UTF-8");
    text.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

#[tokio::test]
async fn a_page_shows_all_that_a_get_shows() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let pages = || {
        let both = listed(b"\xff", Shown::Siblings(siblings_of(b"jpeg")));
        page(vec![with_value("ada/1", b"one".to_vec()), both], Some("cursor"))
    };
    server.script.then_list(Ok(pages()));
    let reply = client.ask("GET", "/v1/keys/b?values=true", &[]).await;
    assert_eq!((reply.status, reply.header("content-type")), (200, Some("application/json")));
    let modified = "1994-11-06T08:49:37.042Z";
    let one = json!({
        "key": "ada/1", "version": VERSION_1, "etag": format!("\"{SET}\""), "context": CONTEXT, "siblings": 1,
        "modified": modified, "expires": null, "bytes": 3, "content_type": "application/octet-stream",
        "content_encoding": null, "meta": {}, "value": "b25l",
    });
    let versions = json!([
        {
            "version": VERSION_1, "deleted": false, "content_type": "image/jpeg", "content_encoding": "gzip",
            "meta": {"colour": "ros\u{e9}"}, "modified": modified, "value": "anBlZw==",
        },
        {
            "version": VERSION_2, "deleted": true, "content_type": null, "content_encoding": null, "meta": {},
            "modified": modified, "value": null,
        },
    ]);
    let both = json!({
        "key64": "_w", "version": null, "etag": format!("\"{SET}.j\""), "context": CONTEXT, "siblings": 2,
        "modified": modified, "expires": null, "bytes": null, "content_type": null, "content_encoding": null,
        "meta": {}, "versions": versions,
    });
    assert_eq!(reply.json(), json!({"keys": [one, both], "sorted": false, "next": "cursor"}));

    server.script.then_list(Ok(pages()));
    let bare = client.ask("GET", "/v1/keys/b", &[]).await.json();
    assert_eq!((bare["keys"][0].get("value"), &bare["keys"][0]["bytes"]), (None, &json!(3)));
    assert_eq!(bare["keys"][1]["versions"][0].get("value"), None);
    server.script.then_list(Ok(page(Vec::new(), None)));
    let empty = client.ask("GET", "/v1/keys/b", &[]).await;
    assert_eq!(empty.json(), json!({"keys": [], "sorted": false, "next": null}));
}

#[tokio::test]
async fn a_large_value_comes_whole() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let body: Vec<u8> = (0..300_000_u32).map(|i| (i % 251) as u8).collect();
    for accept in ["application/json", "application/x-ndjson"] {
        let keys = vec![with_value("a", body.clone()), with_value("b", b"b".to_vec())];
        server.script.then_list(Ok(page(keys, None)));
        let reply = client.ask("GET", "/v1/keys/b?values=true", &[("Accept", accept)]).await;
        let keys = match accept {
            "application/json" => reply.json()["keys"].as_array().expect("a list").clone(),
            _ => lines(&reply.body),
        };
        let sent = keys[0]["value"].as_str().expect("a value");
        let sent = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, sent);
        assert!(sent.expect("base64") == body, "{accept}");
        assert_eq!(keys[1]["value"], "Yg==");
    }
}

#[tokio::test]
async fn an_empty_cursor_means_the_first_page() {
    let server = Server::start().await;
    let mut client = server.client().await;
    assert_eq!(client.ask("GET", "/v1/keys/b?cursor=", &[]).await.status, 200);
    assert_eq!(server.script.last_list().cursor, None);
}

#[tokio::test]
async fn list_parameters_reach_the_node() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let target =
        "/v1/keys/b?prefix=a+b%2F&start=a+b%2Fx&end=%FF&limit=7&reverse=true&cursor=abc&r=2";
    let headers = [("Starling-Values", "true"), ("Starling-Timeout", "7s")];
    assert_eq!(client.ask("GET", target, &headers).await.status, 200);
    let list = server.script.last_list();
    let selection = Selection {
        bucket: Bucket::new("b").expect("valid"),
        prefix: "a b/".into(),
        start: "a b/x".into(),
        end: Some(b"\xff".to_vec().into()),
        order: Order::Descending,
    };
    assert_eq!(list.selection, selection);
    assert_eq!((list.limit, list.with_values, list.cursor.as_deref()), (7, true, Some("abc")));
    assert_eq!(list.terms.level, Level::parse_count("2").ok());
    for query in
        ["sloppy=true", "version=1", "limit=0", "reverse=1", "w=1", "consistency=any", "more=1"]
    {
        let reply = client.ask("GET", &format!("/v1/keys/b?{query}"), &[]).await;
        assert_eq!((reply.status, reply.problem().as_str()), (400, "invalid-parameter"), "{query}");
    }
    let reply = client.ask("GET", "/v1/keys/.b", &[]).await;
    assert_eq!((reply.status, reply.problem().as_str()), (400, "invalid-bucket"));
    for (error, status, code) in [
        (ListError::Unsorted, 400, "invalid-parameter"),
        (ListError::Cursor(starling_node::operation::CursorError::Old), 400, "invalid-cursor"),
        (ListError::Operation(OperationError::NotReady("it starts".into())), 503, "not-ready"),
    ] {
        server.script.then_list(Err(error));
        let reply = client.ask("GET", "/v1/keys/b", &[("Accept", "application/x-ndjson")]).await;
        assert_eq!((reply.status, reply.problem().as_str()), (status, code));
    }
}

#[tokio::test]
async fn a_streamed_list_spans_pages_and_reports_how_it_ended() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let accept = [("Accept", "application/x-ndjson")];
    let begin = || {
        server.script.then_list(Ok(page(vec![with_value("a", Vec::new())], Some("second"))));
        server.script.then_list(Ok(page(Vec::new(), Some("third"))));
    };
    begin();
    server.script.then_list(Ok(page(vec![with_value("b", Vec::new())], None)));
    let reply = client.ask("GET", "/v1/keys/b", &accept).await;
    assert_eq!((reply.status, reply.header("content-type")), (200, Some("application/x-ndjson")));
    let whole = lines(&reply.body);
    assert_eq!((&whole[0]["key"], &whole[1]["key"]), (&json!("a"), &json!("b")));
    assert_eq!(whole[2..], [json!({"next": null})]);
    assert_eq!(server.script.last_list().cursor.as_deref(), Some("third"));

    begin();
    server.script.then_list(Err(OperationError::NotReady("it stops".into()).into()));
    let broken = lines(&client.ask("GET", "/v1/keys/b", &accept).await.body);
    assert_eq!((broken.len(), &broken[1]["next"]), (2, &json!("third")));
    assert_eq!(broken[1]["error"]["code"], "not-ready");
    assert_eq!(client.ask("HEAD", "/v1/keys/b", &accept).await.status, 200);
}

#[tokio::test]
async fn a_slow_page_does_not_end_the_list() {
    let limits = HttpLimits { body_timeout: SHORT, ..limits() };
    let server = Server::with(limits).await;
    let mut client = server.client().await;
    server.script.then_list(Ok(page(vec![with_value("a", Vec::new())], Some("second"))));
    server.script.then_list_after(4 * SHORT, page(vec![with_value("b", Vec::new())], None));
    let reply = client.ask("GET", "/v1/keys/b", &[("Accept", "application/x-ndjson")]).await;
    assert_eq!(lines(&reply.body).len(), 3);
}

/// Empty pages occur after a long run of deleted keys.
#[tokio::test]
async fn pages_without_keys_do_not_end_the_list() {
    let limits = HttpLimits { body_timeout: SHORT, ..limits() };
    let server = Server::with(limits).await;
    let mut client = server.client().await;
    server.script.then_list(Ok(page(vec![with_value("a", Vec::new())], Some("next"))));
    for _ in 0..12 {
        server.script.then_list_after(SHORT / 4, page(Vec::new(), Some("next")));
    }
    server.script.then_list(Ok(page(vec![with_value("b", Vec::new())], None)));
    let reply = client.ask("GET", "/v1/keys/b", &[("Accept", "application/x-ndjson")]).await;
    assert_eq!(lines(&reply.body).len(), 3);
}

#[tokio::test]
async fn a_non_utf8_prefix_is_not_ignored() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for name in ["Prefix", "Start", "End"] {
        let head = format!("GET /v1/keys/b HTTP/1.1\r\nHost: x\r\nStarling-{name}: ");
        client.send([head.as_bytes(), b"\xe9/\r\n\r\n"].concat()).await;
        let reply = client.reply("GET").await;
        assert_eq!((reply.status, reply.problem().as_str()), (400, "invalid-request"), "{name}");
    }
    let reply = client.ask("GET", "/v1/keys/b", &[("Starling-Ttl", "1s")]).await;
    assert_eq!(reply.problem(), "invalid-parameter");
}
