//! Following a bucket, and waiting for a key.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::http::{Answer, Client, Request, ask};
use crate::process::eventually;

const WITHIN: Duration = Duration::from_secs(60);

/// Switches `changes` on or off in a bucket, and checks that every node has the new setting once the response arrives.
pub(crate) async fn switch(cluster: &Cluster, bucket: &str, is_on: bool) {
    let target = format!("/v1/buckets/{bucket}");
    let patch = Request::new("PATCH", &target).header("Content-Type", "application/json");
    cluster.ask(0, patch.body(json!({"changes": is_on}).to_string())).await.expect(200);
    for i in (0..cluster.nodes.len()).rev() {
        assert_eq!(cluster.ask(i, Request::get(&target)).await.json()["changes"], is_on);
    }
}

/// Three nodes on which bucket `b` is exact.
async fn with_exact_bucket() -> Cluster {
    let cluster = Cluster::start(3).await;
    let put = Request::put("/v1/buckets/b", r#"{"exact": true}"#);
    cluster.ask(0, put.header("Content-Type", "application/json")).await.expect(200);
    for i in 0..3 {
        let has_group = || async {
            cluster.ask(i, Request::get("/v1/buckets/b")).await.json()["group"]["leader"]
                .is_string()
        };
        eventually("the group has a leader", WITHIN, has_group).await;
    }
    cluster
}

async fn put(cluster: &Cluster, key: &str, value: &str) {
    cluster.ask(0, Request::put(format!("/v1/kv/b/{key}"), value)).await.expect(204);
}

async fn page(cluster: &Cluster, i: usize, query: &str) -> Value {
    cluster.ask(i, Request::get(format!("/v1/changes/b?{query}"))).await.expect(200).json()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("no text: {value}"))
}

/// A reader that keeps a copy of bucket `b`.
#[derive(Debug, Default)]
struct Mirror {
    since: String,
    /// The value of each key. `None` if the feed reported the key as deleted.
    values: BTreeMap<String, Option<String>>,
    resets: usize,
}

impl Mirror {
    fn at(since: &str) -> Self {
        Self { since: since.into(), ..Self::default() }
    }

    fn take(&mut self, page: &Value) {
        if page["reset"] == true {
            self.resets += 1;
            self.values.clear();
        }
        for change in page["changes"].as_array().expect("changes") {
            let value =
                change["value"].as_str().map(|value| STANDARD.decode(value).expect("base64"));
            assert_eq!(change["deleted"], value.is_none(), "{change}");
            let value = value.map(|value| String::from_utf8(value).expect("text"));
            self.values.insert(text(&change["key"]).into(), value);
        }
        self.since = text(&page["next"]).into();
    }

    /// Reads pages, switching nodes for each one, until a page has `caught_up`.
    async fn catch_up(&mut self, cluster: &Cluster, more: &str) {
        for i in (0..cluster.nodes.len()).cycle().take(1_000) {
            let page = page(cluster, i, &format!("since={}&values=true{more}", self.since)).await;
            self.take(&page);
            if page["caught_up"] == true {
                return;
            }
        }
        panic!("the reader never catches up");
    }

    fn has(&self) -> Vec<(&str, Option<&str>)> {
        self.values.iter().map(|(key, value)| (key.as_str(), value.as_deref())).collect()
    }
}

/// A stream of server-sent events.
pub(crate) struct Events(Lines<BufReader<TcpStream>>);

impl Events {
    pub(crate) async fn open(address: SocketAddr, request: Request) -> Self {
        let mut stream = TcpStream::connect(address).await.expect("the node listens");
        let request = request.header("Accept", "text/event-stream");
        stream.write_all(&request.to_bytes()).await.expect("sent");
        Self(BufReader::new(stream).lines())
    }

    /// Finds the next line with the prefix `start`, and returns the rest of that line. `None` when the stream ends.
    pub(crate) async fn line(&mut self, start: &str) -> Option<String> {
        loop {
            let line =
                timeout(WITHIN, self.0.next_line()).await.expect("a line in time").ok()??;
            if let Some(rest) = line.strip_prefix(start) {
                return Some(rest.to_owned());
            }
        }
    }

