//! Checks for `--verify` that the keys that a run has stored are still there.

use std::collections::BTreeSet;
use std::ffi::OsStr;

use anyhow::{Context as _, bail};
use tokio::time::Instant;

use super::BenchArgs;
use crate::output::tell;
use starling_admin::client::Client;
use starling_admin::pages::{MAX_KEYS, Pages};
use starling_admin::words::counted;
use starling_api::buckets::BucketView;
use starling_load::Plan;
use starling_load::request::GROUP;
use starling_load::stored::KeySet;
use starling_types::{Bucket, Level};

/// Fails if a stored key is gone, or was gone for a while. `begun` is a time before the first write.
pub(super) async fn check(args: &BenchArgs, plan: &Plan, begun: Instant) -> anyhow::Result<()> {
    if plan.keys.stored().all().iter().next().is_none() {
        return Ok(());
    }
    let client = args.client_of_all()?;
    let bucket = &plan.target.bucket;
    let unchecked = "can't check whether the stored keys are still there";
    let view: BucketView<String> =
        client.get(&format!("/v1/buckets/{bucket}")).await.context(unchecked)?;
    let (reads_majority, writes_majority) = args.reaches_majorities(&view);
    let all = plan.keys.stored().all();
    let mut absent = unlisted(&client, bucket, Level::Quorum, all).await.context(unchecked)?;
    if !writes_majority && absent.iter().next().is_some() {
        absent = unlisted(&client, bucket, Level::All, absent).await.context(unchecked)?;
    }
    let mut lost = BTreeSet::from_iter(absent.iter());
    // At weaker levels, a read may miss a key that is stored.
    if reads_majority && writes_majority {
        lost.extend(plan.keys.stored().missed());
    }
    let Some(first) = lost.first() else { return Ok(()) };
    let keys = counted(lost.len() as u64, "key", "keys");
    let ttl = plan.workload.ttl().or(view.ttl);
    if ttl.is_some_and(|ttl| begun.elapsed().as_millis() >= ttl.ms().into()) {
        tell!(
            "starling: {keys} had no value, and may have expired: the run was longer than the ttl"
        );
        return Ok(());
    }
    bail!("{keys} that this run has stored had no value later, such as {GROUP}{first:08}")
}

/// Lists the bucket, and returns the keys that the list lacks.
async fn unlisted(
    client: &Client,
    bucket: &Bucket,
    level: Level,
    mut keys: KeySet,
) -> anyhow::Result<KeySet> {
    let prefix = Some(OsStr::new(GROUP));
    let mut pages = Pages::new(client.clone(), bucket, Some(level)).with("prefix", prefix);
    while let Some(page) = pages.next(MAX_KEYS).await? {
        let numbers =
            page.keys.iter().filter_map(|it| it.key.as_ref()?.strip_prefix(GROUP)?.parse().ok());
        numbers.for_each(|number| keys.remove(number));
    }
    Ok(keys)
}
