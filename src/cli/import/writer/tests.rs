use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::http::{Request, StatusCode};
use axum::response::IntoResponse;
use serde_json::{Value, json};
use time::OffsetDateTime;
use tokio::net::TcpListener;

use super::*;
use crate::dump::Entry;
use crate::import::place::Place;
use crate::import::reading::FoundEntry;

/// The path and body of each request that a node received.
type Asked = Arc<Mutex<Vec<(String, String)>>>;

/// Starts a mock node. `answer` computes each response from the request's number and body.
async fn node(answer: fn(usize, &str) -> (StatusCode, Value)) -> (Client, Asked) {
    let asked = Asked::default();
    let noted = Arc::clone(&asked);
    let app = Router::new().fallback(move |request: Request<axum::body::Body>| async move {
        let path = request.uri().path().to_owned();
        let body = axum::body::to_bytes(request.into_body(), usize::MAX).await.expect("a body");
        let body = String::from_utf8_lossy(&body).into_owned();
        let mut noted = noted.lock().expect("no panic");
        let (status, answer) = answer(noted.len(), &format!("{path}\n{body}"));
        noted.push((path, body));
        (status, answer.to_string()).into_response()
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let client = Client::new(&listener.local_addr().expect("bound").to_string()).expect("a client");
    tokio::spawn(async { axum::serve(listener, app).await });
    (client, asked)
}

async fn write(client: Client, entries: &[&str]) -> anyhow::Result<()> {
    let (_ended, ended) = watch::channel(0);
    let writer = Writer::new(client, Bucket::new("b")?, None, ended)?;
    let mut writes = HashMap::new();
    for (line, entry) in (1..).zip(entries) {
        let entry: Entry = serde_json::from_str(entry)?;
        let key = entry.name()?;
        let found =
            FoundEntry { entry, place: Place::Line(line), sent_bytes: 0, is_trimmed: false };
        writes.insert(key, Write::all_of(found, line, OffsetDateTime::UNIX_EPOCH)?);
    }
    writer.write(Batch { writes, ..Batch::default() }).await.map(drop)
}

fn operations(body: &str) -> Vec<Value> {
    body.lines().map(|line| serde_json::from_str(line).expect("an operation")).collect()
}

fn done() -> Value {
    json!({"status": 204, "context": "c", "siblings": 1})
}

fn failed(status: u16) -> Value {
    json!({"status": status, "code": "c", "detail": "no", "maybe_applied": true})
}

#[tokio::test]
async fn a_failed_write_is_retried_unchanged_before_its_siblings() {
    let (client, asked) = node(|number, _| {
        let result = if number == 0 { failed(503) } else { done() };
        (StatusCode::OK, json!({"failed": 0, "results": [result]}))
    })
    .await;
    let siblings = r#"{"key":"a","versions":[{"value":"YQ=="},{"text":"b"},{}]}"#;
    write(client, &[siblings]).await.expect("written");
    let asked = asked.lock().expect("no panic");
    let sent: Vec<Value> = asked.iter().flat_map(|(_, body)| operations(body)).collect();
    assert_eq!(sent.len(), 4);
    assert_eq!(sent[0], sent[1]);
    assert_eq!((&sent[1]["value"], &sent[1]["context"]), (&json!("YQ=="), &Value::Null));
    assert_eq!((&sent[2]["text"], &sent[2]["context"]), (&json!("b"), &json!("none")));
    assert_eq!((&sent[3]["method"], &sent[3]["context"]), (&json!("DELETE"), &json!("none")));
    assert_ne!(sent[1]["idempotency_key"], sent[2]["idempotency_key"]);
}

#[tokio::test]
async fn a_permanent_failure_names_its_entry() {
    let (client, _) =
        node(|_, _| (StatusCode::OK, json!({"failed": 1, "results": [failed(413)]}))).await;
    let error = write(client, &[r#"{"key":"a","text":""}"#]).await.expect_err("too large");
    assert_eq!(error.to_string(), "line 1: no (c)");
}

#[tokio::test]
async fn nodes_without_batches_get_one_request_per_key() {
    let (client, asked) = node(|_, request| match request.starts_with("/v1/batch") {
        true => (StatusCode::NOT_FOUND, json!({})),
        false => (StatusCode::NO_CONTENT, Value::Null),
    })
    .await;
    write(client, &[r#"{"key":"a","text":"1"}"#, r#"{"key":"b","value":"Mg=="}"#])
        .await
        .expect("written");
    let mut asked = asked.lock().expect("no panic").split_off(1);
    asked.sort();
    assert_eq!(asked, [("/v1/kv/b/a".into(), "1".into()), ("/v1/kv/b/b".into(), "2".into())]);
}

#[tokio::test]
async fn a_rate_limit_does_not_use_up_the_tries() {
    let (client, _) = node(|number, _| {
        let limited =
            json!({"status": 429, "code": RATE_LIMITED, "detail": "no", "maybe_applied": false});
        let result = if number <= WAITS.len() { limited } else { done() };
        (StatusCode::OK, json!({"failed": 0, "results": [result]}))
    })
    .await;
    write(client, &[r#"{"key":"a","text":""}"#]).await.expect("written");
}
