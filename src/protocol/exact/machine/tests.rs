mod indexes;
mod receipts;

use proptest::collection::vec;
use proptest::prelude::{any, prop_assert_eq, proptest};

use super::*;
use crate::causality::Intent;
use crate::exact::{MOST_FIRST_REVISION, NewEra};
use crate::operation::{Condition, Seen};
use starling_types::{Lifespan, Release};

const GROUP: GroupId = GroupId::new(7);

const MAX_RECEIPT_BYTES: u64 = 10_000;

/// A bucket whose rows are stored after each command.
#[derive(Clone, Default)]
struct TestBucket {
    head: StateHead,
    rows: BTreeMap<RowName, StateRow>,
    now_ms: u64,
    requests: u64,
}

fn key(name: &str) -> Key {
    Key::new(name.as_bytes().to_vec()).expect("valid")
}

fn operation(name: &str, action: KeyAction) -> KeyOperation {
    KeyOperation { key: key(name), conditions: Vec::new(), action }
}

fn put(name: &str, lifespan: &str) -> KeyOperation {
    let value = Value { body: "value".into(), ..Value::default() };
    operation(name, KeyAction::Put(value, lifespan.parse().expect("valid")))
}

fn if_absent(operation: KeyOperation) -> KeyOperation {
    KeyOperation { conditions: vec![Condition::NothingLive], ..operation }
}

impl TestBucket {
    fn apply(&mut self, work: Work) -> Option<TransactionOutcome> {
        self.apply_round(vec![work])
    }

    /// Applies commands, and stores their rows together. Returns the response to the last one.
    fn apply_round(&mut self, all: Vec<Work>) -> Option<TransactionOutcome> {
        let mut machine = StateMachine::new(GROUP, self.head.clone());
        let mut outcome = None;
        for work in all {
            let command = LogCommand { time_ms: self.now_ms, work };
            while let Some(name) = machine.lacks(&command).pop_first() {
                machine.load(name.clone(), self.rows.get(&name).cloned());
            }
            outcome = machine.apply(command);
        }
        let (head, rows) = machine.into_changes();
        self.head = head;
        for (name, row) in rows {
            if let RowName::WholeIndex(id) = name {
                self.rows.retain(|name, _| name.index() != Some(id));
            }
            match row {
                Some(row) => self.rows.insert(name, row),
                None => self.rows.remove(&name),
            };
        }
        outcome
    }

    /// The next request of a coordinator with no other request outstanding.
    fn request(&mut self, operations: Vec<KeyOperation>) -> Transaction {
        self.requests += 1;
        let request =
            RequestNumber { session: 1, number: self.requests, lowest_open: self.requests };
        let terms = TransactionTerms { level: Release::THIS.level, ..TransactionTerms::default() };
        Transaction { request, intent: None, terms, operations }
    }

    fn send(&mut self, transaction: &Transaction) -> Option<TransactionEnd> {
        self.apply(Work::Transaction(transaction.clone())).map(|outcome| outcome.end)
    }

    fn run(&mut self, operations: Vec<KeyOperation>) -> TransactionEnd {
        let transaction = self.request(operations);
        self.send(&transaction).expect("it is not late")
    }

    fn begin_era(&mut self, salt: u64) {
        self.apply(Work::BeginEra(NewEra {
            salt,
            has_all_members: true,
            least_revision: 0,
            most_receipt_bytes: MAX_RECEIPT_BYTES,
        }));
    }

    fn write(&mut self, name: &str) -> KeyHead {
        let TransactionEnd::Done(states) = self.run(vec![put(name, "none")]) else {
            panic!("refused")
        };
        states[0].head
    }

    fn dated(&self) -> Vec<Dated> {
        let dated =
            |row: &StateRow| if let StateRow::Dated(it) = row { Some(it.clone()) } else { None };
        self.rows.values().filter_map(dated).collect()
    }
}

