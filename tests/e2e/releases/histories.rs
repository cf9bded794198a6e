//! Histories of earlier releases are read, verified and restored. `write_history` of the fixture's script wrote them.

use serde_json::{Value, json};
use starling::types::Release;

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
    let restorer = Restorer::start(Release::FIFTH).await;
    for action in ["list", "verify"] {
        assert_eq!(
            column(&restorer.backup(action, &[])["histories"], "/bucket"),
            json!(["exact", "news", "past-documents", "past-exact", "past-ordinary"]),
            "{action}"
        );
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
    let restorer = Restorer::start(Release::FIFTH).await;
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
    let restorer = Restorer::start(Release::FIFTH).await;
    for bucket in CHANGED {
        restorer.backup("restore", &["--at", "latest", "--bucket", bucket]);
    }
    assert_numbers(&restorer.cluster, &json!({"kept": 1, "changed": 2, "created": 2})).await;
}
