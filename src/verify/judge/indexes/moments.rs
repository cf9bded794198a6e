//! Checks that each query page of an exact bucket is a consistent snapshot, and that no two keys ever share a *claim*
//! (the value of the uniquely indexed field).
//!
//! Sorting the writes by revision reconstructs every state that the bucket had. State `n` is the state after the first
//! `n` writes.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use crate::history::{Item, Kind, Operation, Outcome, QueryPage};
use crate::indexed::IndexedValue;
use crate::judge::Evidence;
use crate::report::Anomaly;

/// A key's value after one write. `since` is the number of the first bucket state with this value.
struct KeyState<'a> {
    since: usize,
    write: &'a Operation,
    item: &'a Item,
    /// The parsed value. For a deleted key this is the default value, whose `group` field is empty.
    value: IndexedValue,
}

struct BucketStates<'a> {
    /// The acknowledged writes, in the order of their revisions.
    writes: Vec<&'a Operation>,
    keys: BTreeMap<&'a str, Vec<KeyState<'a>>>,
    /// For each value of the `group` field, the keys that ever had that value.
    groups: BTreeMap<String, BTreeSet<&'a str>>,
}

pub(super) fn check<'a>(evidence: &Evidence<'a>) -> Vec<Violation<'a>> {
    let all = || evidence.operations.iter().copied();
    let in_doubt: Vec<&Operation> = all().filter(|it| it.outcome == Outcome::Unknown).collect();
    let states = BucketStates::of(evidence);
    // Skip this check if any write has an unknown outcome: without its revision, the states can't be reconstructed.
    // Such a run is never judged "sound" anyway.
    let unexplained = in_doubt.is_empty().then(|| states.unexplained(all())).flatten();
    states.double_claim(&in_doubt).into_iter().chain(unexplained).collect()
}

fn value_of(item: &Item) -> IndexedValue {
    item.values.first().map(|json| IndexedValue::parse(json)).unwrap_or_default()
}

fn is_acknowledged(operation: &Operation) -> bool {
    operation.kind == Kind::Write && operation.outcome == Outcome::Ok
}

fn revision(write: &Operation) -> u64 {
    write.items.first().map_or(0, |item| item.revision)
}

impl<'a> BucketStates<'a> {
    fn of(evidence: &Evidence<'a>) -> Self {
        let mut writes = evidence.operations.clone();
        writes.retain(|operation| is_acknowledged(operation));
        writes.sort_by_key(|write| revision(write));
        let mut keys: BTreeMap<&str, Vec<KeyState>> = BTreeMap::new();
        let mut groups: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
        for (since, write) in (1..).zip(writes.iter().copied()) {
            for item in &write.items {
                let value = value_of(item);
                groups.entry(value.group.clone()).or_default().insert(&item.key);
                keys.entry(&item.key).or_default().push(KeyState { since, write, item, value });
            }
        }
        Self { writes, keys, groups }
    }

