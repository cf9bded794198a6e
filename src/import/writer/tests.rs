use std::collections::HashMap;
use std::sync::Arc;

use axum::Router;
use axum::http::{Request, StatusCode};
use axum::response::IntoResponse;
use chrono::DateTime;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::*;
use crate::place::Place;
use crate::reading::FoundEntry;
use crate::write::WriteCondition;
use starling_admin::access::Access;
use starling_admin::dump::Entry;
use starling_admin::errors::in_one_line;
use starling_admin::progress::Unobserved;

/// The path and body of each request that a node received.
type Asked = Arc<Mutex<Vec<(String, String)>>>;

type Respond = fn(usize, &str) -> (StatusCode, Value);

/// Starts a mock node. `answer` computes each response from the request's number and body.
async fn node(answer: Respond) -> (Client, Asked) {
    let asked = Asked::default();
    let noted = Arc::clone(&asked);
    let app = Router::new().fallback(move |request: Request<axum::body::Body>| async move {
        let path = request.uri().path().to_owned();
        let body = axum::body::to_bytes(request.into_body(), usize::MAX).await.expect("a body");
        let body = String::from_utf8_lossy(&body).into_owned();
        let mut noted = noted.lock();
        let (status, answer) = answer(noted.len(), &format!("{path}\n{body}"));
        noted.push((path, body));
        (status, answer.to_string()).into_response()
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let client = Client::new(
        &listener.local_addr().expect("bound").to_string(),
        &Access::default(),
        Arc::new(Unobserved),
    )
    .expect("a client");
    tokio::spawn(async { axum::serve(listener, app).await });
    (client, asked)
}

fn writer(client: Client, is_exact: bool) -> anyhow::Result<Writer> {
    Writer::new(client, Bucket::new("b")?, is_exact, None, watch::channel(0).1)
}

async fn write(client: Client, entries: &[&str]) -> anyhow::Result<()> {
    writer(client, false)?.write(batch(entries)?).await.map(drop)
}

/// Writes a key on the condition that it has no value.
async fn create(client: Client, is_exact: bool) -> anyhow::Result<Conflicts> {
    create_in(client, is_exact, 0).await
}

/// Like [`create`], in a batch that claims to have this size.
async fn create_in(client: Client, is_exact: bool, sent_bytes: usize) -> anyhow::Result<Conflicts> {
    let mut batch = Batch { sent_bytes, ..batch(&[r#"{"key":"a","text":""}"#])? };
    batch.writes.values_mut().for_each(|it| it[0].condition = Some(WriteCondition::NoValue));
    writer(client, is_exact)?.write(batch).await
}

fn batch(entries: &[&str]) -> anyhow::Result<Batch> {
    let mut writes = HashMap::new();
    for (line, entry) in (1..).zip(entries) {
        let entry: Entry = serde_json::from_str(entry)?;
        let key = entry.name()?;
        let found = FoundEntry::new(entry, Place::Line(line), 0);
        writes.insert(key, Write::all_of(found, line, DateTime::UNIX_EPOCH)?);
    }
    Ok(Batch { writes, ..Batch::default() })
}

fn operations(body: &str) -> Vec<Value> {
    body.lines().map(|line| serde_json::from_str(line).expect("an operation")).collect()
}

fn done() -> Value {
    json!({"status": 204, "context": "c", "siblings": 1})
}

fn failed(status: u16) -> Value {
    json!({"status": status, "code": "c", "detail": "no", "maybe_applied": status >= 500})
}

fn only(result: Value) -> (StatusCode, Value) {
    (StatusCode::OK, json!({"failed": 1, "results": [result]}))
}

#[tokio::test]
async fn a_failed_condition_after_an_unknown_outcome_is_certain_only_in_an_exact_bucket() {
    let certain = Conflicts {
        left_alone: vec![starling_types::Key::new("a").unwrap()],
        ..Conflicts::default()
    };
    let cases: [(usize, Respond); 3] =
        [
            // The operation times out.
            (0, |number, _| only(failed(if number == 0 { 504 } else { 412 }))),
            // The whole batch times out, as often as one round of the library tries.
            (0, |number, _| {
                if number < 3 {
                    (StatusCode::GATEWAY_TIMEOUT, json!({}))
                } else {
                    only(failed(412))
                }
            }),
            // The write is too large for a batch, and its own request times out.
            (usize::MAX, |number, _| match number {
                0 => (StatusCode::GATEWAY_TIMEOUT, json!({})),
                _ => (StatusCode::PRECONDITION_FAILED, json!({})),
            }),
        ];
    for (bytes, answer) in cases {
        let conflicts = create_in(node(answer).await.0, false, bytes).await.expect("it goes on");
        assert_eq!(conflicts, Conflicts { in_doubt: 1, ..Conflicts::default() });
        assert_eq!(
            create_in(node(answer).await.0, true, bytes).await.expect("it goes on"),
            certain
        );
    }
    let (client, _) = node(|_, _| only(failed(412))).await;
    assert_eq!(create(client, false).await.expect("it goes on"), certain);
}

#[tokio::test]
async fn a_refusal_after_an_unknown_outcome_says_that_the_entry_may_be_written() {
    let (client, _) = node(|number, _| only(failed(if number == 0 { 504 } else { 403 }))).await;
    let error = in_one_line(&create(client, false).await.expect_err("refused"));
    assert_eq!(error, "line 1: the last try failed: no (c); it may have been written all the same");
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
    let asked = asked.lock();
    let sent: Vec<Value> = asked.iter().flat_map(|(_, body)| operations(body)).collect();
    assert_eq!(sent.len(), 4);
    assert_eq!(sent[0], sent[1]);
    assert_eq!((&sent[1]["value"], &sent[1]["context"]), (&json!("YQ=="), &Value::Null));
    assert_eq!((&sent[2]["text"], &sent[2]["context"]), (&json!("b"), &json!("none")));
    assert_eq!((&sent[3]["method"], &sent[3]["context"]), (&json!("DELETE"), &json!("none")));
    assert_ne!(sent[1]["idempotency_key"], sent[2]["idempotency_key"]);
}

#[tokio::test]
async fn a_refused_yielding_write_is_not_sent_again_as_an_ordinary_one() {
    let (client, asked) = node(|_, _| {
        let mut refusal = failed(409);
        refusal["code"] = "upgrade-unfinished".into();
        only(refusal)
    })
    .await;
    let mut writer = writer(client, false).expect("a writer");
    writer.yield_to_clients();
    let batch = batch(&[r#"{"key":"a","text":""}"#]).expect("valid");
    let error = writer.write(batch).await.expect_err("refused");
    assert_eq!(in_one_line(&error), "line 1: no (upgrade-unfinished)");
    assert_eq!(asked.lock().len(), 1);
}

#[tokio::test]
async fn a_permanent_failure_names_its_entry() {
    let (client, _) =
        node(|_, _| (StatusCode::OK, json!({"failed": 1, "results": [failed(413)]}))).await;
    let error = write(client, &[r#"{"key":"a","text":""}"#]).await.expect_err("too large");
    assert_eq!(in_one_line(&error), "line 1: no (c)");
}

#[tokio::test]
async fn a_large_batch_is_written_with_one_request_per_key() {
    let (client, asked) = node(|_, _| (StatusCode::NO_CONTENT, Value::Null)).await;
    let small =
        batch(&[r#"{"key":"a","text":"1"}"#, r#"{"key":"b","value":"Mg=="}"#]).expect("valid");
    let large = Batch { sent_bytes: usize::MAX, ..small };
    writer(client, false).expect("a writer").write(large).await.expect("written");
    let mut asked = asked.lock().clone();
    asked.sort();
    assert_eq!(asked, [("/v1/kv/b/a".into(), "1".into()), ("/v1/kv/b/b".into(), "2".into())]);
}

#[tokio::test]
async fn a_rate_limit_does_not_use_up_the_tries() {
    let (client, _) = node(|number, _| {
        let limited =
            json!({"status": 429, "code": RATE_LIMITED, "detail": "no", "maybe_applied": false});
        let result = if number <= 5 { limited } else { done() };
        (StatusCode::OK, json!({"failed": 0, "results": [result]}))
    })
    .await;
    write(client, &[r#"{"key":"a","text":""}"#]).await.expect("written");
}
