//! Random batches against a naive model: one sorted map per space.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::{Just, Strategy, any, prop_oneof, proptest};
use proptest::test_runner::Config;

use starling_storage::schema::{bucket_range, record_key};
use starling_storage::{
    Batch, BatchEntry, Durability, KeyRange, MemoryStore, ScanLimit, Space, Store, Syncing,
};
use starling_types::{Bucket, Key, KeyPath, Order, PartitionId, ReplicationFactor, VnodeId};

use super::open;

type Model = BTreeMap<(Space, Bytes), Bytes>;

fn spaces() -> impl Strategy<Value = Space> {
    prop_oneof![Just(Space::Records), Just(Space::Trees)]
}

/// Few and short keys, so that changes often hit the same one.
fn short_keys() -> impl Strategy<Value = Bytes> {
    proptest::collection::vec(0..4_u8, 1..4).prop_map(Bytes::from)
}

fn changes() -> impl Strategy<Value = BatchEntry> {
    let values = proptest::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from);
    prop_oneof![
        4 => (spaces(), short_keys(), values)
            .prop_map(|(space, key, value)| BatchEntry::Put { space, key, value }),
        2 => (spaces(), short_keys()).prop_map(|(space, key)| BatchEntry::Delete { space, key }),
        1 => (spaces(), short_keys(), short_keys())
            .prop_map(|(space, start, end)| BatchEntry::DeleteRange { space, start, end }),
    ]
}

fn histories() -> impl Strategy<Value = Vec<Vec<BatchEntry>>> {
    proptest::collection::vec(proptest::collection::vec(changes(), 0..8), 1..12)
}

fn batch_of(changes: &[BatchEntry]) -> Batch {
    let mut batch = Batch::new();
    for change in changes.iter().cloned() {
        match change {
            BatchEntry::Put { space, key, value } => batch.put(space, key, value),
            BatchEntry::Delete { space, key } => batch.delete(space, key),
            BatchEntry::DeleteRange { space, start, end } => batch.delete_range(space, start, end),
        }
    }
    batch
}

fn apply(model: &mut Model, changes: &[BatchEntry]) {
    for change in changes.iter().cloned() {
        match change {
            BatchEntry::Put { space, key, value } => {
                model.insert((space, key), value);
            }
            BatchEntry::Delete { space, key } => {
                model.remove(&(space, key));
            }
            BatchEntry::DeleteRange { space, start, end } => {
                model
                    .retain(|(in_space, key), _| *in_space != space || *key < start || *key >= end);
            }
        }
    }
}

/// Everything in a store, read in pages of 3.
async fn dump(store: &dyn Store) -> Model {
    let mut found = Model::new();
    for space in [Space::Records, Space::Trees] {
        let mut range = KeyRange::all();
        loop {
            let limit = ScanLimit { entries: 3, bytes: 1_000 };
            let page = store.scan(space, range.clone(), limit).await.expect("readable");
            found.extend(page.entries.into_iter().map(|(key, value)| ((space, key), value)));
            let Some(next) = page.next else { break };
            range = range.resume_at(next);
        }
    }
    found
}

async fn check_against_model(store: &dyn Store, history: &[Vec<BatchEntry>]) {
    let mut model = dump(store).await;
    for changes in history {
        store.commit(batch_of(changes), Syncing::AsConfigured).await.expect("healthy");
        apply(&mut model, changes);
        assert_eq!(dump(store).await, model);
        for (space, key) in history.iter().flatten().filter_map(place_of) {
            let found = store.get(space, key.clone()).await.expect("readable");
            assert_eq!(found.as_ref(), model.get(&(space, key)));
        }
    }
    for ((space, key), value) in &model {
        let found = store.get(*space, key.clone()).await.expect("readable");
        assert_eq!(found.as_ref(), Some(value));
    }
}

/// The key that a change sets or deletes; `None` for a range.
fn place_of(change: &BatchEntry) -> Option<(Space, Bytes)> {
    match change {
        BatchEntry::Put { space, key, .. } | BatchEntry::Delete { space, key } => {
            Some((*space, key.clone()))
        }
        BatchEntry::DeleteRange { .. } => None,
    }
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    runtime.block_on(work)
}

