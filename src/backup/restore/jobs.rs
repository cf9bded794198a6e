//! Finds out what a restore changes in each bucket.

use std::ffi::OsStr;

use super::{RestoreOptions, Restoring};
use crate::properties::{self, ClusterBuckets, PropertyChange};
use crate::workspace::RestoreStage;
use starling_admin::note;
use starling_admin::pages::Pages;
use starling_types::Bucket;

/// The restore of one bucket, before it begins.
pub struct BucketJob {
    pub source: Bucket,
    pub destination: Bucket,
    /// The destination has, or may have, keys in the range that is restored.
    pub holds_keys: bool,
    pub replaces_values: bool,
    /// False if the bucket keeps its present properties.
    pub restores_properties: bool,
    pub properties: PropertyChange,
    /// Whether restoring keys would make it impossible to restore the properties later. True if this restore leaves the
    /// properties alone, while the destination is empty and differs from the backup in `exact`, `documents` or
    /// `group_by`. These three can't be changed once the bucket has keys.
    pub would_block_properties: bool,
    /// How many drops had ended when the job was planned.
    pub finished_drops: u64,
    /// The destination's `n` when the job was planned.
    pub n: Option<u64>,
    /// The stage that the bucket has while this job writes its keys.
    pub(super) stage: RestoreStage,
    /// An earlier run has begun to restore the same moment.
    pub continues: bool,
}

impl BucketJob {
    pub const fn replaces(&self) -> bool {
        // An earlier run has set these properties, or was agreed to replace them.
        let replaces_properties = self.properties.replaces_own && !self.continues;
        (self.holds_keys && self.replaces_values) || replaces_properties
    }
}

impl Restoring<'_> {
    pub(super) async fn prepare(&self) -> anyhow::Result<Vec<BucketJob>> {
        let cluster = ClusterBuckets::ask(&self.client).await?;
        let mut jobs = Vec::new();
        for (source, _) in self.source.buckets() {
            jobs.push(self.job(&cluster, source).await?);
        }
        Ok(jobs)
    }

    pub(super) async fn job(
        &self,
        cluster: &ClusterBuckets,
        source: &Bucket,
    ) -> anyhow::Result<BucketJob> {
        let RestoreOptions {
            part, new_name, only_missing, keep_properties, looks_for_keys, ..
        } = self.options;
        let saved = self.source.properties(source);
        let destination = new_name.as_ref().unwrap_or(source).clone();
        // A drop switches the changes off, and a restore of a moment switches them on last. So this bucket is whole.
        let is_selective =
            self.options.is_selective() || (*only_missing && cluster.has_changes(&destination));
        let mut whole = cluster.change_to(&destination, saved);
        if self.options.at.is_some() {
            whole.defer_changes();
        }
        let differs =
            is_selective && !keep_properties && whole.changes.keys().any(|name| name != "declared");
        let would_block_properties = differs
            && destination == *source
            && whole.needs_empty_bucket()
            && !self.holds_keys(&destination, None).await?;
        if differs && !would_block_properties {
            let changes = properties::describe(&whole.changes);
            note!(self.client, "{destination} does not get these saved properties: {changes}");
        }
        // With `--as`, the user may have configured the destination beforehand. Keep its properties if the backed-up
        // bucket had only the defaults.
        let is_set_up = destination != *source && saved.own.is_none();
        let keeps = is_selective || *keep_properties || is_set_up;
        Ok(BucketJob {
            source: source.clone(),
            holds_keys: *looks_for_keys
                && self.holds_keys(&destination, part.prefix.as_deref()).await?,
            replaces_values: !self.options.keeps_values(),
            restores_properties: !keeps,
            properties: if keeps { cluster.keep(&destination) } else { whole },
            would_block_properties,
            finished_drops: cluster.finished_drops,
            n: cluster.n_of(&destination),
            stage: RestoreStage::Begun,
            continues: false,
            destination,
        })
    }

    pub(super) async fn holds_keys(
        &self,
        bucket: &Bucket,
        prefix: Option<&OsStr>,
    ) -> anyhow::Result<bool> {
        Pages::new(self.client.clone(), bucket, None).with("prefix", prefix).may_have_keys().await
    }
}
