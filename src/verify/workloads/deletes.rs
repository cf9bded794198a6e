//! Writes new keys in an ordinary bucket, and deletes most of them. No deleted key may come back, and no other may vanish.

use rand::RngExt as _;

use super::{BucketKind, Workload};
use crate::client::{Basis, Client};
use crate::judge::registers;

pub(super) const WORKLOAD: Workload = Workload {
    name: "deletes",
    bucket: BucketKind::Ordinary,
    step: |client| Box::pin(step(client)),
    check: registers::check,
};

/// Reads pick their keys from this many recent steps.
const RECENT_STEPS: u64 = 20;

async fn step(client: &mut Client<'_>) {
    let key = format!("k{}-{}", client.number, client.steps);
    let written = client.write(&key, Some(client.unique()), Basis::Blind).await;
    if let Some(written) = written.filter(|_| client.random.random_bool(0.7)) {
        let is_blind = client.random.random_bool(0.3);
        client
            .write(&key, None, if is_blind { Basis::Blind } else { Basis::Context(&written) })
            .await;
    }
    let clients = client.clients();
    let steps = client.steps;
    let writer = client.random.random_range(0..clients);
    let step = client.random.random_range(steps.saturating_sub(RECENT_STEPS)..=steps);
    client.get(&format!("k{writer}-{step}")).await;
}
