//! The buckets of a run: their properties, and the removal of the run's keys.
//!
//! All runs on one site use the same buckets, because each exact bucket costs the cluster a Raft group. Each run has
//! its own key prefix.

use std::time::Duration;

use anyhow::{anyhow, ensure};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::history::Item;
use crate::indexed;
use crate::nodes::{Request, Response, elements, item_of};
use crate::run::Run;
use crate::workloads::BucketKind;

/// The time limit for changing a bucket, and for deleting the keys.
pub(crate) const PATIENCE: Duration = Duration::from_secs(15);

/// Every run's key prefix starts with this text.
const RUNS: &str = "verify-";

/// A run older than this has ended. If its keys still exist, it was killed.
const ABANDONED_AFTER_SECONDS: u64 = 24 * 3_600;

const DELETES_IN_A_BATCH: usize = 200;

/// The prefix of a run's keys.
pub(crate) fn prefix(now: u64, seed: u64) -> String {
    format!("{RUNS}{now}-{seed:016x}/")
}

/// Parses the run's start time from a key. Returns `None` if no run wrote the key.
fn begin_of_run(key: &str) -> Option<u64> {
    let (begun, rest) = key.strip_prefix(RUNS)?.split_once('-')?;
    let begun = begun.parse().ok()?;
    let seed = u64::from_str_radix(rest.get(..16)?, 16).ok()?;
    key.starts_with(&prefix(begun, seed)).then_some(begun)
}

/// The bucket properties that the checked guarantees depend on. They are set explicitly, because the cluster's defaults
/// may differ.
fn properties(kind: BucketKind) -> Value {
    match kind {
        BucketKind::Exact => json!({"exact": true, "changes": true, "ttl": null}),
        BucketKind::Ordinary => {
            json!({"exact": false, "changes": true, "ttl": null, "r": "quorum", "w": "quorum", "resolve": "siblings", "sloppy": false})
        }
        BucketKind::Documents => {
            json!({"documents": true, "changes": true, "ttl": null, "r": "quorum", "w": "quorum"})
        }
        BucketKind::Indexed | BucketKind::Unique => {
            let is_exact = kind == BucketKind::Unique;
            let mut all =
                properties(if is_exact { BucketKind::Exact } else { BucketKind::Ordinary });
            all["indexes"] = indexed::declarations(is_exact);
            all
        }
    }
}

/// Sets the required properties on each bucket that lacks them.
pub(crate) async fn prepare(run: &Run) -> anyhow::Result<()> {
    let mut changes = Vec::new();
    for kind in run.kinds() {
        let bucket = run.bucket(kind);
        let wanted = properties(kind);
        let deadline = Instant::now() + PATIENCE;
        let response = run.insist(&Request::get(format!("/v1/buckets/{bucket}")), deadline).await;
        ensure!(response.status == 200, "can't read the bucket {bucket}: {}", response.detail());
        let mut present = response.json();
        if let Some(present) = present.as_object_mut() {
            present.entry("exact").or_insert(false.into());
        }
        let fields = wanted.as_object().into_iter().flatten();
        let differing: Vec<_> = fields.filter(|(name, value)| present[name] != **value).collect();
        if differing.is_empty() {
            continue;
        }
        // Don't overwrite a user's settings. An interrupted earlier setup can only have left features switched off, so
        // any other difference comes from a user.
        let only_adds = differing.iter().all(|(name, value)| {
            **value == true || (*name == "indexes" && present[name].is_null())
        });
        ensure!(
            only_adds || !has_own_properties(run, &bucket, deadline).await?,
            "the bucket {bucket} lacks the properties that verify needs: name another one with --bucket"
        );
        ensure!(
            list(run, kind, "", deadline, 1).await?.is_empty(),
            "the bucket {bucket} holds keys, and lacks the properties that verify needs: name another one with --bucket"
        );
        changes.push((bucket, wanted));
    }
    for (bucket, wanted) in changes {
        let request = Request::new(Method::PATCH, format!("/v1/buckets/{bucket}")).json(&wanted);
        let response = run.insist(&request, Instant::now() + PATIENCE).await;
        ensure!(
            response.status == 200 || (response.status == 202 && !wanted["indexes"].is_null()),
            "can't set up the bucket {bucket}: {}. The first run needs all nodes to reach each other, and the right admin",
            response.detail()
        );
    }
    check_rights(run).await?;
    wait_for_indexes(run).await
}

