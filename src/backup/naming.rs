//! The names and dates of backups.

use chrono::Utc;

use crate::coverage;
use crate::documents::BackupPlan;
use starling_admin::words::span;
use starling_types::dates;

/// How far the clocks of two machines may differ.
const CLOCKS_DIFFER_MS: u64 = 5 * 60 * 1_000;

/// The state of a finished backup.
pub fn state(plan: &BackupPlan) -> &'static str {
    if coverage::gaps(plan).is_empty() { "complete" } else { "partial" }
}

/// Names a finished backup, with its age and its cluster.
pub fn introduce(name: &str, plan: &BackupPlan) -> String {
    let age = match seconds_since(plan.begun_ms) {
        Some(seconds) => format!("{} old", span(seconds)),
        None => "dated in the future".into(),
    };
    format!("backup {name}, {}, {age}, of cluster {}", state(plan), short_cluster(plan))
}

/// How long ago a time was. `None` if it is well in the future.
pub fn seconds_since(ms: u64) -> Option<u64> {
    let now_ms = now_ms();
    (ms <= now_ms + CLOCKS_DIFFER_MS).then(|| now_ms.saturating_sub(ms) / 1_000)
}

pub fn short_cluster(plan: &BackupPlan) -> String {
    plan.cluster_id.chars().take(8).collect()
}

/// The name of a backup that begins at this time: the date and the time in UTC.
pub fn name_at(ms: u64) -> String {
    dates::date_at(ms).format("%FT%H%M%S%.3fZ").to_string()
}

pub fn now_ms() -> u64 {
    dates::ms_of(Utc::now())
}
