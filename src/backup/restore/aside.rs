//! The keys that a unique index has refused. The term may belong to a key that is restored later, or two keys may have
//! swapped their terms. So they are tried again at the end, in one atomic batch.

use anyhow::bail;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::NAMED_KEYS;
use starling_admin::client::{Client, problem, quoted_key};
use starling_admin::note;
use starling_admin::words::counted;
use starling_api::batch::MOST_OPERATIONS;
use starling_api::codes::Code;
use starling_api::problem::Problem;
use starling_import::BATCH_BYTES;
use starling_types::printable::escape_line;
use starling_types::{Bucket, Key};

#[derive(Default)]
pub(super) struct Aside {
    /// Stops growing once they don't fit into one batch.
    writes: Vec<AsideWrite>,
    count: usize,
    bytes: usize,
}

struct AsideWrite {
    key: Key,
    /// An operation of a batch that is not atomic.
    operation: Value,
    refused_at: Instant,
}

impl AsideWrite {
    /// The operation for an atomic batch that is sent now.
    fn in_atomic_batch(&self) -> Value {
        let mut operation = self.operation.clone();
        operation["idempotency_key"] = Value::Null;
        let ttl_ms =
            operation["ttl"].as_str().and_then(|it| it.strip_suffix("ms")?.parse::<u128>().ok());
        if let Some(ttl_ms) = ttl_ms {
            let left_ms = ttl_ms.saturating_sub(self.refused_at.elapsed().as_millis());
            operation["ttl"] = format!("{}ms", left_ms.max(1)).into();
        }
        operation
    }
}

impl Aside {
    pub(super) fn add(&mut self, key: Key, operation: Value) {
        self.count += 1;
        self.bytes += operation.to_string().len();
        if self.fits() {
            self.writes.push(AsideWrite { key, operation, refused_at: Instant::now() });
        }
    }

    const fn fits(&self) -> bool {
        self.count <= MOST_OPERATIONS && self.bytes <= BATCH_BYTES
    }

    /// Writes the keys that the bucket takes together, and names the others. Returns how many it has written.
    pub(super) async fn write(mut self, client: &Client, bucket: &Bucket) -> anyhow::Result<u64> {
        let written = if self.fits() { self.write_together(client, bucket).await? } else { 0 };
        if written < self.count {
            let keys = counted((self.count - written) as u64, "key", "keys");
            note!(
                client,
                "a unique index of {bucket} has refused {keys}, because other keys have those values now. Change these other \
                 keys, which `starling find` shows, and restore again. If they are all in the backup too, run \
                 `starling index drop` instead: the restore builds the index again"
            );
        }
        Ok(written as u64)
    }

    /// Each response names only one refused key, so this gives up after some of them.
    async fn write_together(&mut self, client: &Client, bucket: &Bucket) -> anyhow::Result<usize> {
        for _ in 0..=NAMED_KEYS {
            let Some(first) = self.writes.first() else { break };
            let id = format!(
                "{}-of-{}",
                first.operation["idempotency_key"].as_str().unwrap_or_default(),
                self.writes.len()
            );
            let operations: Vec<Value> =
                self.writes.iter().map(AsideWrite::in_atomic_batch).collect();
            let body = json!({"atomic": true, "operations": operations});
            let request = || client.request("POST", "/v1/batch?timeout=30s").repeatable();
            let response =
                client.send_again(|| request().header("idempotency-key", &id).json(&body)).await?;
            if response.status.is_success() {
                return Ok(self.writes.len());
            }
            let results = serde_json::from_slice::<Problem<'_>>(&response.body)
                .ok()
                .and_then(|it| it.results);
            let mut results = results.into_iter().flatten().enumerate();
            let Some((place, refused)) = results.find(|(_, it)| it.code != Code::NotApplied.name())
            else {
                bail!(problem(&response));
            };
            let key = quoted_key(&self.writes.remove(place).key);
            let why = match refused.index {
                Some(index) => format!("another key has its value in the unique index {index}"),
                None => refused.detail.into(),
            };
            note!(client, "key {key} of {bucket} is left out: {}", escape_line(&why));
        }
        Ok(0)
    }
}
