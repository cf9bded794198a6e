//! Counts and reports the outcome of a restore.

use std::collections::BTreeMap;

use anyhow::ensure;
use serde::Serialize;
use serde_json::{Value, json};

use super::RestoreArgs;
use crate::import::{WrittenBatch, check_doubt, counted};
use crate::output::{self, tell};
use starling_types::Bucket;

/// The keys of one bucket, counted by outcome.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct RestoredKeys {
    /// Written by this command.
    pub keys: u64,
    /// The cluster has them already, so they were left alone.
    pub present: u64,
    /// They have expired since the backup.
    pub expired: u64,
    /// A restore that continues has found them deleted, so they were left alone.
    #[serde(skip_serializing_if = "is_zero")]
    pub deleted: u64,
    /// Somebody else has written them during the restore of a moment, so they were left alone.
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
        let (deleted, differing) = (batch.deleted.len() as u64, batch.differing.len() as u64);
        self.keys += batch.entries - batch.expired - batch.left_alone - batch.in_doubt;
        self.present += batch.left_alone - deleted - differing;
        self.differing += differing;
        self.expired += batch.expired;
        self.deleted += deleted;
        self.in_doubt += batch.in_doubt;
    }
}

/// The outcome of a restore.
#[derive(Debug, Default)]
pub(super) struct Restored {
    pub buckets: BTreeMap<Bucket, RestoredKeys>,
    /// The buckets that are not restored, or only in part, and why.
    pub failed: BTreeMap<Bucket, String>,
}

impl Restored {
    pub(super) fn sum(&self, of: fn(&RestoredKeys) -> u64) -> u64 {
        self.buckets.values().map(of).sum()
    }
}

/// The backup or the time that was restored.
pub(super) struct Origin {
    pub name: String,
    /// With `--at`: the moment of each bucket.
    pub moments: Option<BTreeMap<Bucket, Value>>,
}

/// Prints the result. Fails unless everything was restored.
pub(super) fn report(
    args: &RestoreArgs,
    Origin { name, moments }: &Origin,
    restored: &Restored,
    seconds: f64,
) -> anyhow::Result<()> {
    let Restored { buckets, failed } = restored;
    let (keys, present) = (restored.sum(|it| it.keys), restored.sum(|it| it.present));
    let (expired, refused) = (restored.sum(|it| it.expired), restored.sum(|it| it.refused));
    let (deleted, differing) = (restored.sum(|it| it.deleted), restored.sum(|it| it.differing));
    let origin = match moments {
        Some(_) if name == "latest" => "history".into(),
        Some(_) => format!("history at {name}"),
        None => format!("backup {name}"),
    };
    if args.json {
        output::write_json(&json!({
            "name": name, "keys": keys, "present": present, "expired": expired, "refused": refused, "buckets": buckets,
            "failed": failed, "seconds": seconds, "moments": moments, "deleted": deleted, "differing": differing
        }))?;
    } else {
        for (bucket, restored) in buckets {
            let end = if failed.contains_key(bucket) { ", then it failed" } else { "" };
            output::write_line(&format!(
                "{bucket}: {}{end}",
                counted(restored.keys, "key", "keys")
            ))?;
        }
        let mut line =
            format!("restored {} from {origin} in {seconds:.1} s", counted(keys, "key", "keys"));
        line.extend(
            (present > 0).then(|| format!("; {} there already", counted(present, "was", "were"))),
        );
        line.extend((expired > 0).then(|| format!("; {expired} expired since")));
        output::write_line(&line)?;
    }
    let names: Vec<&str> = failed.keys().map(Bucket::as_str).collect();
    let shares = match args.only {
        Some(_) => ". If a bucket was dropped, or you drop it now, run ALL shares again",
        None => "",
    };
    ensure!(
        failed.is_empty(),
        "the restore is incomplete: {} failed, as said above. Remove the cause, and restore the {origin} again{shares}",
        names.join(", ")
    );
    ensure!(refused == 0, "the cluster can't take {refused} of the keys; they are named above");
    check_doubt(restored.sum(|it| it.in_doubt))?;
    if let Some(share) = args.only {
        tell!(
            "starling: this was share {share}. The restore is complete once all shares have ended"
        );
    }
    if keys + deleted + differing == 0 {
        warn_of_no_keys(args, &origin, restored);
    }
    Ok(())
}

fn warn_of_no_keys(args: &RestoreArgs, origin: &str, restored: &Restored) {
    let (present, expired) = (restored.sum(|it| it.present), restored.sum(|it| it.expired));
    // The other shares, the histories or an earlier run may have all buckets.
    let has_no_part = (args.only.is_some() || args.without_history || args.at.is_some())
        && restored.buckets.is_empty();
    if !has_no_part && (present == 0 || args.only_missing) {
        let why = match (present, expired, &args.part.prefix) {
            (1.., ..) => "All its keys have a value in the cluster",
            (0, 1.., _) => "All its keys have expired",
            (0, 0, Some(_)) => "It has no key with this prefix",
            (0, 0, None) => "It has no keys",
        };
        let advice = match args.at {
            Some(_) => "`starling backup history` shows when they had a value",
            None => {
                "it may have been made after their loss: `starling backup list` shows the other backups, and \
                     `starling backup show` what each holds"
            }
        };
        let share = args.only.map_or_else(String::new, |share| format!("share {share} of "));
        tell!(
            "starling: warning: NO KEY WAS RESTORED from {share}{origin}. {why}. If keys are missing, {advice}"
        );
    }
}
