//! Exact buckets on real processes and real disks. The simulator checks their history under faults.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use starling_storage::Space;

use crate::cluster::Cluster;
use crate::copies::{put_back, save, start_all};
use crate::disk_faults::{stop_and_find_file, value};
use crate::http::{Answer, Request, ask};
use crate::process::eventually;

const BUCKET: &str = "/v1/buckets/stock";

const WITHIN: Duration = Duration::from_secs(90);

fn json_request(method: &str, target: &str, body: &Value) -> Request {
    Request::new(method, target).header("Content-Type", "application/json").body(body.to_string())
}

fn key(name: &str) -> String {
    format!("/v1/kv/stock/{name}")
}

fn atomic(operations: &Value) -> Request {
    json_request("POST", "/v1/batch", &json!({"atomic": true, "operations": operations}))
}

fn revision(response: &Answer) -> u64 {
    response.header("Starling-Revision").and_then(|text| text.parse().ok()).expect("a revision")
}

fn etag(answer: &Answer) -> String {
    answer.header("ETag").expect("a value").to_owned()
}

fn statuses(answer: &Answer) -> Vec<u64> {
    let results = answer.json()["results"].as_array().cloned().expect("results");
    results.iter().map(|result| result["status"].as_u64().expect("a status")).collect()
}

async fn with_stock(nodes: usize) -> Cluster {
    make_exact(Cluster::start(nodes).await).await
}

async fn make_exact(cluster: Cluster) -> Cluster {
    let made = cluster.ask(0, json_request("PUT", BUCKET, &json!({"exact": true}))).await;
    assert_eq!(made.expect(200).json()["exact"], true);
    for i in 0..cluster.nodes.len() {
        assert_eq!(cluster.ask(i, Request::get(BUCKET)).await.json()["exact"], true);
    }
    cluster
}

/// Waits until these nodes are the voters, and all of them respond.
async fn wait_for_voters(cluster: &Cluster, through: usize, voters: &[&str]) {
    let wanted: Vec<Value> =
        voters.iter().map(|node| json!({"node": node, "role": "voter", "up": true})).collect();
    eventually("the group has its voters", WITHIN, || async {
        let group = &cluster.ask(through, Request::get(BUCKET)).await.json()["group"];
        group["members"] == json!(wanted) && group["leader"].is_string()
    })
    .await;
}

