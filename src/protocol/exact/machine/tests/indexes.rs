use proptest::prelude::{Just, Strategy, prop_assert, prop_oneof};

use super::*;
use crate::causality::Text;
use crate::cluster::StateStamp;
use crate::exact::{BuildStep, GroupBuild, GroupIndexes};
use crate::index::{DeclaredIndex, IndexDefinition, IndexId, Term, ValueTerms};
use starling_types::{ClusterId, Epoch, FeatureLevel, IndexName, RecoveryNumber};

const ID: IndexId = IndexId([1; 8]);

fn by_mail(is_unique: bool) -> DeclaredIndex {
    let definition = IndexDefinition::new(&["/mail", "/shop"], is_unique).expect("valid");
    DeclaredIndex { name: IndexName::new("by-mail").expect("valid"), id: ID, definition }
}

fn declare(epoch: u64, indexes: Vec<DeclaredIndex>) -> Work {
    let cluster = ClusterId::new(1);
    let recovery = RecoveryNumber::default();
    Work::DeclareIndexes(
        StateStamp { cluster, recovery, epoch: Epoch::new(epoch), hash: epoch },
        indexes,
    )
}

fn put_json(name: &str, json: String, lifespan: &str) -> KeyOperation {
    let value = Value { body: json.into(), ..Value::default() };
    operation(name, KeyAction::Put(value, lifespan.parse().expect("valid")))
}

