//! The moments of a history, while nodes and the follower are killed.

use std::cell::Cell;
use std::net::SocketAddr;
use std::time::Duration;

use chrono::{DateTime, Utc};
use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Site, format, parse};
use crate::http::{Request, ask};

const ACCOUNTS: usize = 40;

/// No request of a mark takes longer.
const LONGEST_MARK: Duration = Duration::from_secs(10);

/// Moves money between random accounts until it is stopped.
async fn transfer(nodes: &[SocketAddr], seed: u64, stop: &Cell<bool>) {
    let mut random = StdRng::seed_from_u64(seed);
    while !stop.get() {
        let amount: i64 = random.random_range(1..1_000);
        let operations = [-amount, amount].map(|amount| {
            let key = random.random_range(0..ACCOUNTS).to_string();
            json!({"method": "POST", "bucket": "bank", "key": key, "edit": {"increment": {"/n": amount}}})
        });
        let batch =
            Request::json("POST", "/v1/batch", &json!({"atomic": true, "operations": operations}));
        if ask(nodes[random.random_range(0..nodes.len())], &batch).await.is_err() {
            sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Writes the keys 0, 1, 2, … Returns when each write began, and when it was acknowledged.
async fn count(
    nodes: &[SocketAddr],
    stop: &Cell<bool>,
) -> Vec<(DateTime<Utc>, Option<DateTime<Utc>>)> {
    let mut writes = Vec::new();
    while !stop.get() {
        let put = Request::put(format!("/v1/kv/plain/{}", writes.len()), "1");
        let began = Utc::now();
        let is_done =
            ask(nodes[writes.len() % nodes.len()], &put).await.is_ok_and(|it| it.status == 204);
        writes.push((began, is_done.then(Utc::now)));
        sleep(Duration::from_millis(100)).await;
    }
    writes
}

fn sum(accounts: &Value) -> i64 {
    accounts
        .as_object()
        .expect("an object")
        .values()
        .map(|it| it["n"].as_i64().expect("a number"))
        .sum()
}

/// A random time that a listed history has.
fn random_time(listed: &Value, random: &mut StdRng) -> DateTime<Utc> {
    let time = |value: &Value| parse(value.as_str().expect("a time"));
    let earliest = time(&listed["earliest"]);
    let gaps = listed["gaps"].as_array().expect("a list");
    let mut times = std::iter::repeat_with(|| {
        earliest
            + (time(&listed["latest"]) - earliest)
                .to_std()
                .expect("in order")
                .mul_f64(random.random())
    });
    times
        .find(|at| gaps.iter().all(|gap| !(time(&gap["from"])..time(&gap["until"])).contains(at)))
        .expect("it goes on")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fifty_random_moments_are_right_after_kills_and_the_loss_of_the_cluster() {
    let mut site = Site::start(3, &["bank --exact true", "plain"]).await;
    site.edit("bank", 0..ACCOUNTS, |_| json!({"set": {"/n": 100}})).await;
    let nodes = site.cluster.http_all();
    let stop = Cell::new(false);
    let faults = async {
        let mut follower = site.follow();
        for node in 0..3 {
            site.next_moment("bank").await;
            site.cluster.kill9(node);
            site.next_moment("bank").await;
            drop(std::mem::replace(&mut follower, site.follow()));
            site.cluster.launch(node);
            site.cluster.wait_ready().await;
        }
        site.put("bank/late", json!({"n": 0})).await;
        site.next_moment("bank").await;
        site.next_moment("bank").await;
        site.cluster.kill9_all();
        stop.set(true);
    };
    let transfers = join_all((0..3).map(|seed| transfer(&nodes, seed, &stop)));
    let ((), _, writes) = tokio::join!(faults, transfers, count(&nodes, &stop));
    drop(site.cluster);

    let new = Site { target: site.target, ..Site::start(1, &[]).await };
    new.backup(0, "restore --at latest").await;
    let latest = new.values("bank").await;
    assert_eq!((sum(&latest), &latest["late"]), (100 * ACCOUNTS as i64, &json!({"n": 0})));
    assert_eq!(new.shell.json("bucket get bank").await["exact"], true);

    let mut random = StdRng::seed_from_u64(1);
    let mut states = std::collections::BTreeSet::new();
    let mut restore = async |bucket: &str, copy: usize| {
        let at = random_time(&new.listed(bucket).await, &mut random);
        let line = format!(
            "restore --at {} --bucket {bucket} --as {bucket}{copy} --keep-properties",
            format(at)
        );
        let moment = new.json(0, &line).await["moments"][bucket].clone();
        let [begun, ended] =
            ["begun", "ended"].map(|name| parse(moment[name].as_str().expect("a time")));
        assert!(ended <= at && ended <= begun + LONGEST_MARK);
        (new.values(&format!("{bucket}{copy}")).await, begun, ended)
    };
    for copy in 0..50 {
        let (accounts, ..) = restore("bank", copy).await;
        assert_eq!(sum(&accounts), 100 * ACCOUNTS as i64);
        states.insert(accounts.to_string());
        let (keys, begun, ended) = restore("plain", copy).await;
        for (key, (began, acknowledged)) in writes.iter().enumerate() {
            match keys[key.to_string()].is_null() {
                true => assert!(
                    acknowledged.is_none_or(|at| at >= begun),
                    "{key} is missing at {begun}"
                ),
                false => assert!(*began <= ended, "{key} is there at {ended}"),
            }
        }
    }
    assert!(states.len() >= 5, "the moments differ");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_with_a_revision_splits_no_atomic_batch() {
    let site = Site::start(1, &["bank --exact true"]).await;
    let nodes = site.cluster.http_all();
    let stop = Cell::new(false);
    let reading = async {
        let mut copy = json!({});
        let mut since = "beginning".to_owned();
        let mut whole_pages = 0;
        while whole_pages < 150 {
            let request =
                Request::get(format!("/v1/changes/bank?values=true&timeout=30s&since={since}"));
            let page = site.cluster.ask(0, request).await.expect(200).json();
            for change in page["changes"].as_array().expect("a list") {
                copy[change["key"].as_str().expect("a key")] = super::json_in(change);
            }
            since = page["next"].as_str().expect("a position").into();
            assert_eq!(page["caught_up"], page["revision"].is_u64());
            assert!(page["caught_up"] == false || sum(&copy) == 0, "{page}");
            whole_pages += usize::from(page["caught_up"] == true);
        }
        stop.set(true);
    };
    tokio::join!(reading, join_all((0..8).map(|seed| transfer(&nodes, seed, &stop))));
}
