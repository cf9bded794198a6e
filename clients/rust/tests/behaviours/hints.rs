//! Hints in the responses to queries, counts, edits and `configure`.

use std::io::Seek as _;
use std::sync::Arc;

use serde_json::{Value, json};
use starling_client::Client;
use tokio::io::duplex;

use crate::scripted::play;
use crate::servers::{Script, serve};

/// Makes these calls with a new client. The response to each call has the given hint.
async fn call(calls: impl IntoIterator<Item = (&str, Value)>) {
    let step = |(call, hint)| {
        let body = match call {
            "atomic" => json!({"results": [{"status": 200, "counters": {}, "hint": hint}]}),
            _ => json!({"keys": [], "count": 0, "counters": {}, "next": null, "hint": hint}),
        };
        json!({
            "call": call, "index": "by-a", "json": {"n": 3}, "key": "k", "edit": {},
            "operations": [{"call": "edit", "key": "k", "edit": {}}],
            "exchanges": [{"answer": {"status": 200, "json": body}}],
        })
    };
    let behaviour = json!({"steps": calls.into_iter().map(step).collect::<Vec<_>>()});
    let script = Arc::new(Script::default());
    let served = script.clone();
    let client = Client::builder("http://node").connect_with(move |_, _| {
        let (near, far) = duplex(1 << 16);
        tokio::spawn(serve(far, 1, served.clone()));
        async { Ok(near) }
    });
    play(&behaviour, client, "b", (script, None)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn each_client_logs_each_of_its_first_100_hints_once() {
    let mut file = tempfile::tempfile().unwrap();
    let log = tracing_subscriber::fmt().with_writer(file.try_clone().unwrap());
    let log = log.with_ansi(false).without_time().with_target(false);
    let _logging = tracing::subscriber::set_default(log.finish());
    let a = json!("a");
    let b = json!("b");
    let finds = [("find", a.clone()), ("find", Value::Null), ("find_keys", a)];
    call(finds.into_iter().chain([("configure", b.clone()), ("configure", b)])).await;
    call((0..101).map(|number| ("find_page", json!("b".repeat(number + 1))))).await;
    let others = ["edit", "atomic", "find_count"];
    call(others.into_iter().chain(others).map(|name| (name, json!(name)))).await;
    file.rewind().unwrap();
    let logged = std::io::read_to_string(file).unwrap();
    let hints =
        ["a".into(), "b".into()].into_iter().chain((1..=100).map(|count| "b".repeat(count)));
    let hints = hints.chain(others.map(String::from));
    let expected: Vec<_> = hints.map(|hint: String| format!("WARN {hint}")).collect();
    assert_eq!(logged.lines().map(str::trim).collect::<Vec<_>>(), expected);
}