async fn wait_for_value(cluster: &Cluster, through: usize, name: &str, value: &str) {
    eventually("the value is read", WITHIN, || async {
        cluster.ask(through, Request::get(key(name))).await.text() == value
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conditions_contexts_and_repeated_writes_have_one_outcome() {
    let cluster = with_stock(3).await;
    let absent = cluster.ask(1, Request::get(key("a"))).await.expect_problem(404, "not-found");
    let first =
        cluster.ask(2, Request::put(key("a"), "1").context(absent.context())).await.expect(204);
    for stale in [absent.context(), "none"] {
        let refused = cluster.ask(0, Request::put(key("a"), "x").context(stale)).await;
        assert_eq!(etag(&refused.expect_problem(412, "precondition-failed")), etag(&first));
    }
    let second =
        Request::put(key("a"), "2").context(first.context()).header("Idempotency-Key", "k");
    let done = cluster.ask(0, second.clone()).await.expect(204);
    assert!(revision(&first) < revision(&done) && revision(&done) < 1 << 53);
    let again = cluster.ask(1, second).await.expect(204);
    assert_eq!((etag(&again), again.header("Starling-Replayed")), (etag(&done), Some("true")));

    let late =
        Request::put(key("a"), "3").header("If-None-Match", "*").header("Idempotency-Key", "l");
    cluster.ask(0, late.clone()).await.expect(412);
    let touched = cluster.ask(1, Request::new("PATCH", key("a?ttl=1h"))).await.expect(204);
    let head = cluster.ask(2, Request::new("HEAD", key("a"))).await.expect(200);
    assert_eq!((etag(&head), head.header("Content-Length")), (etag(&touched), Some("1")));
    assert!(head.header("Starling-Expires").is_some());
    cluster.ask(0, Request::delete(key("a")).header("If-Match", etag(&done))).await.expect(412);
    cluster.ask(0, Request::delete(key("a")).header("If-Match", etag(&head))).await.expect(204);
    cluster.ask(1, late).await.expect(412);
    cluster.ask(1, Request::new("PATCH", key("a?ttl=1h"))).await.expect_problem(404, "not-found");

    cluster.ask(0, Request::put(key("brief?ttl=50ms"), "x")).await.expect(204);
    eventually("it expires", WITHIN, || async {
        cluster.ask(1, Request::get(key("brief"))).await.status == 404
    })
    .await;
    let stale = cluster.ask(2, Request::get(key("never?consistency=one"))).await.expect(404);
    assert_eq!(stale.header("Starling-Stale"), Some("possible"));
    for wrong in ["a?w=1", "a?consistency=all", "a?sloppy=true"] {
        cluster
            .ask(0, Request::put(key(wrong), "x"))
            .await
            .expect_problem(400, "invalid-parameter");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_atomic_batch_changes_all_keys_or_none() {
    let cluster = with_stock(3).await;
    let stock = cluster.ask(0, Request::put(key("item"), "1")).await.expect(204);
    let sell = |order: &str| {
        atomic(&json!([
            {"method": "PUT", "bucket": "stock", "key": order, "text": "ada", "if_none_match": "*"},
            {"method": "PUT", "bucket": "stock", "key": "item", "text": "0", "if_match": etag(&stock)},
            {"method": "GET", "bucket": "stock", "key": "item"},
        ]))
        .header("Idempotency-Key", order)
    };
    let sold = cluster.ask(1, sell("order/1")).await.expect(200);
    assert_eq!(
        (statuses(&sold), &sold.json()["results"][2]["value"]),
        (vec![204, 204, 200], &json!("MA=="))
    );
    let again = cluster.ask(2, sell("order/1")).await.expect(200);
    assert_eq!((again.json(), again.header("Starling-Replayed")), (sold.json(), Some("true")));
    let refused = cluster.ask(2, sell("order/2")).await.expect_problem(412, "precondition-failed");
    assert_eq!(statuses(&refused), [424, 412, 424]);

    let mut keys = Vec::new();
    let mut target = "/v1/keys/stock?reverse=true&limit=1".to_owned();
    loop {
        let page = cluster.ask(0, Request::get(&target)).await.expect(200).json();
        keys.push(page["keys"][0]["key"].clone());
        let Some(next) = page["next"].as_str() else { break };
        target = format!("/v1/keys/stock?reverse=true&limit=1&cursor={next}");
    }
    assert_eq!(keys, ["order/1", "item"]);

    let get = |bucket: &str| json!({"method": "GET", "bucket": bucket, "key": "item"});
    for elsewhere in [json!([get("other")]), json!([get("stock"), get("other")])] {
        cluster.ask(0, atomic(&elsewhere)).await.expect_problem(400, "not-exact");
    }
    let mixed =
        json_request("POST", "/v1/batch", &json!({"operations": [get("other"), get("stock")]}));
    assert_eq!(statuses(&cluster.ask(0, mixed).await.expect(200)), [404, 200]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_start_together_all_get_their_exact_bucket() {
    let cluster = Cluster::start(3).await;
    for bucket in 0..8 {
        let start = async |client: usize| {
            let patch =
                json_request("PATCH", &format!("/v1/buckets/{bucket}"), &json!({"exact": true}));
            cluster.ask(client % 3, patch).await.expect(200);
            cluster.ask(client % 3, Request::put(format!("/v1/kv/{bucket}/{client}"), "v")).await;
        };
        futures_util::future::join_all((0..8).map(start)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_empty_bucket_becomes_exact_or_ordinary() {
    let cluster = with_stock(3).await;
    let patch = |target: &str, change: Value| json_request("PATCH", target, &change);
    cluster.ask(0, Request::put("/v1/kv/used/k", "v")).await.expect(204);
    cluster
        .ask(0, patch("/v1/buckets/used", json!({"exact": true})))
        .await
        .expect_problem(409, "bucket-not-empty");
    cluster
        .ask(0, patch(BUCKET, json!({"resolve": "lww"})))
        .await
        .expect_problem(400, "invalid-parameter");
    cluster.ask(1, Request::put(key("a"), "1")).await.expect(204);
    cluster.ask(1, patch(BUCKET, json!({"exact": true}))).await.expect(200);
    cluster.ask(2, Request::delete(BUCKET)).await.expect_problem(409, "bucket-not-empty");
    cluster.ask(1, Request::delete(key("a"))).await.expect(204);
    assert!(cluster.ask(2, Request::delete(BUCKET)).await.expect(200).json()["exact"].is_null());
    cluster.ask(2, Request::put(key("a?consistency=all"), "2")).await.expect(204);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_bucket_follows_the_ring_and_outlives_its_majority() {
    let mut cluster = with_stock(3).await;
    let large = "x".repeat(700_000);
    for name in ["a", "b", "c", "d"] {
        cluster.ask(0, Request::put(key(name), large.clone())).await.expect(204);
    }
    let new = cluster.add_candidate();
    cluster.apply(1, json!({"join": [cluster.joiner(new)], "replace": {"node-1": "node-4"}})).await;
    wait_for_voters(&cluster, 1, &["node-2", "node-3", "node-4"]).await;
    cluster.wait_settled(new).await;
    let last = cluster.ask(new, Request::put(key("last"), "kept")).await.expect(204);
    eventually("the new member has all", WITHIN, || async {
        cluster.ask(new, Request::get(key("last?r=1"))).await.status == 200
    })
    .await;

    cluster.kill9(1);
    cluster.kill9(2);
    cluster.wait_state(new, 1, "down").await;
    cluster.wait_state(new, 2, "down").await;
    let refused =
        cluster.ask(new, Request::put(key("a"), "lost")).await.expect_problem(503, "unavailable");
    assert_eq!(refused.json()["maybe_applied"], false);
    let names = json!({"survivors": ["node-4"], "lost": ["node-2", "node-3"]});
    assert!(
        cluster.ask(new, json_request("POST", "/v1/cluster/recover", &names)).await.status < 300
    );
    wait_for_value(&cluster, new, "last", "kept").await;
    assert_eq!(cluster.ask(new, Request::get(key("a"))).await.text(), large);
    let written = cluster.ask(new, Request::put(key("a"), "again")).await.expect(204);
    assert!(revision(&written) > revision(&last));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_bucket_survives_kills_an_older_folder_and_a_new_cluster() {
    let mut cluster = with_stock(3).await;
    let all = ["node-1", "node-2", "node-3"];
    cluster.ask(0, Request::put(key("a"), "old")).await.expect(204);
    cluster.kill9_all();
    save(&cluster, 2);
    start_all(&mut cluster, &[]).await;
    wait_for_value(&cluster, 2, "a", "old").await;
    cluster.ask(0, Request::put(key("a"), "new")).await.expect(204);

    cluster.kill9(2);
    put_back(&cluster, 2);
    cluster.launch(2);
    cluster.wait_ready().await;
    wait_for_voters(&cluster, 2, &all).await;
    assert!(cluster.nodes[2].log().contains("as a new member"));

    cluster.kill9_all();
    start_all(&mut cluster, &["--new-cluster", "copy"]).await;
    wait_for_voters(&cluster, 1, &all).await;
    wait_for_value(&cluster, 1, "a", "new").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_at_one_hears_of_a_change_that_its_own_replica_lacks() {
    let mut cluster = Cluster::planned(3, "");
    let library = cluster.compile_library("hanging_disk");
    let hangs = cluster.folder().join("hangs");
    (0..2).for_each(|i| cluster.launch(i));
    cluster.launch_under(2, &[("LD_PRELOAD", &library), ("HANGS_WHILE", &hangs)]);
    cluster.wait_ready().await;
    let cluster = make_exact(cluster).await;
    wait_for_voters(&cluster, 0, &["node-1", "node-2", "node-3"]).await;
    fs::write(&hangs, "").expect("written");
    cluster.ask(0, Request::put(key("a?timeout=20s"), "new")).await.expect(204);
    let waited = cluster.ask(2, Request::get(key("a?consistency=one&wait=20s"))).await;
    assert_eq!(waited.expect(200).text(), "new");
    fs::remove_file(hangs).expect("there");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_holds_up_no_write() {
    let mut cluster = Cluster::planned(3, "");
    let library = cluster.compile_library("hanging_disk");
    let hangs = [0, 1, 2].map(|i| cluster.folder().join(format!("hangs-{i}")));
    (0..3).for_each(|i| {
        cluster.launch_under(i, &[("LD_PRELOAD", &library), ("HANGS_WHILE", &hangs[i])])
    });
    cluster.wait_ready().await;
    let cluster = make_exact(cluster).await;
    wait_for_voters(&cluster, 0, &["node-1", "node-2", "node-3"]).await;
    // The leader is unknown, so hang each node's disk in turn.
    for (i, hangs) in hangs.iter().enumerate() {
        fs::write(hangs, "").expect("written");
        cluster
            .ask((i + 1) % 3, Request::put(key("a?timeout=20s"), i.to_string()))
            .await
            .expect(204);
        assert_eq!(cluster.ask((i + 2) % 3, Request::get(key("a"))).await.text(), i.to_string());
        fs::remove_file(hangs).expect("there");
    }
}

/// Writes values, stops the last node, damages a block in the middle of its copy, and starts it again.
async fn damage_the_last_node(cluster: &mut Cluster, keys: usize) {
    let last = cluster.nodes.len() - 1;
    for name in 0..keys {
        cluster.ask(0, Request::put(key(&name.to_string()), value(name, 0))).await.expect(204);
    }
    let written = key(&format!("{}?r=1", keys - 1));
    eventually("it has all", WITHIN, || async {
        cluster.ask(last, Request::get(&written)).await.status == 200
    })
    .await;
    let file = stop_and_find_file(cluster, last, Space::Exact).await;
    let mut bytes = fs::read(&file).expect("it is there");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&file, bytes).expect("written");
    cluster.launch(last);
    cluster.wait_ready().await;
    eventually("the damage is noticed", WITHIN, || async {
        drop(ask(cluster.http(last), &Request::get("/v1/keys/stock?r=1&limit=1000")).await);
        cluster.nodes[last].log().contains("is_damaged=true")
    })
    .await;
    cluster.wait_ready().await;
}

async fn count_values(cluster: &Cluster, through: usize, level: &str) -> Option<usize> {
    let list = Request::get(format!("/v1/keys/stock?consistency={level}&limit=1000&timeout=500ms"));
    let page = ask(cluster.http(through), &list).await.ok()?;
    Some(page.json()["keys"].as_array()?.len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_member_copies_the_bucket_again() {
    let mut cluster = with_stock(3).await;
    damage_the_last_node(&mut cluster, 60).await;
    eventually("it is a voter again", WITHIN, || async {
        let group = ask(cluster.http(0), &Request::get(BUCKET)).await.expect("it runs").json();
        let members = group["group"]["members"].as_array().cloned().unwrap_or_default();
        members.len() == 3
            && members.iter().all(|member| member["up"] == true && member["role"] == "voter")
    })
    .await;
    cluster.kill9(0);
    cluster.kill9(1);
    eventually("it has all values", WITHIN, || async {
        count_values(&cluster, 2, "one").await == Some(60)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_copy_serves_after_damage_once_an_operator_accepts_the_loss() {
    let mut cluster = with_stock(1).await;
    damage_the_last_node(&mut cluster, 60).await;
    eventually("the status says what to do", WITHIN, || async {
        let status = ask(cluster.http(0), &Request::get("/v1/cluster")).await;
        status.is_ok_and(|status| status.json()["verdict"]["code"] == "exact-bucket-lost")
    })
    .await;
    assert_eq!(count_values(&cluster, 0, "quorum").await, None);
    cluster
        .ask(0, json_request("POST", "/v1/repair?accept_loss=true", &json!({})))
        .await
        .expect(202);
    eventually("the rest is there", WITHIN, || async {
        count_values(&cluster, 0, "quorum").await.is_some_and(|count| (40..60).contains(&count))
    })
    .await;
}
