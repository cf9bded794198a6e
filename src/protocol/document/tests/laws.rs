//! Tests the laws of joins and edits, and compares random histories with a naive model.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_oneof, proptest};
use proptest::sample::select;
use serde_json::json;

use super::*;

/// Writes of all types on a few paths, so that they often conflict.
fn any_write() -> impl Strategy<Value = (WriteKind, String)> {
    let path = || select(&["/a", "/b", "/a/a", "/a/b", "/a/a/a"][..]);
    let value =
        || select(&["1", "\"x\"", "[1,1,2]", "[]", "{}", r#"{"a":{"a":3},"b":[2]}"#, "2.5"][..]);
    let operation = prop_oneof![
        (path(), -2..3).prop_map(|(path, by)| format!(r#"{{"increment":{{"{path}":{by}}}}}"#)),
        (path(), 0..3, 0..3)
            .prop_map(|(path, a, b)| format!(r#"{{"add":{{"{path}":[{a},{b}]}}}}"#)),
        (path(), 0..3).prop_map(|(path, it)| format!(r#"{{"remove":{{"{path}":[{it}]}}}}"#)),
        (path(), value()).prop_map(|(path, it)| format!(r#"{{"set":{{"{path}":{it}}}}}"#)),
        path().prop_map(|path| format!(r#"{{"delete":["{path}"]}}"#)),
    ];
    prop_oneof![
        6 => operation.prop_map(|json| (WriteKind::Edit, json)),
        1 => (value(), value()).prop_map(|(a, b)| (WriteKind::Whole, format!(r#"{{"a":{a},"b":{b}}}"#))),
    ]
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Deed {
    Increment(i64),
    SetNumber(i64),
    DeleteNumber,
    Add(u8),
    Remove(u8),
    Delete,
}

fn any_deed() -> impl Strategy<Value = Deed> {
    prop_oneof![
        4 => (1..100_i64).prop_map(Deed::Increment),
        1 => (0..3_i64).prop_map(|it| Deed::SetNumber(it * 1_000)),
        1 => Just(Deed::DeleteNumber),
        2 => (0..3_u8).prop_map(Deed::Add),
        1 => (0..3_u8).prop_map(Deed::Remove),
        1 => Just(Deed::Delete),
    ]
}

impl Deed {
    fn write(self) -> DocumentWrite {
        let json = match self {
            Self::Increment(by) => json!({"increment": {"/n": by}}),
            Self::SetNumber(number) => json!({"set": {"/n": number}}),
            Self::DeleteNumber => json!({"delete": ["/n"]}),
            Self::Add(element) => json!({"add": {"/s": [element]}}),
            Self::Remove(element) => json!({"remove": {"/s": [element]}}),
            Self::Delete => return delete(),
        };
        edit(&json.to_string())
    }

    fn removes(self, earlier: Self) -> bool {
        match (self, earlier) {
            (Self::SetNumber(_) | Self::DeleteNumber, Self::Increment(_) | Self::SetNumber(_)) => {
                true
            }
            (Self::Add(one) | Self::Remove(one), Self::Add(other)) => one == other,
            _ => self == Self::Delete,
        }
    }
}

/// A write that took effect, with the numbers of all writes that its minter had seen.
struct Done {
    deed: Deed,
    name: usize,
    seen: BTreeSet<usize>,
}

/// The expected counter and elements after the `known` writes. A write counts unless it was seen and removed by a later
/// one.
fn naive(history: &[Done], known: &BTreeSet<usize>) -> (Option<i64>, Vec<u64>) {
    let is_removed = |at: usize| {
        known.iter().any(|it| {
            history[*it].seen.contains(&at) && history[*it].deed.removes(history[at].deed)
        })
    };
    let is_repeated = |at: usize| {
        known
            .iter()
            .any(|it| history[*it].name == history[at].name && (*it > at || is_removed(*it)))
    };
    let mut base = None;
    let mut sum = None::<i64>;
    let mut elements = BTreeMap::new();
    for at in known.iter().copied().filter(|at| !is_removed(*at)) {
        match history[at].deed {
            Deed::Increment(by) => *sum.get_or_insert(0) += if is_repeated(at) { 0 } else { by },
            Deed::SetNumber(number) => base = Some(number),
            Deed::Add(element) => drop(elements.insert(u64::from(element), at)),
            _ => {}
        }
    }
    let mut elements = Vec::from_iter(elements);
    elements.sort_by_key(|(_, at)| *at);
    (
        base.or(sum).map(|_| base.unwrap_or(0) + sum.unwrap_or(0)),
        elements.into_iter().map(|it| it.0).collect(),
    )
}

proptest! {
    /// Replicas have wrong clocks, values expire, and some writes share an `Idempotency-Key`.
    #[test]
    fn a_write_changes_a_document_as_it_changes_plain_json_and_the_order_of_siblings_does_not_matter(
        steps in vec((0..3_usize, 0..6_usize, any_write(), 1_000..3_000_u64, any::<u8>()), 1..40),
    ) {
        let mut all = replicas::<3>();
        for (number, (at, from, (kind, json), now_ms, dice)) in steps.into_iter().enumerate() {
            if let Some(other) = all.get(from).cloned() {
                all[at].take(&other);
            }
            let replica = all[at].at(now_ms);
            let before = Some(replica.shows()).filter(|json| !json.is_empty());
            let expected = match kind {
                WriteKind::Edit => edit_value(before.as_deref().map(value), &DocumentEdit::parse(json.as_bytes()).unwrap(), usize::MAX)
                    .map(|after| String::from_utf8(after.unwrap().0.body.to_vec()).unwrap()),
                _ => Ok(json.clone()),
            };
            let write = parsed(kind, &json, if dice % 8 == 0 { "500ms" } else { "keep" });
            let (write, expected) = if dice % 16 == 1 { (delete(), Ok(String::new())) } else { (write, expected) };
            let key = if dice > 200 { 0 } else { number as u128 + 1 };
            match replica.try_write(&named(write, key, (dice % 2 == 0).then_some(1))) {
                Ok(true) => assert_eq!(replica.shows(), before.unwrap_or_default()),
                done => assert_eq!(done.map(|_| replica.shows()), expected),
            }
        }
        let versions = all.iter().flat_map(|replica| replica.record.versions());
        let mut states: Vec<_> = versions.map(|it| DocumentState::decode(&it.value().unwrap().body).unwrap()).collect();
        let joined = DocumentState::join_all(states.clone());
        assert_eq!(DocumentState::decode(&joined.encode()).as_ref(), Ok(&joined));
        for _ in 0..states.len() {
            states.rotate_left(1);
            assert_eq!(DocumentState::join_all(states.clone()), joined);
            assert_eq!(DocumentState::join_all(states.iter().rev().cloned()), joined);
        }
    }

    /// Some writes are sent again to any replica, and some replicas get a new actor.
    #[test]
    fn every_replica_shows_what_a_naive_history_gives(
        steps in vec((0..3_usize, 0..7_usize, any_deed(), any::<u8>()), 1..60),
    ) {
        let mut all = replicas::<3>();
        let mut known = [const { BTreeSet::<usize>::new() }; 3];
        let mut history: Vec<Done> = Vec::new();
        for (number, (at, from, deed, dice)) in steps.into_iter().enumerate() {
            if let Some(other) = all.get(from).cloned() {
                all[at].take(&other);
                known[at] = &known[at] | &known[from];
            }
            if dice % 16 == 0 {
                all[at].actor = 100 + number as u64;
            }
            let again = history.iter().rev().nth(usize::from(dice % 8)).filter(|_| dice > 150);
            let (deed, name) = again.map_or((deed, number), |done| (done.deed, done.name));
            let write = named(deed.write(), name as u128, None);
            let is_replay = all[at].at(2_000 + number as u64).try_write(&write).unwrap();
            assert_eq!(is_replay, known[at].iter().any(|it| history[*it].name == name));
            if !is_replay {
                history.push(Done { deed, name, seen: known[at].clone() });
                known[at].insert(history.len() - 1);
            }
            let mut reader = all[at].clone();
            reader.take(&all[(at + 1) % 3]);
            let shown: serde_json::Value = serde_json::from_str(&reader.shows()).unwrap_or_default();
            let elements = shown["s"].as_array().into_iter().flatten().filter_map(|it| it.as_u64()).collect();
            assert_eq!((shown["n"].as_i64(), elements), naive(&history, &(&known[at] | &known[(at + 1) % 3])));
        }
    }
}
