//! Buckets that are over their quotas.

use super::words::list;
use super::{Facts, Finding};
use crate::view::Severity;

pub(super) fn exceeded(facts: &Facts) -> Option<Finding> {
    let first = facts.over_quota.first()?;
    let act = match &facts.over_quota[..] {
        [_] => format!("Bucket {first} is over its quota: delete keys, or raise the quota."),
        all => format!(
            "Buckets {} are over their quotas: delete keys, or raise the quotas.",
            list(all, "and")
        ),
    };
    Some(
        Finding::new(Severity::Warn, "quota-exceeded", facts.data(), act)
            .because("PUTs and edits fail with 403. Reads and deletes still work.")
            .advise(
                "First",
                "Compare the size with the quota.",
                Some(format!("starling bucket get {first}")),
            )
            .advise(
                "Then",
                "Have the bucket's owner delete keys. Or raise the quota, if the disks have space.",
                Some(format!("starling bucket set {first} --limit stored_bytes=SIZE")),
            ),
    )
}
