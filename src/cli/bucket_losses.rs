//! Describes the copies and guarantees that a change of a bucket's properties removes.

use serde_json::{Map, Value};

use super::site::list::join;
use starling_admin::client::{Client, read};
use starling_admin::indexes::describe;
use starling_admin::pages::Pages;
use starling_api::buckets::{BucketPatch, BucketView, LevelView, Resolve};
use starling_backup::properties::{self, UntypedBuckets};
use starling_types::{Bucket, Level};

/// The action for which a patch needs consent, if any.
pub(super) async fn of_patch(
    client: &Client,
    bucket: &Bucket,
    patch: &BucketPatch,
) -> anyhow::Result<Option<String>> {
    let before: BucketView<String> = client.get(&format!("/v1/buckets/{bucket}")).await?;
    let mut losses = of_stored_keys(bucket, &before, patch);
    if !losses.is_empty() && !Pages::new(client.clone(), bucket, None).may_have_keys().await? {
        losses.clear();
    }
    // The node refuses to switch off the changes of a bucket that stays shared.
    let stays_shared = !patch.sites.iter().flatten().next().unwrap_or(&before.sites).is_empty();
    if before.changes && patch.changes == Some(Some(false)) && !stays_shared {
        losses.push(format!("switch off the changes of {bucket}, {END_OF_CHANGES}"));
    }
    if let Some(Some(wanted)) = &patch.sites
        && !before.sites.is_subset(wanted)
    {
        losses.push(format!(
            "end the sharing of {bucket} with {} for good, because --sites replaces the whole list. That waits for the \
             writes made so far, but later ones never arrive. So first stop the bucket's clients, or move them all to \
             one site",
            join(before.sites.difference(wanted))
        ));
    }
    Ok((!losses.is_empty()).then(|| losses.join("; and to ")))
}

const END_OF_CHANGES: &str = "which ends its history and stops its followers";

/// The losses that an empty bucket does not have.
fn of_stored_keys(
    bucket: &Bucket,
    before: &BucketView<String>,
    patch: &BucketPatch,
) -> Vec<String> {
    let mut losses = Vec::new();
    let copies = before.next_n.unwrap_or(before.n);
    if let Some(Some(n @ 1..)) = patch.n
        && n < copies
    {
        losses
            .push(format!("remove {} of the {copies} copies of each key of {bucket}", copies - n));
    }
    let has_siblings = before.resolve == "siblings" && !before.exact && !before.documents;
    if has_siblings && patch.resolve == Some(Some(Resolve::Lww)) {
        losses
            .push(format!("keep only the newest value of each key of {bucket} that has siblings"));
    }
    if has_quorums(before, &BucketPatch::default()) && !has_quorums(before, patch) {
        losses.push(format!(
            "serve {bucket} without a quorum of its replicas, so reads can miss writes"
        ));
    }
    losses
}

/// Whether after a patch, a write needs a majority, and each read meets one of its replicas.
fn has_quorums(before: &BucketView<String>, patch: &BucketPatch) -> bool {
    let n = patch.n.flatten().or(before.next_n).unwrap_or(before.n);
    let replicas = |old: &LevelView, new: Option<Option<Level>>| {
        let level = new.flatten().or_else(|| Level::parse(&old.to_string()).ok());
        level.unwrap_or(Level::Quorum).clamped(n)
    };
    let read = replicas(&before.r, patch.r);
    let written = replicas(&before.w, patch.w);
    let is_sloppy = patch.sloppy.flatten().unwrap_or(before.sloppy);
    !is_sloppy && written > n / 2 && read > n - written
}

/// The action for which a reset needs consent. `None` if the bucket has no properties of its own.
pub(super) async fn of_reset(client: &Client, bucket: &Bucket) -> anyhow::Result<Option<String>> {
    let mut listed: UntypedBuckets = client.get("/v1/buckets").await?;
    let Some(present) = listed.buckets.remove(bucket) else { return Ok(None) };
    let defaults = properties::defaults(client).await?.unwrap_or_default();
    let mut own: Map<String, Value> = properties::difference(&defaults, &present);
    let before: BucketView<String> = read(&present)?;
    own.retain(|name, _| name != "indexes" && name != "changes");
    let mut losses = Vec::new();
    if !own.is_empty() {
        losses.push(format!("removes {}", properties::describe(&own)));
    }
    if let Some(n) = defaults["n"].as_u64().filter(|n| *n < u64::from(before.n)) {
        losses.push(format!("keeps only {n} of the {} copies of each key", before.n));
    }
    for (name, index) in &before.indexes {
        let index = before.former_indexes.get(name).unwrap_or(index);
        losses.push(format!("drops the index {}", describe(name.as_str(), index)));
    }
    if before.changes && before.sites.is_empty() {
        losses.push(format!("switches off its changes, {END_OF_CHANGES}"));
    }
    Ok((!losses.is_empty()).then(|| format!("reset {bucket}. That {}", losses.join("; it "))))
}
