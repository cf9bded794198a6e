//! The receipts of `Idempotency-Key`s, and their size limit.

use super::*;
use crate::exact::ReceiptAccount;
use starling_types::FeatureLevel;

/// A bucket whose key `large` has a value of a tenth of `MAX_RECEIPT_BYTES`, mostly as its content type.
fn bucket() -> TestBucket {
    let mut bucket = TestBucket::default();
    bucket.begin_era(1);
    let content_type = Some("x".repeat(MAX_RECEIPT_BYTES as usize / 10).into());
    let value = Value { content_type, body: "v".into(), ..Value::default() };
    bucket.run(vec![operation("large", KeyAction::Put(value, Lifespan::Endless))]);
    bucket
}

fn read_and_write() -> Vec<KeyOperation> {
    vec![put("a", "none"), operation("large", KeyAction::Get)]
}

impl TestBucket {
    /// Sends a transaction with an `Idempotency-Key`, for a token with this prefix.
    fn send_named(
        &mut self,
        key: u128,
        prefix: Option<&str>,
        operations: Vec<KeyOperation>,
    ) -> TransactionEnd {
        let mut transaction = self.request(operations);
        transaction.intent = Some(Intent { key, request: 0 });
        transaction.terms.account = prefix.map(ReceiptAccount::of);
        self.send(&transaction).expect("it is not late")
    }

    fn receipt_bytes(&self) -> u64 {
        self.head.era.as_ref().expect("it has begun").receipt_bytes
    }
}

#[test]
fn at_the_receipt_limit_new_values_are_rejected_and_old_ones_kept() {
    let mut bucket = bucket();
    let ends = Vec::from_iter((0..10).map(|key| bucket.send_named(key, None, read_and_write())));
    let revision = bucket.head.revision;
    assert_eq!(bucket.send_named(10, None, read_and_write()), TransactionEnd::ReceiptsFull);
    assert_eq!(bucket.head.revision, revision, "nothing was written");
    assert_eq!(bucket.send_named(0, None, read_and_write()), ends[0]);
    let writes = vec![put("a", "none"); 1_000];
    assert!(matches!(bucket.send_named(11, None, writes), TransactionEnd::Done(_)));
    bucket.apply(Work::Tidy(bucket.dated()));
    assert!(matches!(bucket.send_named(10, None, read_and_write()), TransactionEnd::Done(_)));
}

#[test]
fn a_prefix_leaves_as_much_to_the_others_as_it_takes() {
    let mut bucket = bucket();
    let ends =
        Vec::from_iter((0..10).map(|key| bucket.send_named(key, Some("a/"), read_and_write())));
    assert!(matches!(ends[3], TransactionEnd::Done(_)) && ends[4] == TransactionEnd::AccountFull);
    assert!(bucket.receipt_bytes() <= MAX_RECEIPT_BYTES / 2);
    for (key, prefix) in [(10, Some("b/")), (11, None)] {
        assert!(matches!(
            bucket.send_named(key, prefix, read_and_write()),
            TransactionEnd::Done(_)
        ));
    }
    bucket.apply(Work::Tidy(bucket.dated()));
    assert_eq!(bucket.receipt_bytes(), 0);
    assert!(bucket.rows.keys().all(|name| !matches!(name, RowName::Account(_))));
}

#[test]
fn a_receipt_stores_no_paths_and_a_retry_gets_them() {
    let mut bucket = bucket();
    // As texts, these paths sort in another order than their names do.
    let source =
        format!(r#"{{"increment": {{"/a/b": 1, "/a!": 2, "/{}": 3}}}}"#, "x".repeat(9_000));
    let first = bucket.send_named(1, None, vec![edit("k", &source)]);
    assert!(postcard::to_vec(&bucket.rows[&RowName::Named(1)]).expect("encodes").len() < 100);
    assert_eq!(bucket.send_named(1, None, vec![edit("k", &source)]), first);
}

#[test]
fn the_counters_of_a_large_batch_count_towards_the_receipt_limit() {
    let mut bucket = bucket();
    let paths = Vec::from_iter((0..100).map(|at| format!(r#""/{at}": {}"#, i64::MAX / 1_000)));
    let one = edit("k", &format!(r#"{{"increment": {{{}}}}}"#, paths.join(",")));
    bucket.send_named(1, None, vec![one.clone()]);
    assert_eq!(bucket.receipt_bytes(), 0, "a single write is free");
    bucket.send_named(2, None, vec![one.clone(); 20]);
    assert_eq!(bucket.send_named(3, None, vec![one; 20]), TransactionEnd::ReceiptsFull);
}

#[test]
fn below_feature_level_4_a_receipt_is_stored_and_counted_as_by_release_0_4_0() {
    let mut bucket = bucket();
    let operations =
        vec![edit("k", r#"{"increment": {"/n": 1}}"#), operation("large", KeyAction::Get)];
    let mut transaction = bucket.request(operations);
    transaction.intent = Some(Intent { key: 1, request: 0 });
    transaction.terms.level = FeatureLevel::new(3);
    let outcome = bucket.apply(Work::Transaction(transaction)).expect("it is not late");
    assert_eq!(bucket.rows[&RowName::Named(1)], StateRow::Named(0, outcome));
    assert_eq!(bucket.receipt_bytes(), 1);
}

#[test]
fn the_metadata_of_a_transactions_reads_is_bounded() {
    let gets = vec![operation("large", KeyAction::Get); 20_000];
    assert_eq!(bucket().run(gets), TransactionEnd::TooLarge);
}
