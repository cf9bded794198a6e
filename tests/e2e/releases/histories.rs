//! Histories of earlier releases are read, verified and restored. `write_history` of the fixture's script wrote them.

use serde_json::{Value, json};

use super::backups::Restorer;
use super::contents::{assert_original_date, assert_values, get};
use crate::cluster::Cluster;

/// The buckets that changed after the fixture's moment.
const CHANGED: [&str; 3] = ["past-documents", "past-exact", "past-ordinary"];

/// Collects one field of each element of an array.
fn column(array: &Value, pointer: &str) -> Value {
    let elements = array.as_array().expect("an array").iter();
    elements.map(|element| element.pointer(pointer).cloned().unwrap_or_default()).collect()
}

/// Checks that each bucket of [`CHANGED`] has exactly the expected keys, with these numbers in their values.
async fn assert_numbers(cluster: &Cluster, expected: &Value) {
    for bucket in CHANGED {
        let page = get(cluster, &format!("keys/{bucket}")).await.expect(200).json();
        let mut numbers = json!({});
        for entry in page["keys"].as_array().expect("keys") {
            let key = entry["key"].as_str().expect("a key");
            let value = get(cluster, &format!("kv/{bucket}/{key}")).await.expect(200);
            numbers[key] = value.json()["n"].take();
        }
        assert_eq!(&numbers, expected, "{bucket}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_history_of_the_fifth_release_is_listed_verified_and_read() {
    let buckets = json!(["exact", "news", "past-documents", "past-exact", "past-ordinary"]);
    list_verify_and_read("0.5.0", &buckets).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_history_of_the_sixth_release_is_listed_verified_and_read() {
    let buckets =
        json!(["exact", "news", "packed", "past-documents", "past-exact", "past-ordinary"]);
    list_verify_and_read("0.6.0", &buckets).await;
}

async fn list_verify_and_read(release: &str, buckets: &Value) {
    let restorer = Restorer::start(release).await;
    for action in ["list", "verify"] {
        let listed = column(&restorer.backup(action, &[])["histories"], "/bucket");
        assert_eq!(&listed, buckets, "{action}");
    }
    for bucket in CHANGED {
        for (key, numbers) in [("changed", json!([1, 2])), ("deleted", json!([1, null]))] {
            let history = restorer.backup("history", &[bucket, key]);
            assert_eq!(column(&history["states"], "/entry/json/n"), numbers, "{history}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_history_of_the_fifth_release_is_restored_at_a_moment() {
    restore_the_moment("0.5.0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_history_of_the_sixth_release_is_restored_at_a_moment() {
    restore_the_moment("0.6.0").await;
}

async fn restore_the_moment(release: &str) {
    let restorer = Restorer::start(release).await;
    restorer.backup("restore", &["--at", restorer.fixture.text("/moment")]);
    let cluster = &restorer.cluster;
    assert_numbers(cluster, &json!({"kept": 1, "changed": 1, "deleted": 1})).await;
    for bucket in CHANGED {
        assert_original_date(cluster, bucket, "kept").await;
    }
    for kind in ["exact", "documents"] {
        let properties = get(cluster, &format!("buckets/past-{kind}")).await.expect(200).json();
        assert_eq!(properties[kind], true, "{properties}");
    }
    assert_values(cluster, "exact").await;
    // These keys are in a merged copy.
    assert_values(cluster, "news").await;
    assert_eq!(get(cluster, "kv/news/siblings").await.expect(300).values(), [b"one", b"two"]);
    assert_eq!(get(cluster, "kv/news/%00%FF").await.expect(200).body, [0xff, 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_history_of_the_fifth_release_is_restored_at_its_end() {
    restore_the_end("0.5.0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_history_of_the_sixth_release_is_restored_at_its_end() {
    restore_the_end("0.6.0").await;
}

async fn restore_the_end(release: &str) {
    let restorer = Restorer::start(release).await;
    for bucket in CHANGED {
        restorer.backup("restore", &["--at", "latest", "--bucket", bucket]);
    }
    assert_numbers(&restorer.cluster, &json!({"kept": 1, "changed": 2, "created": 2})).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pack_of_the_sixth_release_is_restored_inside_and_at_its_end() {
    let restorer = Restorer::start("0.6.0").await;
    for (time, value) in [(restorer.fixture.text("/packed_moment"), "early"), ("latest", "late")] {
        restorer.backup("restore", &["--at", time, "--bucket", "packed", "--as", value]);
        let restored = get(&restorer.cluster, &format!("kv/{value}/key")).await;
        assert_eq!(restored.expect(200).text(), value);
    }
}
