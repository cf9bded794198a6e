//! Whether a backup has enough replicas to hold every write that a quorum has acknowledged.

use std::collections::BTreeMap;

use super::documents::BackupPlan;

/// How many partitions a message names.
const NAMED: usize = 20;

/// Describes the partitions with too few replicas in the backup. Empty if there are none.
pub(super) fn gaps(plan: &BackupPlan) -> Vec<String> {
    let mut tables: BTreeMap<(u8, u8), Vec<u8>> = BTreeMap::new();
    for table in plan.nodes.values().flatten() {
        let copies = tables.entry((table.n, table.replicas)).or_default();
        copies.resize(plan.partitions as usize, 0);
        for partition in &table.complete {
            if let Some(count) = copies.get_mut(*partition as usize) {
                *count = count.saturating_add(1);
            }
        }
    }
    let gap = |((n, replicas), copies): ((u8, u8), Vec<u8>)| {
        // So many replicas share one with every quorum.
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
