//! Writes records directly into data directories, which is much faster than loading them through a cluster.

use std::path::Path;
use std::time::Duration;

use starling_protocol::causality::{Content, Context, Record, Value};
use starling_protocol::ring::token_of;
use starling_rocks::{RocksOptions, RocksStore};
use starling_storage::schema::{MetaKey, record_key};
use starling_storage::{Batch, Space, Store, Syncing};
use starling_types::{
    ActorId, Bucket, HlcStamp, Key, KeyPath, PartitionCount, ReplicationFactor, VnodeId,
};
use tokio::time::sleep;

/// The default number of partitions.
pub(super) const PARTITIONS: u32 = 1_024;

/// Returns the bucket and key that the load generator uses for this key number.
pub(super) fn path(key: u32) -> KeyPath {
    let bucket = Bucket::new("bench").expect("valid");
    KeyPath { bucket, key: Key::new(format!("key-{key:08}").into_bytes()).expect("valid") }
}

/// Returns a key's vnode for the given replication factor.
pub(super) fn vnode(path: &KeyPath, replicas: u8) -> VnodeId {
    let partitions = PartitionCount::new(PARTITIONS).expect("a power of two");
    let table = ReplicationFactor::new(replicas).expect("1 to 16");
    VnodeId { table, partition: partitions.partition_of(token_of(path)) }
}

/// Writes records with old timestamps into the data directory of a node that holds all keys. Every call writes the same
/// records. The node computes the digests at its next start.
///
/// # Errors
/// If the store fails.
pub(super) async fn put_into(
    directory: &Path,
    replicas: u8,
    keys: u32,
    value_bytes: usize,
) -> anyhow::Result<()> {
    let store = RocksStore::open(directory, &RocksOptions::default())?;
    let mut batch = Batch::new();
    batch.delete(Space::Meta, MetaKey::Trees);
    for key in 0..keys {
        let path = path(key);
        let mut record = Record::absent();
        let body = vec![key as u8; value_bytes].into();
        let content = Content::Value(Value { body, ..Value::default() });
        record.update(&Context::empty(), content, HlcStamp::new(1, key), ActorId::new(7), 0);
        let at = record_key(vnode(&path, replicas), &path);
        batch.put(Space::Records, at, record.to_stored_bytes());
        if batch.bytes() > 1 << 20 {
            store.commit(std::mem::take(&mut batch), Syncing::AsConfigured).await?;
        }
    }
    store.commit(batch, Syncing::Always).await?;
    Ok(store.close().await?)
}

/// Waits until a directory's files are compacted, so that compaction does not compete with the measurement.
///
/// # Errors
/// If the store fails.
pub(super) async fn settle(directory: &Path) -> anyhow::Result<()> {
    const QUIET_FOR: u32 = 10;
    let store = RocksStore::open(directory, &RocksOptions::default())?;
    let mut quiet = 0;
    while quiet < QUIET_FOR {
        sleep(Duration::from_millis(100)).await;
        let is_quiet = store.statistics().pending_compaction_bytes == 0;
        quiet = if is_quiet { quiet + 1 } else { 0 };
    }
    Ok(store.close().await?)
}
