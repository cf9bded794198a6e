//! Checks that skipping matches the store's content under concurrent writes.

use std::cell::RefCell;

use futures_util::FutureExt;
use proptest::prelude::{Just, Strategy, any, prop_assert, prop_assert_eq, proptest};
use proptest::{collection, prop_oneof};

use super::*;
use crate::disk::deleted_runs::Written;
use starling_protocol::causality::{Content, Context, New, Record, Value};
use starling_storage::schema::{bucket_range, keys_range, record_key};
use starling_storage::{Batch, Durability, MemoryStore, Space, Store, Syncing};
use starling_types::{
    ActorId, Bucket, HlcStamp, Key, KeyPath, PartitionId, ReplicationFactor, VnodeId,
};

const NOW_MS: u64 = 1_000_000;

/// The state that a key is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Live,
    Deleted,
    /// A value that expired long ago.
    Expired,
    /// A value that has expired a moment ago.
    JustExpired,
    Husk,
    Gone,
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Key(u8, Kind),
    /// All keys at once, as when a vnode is dropped.
    DropAll,
}

/// The timing of a batch relative to a list's read.
#[derive(Clone, Copy, Debug)]
enum Moments {
    /// Queued and visible before the list reads.
    Before,
    /// Queued before, visible after.
    QueuedBefore,
    /// Queued before; visible right after the list has read.
    EndsMeanwhile,
    /// Queued and visible right after the list has read, before it caches anything.
    Meanwhile,
    /// Queued right after the list has read, and visible later.
    BeginsMeanwhile,
}

struct Tested {
    store: MemoryStore,
    runs: DeletedRuns,
    writes: u64,
}

fn vnode() -> VnodeId {
    let table = ReplicationFactor::new(3).expect("valid");
    VnodeId { table, partition: PartitionId::new(0) }
}

fn bucket() -> Bucket {
    Bucket::new("b").expect("valid")
}

fn stored_key(key: u8) -> Bytes {
    let key = Key::new(vec![key]).expect("valid");
    record_key(vnode(), &KeyPath { bucket: bucket(), key })
}

impl Tested {
    fn batch(&mut self, change: Change) -> Batch {
        let mut batch = Batch::new();
        let Change::Key(key, kind) = change else {
            batch.delete_prefix(Space::Records, bucket_range(vnode(), &bucket()).start);
            return batch;
        };
        self.writes += 1;
        let value = || Content::Value(Value::default());
        let new = match kind {
            Kind::Gone => {
                batch.delete(Space::Records, stored_key(key));
                return batch;
            }
            Kind::Live => New::from(value()),
            Kind::Deleted | Kind::Husk => New::from(Content::Tombstone),
            Kind::Expired => New { expires_ms: 1, ..New::from(value()) },
            Kind::JustExpired => New { expires_ms: NOW_MS - 1, ..New::from(value()) },
        };
        let mut record = Record::default();
        record.update(&Context::new(), new, HlcStamp::default(), ActorId::new(1), self.writes);
        let husk = record.stripped().filter(|_| kind == Kind::Husk);
        batch.put(Space::Records, stored_key(key), husk.unwrap_or(record).to_stored_bytes());
        batch
    }

    fn apply(&self, batch: Batch) {
        let commit = self.store.commit(batch, Syncing::AsConfigured).now_or_never();
        commit.expect("at once").expect("applied");
    }

    /// Skips, and calls `meanwhile` after the first page was read.
    fn skip(&self, range: &KeyRange, order: Order, meanwhile: impl FnOnce()) -> Vec<Skipped> {
        let meanwhile = RefCell::new(Some(meanwhile));
        let read = |range, order, limit| {
            let page = self.store.walk(Space::Records, vec![range], order, limit).now_or_never();
            meanwhile.take().into_iter().for_each(|meanwhile| meanwhile());
            let page: BoxFuture<'static, _> = Box::pin(std::future::ready(page.expect("at once")));
            page
        };
        let steps = ListSteps::SHORT;
        let range = range.clone();
        let skipping = Skipping { range, order, steps, now_ms: NOW_MS };
        self.runs.skip(read, skipping).now_or_never().expect("at once")
    }

    /// Applies an update concurrently with a list, with the given timing.
    fn change(&mut self, change: Change, moments: Moments, range: &KeyRange, order: Order) {
        let batch = self.batch(change);
        let written = Written::by(&batch);
        match moments {
            Moments::Before => {
                self.runs.begin(&written);
                self.apply(batch);
                self.runs.end(written);
                self.skip(range, order, || {});
            }
            Moments::QueuedBefore => {
                self.runs.begin(&written);
                self.skip(range, order, || {});
                self.apply(batch);
                self.skip(range, order, || {});
                self.runs.end(written);
            }
            Moments::EndsMeanwhile => {
                self.runs.begin(&written);
                self.skip(range, order, || {
                    self.apply(batch);
                    self.runs.end(written);
                });
            }
            Moments::Meanwhile => {
                self.skip(range, order, || {
                    self.runs.begin(&written);
                    self.apply(batch);
                    self.runs.end(written);
                });
            }
            Moments::BeginsMeanwhile => {
                self.skip(range, order, || self.runs.begin(&written));
                self.apply(batch);
                self.skip(range, order, || {});
                self.runs.end(written);
            }
        }
    }

