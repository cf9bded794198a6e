//! Tests of timeouts and retries, with in-memory nodes and a virtual clock.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use serde_json::{Value, json};
use starling_client::{Bucket, Builder, Client, Error, Json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::time::{Instant, sleep};

/// A fake node's handler. Returns the status and the JSON body, or `None` to stay silent.
type Nodes = fn(&Request) -> Option<(u16, Value)>;

const ANSWER_TIME: Duration = Duration::from_millis(1);

/// A request that a node has got.
#[derive(Clone, Debug)]
struct Request {
    /// The time since the client was created.
    at: Duration,
    method: String,
    head: String,
    json: Value,
}

impl Request {
    fn operations(&self) -> usize {
        self.json["operations"].as_array().map_or(0, Vec::len)
    }
}

/// A client of fake nodes, and the requests that they received.
struct World {
    client: Client,
    asked: Arc<Mutex<Vec<Request>>>,
}

impl World {
    fn new(urls: &str, nodes: Nodes) -> Self {
        Self::of(Client::builder(urls), nodes)
    }

    fn of(client: Builder, nodes: Nodes) -> Self {
        let asked = Arc::new(Mutex::new(Vec::new()));
        let seen = asked.clone();
        let began = Instant::now();
        let client = client.connect_with(move |_, _| {
            let (near, far) = duplex(1 << 20);
            tokio::spawn(serve(far, nodes, seen.clone(), began));
            async { Ok(near) }
        });
        Self { client: client.build().unwrap(), asked }
    }

    fn numbers(&self) -> Bucket<Json<Value>> {
        self.client.json("numbers")
    }

    fn asked(&self) -> Vec<Request> {
        self.asked.lock().unwrap().clone()
    }
}

async fn serve(
    mut stream: DuplexStream,
    nodes: Nodes,
    asked: Arc<Mutex<Vec<Request>>>,
    began: Instant,
) -> Option<()> {
    let mut buffer = Vec::new();
    loop {
        while !buffer.windows(4).any(|window| window == b"\r\n\r\n") {
            stream.read_buf(&mut buffer).await.ok().filter(|read| *read > 0)?;
        }
        let end = buffer.windows(4).position(|window| window == b"\r\n\r\n")? + 4;
        let head = String::from_utf8(buffer.drain(..end).collect()).ok()?;
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let length: usize = length.map_or(0, |text| text.parse().unwrap());
        while buffer.len() < length {
            stream.read_buf(&mut buffer).await.ok().filter(|read| *read > 0)?;
        }
        let body: Vec<u8> = buffer.drain(..length).collect();
        let request = Request {
            at: began.elapsed(),
            method: head.split(' ').next()?.into(),
            head,
            json: serde_json::from_slice(&body).unwrap_or_default(),
        };
        asked.lock().unwrap().push(request.clone());
        let Some((status, answer)) = nodes(&request) else {
            stream.read_u8().await.ok()?;
            return None;
        };
        let kind = "application/problem+json";
        let body = answer.to_string();
        let code = answer["code"].as_str().filter(|_| status >= 400);
        let code = code.map_or_else(String::new, |code| format!("starling-error: {code}\r\n"));
        let head = format!("HTTP/1.1 {status} X\r\ncontent-type: {kind}\r\n{code}etag: \"e1\"\r\n");
        let length =
            if status == 204 { String::new() } else { format!("content-length: {}", body.len()) };
        let body = if status == 204 { "" } else { &body };
        let text = format!("{head}{length}\r\n\r\n{body}").replace("\r\n\r\n\r\n", "\r\n\r\n");
        sleep(ANSWER_TIME).await;
        stream.write_all(text.as_bytes()).await.ok()?;
    }
}

fn unavailable(_: &Request) -> Option<(u16, Value)> {
    Some((
        503,
        json!({"code": "unavailable", "detail": "too few replicas", "maybe_applied": false}),
    ))
}

fn silence(_: &Request) -> Option<(u16, Value)> {
    None
}

fn done(request: &Request) -> Option<(u16, Value)> {
    let results = vec![json!({"status": 204, "siblings": 1}); request.operations()];
    Some((200, json!({"failed": 0, "results": results})))
}

#[tokio::test(start_paused = true)]
async fn waits_double_from_50_ms_to_a_second_until_the_deadline() {
    let world = World::new("http://a,http://b", unavailable);
    let put = world.numbers().put("k", &json!(1)).timeout(Duration::from_secs(10)).await;
    assert!(matches!(&put, Err(Error::Unavailable(why)) if why.to_string().contains("too few")));
    let times: Vec<_> = world.asked().iter().map(|request| request.at.as_secs_f64()).collect();
    let (pairs, _) = times.as_chunks();
    let rounds: Vec<_> = pairs.iter().map(|[first, _]| *first).collect();
    assert!(pairs.iter().all(|[first, second]| second - first < 0.01), "both are asked at once");
    let expected = [0.05, 0.1, 0.2, 0.4, 0.8].into_iter().chain(std::iter::repeat(1.0));
    for (pair, about) in rounds.windows(2).zip(expected) {
        let wait = pair[1] - pair[0];
        assert!(
            (0.7 * about..=1.3 * about + 0.01).contains(&wait),
            "{wait} s, not {about} s: {rounds:?}"
        );
    }
    assert!((8.5..10.0).contains(times.last().unwrap()));
}

#[tokio::test(start_paused = true)]
async fn a_silent_cluster_is_asked_three_times() {
    let world = World::new("http://a,http://b,http://c", silence);
    let began = Instant::now();
    let put = world.numbers().put("k", &json!(1)).timeout(Duration::from_secs(3)).await;
    let error = put.unwrap_err();
    assert!(matches!(error, Error::MaybeWritten(_)), "{error}");
    let at: Vec<_> = world.asked().iter().map(|request| request.at.as_secs()).collect();
    assert_eq!(at, [0, 1, 2]);
    assert!(began.elapsed() <= Duration::from_millis(3_010));
    assert!(world.asked()[0].head.contains(error.request_id().unwrap()));
    let read = world.numbers().get("k").await;
    assert!(matches!(read, Err(Error::Unavailable(_))), "a read is never in doubt");
}

#[tokio::test(start_paused = true)]
async fn a_plain_post_is_not_retried_after_a_lost_response() {
    let world = World::new("http://a,http://b", silence);
    let request = || world.client.request("POST", "/v1/tokens").json(&json!({"name": "x"}));
    assert!(matches!(request().await, Err(Error::MaybeWritten(_))));
    assert_eq!(world.asked().len(), 1);
    assert!(matches!(request().repeatable().await, Err(Error::MaybeWritten(_))));
    assert!(world.asked().len() > 2);
}

#[tokio::test(start_paused = true)]
async fn a_once_request_ends_after_trying_all_nodes() {
    let began = Instant::now();
    let world = World::new("http://a,http://b", unavailable);
    let error = world.client.request("PUT", "/v1/kv/b/k").once().await.unwrap_err();
    assert_eq!(error.answer().map(|answer| answer.status.as_u16()), Some(503));
    assert!(error.to_string().starts_with("the write was not done (http://a:80: 503, "), "{error}");
    assert_eq!(world.asked().len(), 2);

    // A write with an unknown outcome gets a few more attempts.
    let world = World::new("http://a", |_| Some((504, json!({"maybe_applied": true}))));
    for (method, path, tries) in [
        ("GET", "/v1/kv/b/k", 1),
        ("PUT", "/v1/kv/b/k", 3),
        ("POST", "/v1/kv/b/k", 3),
        ("POST", "/v1/repair", 1),
    ] {
        let before = world.asked().len();
        assert!(world.client.request(method, path).once().await.is_err());
        assert_eq!(world.asked().len() - before, tries, "{method} {path}");
    }
    assert!(began.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn in_order_skips_a_node_only_while_it_is_unresponsive() {
    let client = Client::builder("http://a,http://b").in_order();
    let world = World::of(client, |request| {
        let is_silent = request.head.contains("host: a:") && request.at.as_secs() == 1;
        if is_silent { None } else { done(request) }
    });
    for pause in [0, 1, 0, 5, 0] {
        sleep(Duration::from_secs(pause)).await;
        world.client.request("GET", "/v1/cluster").await.unwrap();
    }
    let asked = world.asked();
    let asked = asked.iter().filter(|request| request.head.contains(" /v1/cluster "));
    let hosts = asked.map(|request| if request.head.contains("host: a:") { "a" } else { "b" });
    assert_eq!(hosts.collect::<String>(), "aabbaa");
}

#[tokio::test(start_paused = true)]
async fn headers_may_have_any_text() {
    let world = World::new("http://a", done);
    let request = world.client.request("PUT", "/v1/kv/b/k").header("starling-meta-by", "Zoë");
    request.await.unwrap();
    assert!(world.asked()[0].head.contains("starling-meta-by: Zoë"));
    let broken = world.client.request("PUT", "/v1/kv/b/k").header("starling-meta-by", "a\nb");
    assert!(matches!(broken.await, Err(Error::Invalid(_))));
}

#[tokio::test(start_paused = true)]
async fn an_update_that_always_loses_the_race_gives_up_at_the_deadline() {
    let world = World::new("http://a", |request| {
        let lost = json!({"code": "precondition-failed", "maybe_applied": false});
        Some(if request.method == "GET" { (200, json!(1)) } else { (412, lost) })
    });
    let mut runs = 0;
    let result = world.numbers().update("k", |number| {
        runs += 1;
        *number = Some(json!({"run": runs}));
    });
    let result = result.timeout(Duration::from_millis(500)).await;
    assert!(matches!(&result, Err(Error::Unavailable(why)) if why.to_string().contains("faster")));
    assert!(runs > 50, "{runs} runs");
}

#[tokio::test(start_paused = true)]
async fn requests_have_up_to_1000_keys_and_16_mib() {
    let world = World::new("http://a", done);
    let numbers = world.numbers();
    numbers.put_many((0..2_500).map(|key| (key.to_string(), json!(key)))).await.unwrap();
    numbers
        .put_many((0..3).map(|key| (key.to_string(), json!("x".repeat(6 << 20)))))
        .await
        .unwrap();
    let sizes: Vec<_> = world.asked().iter().map(Request::operations).collect();
    assert_eq!(sizes, [1_000, 1_000, 500, 2, 1]);
}

#[tokio::test(start_paused = true)]
async fn later_chunks_are_not_sent_after_a_whole_batch_fails() {
    let world = World::new("http://a,http://b", silence);
    let began = Instant::now();
    let put = world.numbers().put_many((0..1_500).map(|key| (key.to_string(), json!(key)))).await;
    let Err(Error::SomeFailed(some)) = put else { panic!("{put:?}") };
    let asked = world.asked();
    // The other requests are readiness probes.
    let mut batches = asked.iter().filter(|request| request.method == "POST");
    assert!(batches.all(|request| request.operations() == 1_000));
    assert_eq!(some.errors.len(), 1_500);
    assert!(matches!(some.errors[&"999".into()], Error::MaybeWritten(_)));
    assert!(matches!(some.errors[&"1000".into()], Error::Unavailable(_)));
    assert!(began.elapsed() <= Duration::from_millis(5_010));
}

#[tokio::test(start_paused = true)]
async fn get_many_returns_partial_results() {
    let world = World::new("http://a", |_| {
        let value = base64::engine::general_purpose::STANDARD.encode("1");
        let good = json!({"status": 200, "key": "a", "siblings": 1, "value": value});
        let bad = json!({"status": 403, "code": "forbidden", "detail": "no right"});
        Some((200, json!({"failed": 1, "results": [good, bad]})))
    });
    let numbers = world.numbers();
    let got = numbers.get_many(["a", "b"]).await;
    let Err(Error::SomeFailed(some)) = got else { panic!("{got:?}") };
    assert_eq!(some.keys().map(ToString::to_string).collect::<Vec<_>>(), ["b"]);
    assert!(some.to_string().contains("no right"));
    let read = numbers.read(some.done[0].clone()).unwrap();
    assert_eq!(read.value, Some(json!(1)));
}

#[tokio::test(start_paused = true)]
async fn retries_at_a_stopped_node_leave_connections_for_the_others() {
    let world = World::new("http://stopped,http://healthy", |request| {
        if request.head.contains("host: stopped") {
            None
        } else if request.method == "PUT" {
            unavailable(request)
        } else {
            Some((200, json!(1)))
        }
    });
    let numbers = world.numbers();
    for key in 0..100 {
        tokio::spawn(numbers.put(key.to_string(), &json!(1)).into_future());
    }
    sleep(Duration::from_millis(500)).await;
    let began = Instant::now();
    numbers.get("k").await.unwrap();
    assert!(began.elapsed() < Duration::from_millis(50), "{:?}", began.elapsed());
}
