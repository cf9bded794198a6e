//! Infers from the timing of a key's writes which values it must hold, and which it can no longer hold.
//!
//! Unless a write is sent as a sibling, it replaces all values that a quorum read would return. A write with an unknown
//! outcome may take effect at any later time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::Violation;
use crate::history::{Kind, Operation, Outcome, Query};
use crate::indexed::{IndexedValue, Term};
use crate::judge::KeyUse;
use crate::report::Anomaly;

/// The writes of one key that may have had an effect.
pub(super) struct KeyWrites<'a> {
    pub key: &'a str,
    uses: &'a [KeyUse<'a>],
    writes: Vec<KeyWrite<'a>>,
}

struct KeyWrite<'a> {
    operation: &'a Operation,
    /// `None` for a delete.
    json: Option<&'a String>,
    /// The parsed value. For a delete this is the default value, which matches no query.
    value: IndexedValue,
    /// From this time on, a majority has the write: it was acknowledged, or a read has shown it.
    stored_us: Option<u64>,
}

/// A value that a key held before an interval, and the writes that may have replaced it by the interval's end.
pub(super) struct Holding<'a, 'k> {
    write: &'k KeyWrite<'a>,
    successors: Vec<&'k KeyWrite<'a>>,
}

impl KeyWrite<'_> {
    fn is_acknowledged_before(&self, time_us: u64) -> bool {
        self.operation.outcome == Outcome::Ok && self.operation.ended_us < time_us
    }

    fn is_stored_before(&self, time_us: u64) -> bool {
        self.stored_us.is_some_and(|stored_us| stored_us < time_us)
    }
}

impl<'a> Holding<'a, '_> {
    pub(super) const fn operation(&self) -> &'a Operation {
        self.write.operation
    }

    /// The matching terms that the key had throughout the interval.
    pub(super) fn steady_terms(&self, query: &Query) -> BTreeSet<Term> {
        let mut terms = query.terms(&self.write.value);
        for successor in &self.successors {
            terms = &terms & &query.terms(&successor.value);
        }
        terms
    }

    /// Whether the key matched throughout the interval, even if its terms changed.
    pub(super) fn always_matches(&self, query: &Query) -> bool {
        self.successors.iter().chain([&self.write]).all(|it| !query.terms(&it.value).is_empty())
    }
}

impl<'a> KeyWrites<'a> {
    pub(super) fn of(key: &'a str, uses: &'a [KeyUse<'a>]) -> Self {
        let mut first_shown: BTreeMap<&String, u64> = BTreeMap::new();
        for read in uses.iter().filter(|it| it.operation.is_fresh_read()) {
            for value in read.values {
                let first = first_shown.entry(value).or_insert(u64::MAX);
                *first = read.operation.ended_us.min(*first);
            }
        }
        let writes = uses.iter().filter(|it| it.operation.may_have_written()).map(|write| {
            let operation = write.operation;
            let json = write.values.first();
            // Even if a read showed the value earlier, count it as stored only from the end of the write. Until then, a
            // retry may store the value again.
            let shown_us =
                json.and_then(|json| first_shown.get(json)).map(|us| operation.ended_us.max(*us));
            let stored_us =
                if write.is_acknowledged() { Some(operation.ended_us) } else { shown_us };
            let value = json.map(|json| IndexedValue::parse(json)).unwrap_or_default();
            KeyWrite { operation, json, value, stored_us }
        });
        Self { key, uses, writes: writes.collect() }
    }

    pub(super) fn groups(&self) -> BTreeSet<&str> {
        self.writes.iter().map(|write| write.value.group.as_str()).collect()
    }

    /// The latest overwrite or delete that was acknowledged before `time_us`. It replaced all values that were stored
    /// when it began.
    fn last_replacement(&self, time_us: u64) -> Option<&KeyWrite<'a>> {
        let done =
            self.writes.iter().filter(|it| !it.value.sibling && it.is_acknowledged_before(time_us));
        done.max_by_key(|write| write.operation.begun_us)
    }

    /// The values that the key may hold at the start of the interval: those already stored, and not known to be
    /// replaced.
    pub(super) fn holdings(&self, time_us: &RangeInclusive<u64>) -> Vec<Holding<'a, '_>> {
        let replaced_us =
            self.last_replacement(*time_us.start()).map_or(0, |it| it.operation.begun_us);
        let stored = self.writes.iter().filter(|write| {
            write.json.is_some()
                && write.is_stored_before(*time_us.start())
                && !write.is_stored_before(replaced_us)
        });
        let holdings = stored.map(|write| {
            let successors = self.writes.iter().filter(|other| {
                !other.value.sibling
                    && other.json != write.json
                    && other.operation.begun_us <= *time_us.end()
                    && !other.is_acknowledged_before(write.operation.begun_us)
            });
            Holding { write, successors: successors.collect() }
        });
        holdings.collect()
    }

    /// Finds a query page or final listing that shows an already replaced value of this key, or omits a current value.
    pub(super) fn wrong_read(&self) -> Option<Violation<'a>> {
        let mut reads = self.uses.iter().filter(|it| it.operation.is_fresh_read());
        reads.find_map(|read| self.replaced_value(read).or_else(|| self.missed_value(read)))
    }

    fn replaced_value(&self, read: &KeyUse<'a>) -> Option<Violation<'a>> {
        let replacement = self.last_replacement(read.operation.begun_us)?.operation;
        let old = self.writes.iter().find(|write| {
            write.is_stored_before(replacement.begun_us)
                && write.json.is_some_and(|it| read.values.contains(it))
        })?;
        let is_last = read.operation.kind == Kind::LastList;
        Some(Violation {
            anomaly: if is_last { Anomaly::CameBack } else { Anomaly::StaleRead },
            detail: format!("{} was replaced", old.value.id),
            operations: vec![old.operation, replacement, read.operation],
        })
    }

    fn missed_value(&self, read: &KeyUse<'a>) -> Option<Violation<'a>> {
        let holdings = self.holdings(&(read.operation.begun_us..=read.operation.ended_us));
        let missed = holdings.iter().find(|it| {
            it.successors.is_empty()
                && it.write.json.is_some_and(|json| !read.values.contains(json))
        })?;
        let anomaly = match (missed.operation().outcome, read.operation.kind) {
            (Outcome::Ok, Kind::LastList) => Anomaly::LostWrite,
            (Outcome::Ok, _) => Anomaly::StaleRead,
            _ => Anomaly::WentBack,
        };
        let detail = format!("{} is missing", missed.write.value.id);
        Some(Violation { anomaly, detail, operations: vec![missed.operation(), read.operation] })
    }
}
