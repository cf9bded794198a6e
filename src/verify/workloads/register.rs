//! Reads, writes and deletes of a few keys in an exact bucket, with and without conditions.

use rand::RngExt as _;

use super::{BucketKind, Workload};
use crate::client::{Basis, Client};

pub(super) const WORKLOAD: Workload = Workload {
    name: "register",
    bucket: BucketKind::Exact,
    step: |client| Box::pin(step(client)),
    check: |_| Vec::new(),
};

const KEYS: u64 = 2;

async fn step(client: &mut Client<'_>) {
    let value = client.random.random_bool(0.85).then(|| client.unique());
    match client.random.random_range(0..6) {
        0 | 1 => {
            let key = client.recent_key(KEYS);
            client.get(&key).await;
        }
        2 => {
            let key = client.present_key(KEYS);
            client.write(&key, value, Basis::Blind).await;
        }
        choice => {
            let key = client.present_key(KEYS);
            // The condition comes from a read, or from a write.
            let seen = match client.random.random_bool(0.7) {
                true => client.get(&key).await,
                false => client.write(&key, Some(client.unique()), Basis::Blind).await,
            };
            let Some(seen) = seen else { return };
            let basis = if choice == 3 { Basis::Context(&seen) } else { Basis::Etag(&seen) };
            client.write(&key, value, basis).await;
        }
    }
}
