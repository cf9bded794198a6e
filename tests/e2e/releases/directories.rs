//! Data directories of earlier releases open intact, and their contexts, cursors and positions still work.

use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use starling_protocol::causality::Record;
use starling_rocks::{RocksOptions, RocksStore};
use starling_storage::schema::MetaKey;
use starling_storage::{KeyRange, ScanLimit, Space, Store as _};
use starling_types::Release;

use super::contents::{
    assert_documents_and_indexes, assert_large_text, assert_level_4, assert_level_5,
    assert_siblings_and_properties, assert_values, found, get,
};
use super::{FIXTURES, Fixture, copy, launch};
use crate::cluster::Cluster;
use crate::http::{Answer, Request};
use crate::process::{eventually, run};

/// A context that a node of release 0.1.0 gave for `log/22`.
const OLD_CONTEXT: &str = "AQFaMqCsfPRu8gK2SwoUTn_imnLuf9V1b-ct";

const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_of_the_first_release_opens_whole() {
    let mut cluster = Cluster::planned(1, "");
    copy(&Path::new(FIXTURES).join("0.1.0/data"), &cluster.nodes[0].data_dir());
    cluster.launch(0);
    cluster.wait_ready().await;
    for number in 3..=20 {
        let answer = get(&cluster, &format!("kv/files/{number}")).await.expect(200);
        assert_eq!(answer.text(), format!("value {number}"));
        assert_eq!(answer.header("Content-Type"), Some("text/plain"));
        assert_eq!(answer.header("Starling-Meta-Number"), Some(&*number.to_string()));
    }
    for number in 22..=40 {
        let answer = get(&cluster, &format!("kv/log/{number}")).await.expect(200);
        assert_eq!(answer.text(), format!("value {number}"));
    }
    assert_eq!(get(&cluster, "kv/files/2").await.expect(200).text(), "again");
    assert!(get(&cluster, "kv/log/%00%FF").await.expect(200).body.is_empty());
    for deleted in ["kv/files/1", "kv/log/21"] {
        assert_eq!(
            get(&cluster, deleted).await.expect(404).header("Starling-Deleted"),
            Some("true")
        );
    }
    let siblings = get(&cluster, "kv/log/siblings").await.expect(300);
    assert_eq!(siblings.values(), [b"one", b"two"]);
    assert_eq!(get(&cluster, "buckets/latest").await.expect(200).json()["resolve"], "lww");
    assert_eq!(get(&cluster, "kv/latest/siblings").await.expect(200).text(), "two");
    let replace = Request::put("/v1/kv/log/22", "new").context(OLD_CONTEXT);
    cluster.ask(0, replace).await.expect(204);
    assert_eq!(get(&cluster, "kv/log/22").await.expect(200).text(), "new");
    assert!(cluster.sigterm(0).await.success());
}

/// Repeats a write of the fixture under its `Idempotency-Key`.
async fn repeat_write(cluster: &Cluster, bucket: &str) -> Answer {
    let put = Request::put(format!("/v1/kv/{bucket}/once"), "first");
    let answer = cluster.ask(0, put.header("Idempotency-Key", "once")).await.expect(204);
    assert_eq!(answer.header("Starling-Replayed"), Some("true"));
    answer
}

/// The number of hints that the first two nodes keep.
async fn hints(cluster: &Cluster) -> u64 {
    let mut count = 0;
    for i in 0..2 {
        let repair = cluster.ask(i, Request::get("/v1/repair")).await.expect(200).json();
        let targets = repair["hints"].as_array().expect("hints").iter();
        count += targets.map(|target| target["count"].as_u64().expect("a number")).sum::<u64>();
    }
    count
}