fn mail(name: &str, mail: u8) -> KeyOperation {
    put_json(name, format!(r#"{{"mail": {mail}, "shop": 1}}"#), "none")
}

fn is_done(end: &TransactionEnd) -> bool {
    matches!(end, TransactionEnd::Done(_) | TransactionEnd::Counted(..))
}

fn not_unique(place: u32) -> TransactionEnd {
    TransactionEnd::NotUnique(place, by_mail(true).name)
}

impl TestBucket {
    fn with_era() -> Self {
        let mut bucket = Self { now_ms: 1_000, ..Self::default() };
        bucket.begin_era(1);
        bucket
    }

    fn with_unique_index() -> Self {
        let mut bucket = Self::with_era();
        bucket.apply(declare(1, vec![by_mail(true)]));
        bucket.build_all();
        bucket
    }

    fn build(&self) -> Option<&GroupBuild> {
        let Some(StateRow::Indexes(GroupIndexes { all, .. })) = self.rows.get(&RowName::Indexes)
        else {
            return None;
        };
        all.first().map(|(_, build)| build)
    }

    fn values(&self) -> impl Iterator<Item = (&Key, &KeyHead, &Value)> {
        self.rows.iter().filter_map(|row| match row {
            (RowName::Value(key), StateRow::Value(head, value)) => Some((key, head, value)),
            _ => None,
        })
    }

    /// The step that a leader would log now. It has one key.
    fn next_step(&self) -> Option<Work> {
        let GroupBuild::Running { after, .. } = self.build()?.clone() else { return None };
        let mut left = self.values().filter(|(key, ..)| Some(*key) > after.as_ref());
        let keys = Vec::from_iter(left.next().map(|(key, head, _)| (key.clone(), head.revision)));
        let is_last = left.next().is_none();
        Some(Work::BuildIndex(BuildStep { id: ID, after: after.clone(), keys, is_last }))
    }

    fn build_all(&mut self) {
        while let Some(step) = self.next_step() {
            self.apply(step);
        }
    }

    /// The keys of the index entries, in index order.
    fn entries(&self) -> Vec<Key> {
        let key_in = |row: &StateRow| {
            if let StateRow::IndexEntry(key) = row { Some(key.clone()) } else { None }
        };
        self.rows.values().filter_map(key_in).collect()
    }

    /// Each term of each stored value, sorted.
    fn terms(&self, index: &DeclaredIndex) -> Vec<(Term, Key)> {
        let terms_of = |(key, _, value): (&Key, _, &Value)| {
            let terms = ValueTerms::of(value, &[&index.definition]).by_index.remove(0);
            Vec::from_iter(terms.into_iter().map(|term| (term, key.clone())))
        };
        BTreeSet::from_iter(self.values().flat_map(terms_of)).into_iter().collect()
    }
}

#[test]
fn uniqueness_is_checked_on_the_result_of_a_batch() {
    let mut bucket = TestBucket::with_unique_index();
    assert!(is_done(&bucket.run(vec![mail("a", 1), mail("b", 2)])));
    assert_eq!(bucket.run(vec![mail("c", 3), mail("d", 1), mail("e", 4)]), not_unique(1));
    assert_eq!(
        bucket.run(vec![mail("d", 3), mail("c", 3), operation("c", KeyAction::Get)]),
        not_unique(1)
    );
    assert!(is_done(&bucket.run(vec![mail("a", 2), mail("b", 1)])), "a swap");
    assert_eq!(bucket.entries(), [key("b"), key("a")]);
    assert!(is_done(&bucket.run(vec![mail("c", 1), operation("b", KeyAction::Delete)])));
    assert_eq!(bucket.entries(), [key("c"), key("a")]);
}

#[test]
fn keys_share_a_term_that_has_a_null() {
    let mut bucket = TestBucket::with_unique_index();
    let without_shop = |name| put_json(name, r#"{"mail": 1}"#.into(), "none");
    assert!(is_done(&bucket.run(vec![without_shop("a"), without_shop("b")])));
    assert_eq!(bucket.entries(), [key("a"), key("b")]);
}

#[test]
fn the_term_of_an_expired_key_is_free() {
    let mut bucket = TestBucket::with_unique_index();
    bucket.run(vec![put_json("a", r#"{"mail": 1, "shop": 1}"#.into(), "1s")]);
    assert_eq!(bucket.run(vec![mail("b", 1)]), not_unique(0));
    bucket.now_ms += 1_000;
    assert!(is_done(&bucket.run(vec![mail("b", 1)])));
    assert_eq!((bucket.entries(), bucket.head.keys), (vec![key("b")], 1));
}

#[test]
fn a_repeated_request_is_refused_again_although_the_term_is_free() {
    let mut bucket = TestBucket::with_unique_index();
    bucket.run(vec![mail("a", 1)]);
    let intent = Some(Intent { key: 7, request: 7 });
    for _ in 0..2 {
        let request = Transaction { intent, ..bucket.request(vec![mail("b", 1)]) };
        assert_eq!(bucket.send(&request), Some(not_unique(0)));
        bucket.run(vec![operation("a", KeyAction::Delete)]);
    }
}

#[test]
fn an_index_with_duplicates_fails_and_enforces_nothing() {
    let mut bucket = TestBucket::with_era();
    bucket.run(vec![mail("a", 1), mail("b", 2), mail("c", 1)]);
    bucket.apply(declare(1, vec![by_mail(true)]));
    bucket.build_all();
    assert_eq!(bucket.build(), Some(&GroupBuild::Failed(key("a"), key("c"))));
    assert!(is_done(&bucket.run(vec![mail("d", 2)])));
    assert!(bucket.rows.keys().all(|name| name.index().is_none()));
}

#[test]
fn deleting_an_unindexed_duplicate_keeps_the_other_keys_entry() {
    let mut bucket = TestBucket::with_era();
    bucket.run(vec![mail("a", 1), mail("b", 1)]);
    bucket.apply(declare(1, vec![by_mail(true)]));
    bucket.apply(bucket.next_step().expect("it is being built"));
    bucket.run(vec![operation("b", KeyAction::Delete)]);
    bucket.build_all();
    assert_eq!(bucket.run(vec![mail("c", 1)]), not_unique(0));
    assert_eq!((bucket.build(), bucket.entries()), (Some(&GroupBuild::Ended), vec![key("a")]));
}

#[test]
fn during_a_build_only_a_write_with_a_new_term_waits() {
    let mut bucket = TestBucket::with_era();
    bucket.run(vec![mail("a", 1), mail("b", 2), mail("c", 3), mail("d", 4)]);
    bucket.apply(declare(1, vec![by_mail(true)]));
    bucket.apply(bucket.next_step().expect("it is being built"));
    let waits = TransactionEnd::IndexBuilding(by_mail(true).name);
    for write in [mail("e", 1), mail("e", 3), mail("e", 9), mail("a", 3), mail("b", 3)] {
        assert_eq!(bucket.run(vec![write]), waits);
    }
    let without_term = put_json("e", "{}".into(), "none");
    for write in [mail("a", 1), mail("c", 3), without_term, operation("d", KeyAction::Delete)] {
        assert!(is_done(&bucket.run(vec![write])));
    }
    let intent = Some(Intent { key: 7, request: 7 });
    let first = Transaction { intent, ..bucket.request(vec![mail("f", 9)]) };
    assert_eq!(bucket.send(&first), Some(waits));
    bucket.build_all();
    let repeated = Transaction { intent, ..bucket.request(vec![mail("f", 9)]) };
    assert!(bucket.send(&repeated).is_some_and(|end| is_done(&end)));
    assert_eq!(bucket.run(vec![mail("g", 3)]), not_unique(0));
}

#[test]
fn a_built_index_checks_in_place_of_a_narrower_one() {
    for (prefix, fields, waits) in [("u", &["/mail", "/shop"][..], false), ("", &["/mail"], true)] {
        let mut bucket = TestBucket::with_unique_index();
        bucket.run(vec![mail("u1", 1)]);
        let definition =
            IndexDefinition::new(fields, true).and_then(|it| it.with_prefix(prefix.into()));
        let successor = DeclaredIndex {
            id: IndexId([2; 8]),
            definition: definition.expect("valid"),
            ..by_mail(true)
        };
        bucket.apply(declare(2, vec![by_mail(true), successor]));
        assert_eq!(bucket.run(vec![mail("u2", 1)]), not_unique(0));
        assert_eq!(is_done(&bucket.run(vec![mail("u2", 2)])), !waits, "{fields:?}");
    }
}

#[test]
fn a_value_that_hides_its_terms_is_refused() {
    let mut bucket = TestBucket::with_unique_index();
    let mut compressed = mail("a", 1);
    if let KeyAction::Put(value, _) = &mut compressed.action {
        value.content_encoding = Some(Text::from_static("gzip"));
    }
    let long = format!(r#"{{"mail": {:?}, "shop": 1}}"#, Vec::from_iter(0..257));
    let invalid = r#" { "mail": 1, "shop": 1, "x": NaN}"#.into();
    let typed = |body: &'static str, media_type| {
        let content_type = Some(Text::from_static(media_type));
        operation(
            "a",
            KeyAction::Put(
                Value { body: body.into(), content_type, ..Value::default() },
                Lifespan::Endless,
            ),
        )
    };
    for sound in
        [typed("5", "application/json"), typed("{\"a\":1}\n{\"a\":2}", "application/x-ndjson")]
    {
        assert!(is_done(&bucket.run(vec![sound])));
    }
    let unquoted = typed("{mail: 1}", "application/json; charset=utf-8");
    for hiding in
        [compressed, unquoted, put_json("a", long, "none"), put_json("a", invalid, "none")]
    {
        let end = bucket.run(vec![mail("b", 255), operation("b", KeyAction::Delete), hiding]);
        assert_eq!(end, TransactionEnd::Unindexable(2, by_mail(true).name));
    }
    assert!(is_done(&bucket.run(vec![put("a", "none")])), "a plain text has no fields");
}

#[test]
fn entries_of_level_5_keep_their_rules() {
    let mut bucket = TestBucket::with_era();
    bucket.run(vec![mail("a", 1)]);
    bucket.apply(declare(1, vec![by_mail(true)]));
    let edit = |source: &'static str| {
        let action =
            KeyAction::Edit { source: source.into(), lifespan: Lifespan::Kept, most_bytes: 999 };
        operation("n", action)
    };
    let mistyped = edit(r#"{"increment": {"/left": -1}, "at_least": {"/lft": 0}}"#);
    for write in [mail("b", 1), mistyped, edit(r#"{"at_most": {"/left": 0}}"#)] {
        for (level, writes) in [(6, false), (5, true)] {
            let mut request = bucket.request(vec![write.clone()]);
            let before = bucket.head.revision;
            request.terms.level = FeatureLevel::new(level);
            bucket.send(&request);
            assert_eq!(bucket.head.revision > before, writes, "{write:?} at level {level}");
        }
    }
}

#[test]
fn a_leader_with_an_older_state_drops_no_index() {
    let mut bucket = TestBucket::with_unique_index();
    bucket.run(vec![mail("a", 1)]);
    bucket.apply(declare(0, Vec::new()));
    assert_eq!(bucket.run(vec![mail("b", 1)]), not_unique(0));
    bucket.apply(declare(2, Vec::new()));
    assert!(is_done(&bucket.run(vec![mail("b", 1)])) && bucket.entries().is_empty());
}

#[derive(Clone, Debug)]
enum Event {
    Write(Vec<KeyOperation>),
    Declare(bool),
    /// The leader reads the next step.
    ReadStep,
    /// The most recently read step is applied, perhaps late or twice.
    ApplyStep,
    Tidy,
    SecondPasses,
}

fn events() -> impl Strategy<Value = Event> {
    let write = (0_u8..5, 0_u8..8, 0_u8..6).prop_map(|(name, kind, number)| {
        let name = name.to_string();
        let source = r#"{"increment": {"/mail": 1}, "set": {"/shop": 1}}"#.into();
        match kind {
            0 => operation(&name, KeyAction::Delete),
            1 => operation(
                &name,
                KeyAction::Edit { source, lifespan: Lifespan::Kept, most_bytes: 999 },
            ),
            2 => put_json(&name, format!(r#"{{"mail": [{number}, 0], "shop": 1}}"#), "none"),
            3 => put_json(&name, format!(r#"{{"mail": {number}, "shop": 1}}"#), "1s"),
            4 => put_json(&name, format!(r#"{{"mail": {number}}}"#), "none"),
            5 => operation(&name, KeyAction::Get),
            6 => if_absent(mail(&name, number)),
            _ => mail(&name, number),
        }
    });
    prop_oneof![
        8 => vec(write, 1..4).prop_map(Event::Write),
        1 => any::<bool>().prop_map(Event::Declare),
        1 => Just(Event::Declare(true)),
        3 => Just(Event::ReadStep),
        3 => Just(Event::ApplyStep),
        1 => Just(Event::Tidy),
        1 => Just(Event::SecondPasses),
    ]
}

proptest! {
    #[test]
    fn index_entries_match_the_values_however_the_log_is_batched(events in vec(events(), 1..60), is_unique in any::<bool>()) {
        let mut leader = TestBucket::with_era();
        let index = by_mail(is_unique);
        let mut follower = leader.clone();
        let mut round = Vec::new();
        let mut step = None;
        for (epoch, event) in (1..).zip(events) {
            let work = match event {
                Event::Write(operations) => Some(Work::Transaction(leader.request(operations))),
                Event::Declare(is_on) => {
                    // Only this test reuses an index id, so discard any step left from the previous build.
                    step = step.filter(|_| is_on && leader.build().is_some());
                    Some(declare(epoch, Vec::from_iter(is_on.then(|| index.clone()))))
                }
                Event::ReadStep => {
                    step = leader.next_step();
                    None
                }
                Event::ApplyStep => step.clone(),
                Event::Tidy => {
                    let expired = leader.values().filter(|(_, head, _)| head.has_expired(leader.now_ms));
                    Some(Work::Tidy(expired.filter_map(|(key, head, _)| Dated::of_key(key, head)).collect()))
                }
                Event::SecondPasses => {
                    follower.apply_round(std::mem::take(&mut round));
                    leader.now_ms += 1_000;
                    follower.now_ms += 1_000;
                    None
                }
            };
            round.extend(work.clone());
            work.map(|work| leader.apply(work));
        }
        follower.apply_round(round);
        prop_assert_eq!(&follower.rows, &leader.rows);
        leader.build_all();
        if leader.build() == Some(&GroupBuild::Ended) {
            let terms = leader.terms(&index);
            prop_assert_eq!(leader.entries(), Vec::from_iter(terms.iter().map(|(_, key)| key.clone())));
            let is_shared = |two: &[(Term, Key)]| two[0].0 == two[1].0 && two[0].0.unique_position().is_some();
            prop_assert!(!is_unique || !terms.windows(2).any(is_shared));
        } else {
            prop_assert!(leader.rows.keys().all(|name| name.index().is_none()));
        }
    }
}

/// A key of 1,000 bytes with 256 terms, whose rows have about 280 KB.
fn heavy(number: u32, lifespan: &str) -> KeyOperation {
    let mails = Vec::from_iter(number * 256..(number + 1) * 256);
    put_json(&format!("{number:01000}"), format!(r#"{{"mail": {mails:?}}}"#), lifespan)
}

fn with_heavy_keys(count: u32, lifespan: &str) -> TestBucket {
    let mut bucket = TestBucket::with_era();
    bucket.run((0..count).map(|number| heavy(number, lifespan)).collect());
    bucket.apply(declare(1, vec![by_mail(false)]));
    bucket
}

#[test]
fn a_build_step_defers_keys_that_exceed_the_row_budget() {
    let mut bucket = with_heavy_keys(35, "none");
    let keys = bucket.values().map(|(key, head, _)| (key.clone(), head.revision)).collect();
    bucket.apply(Work::BuildIndex(BuildStep { id: ID, after: None, keys, is_last: true }));
    assert!(matches!(bucket.build(), Some(GroupBuild::Running { done: 31, .. })));
    bucket.build_all();
    assert_eq!(bucket.entries().len(), 35 * 256);
}

#[test]
fn a_batch_with_too_many_old_or_new_rows_is_refused_whole() {
    let mut bucket = with_heavy_keys(35, "none");
    bucket.build_all();
    let new = (100..135).map(|number| heavy(number, "none"));
    assert_eq!(bucket.run(new.collect()), TransactionEnd::TooManyTerms);
    let delete = |number| KeyOperation { action: KeyAction::Delete, ..heavy(number, "none") };
    assert_eq!(bucket.run((0..35).map(delete).collect()), TransactionEnd::TooManyTerms);
    assert_eq!(bucket.entries().len(), 35 * 256);
    assert!(is_done(&bucket.run((0..30).map(delete).collect())));
    assert_eq!(bucket.entries().len(), 5 * 256);
}

#[test]
fn expired_values_with_too_many_rows_take_several_tidyings() {
    let mut bucket = with_heavy_keys(35, "1s");
    bucket.build_all();
    for left in [4, 0] {
        let due = bucket.values().filter_map(|(key, head, _)| Dated::of_key(key, head)).collect();
        bucket.apply(Work::Tidy(due));
        assert_eq!((bucket.values().count(), bucket.entries().len()), (left, left * 256));
    }
}
