//! Each key of an ordinary bucket has one writer and many readers. At `quorum`, such a key is linearizable.

use rand::RngExt as _;

use super::{BucketKind, Workload};
use crate::client::{Basis, Client};
use crate::judge::registers;

pub(super) const WORKLOAD: Workload = Workload {
    name: "one-writer",
    bucket: BucketKind::Ordinary,
    step: |client| Box::pin(step(client)),
    check: registers::check,
};

async fn step(client: &mut Client<'_>) {
    let clients = client.clients() as u64;
    if client.steps.is_multiple_of(3) {
        let key = format!("{}-{}", client.present_key(1), client.number);
        client.write(&key, Some(client.unique()), Basis::Blind).await;
    } else {
        let writer = client.random.random_range(0..clients);
        let key = format!("{}-{writer}", client.recent_key(1));
        client.get(&key).await;
    }
}
