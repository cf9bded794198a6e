//! Checks the hiding of late attempts against a model that knows which write replaced which.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, prop_assert, proptest};

use super::super::tests::value;
use super::super::{Content, Context, Intent, Liveness, New, Record};
use super::*;
use starling_types::{ActorId, HlcStamp};

/// Three replicas of one key. A write is named by a letter, which is also its value and its `Idempotency-Key`.
#[derive(Default)]
struct Replicas {
    records: [Record; 3],
    now_ms: u64,
    /// Each attempt with its write, and the versions that it has replaced.
    attempts: BTreeMap<Dot, (char, Context)>,
}

impl Replicas {
    /// Mints the write `name` on replica `at`, unless that replica already has its receipt. The name `-` stands for a
    /// delete without an `Idempotency-Key`.
    fn mint(&mut self, at: usize, name: char, seen: Context, origin: Origin) -> Option<Dot> {
        self.now_ms += 1;
        let record = &mut self.records[at];
        let intent = (name != '-').then(|| Intent { key: u32::from(name).into(), request: 0 });
        if intent.is_some_and(|intent| record.receipts().find(intent.key, self.now_ms).is_some()) {
            return None;
        }
        let content = if name == '-' { Content::Tombstone } else { value(&name.to_string()) };
        let knew_replaced = origin != Origin::Plain && record.context().covers(&seen);
        let new = New { intent, origin, knew_replaced, ..New::from(content) };
        let dot =
            record.update(&seen, new, HlcStamp::new(self.now_ms, 0), ActorId::new(at as u64), 0);
        self.attempts.insert(dot, (name, seen));
        Some(dot)
    }

    /// Each write replaces all that the replica holds.
    fn write(&mut self, at: usize, names: &str) {
        for name in names.chars() {
            self.mint(at, name, self.records[at].context().clone(), Origin::Plain);
        }
    }

    fn merged(&self) -> Record {
        let mut all = Record::absent();
        self.records.iter().for_each(|record| drop(all.merge(record)));
        all
    }

    fn shown(&self) -> String {
        let merged = self.merged();
        let names: BTreeSet<char> =
            merged.at(self.now_ms).dots().map(|dot| self.attempts[&dot].0).collect();
        names.into_iter().collect()
    }
}

#[test]
fn a_late_attempt_does_not_undo_a_delete_or_a_later_write() {
    for (first, second, shown) in [("x", "x-", "-"), ("x", "xz", "z"), ("x-", "x", "-")] {
        let mut replicas = Replicas::default();
        replicas.write(0, first);
        replicas.write(1, second);
        assert_eq!(replicas.shown(), shown, "{first} and {second}");
    }
}

#[test]
fn a_late_attempt_changes_no_etag_and_does_not_keep_a_deleted_key_from_being_purged() {
    let mut replicas = Replicas::default();
    replicas.write(0, "x");
    replicas.write(1, "x-");
    let merged = replicas.merged();
    assert_eq!(merged.at(0).etag_set(), replicas.records[1].etag_set());
    assert_eq!(merged.may_go_from(), Some(2 + REMEMBERED_MS));
    assert!(merged.at(0).stripped().is_some());
}

#[test]
fn writes_that_are_repeated_in_another_order_end_with_the_last_one() {
    let mut replicas = Replicas::default();
    replicas.write(0, "xy");
    replicas.write(1, "yx");
    assert_eq!(replicas.shown(), "x");
    replicas.write(2, "s");
    assert_eq!(replicas.shown(), "sx", "a sibling has replaced nothing");
}

#[test]
fn a_key_that_is_used_again_after_a_day_names_a_new_write() {
    let mut replicas = Replicas::default();
    replicas.write(0, "x");
    replicas.now_ms += REMEMBERED_MS;
    replicas.write(0, "x");
    replicas.write(1, "s");
    assert_eq!(replicas.shown(), "sx");
}

#[test]
fn a_write_that_is_repeated_with_the_context_of_its_own_attempt_stays() {
    let mut replicas = Replicas::default();
    replicas.write(0, "x");
    replicas.mint(1, 'x', replicas.records[0].context().clone(), Origin::Context);
    replicas.write(2, "s");
    assert_eq!(replicas.shown(), "sx");
}

#[test]
fn a_late_attempt_with_a_context_is_hidden_too() {
    let mut replicas = Replicas::default();
    for at in 0..2 {
        replicas.mint(at, 'x', Context::empty(), Origin::Context);
    }
    replicas.write(0, "-");
    assert_eq!(replicas.shown(), "-");
    assert_eq!(
        Record::from_stored_bytes(replicas.merged().to_stored_bytes()),
        Ok(replicas.merged())
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]

    /// Every write is either shown, or was replaced by a chain of writes whose last one is shown.
    #[test]
    fn no_write_is_lost(steps in vec((0..3_usize, 0..3_usize, 0..8_u8, 0..4_u8), 1..12)) {
        let mut replicas = Replicas::default();
        for (at, other, action, name) in steps {
            let name = char::from(b'a' + name);
            match action {
                0 => {
                    let theirs = replicas.records[other].clone();
                    drop(replicas.records[at].merge(&theirs));
                }
                1 => drop(replicas.mint(at, name, Context::empty(), Origin::Plain)),
                2 => {
                    let seen = replicas.records[at].context().clone();
                    replicas.mint(at, name, seen, Origin::Context);
                }
                _ => replicas.write(at, &name.to_string()),
            }
        }
        let mut explained: BTreeSet<char> = replicas.shown().chars().collect();
        for _ in 0..4 {
            for (name, seen) in replicas.attempts.values() {
                if explained.contains(name) {
                    let replaced = replicas.attempts.iter().filter(|(dot, _)| seen.contains(**dot));
                    explained.extend(replaced.map(|(_, (name, _))| *name));
                }
            }
        }
        let is_explained = |(name, _): &(char, Context)| explained.contains(name);
        prop_assert!(replicas.attempts.values().all(is_explained), "{:?}", replicas.attempts);
    }
}
