//! Reads a key before a write that depends on its current value.
//!
//! The key may change between the read and the write. So the write is made conditional on the key still having the
//! versions that were read. The minter checks that condition, as it does for `If-Match`.

use super::{Condition, Get, GetAnswer, OperationError, RequestOptions, Seen, Service, Write};
use crate::view::{LevelView, NodeRole};
use starling_types::{Bucket, Level, ReplicationFactor};

/// How much to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    /// The versions without their values.
    Heads,
    /// The value.
    Value,
    /// The value, from all replicas. This repairs a stale replica that would make the write's condition fail.
    ValueOfAll,
}

/// Adds the condition that `If-Unmodified-Since` stands for, with the date in seconds since 1970.
///
/// # Errors
/// The read has failed.
pub async fn require_unmodified(
    service: &dyn Service,
    write: &mut Write,
    date_s: Option<u64>,
) -> Result<(), OperationError> {
    if let Some(date_s) = date_s {
        let found = read(service, write, Wanted::Heads).await?;
        let condition = unchanged_since(date_s, &found, &write.mutation.seen);
        write.mutation.conditions.push(condition);
    }
    Ok(())
}

/// How many replicas the keys of a bucket have; for error messages.
pub fn replica_count(service: &dyn Service, bucket: &Bucket) -> u8 {
    let bucket = service.bucket(bucket);
    let n = bucket.map_or(ReplicationFactor::default().get(), |bucket| bucket.n);
    let Ok(cluster) = service.cluster() else { return n };
    let holds = |role| matches!(role, NodeRole::Member | NodeRole::Leaving);
    let holders = cluster.nodes.iter().filter(|node| holds(node.role) && node.weight > 0.0);
    u8::try_from(holders.count()).map_or(n, |holders| n.min(holders.max(1)))
}

/// Reads the key of a write at the write's own level.
pub(super) async fn read(
    service: &dyn Service,
    write: &Write,
    wanted: Wanted,
) -> Result<GetAnswer, OperationError> {
    let path = &write.mutation.path;
    if let Some(level) = write.terms.level {
        level.for_write(replica_count(service, &path.bucket))?;
    }
    let level = write.terms.level.or_else(|| match service.bucket(&path.bucket).ok()?.w {
        LevelView::Name(name) => Level::parse_name(&name).ok(),
        LevelView::Count(count) => Level::parse_count(&count.to_string()).ok(),
    });
    // Reads don't support `any`, so use the lowest level that they do support.
    let level = level.map(|level| if level == Level::Any { Level::One } else { level });
    let get = |level| {
        let terms = RequestOptions { level, ..write.terms.clone() };
        let with_bodies = wanted != Wanted::Heads;
        service.get(Get { path: path.clone(), version: None, with_bodies, terms })
    };
    if wanted == Wanted::ValueOfAll {
        match get(Some(Level::All)).await {
            Err(OperationError::Unavailable(_)) => {}
            found => return found,
        }
    }
    get(level).await
}

/// The condition for `If-Unmodified-Since`, with the date in seconds since 1970. An unknown key counts as unmodified.
pub(super) fn unchanged_since(date_s: u64, found: &GetAnswer, seen: &Seen) -> Condition {
    let is_unchanged = found.modified.is_none_or(|modified| modified.dated_s <= date_s);
    // With siblings, also require a context: a date alone does not prove that the client has seen all of them.
    let are_seen = found.siblings < 2 || seen.is_told();
    // If a check failed, return a condition that never matches, instead of an error. The write then gets the normal
    // 412. But a retry of a successful write still gets that write's stored result.
    Condition::SetIsOneOf(if is_unchanged && are_seen { vec![found.set] } else { Vec::new() })
}