#[test]
fn one_failed_condition_keeps_all_operations_from_taking_effect() {
    let mut bucket = TestBucket::default();
    bucket.run(vec![put("taken", "none")]);
    let end = bucket.run(vec![put("other", "none"), if_absent(put("taken", "none"))]);
    assert!(
        matches!(&end, TransactionEnd::Refused(failed) if failed.len() == 1 && failed[0].0 == 1),
        "{end:?}"
    );
    assert_eq!((bucket.head.revision, bucket.head.keys), (1, 1));
}

#[test]
fn each_operation_sees_the_effects_of_earlier_ones() {
    let all = vec![
        put("a", "none"),
        operation("a", KeyAction::Delete),
        if_absent(put("a", "none")),
        operation("a", KeyAction::Get),
    ];
    let TransactionEnd::Done(states) = TestBucket::default().run(all) else { panic!("refused") };
    assert_eq!(states.iter().map(|state| state.head.revision).collect::<Vec<_>>(), [1, 2, 3, 3]);
    assert!(states[3].value.is_some());
}

#[test]
fn a_copy_of_a_refused_request_never_takes_effect() {
    let mut bucket = TestBucket::default();
    bucket.run(vec![put("a", "none")]);
    let refused = bucket.request(vec![if_absent(put("a", "none"))]);
    let first = bucket.send(&refused);
    let mut delete = bucket.request(vec![operation("a", KeyAction::Delete)]);
    delete.request.lowest_open = refused.request.number;
    bucket.send(&delete);
    assert_eq!(bucket.send(&refused), first, "its coordinator still waits");
    bucket.run(Vec::new());
    assert_eq!((bucket.send(&refused), bucket.head.keys), (None, 0), "its receipt is gone");
}

#[test]
fn an_idempotency_key_gives_the_first_response_to_the_same_request_only() {
    let mut bucket = TestBucket::default();
    let mut send = |request| {
        let intent = Some(Intent { key: 1, request });
        let transaction =
            Transaction { intent, ..bucket.request(vec![if_absent(put("a", "none"))]) };
        bucket.apply(Work::Transaction(transaction)).expect("it is not late")
    };
    let first = send(1);
    let again = send(1);
    let other = send(2);
    assert_eq!(again, TransactionOutcome { is_replay: true, ..first });
    assert_eq!(other.end, TransactionEnd::KeyReused);
}

#[test]
fn a_value_that_one_command_found_expired_stays_gone_for_a_slower_clock() {
    let mut bucket = TestBucket::default();
    bucket.run(vec![put("a", "1s")]);
    bucket.now_ms = 1_000;
    assert!(matches!(
        bucket.run(vec![operation("a", KeyAction::Touch(Lifespan::Endless))]),
        TransactionEnd::Refused(_)
    ));
    bucket.now_ms = 500;
    assert!(matches!(bucket.run(vec![if_absent(put("a", "none"))]), TransactionEnd::Done(_)));
}

#[test]
fn a_late_removal_spares_a_value_that_was_written_since() {
    let mut bucket = TestBucket::default();
    bucket.run(vec![put("a", "1s")]);
    let due = bucket.dated();
    bucket.run(vec![put("a", "2s")]);
    bucket.apply(Work::Tidy(due));
    assert_eq!(bucket.head.keys, 1);
}

#[test]
fn a_restored_bucket_repeats_no_etag_even_if_its_clock_stands_still() {
    let mut bucket = TestBucket::default();
    bucket.begin_era(1);
    let old = bucket.write("old");
    let mut restored = bucket.clone();
    bucket.begin_era(2);
    restored.begin_era(3);
    let lost = bucket.write("a");
    let new = restored.write("a");
    assert_eq!(lost.revision, new.revision);
    assert!(bucket.head.trail().contradicts(&restored.head.trail()));
    for (name, head, holds) in [("a", lost, false), ("a", new, true), ("old", old, true)] {
        let by_context = Seen::Token(head.context(GROUP)).as_condition().expect("a token is one");
        assert_eq!(by_context, Condition::SetIsOneOf(vec![head.etag(GROUP)]));
        let check =
            KeyOperation { conditions: vec![by_context], ..operation(name, KeyAction::Get) };
        assert_eq!(matches!(restored.run(vec![check]), TransactionEnd::Done(_)), holds, "{head:?}");
    }
}