/// Waits until all indexes are built. A unique index does not guarantee uniqueness before then.
async fn wait_for_indexes(run: &Run) -> anyhow::Result<()> {
    let is_ready = |response: &Response| {
        let properties = response.json();
        properties["index_states"]
            .as_object()
            .is_some_and(|all| all.values().all(|it| it == "ready"))
    };
    for bucket in run.kinds().filter(|kind| kind.has_indexes()).map(|kind| run.bucket(kind)) {
        let request = Request::get(format!("/v1/buckets/{bucket}"));
        let response = run.insist_on(&request, Instant::now() + PATIENCE, is_ready).await;
        ensure!(
            is_ready(&response),
            "the indexes of the bucket {bucket} are not ready: see `starling index list {bucket}`"
        );
    }
    Ok(())
}

async fn has_own_properties(run: &Run, bucket: &str, deadline: Instant) -> anyhow::Result<bool> {
    let response = run.insist(&Request::get("/v1/buckets".into()), deadline).await;
    ensure!(response.status == 200, "can't list the buckets: {}", response.detail());
    Ok(!response.json()["buckets"][bucket].is_null())
}

/// Checks up front that the token may read and write. Otherwise the problem would only show after a whole run of failed
/// requests.
async fn check_rights(run: &Run) -> anyhow::Result<()> {
    for kind in run.kinds() {
        let path = format!("/v1/kv/{}/{}none", run.bucket(kind), run.prefix);
        // The condition never holds, so nothing is written.
        let write = Request::new(Method::DELETE, path.clone()).header("if-match", "*");
        for request in [Request::get(path), write] {
            let response = run.insist(&request, Instant::now()).await;
            ensure!(!matches!(response.status, 401 | 403), "{}", response.detail());
        }
    }
    Ok(())
}

/// Lists keys and values under a prefix, and strips the prefix from the keys. Stops paging once it has `enough` keys.
pub(crate) async fn list(
    run: &Run,
    kind: BucketKind,
    prefix: &str,
    deadline: Instant,
    enough: usize,
) -> anyhow::Result<Vec<Item>> {
    let bucket = run.bucket(kind);
    let mut items = Vec::new();
    let mut cursor = String::new();
    let query = if prefix.is_empty() { String::new() } else { format!("&prefix={prefix}") };
    let limit = enough.min(1_000);
    loop {
        let target = format!("/v1/keys/{bucket}?values=true&limit={limit}{query}{cursor}");
        let response = run.insist(&Request::get(target), deadline).await;
        ensure!(response.status == 200, "can't list the bucket {bucket}: {}", response.detail());
        let page = response.json();
        items.extend(elements(&page["keys"]).iter().map(|entry| item_of(entry, prefix)));
        match page["next"].as_str().filter(|_| items.len() < enough) {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return Ok(items),
        }
    }
}

/// Deletes the keys of this run, and any keys left behind by runs that were killed.
pub(crate) async fn clean_up(run: &Run) -> anyhow::Result<()> {
    let mut cleaned = Ok(());
    for kind in run.kinds() {
        cleaned = cleaned.and(clean_bucket(run, kind).await);
    }
    cleaned
}

async fn clean_bucket(run: &Run, kind: BucketKind) -> anyhow::Result<()> {
    let is_over = |key: &String| {
        let is_abandoned = |begun| run.plan.now.saturating_sub(begun) > ABANDONED_AFTER_SECONDS;
        key.starts_with(&run.prefix) || begin_of_run(key).is_some_and(is_abandoned)
    };
    let bucket = run.bucket(kind);
    let deadline = Instant::now() + PATIENCE;
    for round in 0.. {
        let items = list(run, kind, RUNS, deadline, usize::MAX).await?;
        let keys = items.into_iter().map(|item| format!("{RUNS}{}", item.key));
        let keys: Vec<String> = keys.filter(is_over).collect();
        if keys.is_empty() {
            break;
        }
        if round > 1 && Instant::now() >= deadline {
            return Err(anyhow!("{} keys of the bucket {bucket} can't be deleted", keys.len()));
        }
        for keys in keys.chunks(DELETES_IN_A_BATCH) {
            let delete = |key| json!({"method": "DELETE", "bucket": bucket, "key": key});
            let batch = json!({"operations": keys.iter().map(delete).collect::<Vec<_>>()});
            let request = Request::new(Method::POST, "/v1/batch".into()).json(&batch);
            let response = run.insist(&request, deadline).await;
            ensure!(response.status == 200, "can't delete keys of {bucket}: {}", response.detail());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_keys_of_a_run_have_a_start_time() {
        assert_eq!(begin_of_run(&format!("{}sets/k1", prefix(17, 0xab))), Some(17));
        for foreign in ["verify-17-ab/k", "verify-email/ada", "verify-17-00000000000000abc", "k"] {
            assert_eq!(begin_of_run(foreign), None, "{foreign}");
        }
    }
}