    /// The keys whose `group` field has this value in the given bucket state.
    fn group(&self, group: &str, state: usize) -> Vec<&KeyState<'a>> {
        let keys = self.groups.get(group).into_iter().flatten().filter_map(|key| {
            let all = &self.keys[key];
            all[..all.partition_point(|it| it.since <= state)].last()
        });
        keys.filter(|key| key.value.group == group).collect()
    }

    /// Finds a key that `write` does not touch, and that holds the same claim as `value` in the given bucket state.
    fn rival(
        &self,
        write: &Operation,
        value: &IndexedValue,
        state: usize,
    ) -> Option<&KeyState<'a>> {
        self.group(&value.group, state).into_iter().find(|other| {
            value.claim.is_some()
                && other.value.claim == value.claim
                && write.items.iter().all(|own| own.key != other.item.key)
        })
    }

    /// Finds an acknowledged write that broke uniqueness: another key definitely had the same claim at that time.
    fn double_claim(&self, in_doubt: &[&Operation]) -> Option<Violation<'a>> {
        (1..).zip(&self.writes).find_map(|(state, write)| {
            let may_have_changed = |key: &str| {
                let earlier = in_doubt.iter().filter(|it| it.begun_us <= write.ended_us);
                earlier.flat_map(|it| &it.items).any(|item| item.key == key)
            };
            write.items.iter().find_map(|item| {
                let value = value_of(item);
                let claim = value.claim?;
                let other = self.group(&value.group, state).into_iter().find(|other| {
                    other.value.claim == value.claim
                        && other.item.key != item.key
                        && (other.since == state || !may_have_changed(&other.item.key))
                })?;
                let mut operations = vec![other.write, *write];
                operations.dedup();
                let detail = format!("{} and {} have {claim}", other.item.key, item.key);
                Some(Violation { anomaly: Anomaly::NotUnique, detail, operations })
            })
        })
    }

    /// Finds a query page or a uniqueness rejection that fits no bucket state. Each operation must see a state at least
    /// as new as any state seen by an operation that ended before it began. The search assigns the earliest state that
    /// fits, which leaves the most choice for later operations.
    fn unexplained(
        &self,
        operations: impl Iterator<Item = &'a Operation>,
    ) -> Option<Violation<'a>> {
        // The end time and the assigned state of each operation in flight, sorted by end time.
        let mut running: BTreeSet<(u64, usize)> = BTreeSet::new();
        let mut reached = 0;
        for operation in operations {
            while let Some((_, state)) =
                running.first().filter(|(ended_us, _)| *ended_us < operation.begun_us)
            {
                reached = reached.max(*state);
                running.pop_first();
            }
            let has_begun = |write: &&&Operation| write.begun_us <= operation.ended_us;
            let mut possible =
                reached..=reached + self.writes[reached..].iter().take_while(has_begun).count();
            let (state, detail) = match (&operation.page, operation.outcome) {
                (Some(page), Outcome::Ok) => (
                    possible.find(|it| self.shows(*it, page, &operation.items)),
                    "no moment has this page",
                ),
                (None, Outcome::Refused) if operation.items.iter().all(|item| !item.refused) => {
                    (possible.find(|it| self.refuses(*it, operation)), "no other key had the term")
                }
                (None, Outcome::Ok) => (Some(self.least_state(operation)), ""),
                _ => continue,
            };
            let Some(state) = state else {
                let operations =
                    self.writes[..reached].last().copied().into_iter().chain([operation]).collect();
                return Some(Violation {
                    anomaly: Anomaly::WrongOrder,
                    detail: detail.into(),
                    operations,
                });
            };
            running.insert((operation.ended_us, state));
        }
        None
    }

    /// The earliest bucket state that includes every revision that `operation` wrote or read.
    fn least_state(&self, operation: &Operation) -> usize {
        let greatest = operation.items.iter().map(|item| item.revision).max().unwrap_or(0);
        self.writes.partition_point(|write| revision(write) <= greatest)
    }

    fn refuses(&self, state: usize, write: &Operation) -> bool {
        write.items.iter().any(|item| self.rival(write, &value_of(item), state).is_some())
    }

    /// Whether `results` is a contiguous slice of the query's matches in this state. The first page must start at the
    /// first match, and the last page must end at the last match. Other page boundaries can't be checked, because
    /// cursors are opaque.
    fn shows(&self, state: usize, page: &QueryPage, results: &[Item]) -> bool {
        let keys = self.group(&page.query.group, state).into_iter();
        let matches = keys
            .flat_map(|key| page.query.terms(&key.value).into_iter().map(|term| (term, key.item)));
        let mut matches: Vec<_> = matches.collect();
        matches.sort_by_key(|(term, item)| (*term, &item.key));
        if page.query.reverse {
            matches.reverse();
        }
        let Some(left_out) = matches.len().checked_sub(results.len()) else { return false };
        let is_same = |((_, one), other): (&(_, &Item), &Item)| {
            one.key == other.key && one.values == other.values
        };
        (0..=left_out)
            .filter(|skipped| {
                (page.number > 0 || *skipped == 0) && (!page.is_last || *skipped == left_out)
            })
            .any(|skipped| matches[skipped..].iter().zip(results).all(is_same))
    }
}
