//! The outcome of a restore.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use crate::history::file::Mark;
use starling_import::WrittenBatch;
use starling_types::Bucket;

/// The keys of one bucket, counted by outcome.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct RestoredKeys {
    /// Written by this command.
    pub keys: u64,
    /// The cluster has them already, so they were left alone.
    pub present: u64,
    /// They have expired since the backup.
    pub expired: u64,
    /// A restore that continues has found them deleted, so they were left alone.
    #[serde(skip_serializing_if = "is_zero")]
    pub deleted: u64,
    /// Somebody else has written them before a recovery, or during the restore of a moment, so they were left alone.
    #[serde(skip_serializing_if = "is_zero")]
    pub differing: u64,
    /// The cluster's limits or the bucket don't allow them.
    pub refused: u64,
    /// They have another value, but a try whose outcome is unknown may have written them too.
    #[serde(skip)]
    pub in_doubt: u64,
}

const fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl RestoredKeys {
    /// The number of keys that another run could still restore.
    pub(super) const fn lacking(&self) -> u64 {
        self.deleted + self.refused
    }

    pub(super) const fn add(&mut self, batch: &WrittenBatch) {
        let deleted = batch.deleted.len() as u64;
        let differing = batch.differing.len() as u64;
        let set_aside = batch.set_aside.len() as u64;
        self.keys += batch.entries - batch.expired - batch.left_alone - batch.in_doubt - set_aside;
        self.refused += set_aside;
        self.present += batch.left_alone - deleted - differing;
        self.differing += differing;
        self.expired += batch.expired;
        self.deleted += deleted;
        self.in_doubt += batch.in_doubt;
    }
}

/// The outcome of a restore.
#[derive(Debug, Default)]
pub struct Restored {
    pub buckets: BTreeMap<Bucket, RestoredKeys>,
    /// The buckets that are not restored, or only in part, and why.
    pub failed: BTreeMap<Bucket, String>,
}

impl Restored {
    pub fn sum(&self, of: fn(&RestoredKeys) -> u64) -> u64 {
        self.buckets.values().map(of).sum()
    }
}

/// The buckets whose histories a restore has left out, each with its state and the cause.
pub(super) type LeftOut = BTreeMap<Bucket, String>;

/// The end of a restore that has begun to write.
pub struct RestoreEnd {
    /// The backup or the time.
    pub name: String,
    /// The moment of each bucket, if it has restored a time.
    pub moments: Option<BTreeMap<Bucket, Mark>>,
    pub restored: Restored,
    /// The buckets that an earlier run of this restore has finished.
    pub restored_before: Vec<Bucket>,
    pub took: Duration,
    /// The buckets that have too few replicas on the nodes that were read.
    pub lacks_replicas: Vec<String>,
    /// False if it has left out buckets or keys.
    pub is_whole: bool,
    /// Says how to restore the buckets that the histories lack.
    pub next_step: Option<String>,
    /// The outcome of the removal of its temporary files.
    pub cleaned: anyhow::Result<()>,
}