proptest! {
    #![proptest_config(Config::with_cases(24))]

    #[test]
    fn rocks_behaves_like_a_sorted_map_across_a_restart(
        before in histories(), after in histories(), flushed: bool,
    ) {
        let dir = tempfile::tempdir().expect("room");
        let store = open(dir.path(), Durability::Sync);
        block_on(check_against_model(&store, &before));
        let model = block_on(dump(&store));
        if flushed {
            block_on(store.close()).expect("healthy");
        }
        drop(store);
        let store = open(dir.path(), Durability::Sync);
        assert_eq!(block_on(dump(&store)), model);
        block_on(check_against_model(&store, &after));
    }
}

/// A change of a record: its partition, its bucket, its key, and whether it is put or deleted.
type OfRecord = (u32, &'static str, u8, bool);

fn of_records() -> impl Strategy<Value = Vec<OfRecord>> {
    let bucket = prop_oneof![Just("a"), Just("ab"), Just("b")];
    proptest::collection::vec((0..3_u32, bucket, 0..4_u8, any::<bool>()), 0..30)
}

fn vnode(partition: u32) -> VnodeId {
    let table = ReplicationFactor::new(3).expect("a factor");
    VnodeId { table, partition: PartitionId::new(partition) }
}

async fn change_records(store: &dyn Store, model: &mut Model, changes: &[OfRecord]) {
    for (partition, bucket, key, is_put) in changes {
        let bucket = Bucket::new(bucket).expect("valid");
        let path = KeyPath { bucket, key: Key::new(vec![b'k' + key]).expect("valid") };
        let key = record_key(vnode(*partition), &path);
        let mut batch = Batch::new();
        if *is_put {
            batch.put(Space::Records, key.clone(), key.clone());
            model.insert((Space::Records, key.clone()), key);
        } else {
            batch.delete(Space::Records, key.clone());
            model.remove(&(Space::Records, key));
        }
        store.commit(batch, Syncing::AsConfigured).await.expect("healthy");
    }
}

/// Lists each bucket in all partitions at once, both ways.
async fn check_buckets(store: &dyn Store, model: &Model) {
    let limit = ScanLimit { entries: 1_000, bytes: 1 << 20 };
    for name in ["a", "ab", "b", "c"] {
        let bucket = Bucket::new(name).expect("valid");
        let ranges: Vec<KeyRange> = (0..4).map(|i| bucket_range(vnode(i), &bucket)).collect();
        for order in [Order::Ascending, Order::Descending] {
            let of = |range: &KeyRange| -> Vec<Bytes> {
                let keys = model.keys().map(|(_, key)| key).filter(|key| range.contains(key));
                match order {
                    Order::Ascending => keys.cloned().collect(),
                    Order::Descending => keys.rev().cloned().collect(),
                }
            };
            let expected: Vec<Bytes> = ranges.iter().flat_map(of).collect();
            let page = store.walk(Space::Records, ranges.clone(), order, limit).await;
            let page = page.expect("readable");
            let found: Vec<Bytes> = page.entries.into_iter().map(|(key, _)| key).collect();
            assert_eq!(found, expected, "{name} {order:?}");
        }
    }
}

proptest! {
    #![proptest_config(Config::with_cases(24))]

    #[test]
    fn buckets_are_listed_whole_from_memory_and_from_files(
        before in of_records(), after in of_records(), flushed: bool,
    ) {
        let dir = tempfile::tempdir().expect("room");
        let mut model = Model::new();
        let store = open(dir.path(), Durability::Os);
        block_on(change_records(&store, &mut model, &before));
        block_on(check_buckets(&store, &model));
        if flushed {
            block_on(store.close()).expect("healthy");
        }
        drop(store);
        let store = open(dir.path(), Durability::Os);
        block_on(check_buckets(&store, &model));
        block_on(change_records(&store, &mut model, &after));
        block_on(check_buckets(&store, &model));
    }
}

proptest! {
    #[test]
    fn memory_behaves_like_a_sorted_map(history in histories()) {
        let store = MemoryStore::new(Durability::Sync);
        block_on(check_against_model(&store, &history));
    }

    #[test]
    fn a_crash_of_memory_leaves_exactly_the_synced_prefix(
        history in histories(), synced in 0..12_usize,
    ) {
        let store = MemoryStore::new(Durability::Os);
        let mut model = Model::new();
        let mut sequence = 0;
        for (i, changes) in history.iter().enumerate() {
            block_on(store.commit(batch_of(changes), Syncing::AsConfigured)).expect("healthy");
            if i < synced {
                block_on(store.sync()).expect("healthy");
                apply(&mut model, changes);
                sequence = store.last_sequence();
            }
        }
        let survivor = store.crash();
        assert_eq!(block_on(dump(&survivor)), model);
        assert_eq!(survivor.last_sequence(), sequence);
    }
}