/// Starts the nodes of a fixture, and checks that hints deliver the writes that the third node missed.
async fn open(fixture: &Fixture) -> Cluster {
    let mut cluster = fixture.cluster().await;
    let clock = fixture.clock(&cluster);
    launch(&mut cluster, &[0, 1], &clock).await;
    assert!(hints(&cluster).await >= 5);
    launch(&mut cluster, &[2], &clock).await;
    eventually("the hints are gone", PATIENCE, || async { hints(&cluster).await == 0 }).await;
    let mut delivered = 0.0;
    for i in 0..2 {
        delivered += cluster.metric(i, r#"starling_hints_total{outcome="replayed"}"#).await;
    }
    assert!(delivered >= 5.0, "{delivered} hints were delivered");
    for number in 1..=5 {
        let missed = get(&cluster, &format!("kv/missed/{number}?consistency=all")).await;
        assert_eq!(missed.expect(200).text(), format!("value {number}"));
    }
    cluster
}

async fn assert_token_is_kept(cluster: &Cluster) {
    // The fixture has no secrets, so the node makes a new token for its administrator.
    let list = || async {
        let secret = fs::read_to_string(cluster.nodes[0].data_dir().join("admin-token"));
        let bearer = format!("Bearer {}", secret.unwrap_or_default().trim());
        cluster.ask(0, Request::get("/v1/tokens").header("Authorization", bearer)).await
    };
    eventually("the new token is valid", PATIENCE, || async { list().await.status == 200 }).await;
    let tokens = list().await.json();
    let mut tokens = tokens["tokens"].as_array().expect("tokens").iter();
    assert!(tokens.any(|token| token["name"] == "shop" && token["rights"] == json!(["read"])));
}

async fn assert_ordinary_buckets(cluster: &Cluster, fixture: &Fixture) {
    assert_values(cluster, "files").await;
    assert_values(cluster, "log").await;
    assert_siblings_and_properties(cluster).await;
    repeat_write(cluster, "pairs").await;
    assert_token_is_kept(cluster).await;

    let rest = get(cluster, &format!("keys/files?cursor={}", fixture.text("/cursor"))).await;
    let rest = rest.expect(200).json();
    let rest = rest["keys"].as_array().expect("keys").iter().map(|entry| &entry["key"]);
    let listed = fixture.given["listed"].as_array().expect("keys").iter().chain(rest);
    let mut listed: Vec<&str> = listed.filter_map(Value::as_str).collect();
    listed.sort_unstable();
    assert_eq!(listed, ["10", "2", "3", "4", "5", "6", "7", "8", "9", "expiring"]);

    let replace = Request::put("/v1/kv/files/2", "new").context(fixture.text("/context"));
    cluster.ask(0, replace).await.expect(204);
    assert_eq!(get(cluster, "kv/files/2").await.expect(200).text(), "new");
}

/// Checks that a follower gets the changes after the fixture's position, and no reset.
async fn assert_changes_continue(cluster: &Cluster, fixture: &Fixture, bucket: &str) {
    let mut position = fixture.text(&format!("/positions/{bucket}")).to_owned();
    let mut changes = Vec::new();
    loop {
        let page =
            get(cluster, &format!("changes/{bucket}?since={position}")).await.expect(200).json();
        assert_eq!(page["reset"], false, "{page}");
        let keys = page["changes"].as_array().expect("changes").iter();
        changes.extend(keys.map(|change| (change["key"].clone(), change["deleted"] == true)));
        position = page["next"].as_str().expect("a position").to_owned();
        if page["caught_up"] == true {
            break;
        }
    }
    assert!(changes.contains(&("late".into(), false)), "{changes:?}");
    assert!(changes.contains(&("gone".into(), true)), "{changes:?}");
}

/// Waits for the feature level of this release. Only a cluster of 0.6.0 has a way back, and so needs a command.
async fn finish_upgrade(cluster: &Cluster, from: &str) {
    let level =
        || async { get(cluster, "cluster").await.expect(200).json()["feature_level"].clone() };
    if from == Release::PREVIOUS.version {
        assert_eq!(level().await, Release::PREVIOUS.level.get());
        let node = cluster.http(0).to_string();
        let finished = run(&["cluster", "upgrade", "--finish", "--node", &node]).await;
        assert!(finished.status.success(), "{finished:?}");
    }
    eventually("the level rises", PATIENCE, || async {
        level().await == Release::THIS.level.get()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_the_second_release_opens_whole() {
    let fixture = Fixture::named("0.2.0");
    let cluster = open(&fixture).await;
    assert_ordinary_buckets(&cluster, &fixture).await;
    finish_upgrade(&cluster, "0.2.0").await;
    assert_values(&cluster, "log").await;
    assert_siblings_and_properties(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_the_third_release_opens_whole() {
    open_with_exact_buckets("0.3.0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_the_fourth_release_opens_whole() {
    let cluster = open_with_documents("0.4.0").await;
    // An old index keeps its rows, also if it is declared again, and says that it rounds.
    let again = json!({"indexes": {"by-number": {"fields": ["/number"]}}});
    cluster.ask(0, Request::json("PATCH", "/v1/buckets/indexed", &again)).await.expect(200);
    let rounded =
        get(&cluster, "index/indexed/by-number?equal=[100000000000000000002]").await.json();
    assert!(rounded["hint"].as_str().is_some_and(|hint| hint.contains("rounds")), "{rounded}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_the_fifth_release_opens_whole() {
    open_with_value_files("0.5.0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_the_sixth_release_opens_whole() {
    let cluster = open_with_value_files("0.6.0").await;
    assert_level_5(&cluster).await;
    let retry = |path: &str, edit: &str| {
        Request::new("POST", format!("/v1/kv/{path}")).body(edit).header("Idempotency-Key", "once")
    };
    let increment = retry("ranked/counted?rewrite=true", r#"{"increment": {"/n": 2}}"#);
    assert_eq!(cluster.ask(0, increment).await.expect(200).json(), json!({"counters": {"/n": 3}}));
    // The condition no longer holds, so only the receipt lets this retry succeed.
    let shipping = r#"{"expect": {"/status": "open"}, "set": {"/status": "shipped"}}"#;
    cluster.ask(0, retry("prefixed-unique/parcel", shipping)).await.expect(200);
}

/// Opens and upgrades the cluster of a release that has value files and saved hash trees.
async fn open_with_value_files(release: &str) -> Cluster {
    let cluster = open_with_documents(release).await;
    assert_level_4(&cluster).await;
    assert_large_text(&cluster, "log").await;
    assert_eq!(get(&cluster, "buckets/delta").await.expect(200).json()["resolve"], "lww");
    // Some of these values were only in hints.
    for number in 1..=10 {
        let value = get(&cluster, &format!("kv/single/{number}")).await.expect(200);
        assert_eq!(value.text(), format!("value {number}"));
    }
    // The third node has saved its hash trees. The others were killed, and have built theirs from digests.
    for path in ["files/3", "log/3", "large/text", "dropped/0"] {
        eventually("the leaves of all replicas are equal", PATIENCE, || async {
            let explained = get(&cluster, &format!("explain/{path}")).await.expect(200).json();
            let leaf = |i: usize| &explained["replicas"][i]["leaf_hash"];
            leaf(0).is_string() && leaf(0) == leaf(1) && leaf(0) == leaf(2)
        })
        .await;
    }
    cluster
}

/// No response shows these formats, so the tests above would also pass on a fixture without them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fixture_of_the_fifth_release_has_the_formats_of_its_level() {
    let fixture = Fixture::named("0.5.0");
    let mut formats = Vec::new();
    for node in ["node-1", "node-2", "node-3"] {
        let folder = tempfile::tempdir().expect("a folder");
        copy(&fixture.folder.join(node), folder.path());
        let store = RocksStore::open(folder.path(), &RocksOptions::default()).expect("it opens");
        let has = async |key: MetaKey| {
            store.get(Space::Meta, key.into()).await.expect("readable").is_some()
        };
        assert!(has(MetaKey::StateDelta).await, "{node}");
        if node == "node-3" {
            assert!(has(MetaKey::CleanStop).await && has(MetaKey::SavedTrees(0)).await);
        }
        for space in [Space::Hints, Space::Vnodes] {
            let limit = ScanLimit { entries: 1_000, bytes: 1 << 20 };
            let page = store.scan(space, KeyRange::all(), limit).await.expect("readable");
            formats.extend(page.entries.iter().map(|(_, value)| (space, value[0])));
        }
        store.close().await.expect("it closes");
    }
    assert!(formats.contains(&(Space::Hints, 2)), "{formats:?}");
    assert!(formats.contains(&(Space::Vnodes, 3)), "{formats:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fixture_of_the_sixth_release_has_the_formats_of_its_level() {
    let folder = tempfile::tempdir().expect("a folder");
    copy(&Fixture::named("0.6.0").folder.join("node-1"), folder.path());
    assert!(folder.path().join("SYNCED").exists());
    let store = RocksStore::open(folder.path(), &RocksOptions::default()).expect("it opens");
    let limit = ScanLimit { entries: 1_000, bytes: 1 << 20 };
    let page = store.scan(Space::Outlines, KeyRange::all(), limit).await.expect("readable");
    // The key of a record ends with its bucket, a zero byte and its key.
    let stored = |path: &str| {
        let path = path.replace('/', "\0");
        let entry = page.entries.iter().find(|(key, _)| key.ends_with(path.as_bytes()));
        entry.expect("the node has the key").1.clone()
    };
    let record = |path: &str| Record::from_stored_bytes(stored(path)).expect("a record");

    assert_eq!(stored("large/text")[0], 0, "an outline begins with a zero byte");
    assert_eq!(stored("ranked/yielded")[0], 4);
    assert_eq!(stored("ranked/touched")[0], 4);
    let document = record("documents/undone");
    assert_eq!(document.versions()[0].value().expect("a state").body[0], 2);
    let freed = record("cache/freed").versions()[0].head();
    assert!(freed.deleted && freed.expires_ms > 0, "{freed:?}");
    store.close().await.expect("it closes");
}

/// Opens and upgrades the cluster of a release that has documents and indexes.
async fn open_with_documents(release: &str) -> Cluster {
    let cluster = open_with_exact_buckets(release).await;
    assert_documents_and_indexes(&cluster).await;
    let cursor = Fixture::named(release).text("/query_cursor").to_owned();
    assert_eq!(
        found(&cluster, &format!("indexed/by-number?cursor={cursor}")).await,
        ["large", "long"]
    );
    for bucket in ["documents", "unique"] {
        let edit = r#"{"increment": {"/b": 2, "/a/c": 1}, "add": {"/tags": ["x"]}}"#;
        let retry = Request::new("POST", format!("/v1/kv/{bucket}/edited")).body(edit);
        let answer = cluster.ask(0, retry.header("Idempotency-Key", "once")).await.expect(200);
        assert_eq!(answer.json(), json!({"counters": {"/a/c": 1, "/b": 2}}));
    }
    cluster
}

/// Opens and upgrades the cluster of a release that has exact buckets and changes.
async fn open_with_exact_buckets(release: &str) -> Cluster {
    let fixture = Fixture::named(release);
    let cluster = open(&fixture).await;
    assert_ordinary_buckets(&cluster, &fixture).await;
    for is_finished in [false, true] {
        if is_finished {
            finish_upgrade(&cluster, release).await;
        }
        for bucket in ["exact", "news"] {
            assert_values(&cluster, bucket).await;
            assert_changes_continue(&cluster, &fixture, bucket).await;
        }
    }
    let revision = |answer: Answer| answer.header("Starling-Revision")?.parse::<u64>().ok();
    let old_revision = fixture.given["exact_revision"].as_u64();
    assert_eq!(revision(repeat_write(&cluster, "exact").await), old_revision);
    let replace = Request::put("/v1/kv/exact/2", "new").context(fixture.text("/exact_context"));
    assert!(revision(cluster.ask(0, replace.clone()).await.expect(204)) > old_revision);
    cluster.ask(0, replace).await.expect(412);
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_finish_that_a_crash_interrupted_is_reported_and_then_completed() {
    let fixture = Fixture::named("0.6.0");
    let mut cluster = fixture.cluster().await;
    // Do only the first step of raising the feature level, as if the node had crashed before the second.
    let store = RocksStore::open(&cluster.nodes[0].data_dir(), &RocksOptions::default());
    let store = store.expect("it opens");
    store.require(Release::THIS.level).await.expect("it is stored");
    store.close().await.expect("it closes");

    let clock = fixture.clock(&cluster);
    launch(&mut cluster, &[0, 1], &clock).await;
    let view = || async { get(&cluster, "cluster").await.expect(200).json() };
    eventually("the status names the node that can't go back", PATIENCE, || async {
        view().await["upgrade"]["without_way_back"] == json!([cluster.nodes[0].id])
    })
    .await;
    launch(&mut cluster, &[2], &clock).await;
    eventually("the level rises", PATIENCE, || async {
        get(&cluster, "cluster").await.json()["feature_level"] == Release::THIS.level.get()
    })
    .await;
    assert_values(&cluster, "exact").await;
}
