//! The names and dates of backups.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::coverage;
use crate::documents::BackupPlan;
use starling_admin::words::span;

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
    let at = moment(ms);
    let (hour, minute, second, milli) = at.to_hms_milli();
    format!("{}T{hour:02}{minute:02}{second:02}.{milli:03}Z", at.date())
}

pub fn now_ms() -> u64 {
    u64::try_from(OffsetDateTime::now_utc().unix_timestamp_nanos() / 1_000_000).unwrap_or_default()
}

pub fn rfc3339(ms: u64) -> String {
    moment(ms).format(&Rfc3339).unwrap_or_default()
}

/// A date with three decimals, as the API writes it.
pub fn rfc3339_with_ms(ms: u64) -> String {
    format!("{}.{:03}Z", rfc3339(ms - ms % 1_000).trim_end_matches('Z'), ms % 1_000)
}

fn moment(ms: u64) -> OffsetDateTime {
    let at = OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000);
    at.unwrap_or(OffsetDateTime::UNIX_EPOCH)
}