    pub(crate) async fn page(&mut self) -> Value {
        loop {
            let id = self.line("id: ").await.expect("an event");
            // An id without data only keeps the connection open.
            if let Some(data) = self.line("").await.expect("a line").strip_prefix("data: ") {
                let page: Value = serde_json::from_str(data).expect("JSON");
                assert_eq!(page["next"], id);
                return page;
            }
        }
    }

    /// Reads pages until one has this key.
    pub(crate) async fn until(&mut self, key: &str) -> Value {
        loop {
            let page = self.page().await;
            if page["changes"].as_array().expect("changes").iter().any(|it| it["key"] == key) {
                return page;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_gets_writes_deletions_and_expiries_through_any_node() {
    follow_all_kinds_of_changes(Cluster::start(3).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_of_an_exact_bucket_gets_writes_deletions_and_expiries() {
    follow_all_kinds_of_changes(with_exact_bucket().await).await;
}

async fn follow_all_kinds_of_changes(cluster: Cluster) {
    put(&cluster, "old", "1").await;
    cluster.ask(0, Request::put("/v1/kv/b/brief?ttl=3s", "1")).await.expect(204);
    switch(&cluster, "b", true).await;
    let mut copy = Mirror::at("beginning");
    copy.catch_up(&cluster, "&limit=1").await;
    assert_eq!((copy.resets, copy.values["old"].as_deref()), (1, Some("1")));

    let mut all = Mirror::at("now");
    let mut some = Mirror::at("now");
    all.catch_up(&cluster, "").await;
    some.catch_up(&cluster, "&prefix=a/").await;
    for (key, value) in [("a/1", "first"), ("a/1", "second"), ("a/2", "gone"), ("c", "other")] {
        put(&cluster, key, value).await;
    }
    cluster.ask(1, Request::delete("/v1/kv/b/a/2")).await.expect(204);
    all.catch_up(&cluster, "&limit=2").await;
    some.catch_up(&cluster, "&prefix=a/").await;
    all.values.remove("brief");
    assert_eq!(all.has(), [("a/1", Some("second")), ("a/2", None), ("c", Some("other"))]);
    assert_eq!(some.has(), [("a/1", Some("second")), ("a/2", None)]);
    assert_eq!((all.resets, some.resets), (0, 0));

    // The feed must report the expiry of `brief`, although that value was written before the feed was enabled.
    while copy.values.get("brief").is_some_and(Option::is_some) {
        let page = page(&cluster, 2, &format!("since={}&values=true&wait=50s", copy.since)).await;
        assert!(page["changes"] != json!([]) || page["caught_up"] == false, "no expiry came");
        copy.take(&page);
    }

    switch(&cluster, "b", false).await;
    cluster.ask(0, Request::get("/v1/changes/b")).await.expect_problem(409, "changes-off");
    switch(&cluster, "b", true).await;
    all.catch_up(&cluster, "").await;
    assert_eq!(all.resets, 1);
    all.values.retain(|_, value| value.is_some());
    assert_eq!(all.has(), [("a/1", Some("second")), ("c", Some("other")), ("old", Some("1"))]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_requests_for_changes_say_what_is_right() {
    let cluster = Cluster::with(1, "max_watchers = 1\nmax_requests = 1\n").await;
    switch(&cluster, "b", true).await;
    switch(&cluster, "c", true).await;
    let put = Request::put("/v1/buckets/b", "{}").header("Content-Type", "application/json");
    assert_eq!(cluster.ask(0, put).await.expect(200).json()["changes"], true);
    let next = text(&page(&cluster, 0, "").await["next"]).to_owned();
    for (target, code) in [
        (format!("/v1/changes/c?since={next}"), "invalid-position"),
        (format!("/v1/changes/b?since={next}&prefix=a"), "invalid-position"),
        ("/v1/changes/b?since=yesterday".into(), "invalid-position"),
        ("/v1/changes/b?wait=51s".into(), "invalid-parameter"),
        ("/v1/changes/b?r=1".into(), "invalid-parameter"),
        ("/v1/changes/b?limit=0".into(), "invalid-parameter"),
        ("/v1/kv/b/k?wait=soon".into(), "invalid-parameter"),
        ("/v1/kv/b/k?wait=1s&version=1".into(), "invalid-parameter"),
    ] {
        cluster.ask(0, Request::get(target)).await.expect_problem(400, code);
    }
    let mut events = Events::open(cluster.http(0), Request::get("/v1/changes/b")).await;
    events.page().await;
    for target in ["/v1/changes/b?wait=1s", "/v1/kv/b/k?wait=1s"] {
        cluster.ask(0, Request::get(target)).await.expect_problem(429, "too-many-watchers");
    }
    // The watcher does not count as an in-flight request.
    page(&cluster, 0, "").await;
    let reset = cluster.ask(0, Request::delete("/v1/buckets/b")).await.expect(200).json();
    assert_eq!(reset["changes"], false);
    assert_eq!(events.line("event: ").await.as_deref(), Some("problem"));
    assert!(events.line("data: ").await.is_some_and(|data| data.contains("changes-off")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_ends_when_its_client_closes_the_connection() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let cluster = Cluster::with(1, "max_watchers = 1\n").await;
    switch(&cluster, "b", true).await;
    for (target, accept, status) in [
        ("/v1/kv/b/k?wait=50s", "*/*", "404"),
        ("/v1/changes/b?wait=50s", "*/*", "200"),
        ("/v1/changes/b", "text/event-stream", "200"),
    ] {
        let mut stream = tokio::net::TcpStream::connect(cluster.http(0)).await.expect("it listens");
        let request =
            format!("GET {target} HTTP/1.1\r\nHost: localhost\r\nAccept: {accept}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.expect("it reads");
        stream.shutdown().await.expect("it is open");
        let mut response = String::new();
        let ended =
            tokio::time::timeout(Duration::from_secs(30), stream.read_to_string(&mut response));
        ended.await.expect("the wait ends before its time").expect("it responds");
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{target}: {response}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_post_does_not_keep_the_memory_of_its_body() {
    let cluster = Cluster::start(1).await;
    switch(&cluster, "b", true).await;
    let position = text(&page(&cluster, 0, "since=now").await["next"]).to_owned();
    let post = Request::new("POST", "/v1/changes/b").body(position + &" ".repeat(200_000));
    let mut events = Events::open(cluster.http(0), post).await;
    events.page().await;
    assert!(cluster.metric(0, "starling_in_flight_bytes").await < 200_000.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_outlasts_silence_ends_with_its_node_and_goes_on_elsewhere() {
    let mut cluster = Cluster::with(3, "body_timeout = \"1s\"\n").await;
    switch(&cluster, "b", true).await;
    let mut events = Events::open(cluster.http(2), Request::get("/v1/changes/b")).await;
    assert_eq!(events.page().await["changes"], json!([]));
    sleep(Duration::from_secs(2)).await;
    put(&cluster, "first", "1").await;
    let last = events.until("first").await;
    assert!(cluster.sigterm(2).await.success());
    assert_eq!(events.line("never").await, None);
    assert!(!cluster.nodes[2].log().contains("unclean"), "the stop waited for a reader");
    put(&cluster, "second", "2").await;
    let again =
        Request::get("/v1/changes/b?since=beginning").header("Last-Event-ID", text(&last["next"]));
    assert_eq!(Events::open(cluster.http(1), again).await.until("second").await["reset"], false);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_waits_for_a_value_to_appear_change_and_disappear() {
    wait_for_all_kinds_of_changes(Cluster::start(3).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_waits_in_an_exact_bucket_too() {
    wait_for_all_kinds_of_changes(with_exact_bucket().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_of_an_exact_bucket_has_the_order_of_the_log_and_outlasts_the_leader() {
    let mut cluster = with_exact_bucket().await;
    switch(&cluster, "b", true).await;
    put(&cluster, "before", "1").await;
    let group = cluster.ask(0, Request::get("/v1/buckets/b")).await.json()["group"].take();
    let number = text(&group["leader"]).trim_start_matches("node-").parse::<usize>();
    let leader = number.expect("a node's number") - 1;
    let other = (leader + 1) % 3;
    let mut events = Events::open(cluster.http(other), Request::get("/v1/changes/b?limit=2")).await;
    assert_eq!(events.page().await["changes"], json!([]));
    cluster.kill9(leader);
    let keys = ["e", "b", "d", "a", "c"];
    let operations =
        keys.map(|key| json!({"method": "PUT", "bucket": "b", "key": key, "text": "1"}));
    let batch = json!({"atomic": true, "operations": operations}).to_string();
    eventually("the batch is done", WITHIN, || async {
        let post = Request::new("POST", "/v1/batch").header("Content-Type", "application/json");
        let post = post.header("Idempotency-Key", "five").body(batch.clone());
        cluster.ask(other, post).await.status == 200
    })
    .await;
    let mut told = Vec::new();
    while told.len() < keys.len() {
        let page = events.page().await;
        let changes = page["changes"].as_array().expect("changes");
        assert!(changes.len() <= 2 && page["reset"] == false, "{page}");
        told.extend(changes.iter().map(|change| text(&change["key"]).to_owned()));
    }
    assert_eq!(told, keys);
}

async fn wait_for_all_kinds_of_changes(cluster: Cluster) {
    let waiting = |wait: &str, known: Option<&Answer>| {
        let request = Request::get(format!("/v1/kv/b/k?wait={wait}"));
        let etag = known.and_then(|known| known.header("ETag"));
        cluster.ask(1, etag.into_iter().fold(request, |it, etag| it.header("If-None-Match", etag)))
    };
    let later = async |request| {
        sleep(Duration::from_millis(200)).await;
        cluster.ask(2, request).await.expect(204)
    };
    waiting("100ms", None).await.expect_problem(404, "not-found");
    let (first, _) = tokio::join!(waiting("50s", None), later(Request::put("/v1/kv/b/k", "1")));
    assert_eq!(first.text(), "1");
    waiting("100ms", Some(&first)).await.expect(304);
    let begun = tokio::time::Instant::now();
    let (second, _) =
        tokio::join!(waiting("50s", Some(&first)), later(Request::put("/v1/kv/b/k", "2")));
    assert_eq!(second.text(), "2");
    let brief = later(Request::put("/v1/kv/b/k?ttl=1s", "3")).await;
    waiting("50s", Some(&brief)).await.expect_problem(404, "not-found");
    assert!(begun.elapsed() < Duration::from_secs(50), "only the end of a wait showed the change");
}

/// Writes increasing numbers to a set of keys, with occasional deletes. Each write is retried until it is acknowledged.
async fn count_up(
    nodes: Vec<SocketAddr>,
    writer: u64,
    done: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
) {
    let mut node = 0;
    for round in (1_u64..).take_while(|_| !stop.load(Ordering::SeqCst)) {
        let target = format!("/v1/kv/b/{writer}-{}", round % 23);
        let request = match round % 5 {
            0 => Request::delete(target),
            _ => Request::put(target, round.to_string()),
        };
        while !ask(nodes[node % nodes.len()], &request).await.is_ok_and(|it| it.status == 204) {
            node += 1;
            sleep(Duration::from_millis(20)).await;
        }
        done.fetch_add(1, Ordering::SeqCst);
        sleep(Duration::from_millis(25)).await;
    }
}

/// Follows the bucket through random nodes, and checks that no counter goes back.
async fn follow(nodes: Vec<SocketAddr>, mut mirror: Mirror, stop: Arc<AtomicBool>) -> Mirror {
    let mut highest = BTreeMap::<String, u64>::new();
    let mut drawn = 1_u64;
    while !stop.load(Ordering::SeqCst) {
        drawn = drawn.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let request = Request::get(format!(
            "/v1/changes/b?since={}&values=true&wait=1s&limit=20",
            mirror.since
        ));
        let Ok(response) = ask(nodes[(drawn >> 33) as usize % nodes.len()], &request).await else {
            continue;
        };
        if response.status >= 500 {
            continue;
        }
        mirror.take(&response.expect(200).json());
        for (key, value) in &mirror.values {
            let Some(count) = value.as_ref().map(|value| value.parse().expect("a count")) else {
                continue;
            };
            let before = highest.insert(key.clone(), count).unwrap_or(0);
            assert!(before <= count, "{key} went back from {before} to {count}");
        }
    }
    mirror
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_ends_with_the_bucket_while_nodes_are_killed_and_one_joins() {
    // A retried write may become a sibling of its first attempt. With `lww` readers get one value.
    let mut cluster = Cluster::start(3).await;
    let lww = Request::put("/v1/buckets/b", r#"{"resolve": "lww"}"#)
        .header("Content-Type", "application/json");
    cluster.ask(0, lww).await.expect(200);
    switch(&cluster, "b", true).await;
    let mut mirror = Mirror::at("now");
    mirror.catch_up(&cluster, "").await;
    let founders = cluster.http_all();
    let fourth = cluster.add_candidate();
    let done = Arc::new(AtomicU64::new(0));
    let stop = Arc::new(AtomicBool::new(false));
    let writer = |number| {
        tokio::spawn(count_up(founders.clone(), number, Arc::clone(&done), Arc::clone(&stop)))
    };
    let writers: Vec<_> = (0..3).map(writer).collect();
    let follower = tokio::spawn(follow(cluster.http_all(), mirror, Arc::clone(&stop)));
    let progress = async || {
        let goal = done.load(Ordering::SeqCst) + 80;
        eventually("writes succeed", WITHIN, || async { done.load(Ordering::SeqCst) >= goal })
            .await;
    };
    for victim in [0, 1, fourth] {
        progress().await;
        cluster.kill9(victim);
        progress().await;
        cluster.launch(victim);
        cluster.wait_node_ready(victim).await;
        if victim == 1 {
            cluster.apply(2, json!({"join": [cluster.joiner(fourth)]})).await;
            cluster.wait_settled(2).await;
        }
    }
    progress().await;
    stop.store(true, Ordering::SeqCst);
    join_all(writers).await.into_iter().for_each(|writer| writer.expect("it does not panic"));
    let mut mirror = follower.await.expect("no key went back");
    cluster.wait_ready().await;
    mirror.catch_up(&cluster, "").await;
    let listed =
        cluster.ask(0, Request::get("/v1/keys/b?values=true&limit=1000")).await.expect(200).json();
    let value = |listed: &Value| {
        String::from_utf8(STANDARD.decode(text(&listed["value"])).expect("base64")).ok()
    };
    let keys = listed["keys"].as_array().expect("keys").iter();
    let held: BTreeMap<_, _> =
        keys.map(|listed| (text(&listed["key"]).to_owned(), value(listed))).collect();
    mirror.values.retain(|_, value| value.is_some());
    assert!(held.len() > 30, "{held:?}");
    assert_eq!((mirror.resets, mirror.values), (0, held));
}

/// The number of `changes` and `wait` requests that node 0 has sent to replicas.
async fn calls(cluster: &Cluster) -> f64 {
    let metrics = cluster.ask(0, Request::get("/metrics")).await.expect(200).text();
    let is_counted = |line: &&str| {
        let is_named = ["\"changes\"", "\"wait\""].iter().any(|message| line.contains(message));
        line.starts_with("starling_replica_calls_total") && is_named
    };
    metrics
        .lines()
        .filter(is_counted)
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum()
}

async fn streams(cluster: &Cluster, count: usize) -> Vec<Events> {
    let mut all = Vec::with_capacity(count);
    for _ in 0..count {
        let mut events = Events::open(cluster.http(0), Request::get("/v1/changes/b")).await;
        events.page().await;
        all.push(events);
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_readers_share_their_calls() {
    const READERS: usize = 200;
    let cluster = Cluster::start(3).await;
    switch(&cluster, "b", true).await;
    let mut all = streams(&cluster, READERS).await;
    let before = calls(&cluster).await;
    for key in ["1", "2", "3"] {
        put(&cluster, key, "v").await;
        join_all(all.iter_mut().map(|events| events.until(key))).await;
    }
    // Without sharing, each reader would cause 4 replica calls per write.
    let made = calls(&cluster).await - before;
    assert!(made < READERS as f64, "{made} calls");
}

/// Prints the figures of docs/performance.md.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement, for a build with --release"]
async fn measure_readers_and_writes() {
    const IDLE: Duration = Duration::from_secs(30);
    let cluster = Cluster::start(3).await;
    switch(&cluster, "b", true).await;
    let idle_percent = async || {
        let before = cluster.metric(0, "starling_process_cpu_seconds_total").await;
        sleep(IDLE).await;
        100.0 * (cluster.metric(0, "starling_process_cpu_seconds_total").await - before)
            / IDLE.as_secs_f64()
    };
    println!("no reader: {:.2} % of a core", idle_percent().await);
    for count in [1, 1_000] {
        let mut all = streams(&cluster, count).await;
        if count > 1 {
            println!("{count} idle readers: {:.2} % of a core", idle_percent().await);
        }
        let before = calls(&cluster).await;
        let last = format!("last-{count}");
        let writing = async {
            let mut client = Client::new(cluster.http(1));
            for key in (0..500).map(|number| number.to_string()).chain([last.clone()]) {
                client
                    .send(&Request::put(format!("/v1/kv/b/{key}"), "v"))
                    .await
                    .expect("a response")
                    .expect(204);
                sleep(Duration::from_millis(5)).await;
            }
        };
        let reads_before = cluster.metric(0, "starling_changed_keys_read_total").await;
        tokio::join!(writing, join_all(all.iter_mut().map(|events| events.until(&last))));
        let reads = cluster.metric(0, "starling_changed_keys_read_total").await - reads_before;
        println!(
            "{count} readers of 501 writes: {reads} keys read, {} calls",
            calls(&cluster).await - before
        );
    }
    let mut writes = [0, 0];
    for turn in 0..24 {
        let which = [0, 1, 1, 0][turn % 4];
        let until = tokio::time::Instant::now() + Duration::from_millis(1_500);
        let cluster = &cluster;
        let writer = |number: usize| async move {
            let mut client = Client::new(cluster.http(number % 3));
            let mut count = 0;
            while tokio::time::Instant::now() < until {
                let target = format!("/v1/kv/{}/{number}-{}", ["plain", "b"][which], count % 500);
                client
                    .send(&Request::put(target, [b'v'; 100]))
                    .await
                    .expect("a response")
                    .expect(204);
                count += 1;
            }
            count
        };
        writes[which] += join_all((0..16).map(writer)).await.into_iter().sum::<u64>();
    }
    let percent = 100.0 * writes[1] as f64 / writes[0] as f64;
    println!("writes without and with changes: {writes:?}, {percent:.1} %");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_position_in_a_post_is_a_read_also_in_a_full_bucket_and_from_another_origin() {
    let cluster = Cluster::start(1).await;
    let patch = json!({"changes": true, "limits": {"stored_bytes": 1}}).to_string();
    let patch = Request::new("PATCH", "/v1/buckets/b")
        .header("Content-Type", "application/json")
        .body(patch);
    cluster.ask(0, patch).await.expect(200);
    let position = text(&page(&cluster, 0, "since=now").await["next"]).to_owned();
    put(&cluster, "k", "value").await;
    let is_full =
        || async { cluster.ask(0, Request::put("/v1/kv/b/k", "value")).await.status != 204 };
    eventually("the quota is exceeded", WITHIN, is_full).await;
    let post = |query: &str, body: &str| {
        Request::new("POST", format!("/v1/changes/b?{query}")).body(body.to_owned())
    };
    let foreign =
        post("wait=1s", &format!("{position}\n")).header("Origin", "https://other.example");
    assert_eq!(cluster.ask(0, foreign).await.expect(200).json()["changes"][0]["key"], "k");
    for (query, body, code) in [
        ("", "", "invalid-parameter"),
        ("since=now", &*position, "invalid-parameter"),
        ("", &"x".repeat(30_000), "invalid-position"),
    ] {
        assert_eq!(cluster.ask(0, post(query, body)).await.expect(400).json()["code"], code);
    }
}