#[test]
fn a_clock_raises_revisions_within_a_limit_and_leaves_the_generation_alone() {
    let mut bucket = TestBucket::default();
    bucket.head.revision = 2 << 40;
    for (now_ms, revision) in
        [(1 << 41, 1_000 << 41), (5, 1_000 << 41), (u64::MAX, MOST_FIRST_REVISION)]
    {
        bucket.now_ms = now_ms;
        bucket.begin_era(now_ms);
        assert_eq!((bucket.head.revision, bucket.head.generation()), (revision, 2));
    }
}

proptest! {
    #[test]
    fn nothing_is_left_once_all_is_deleted_and_tidied(steps in vec((0..4u8, 0..4u8, any::<bool>(), 0..5_000_000u64), 0..40)) {
        let mut bucket = TestBucket::default();
        let names = ["a", "b", "c", "d"];
        for (name, kind, is_named, wait_ms) in steps {
            bucket.now_ms += wait_ms;
            let name = names[usize::from(name)];
            let operation = match kind {
                0 => put(name, "none"),
                1 => if_absent(put(name, "1h")),
                2 => operation(name, KeyAction::Touch("2h".parse().expect("valid"))),
                _ => operation(name, KeyAction::Delete),
            };
            let intent = is_named.then_some(Intent { key: bucket.requests.into(), request: 0 });
            let transaction = Transaction { intent, ..bucket.request(vec![operation]) };
            bucket.send(&transaction);
            let count = |is_it: fn(&RowName) -> bool| bucket.rows.keys().filter(|it| is_it(it)).count() as u64;
            prop_assert_eq!(count(|it| matches!(it, RowName::Value(_))), bucket.head.keys);
            prop_assert_eq!(count(|it| matches!(it, RowName::Change(_))), count(|it| matches!(it, RowName::Key(_))));
        }
        bucket.run(names.map(|name| operation(name, KeyAction::Delete)).into());
        bucket.apply(Work::Tidy(bucket.dated()));
        let StateHead { keys, bytes, named, revision, complete_after, .. } = bucket.head;
        prop_assert_eq!((bucket.rows.len(), keys, bytes, named, complete_after), (0, 0, 0, 0, revision));
    }
}

fn edit(name: &str, json: &str) -> KeyOperation {
    let source = json.to_owned().into();
    let lifespan = Lifespan::Kept;
    operation(name, KeyAction::Edit { source, lifespan, most_bytes: u64::MAX })
}

#[test]
fn edits_see_one_another_and_a_failed_one_writes_nothing() {
    let mut bucket = TestBucket::default();
    let take = || edit("a", r#"{"increment": {"/n": -1}, "at_least": {"/n": -2}}"#);
    let TransactionEnd::Counted(_, counted) = bucket.run(vec![put("b", "none"), take(), take()])
    else {
        panic!()
    };
    assert_eq!(
        Vec::from_iter(counted.iter().map(|(place, it)| (*place, it["/n"]))),
        [(1, -1), (2, -2)]
    );
    let revision = bucket.head.revision;
    let wrong = || edit("b", r#"{"delete": ["/n"]}"#);
    assert!(matches!(
        bucket.run(vec![put("c", "none"), wrong()]),
        TransactionEnd::Uneditable(1, _)
    ));
    assert!(
        matches!(bucket.run(vec![take(), wrong()]), TransactionEnd::Refused(it) if it.len() == 1)
    );
    assert_eq!(bucket.head.revision, revision);
}

#[test]
fn a_transaction_parses_a_bounded_amount_of_json() {
    let mut operations =
        vec![edit("a", &format!(r#"{{"set": {{"/s": "{}"}}}}"#, "x".repeat(1_000_000)))];
    operations.resize(1_000, edit("a", r#"{"increment": {"/n": 1}}"#));
    assert_eq!(TestBucket::default().run(operations), TransactionEnd::TooLarge);
}
