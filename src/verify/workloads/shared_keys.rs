//! Clients at all sites replace and delete the same keys, with contexts. A value must survive until a write's context
//! covers it.

use rand::RngExt as _;

use super::{BucketKind, Workload};
use crate::client::{Basis, Client};
use crate::history::Kind;
use crate::judge::{Evidence, KeyUse};
use crate::report::{Anomaly, Finding};

pub(super) const WORKLOAD: Workload = Workload {
    name: "shared-keys",
    bucket: BucketKind::Ordinary,
    step: |client| Box::pin(step(client)),
    check,
};

const KEYS: u64 = 8;

async fn step(client: &mut Client<'_>) {
    let key = client.recent_key(KEYS);
    let Some(seen) = client.get(&key).await else { return };
    let deletes = !seen.item.values.is_empty() && client.random.random_bool(0.5);
    client.write(&key, (!deletes).then(|| client.unique()), Basis::Context(&seen)).await;
}

fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let found = evidence.keys.iter().filter_map(|(key, uses)| {
        let mut writes = uses.iter().filter(|it| it.is_acknowledged());
        let (anomaly, uses) = writes.find_map(|write| fault_of(write, uses))?;
        Some(evidence.finding(anomaly, Some(key), uses.iter().map(|it| it.operation)))
    });
    found.collect()
}

/// Finds the last read that wrongly lacks or shows the value of an acknowledged write.
fn fault_of<'a>(write: &KeyUse<'a>, uses: &[KeyUse<'a>]) -> Option<(Anomaly, Vec<KeyUse<'a>>)> {
    let value = write.values.first()?;
    let replaces = |it: &&KeyUse| it.operation.may_have_written() && it.replaces(value);
    let successors: Vec<&KeyUse> = uses.iter().filter(replaces).collect();
    uses.iter().rev().filter(|it| it.operation.is_fresh_read()).find_map(|read| {
        if read.values.contains(value) {
            let successor =
                successors.iter().find(|it| it.is_acknowledged() && it.precedes(read))?;
            // Report this only if the write was sent once. A retry may have stored a second version, which the
            // replacing write never saw.
            let is_sent_once = write.operation.attempts.len() <= 1;
            return is_sent_once.then(|| (Anomaly::CameBack, vec![*write, **successor, *read]));
        }
        let is_due = write.precedes(read) && successors.iter().all(|it| read.precedes(it));
        let is_last = read.operation.kind == Kind::LastList;
        let anomaly = if is_last { Anomaly::LostWrite } else { Anomaly::StaleRead };
        is_due.then(|| (anomaly, vec![*write, *read]))
    })
}
