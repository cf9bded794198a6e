//! Whether a backup has enough replicas to hold every write that a quorum has acknowledged.

use std::collections::BTreeMap;

use super::documents::{BackupPlan, GroupCopies};
use starling_types::Bucket;

/// How many partitions a message names.
const NAMED: usize = 20;

/// Describes the partitions and exact buckets with too few copies in the backup. Empty if there are none.
pub fn gaps(plan: &BackupPlan) -> Vec<String> {
    [of_partitions(plan, |n| !plan.is_dropped_n(n)), of_exact_buckets(plan)].concat()
}

/// Whether the backup has too few copies of one bucket.
pub fn lacks(plan: &BackupPlan, bucket: &Bucket) -> bool {
    match plan.exact_buckets().get(bucket) {
        Some(copies) => !has_majority(copies),
        None => !of_partitions(plan, |n| Some(n) == plan.n_of(bucket)).is_empty(),
    }
}

/// Describes the exact buckets of which the backup lacks a majority.
pub fn of_exact_buckets(plan: &BackupPlan) -> Vec<String> {
    let lacking = plan.exact_buckets().into_iter().filter(|(_, copies)| !has_majority(copies));
    let gap = |(bucket, _)| {
        format!("the exact bucket {bucket} has no majority of its members in the backup")
    };
    lacking.map(gap).collect()
}

/// Whether the backup has a majority of the group's voters, as listed by the saved member with the latest log. That
/// list can be trusted, because a later membership change would have reached at least one member of any majority.
fn has_majority(copies: &GroupCopies<'_>) -> bool {
    let members = || copies.members.values();
    let Some(latest) = members().max_by_key(|member| &member.position) else { return false };
    let is_saved = |voter: &&String| members().any(|member| member.id == **voter);
    latest.voters.iter().all(|voters| 2 * voters.iter().filter(is_saved).count() > voters.len())
}

fn of_partitions(plan: &BackupPlan, has_n: impl Fn(u8) -> bool) -> Vec<String> {
    let mut tables: BTreeMap<(u8, u8), Vec<u8>> = BTreeMap::new();
    for table in plan.nodes.values().flatten().filter(|table| has_n(table.n)) {
        let copies = tables.entry((table.n, table.replicas)).or_default();
        copies.resize(plan.partitions as usize, 0);
        for partition in &table.complete {
            if let Some(count) = copies.get_mut(*partition as usize) {
                *count = count.saturating_add(1);
            }
        }
    }
    let gap = |((n, replicas), copies): ((u8, u8), Vec<u8>)| {
        // This many replicas overlap with every quorum.
        let needed = replicas - replicas / 2;
        let lacking = copies.iter().enumerate().filter(|(_, count)| **count < needed);
        let lacking: Vec<String> = lacking.map(|(partition, _)| partition.to_string()).collect();
        let named = lacking[..lacking.len().min(NAMED)].join(", ");
        let more = if lacking.len() > NAMED { ", …" } else { "" };
        (!lacking.is_empty()).then(|| {
            format!(
                "{} of {} partitions of buckets with n = {n} have fewer than {needed} of their {replicas} replicas in \
                 the backup ({named}{more})",
                lacking.len(),
                plan.partitions
            )
        })
    };
    tables.into_iter().filter_map(gap).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use starling_api::checkpoints::SavedMember;
    use starling_types::NodeId;

    /// Each tuple has a member's id, the length of its log, and its sets of voters. An id is one letter, so `"abc bde"`
    /// is two sets.
    fn is_enough(members: &[(&str, u64, &str)]) -> bool {
        let member = |(id, index, sets): &(&str, u64, &str)| {
            let voters =
                sets.split(' ').map(|set| set.chars().map(String::from).collect()).collect();
            let member = SavedMember { id: (*id).into(), position: vec![0, 1, *index], voters };
            (NodeId::new(id).expect("a letter"), member)
        };
        let members: BTreeMap<NodeId, SavedMember> = members.iter().map(member).collect();
        has_majority(&GroupCopies { id: "", members: members.iter().collect() })
    }

    #[test]
    fn an_exact_bucket_needs_a_majority_of_each_set_of_voters_in_the_latest_log() {
        assert!(!is_enough(&[]));
        assert!(is_enough(&[("a", 5, "abc"), ("b", 4, "abc")]));
        assert!(!is_enough(&[("a", 5, "abc"), ("x", 5, "abc")]), "a learner does not count");
        assert!(!is_enough(&[("a", 4, "abc"), ("b", 5, "abc bde")]), "d and e may have gone on");
        assert!(is_enough(&[("a", 4, "abc"), ("b", 5, "abc bde"), ("d", 5, "abc bde")]));
    }
}