    /// The oracle: reads all deleted records before the first live one, with their sums.
    fn expected(&self, range: &KeyRange, order: Order) -> Vec<Skipped> {
        let mut entries = self.store.entries(Space::Records);
        entries.retain(|(key, _)| range.contains(key));
        if order == Order::Descending {
            entries.reverse();
        }
        let mut all = Vec::new();
        let mut sum = 0_u64;
        for (key, stored) in entries {
            let record = Record::from_stored_bytes(stored).expect("sound");
            if record.is_husk() {
                continue;
            }
            if record.at(NOW_MS - EXPIRED_FOR_MS).has_live_value() {
                break;
            }
            sum = sum.wrapping_add(entry_hash(path_of_record_key(&key), record.digest()));
            all.push((key, sum));
        }
        all
    }
}

fn changes() -> impl Strategy<Value = Change> {
    let kind = prop_oneof![
        2 => Just(Kind::Live),
        9 => Just(Kind::Deleted),
        2 => Just(Kind::Expired),
        1 => Just(Kind::JustExpired),
        1 => Just(Kind::Husk),
        1 => Just(Kind::Gone),
    ];
    prop_oneof![
        40 => (0..24_u8, kind).prop_map(|(key, kind)| Change::Key(key, kind)),
        1 => Just(Change::DropAll),
    ]
}

fn moments() -> impl Strategy<Value = Moments> {
    prop_oneof![
        4 => Just(Moments::Before),
        1 => Just(Moments::QueuedBefore),
        1 => Just(Moments::EndsMeanwhile),
        1 => Just(Moments::Meanwhile),
        1 => Just(Moments::BeginsMeanwhile),
    ]
}

fn ranges() -> impl Strategy<Value = (KeyRange, Order)> {
    let bounds = (0..8_u8, prop_oneof![Just(None), (8..25_u8).prop_map(Some)]);
    (bounds, any::<bool>()).prop_map(|((start, end), is_up)| {
        let end = end.map(|end| Bytes::from(vec![end]));
        let keys = KeyRange { start: vec![start].into(), end };
        let order = if is_up { Order::Ascending } else { Order::Descending };
        (keys_range(vnode(), &bucket(), &keys), order)
    })
}

proptest! {
    /// Each checkpoint has the sum of the records up to it, and the last checkpoint is just before the first live
    /// value.
    #[test]
    fn skipped_records_match_the_store_under_concurrent_writes(
        steps in collection::vec((changes(), moments(), ranges()), 1..80),
        looks in collection::vec(ranges(), 1..6),
    ) {
        let store = MemoryStore::new(Durability::Sync);
        let mut tested = Tested { store, runs: DeletedRuns::default(), writes: 0 };
        for (change, moments, (range, order)) in steps {
            tested.change(change, moments, &range, order);
            for (range, order) in &looks {
                let expected = tested.expected(range, *order);
                let skipped = tested.skip(range, *order, || {});
                prop_assert_eq!(skipped.last(), expected.last());
                prop_assert!(skipped.iter().all(|checkpoint| expected.contains(checkpoint)));
            }
        }
    }
}

#[test]
fn deleted_records_are_read_once_however_often_they_are_skipped() {
    let store = MemoryStore::new(Durability::Sync);
    let mut tested = Tested { store, runs: DeletedRuns::default(), writes: 0 };
    let range = bucket_range(vnode(), &bucket());
    for key in 0..200 {
        let batch = tested.batch(Change::Key(key, Kind::Deleted));
        tested.apply(batch);
    }
    let read = |order| {
        let records = RefCell::new(0);
        let read = |range, order, limit| {
            let page = tested.store.walk(Space::Records, vec![range], order, limit);
            let page = page.now_or_never().expect("at once");
            *records.borrow_mut() += page.as_ref().map_or(0, |page| page.entries.len());
            let page: BoxFuture<'static, _> = Box::pin(std::future::ready(page));
            page
        };
        let steps = ListSteps { run_records: 10, ..ListSteps::SHORT };
        let range = range.clone();
        let skipping = Skipping { range, order, steps, now_ms: NOW_MS };
        let skipped = tested.runs.skip(read, skipping).now_or_never().expect("at once");
        assert!(skipped.len() > 10, "{}", skipped.len());
        *records.borrow()
    };
    assert_eq!(read(Order::Ascending), 200);
    for order in [Order::Ascending, Order::Descending, Order::Ascending] {
        let again = read(order);
        assert!(again < 100, "{again} of 200 records were read again");
    }
}
