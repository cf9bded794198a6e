//! Clients with sessions write shared keys, and read them at `one` through random nodes. Other reads have `max_staleness`.

use rand::RngExt as _;

use super::{BucketKind, Workload};
use crate::client::Client;
use crate::judge::sessions;

/// Uses one key per period, so that a node often reads that key twice within the staleness bound.
pub(super) const ORDINARY: Workload = Workload {
    name: "sessions",
    bucket: BucketKind::Ordinary,
    step: |client| Box::pin(step(client, 1)),
    check: sessions::check,
};

pub(super) const EXACT: Workload = Workload {
    name: "exact-sessions",
    bucket: BucketKind::Exact,
    step: |client| Box::pin(step(client, 3)),
    check: sessions::check,
};

async fn step(client: &mut Client<'_>, keys: u64) {
    let key = client.recent_key(keys);
    match client.steps % 10 {
        0 | 3 | 6 | 8 => client.put_in_session(&key).await,
        1 | 4 | 5 | 9 => client.get_in_session(&key).await,
        _ => {
            let bound_ms = client.random.random_range(1..=3_000);
            client.get_within(&key, bound_ms).await;
        }
    }
}
