//! P18: a query has the guarantees of a quorum read:
//!
//! - The results match the query and are sorted.
//! - No result shows a value that was replaced before the query began.
//! - A value that was acknowledged before the query, and still exists afterwards, is found once for each term.
//! - A query with a single page finds every key that matched throughout.
//! - An index with a prefix has no other keys.
//! - A count lies between the results that a query must have, and those that it may have.

use std::collections::BTreeSet;
use std::ops::Range;

use tokio::time::Instant;

use crate::evidence::Violation;

pub(crate) const NAME: &str = "P18 whole queries";

/// The number of distinct terms. Each term is a number in `0..TERMS`.
pub(crate) const TERMS: u8 = 5;

/// One write of a key. Each key has a single writer.
#[derive(Clone, Debug)]
pub(crate) struct IndexedWrite {
    /// Empty for a DELETE.
    pub terms: Vec<u8>,
    /// The time at which the write was acknowledged at quorum, if it was.
    pub acknowledged: Option<Instant>,
}

/// A completed query. Values are identified by the numbers of their writes.
#[derive(Debug)]
pub(crate) struct Query {
    pub range: Range<u8>,
    pub is_reversed: bool,
    /// The only key that the index covers, if it has a prefix.
    pub only_key: Option<usize>,
    /// The keys of the bucket were counted instead, each once.
    pub is_list: bool,
    /// The sum of the pages, if they were only counted.
    pub count: Option<usize>,
    pub begun: Instant,
    pub pages: usize,
    /// Each returned key with its values.
    pub results: Vec<(usize, Vec<usize>)>,
    /// The values that a quorum read showed after the query, indexed by key.
    pub after: Vec<Vec<usize>>,
}

/// Checks a query against `writes`, which is indexed by key.
pub(crate) fn check(query: &Query, writes: &[Vec<IndexedWrite>]) -> Option<Violation> {
    let mut covered = writes.iter().enumerate().filter(|(key, _)| query.covers(*key));
    let wrong = match query.count {
        Some(count) => check_count(query, count, covered),
        None => check_order(query, writes).or_else(|| covered.find_map(|it| check_key(query, it))),
    }?;
    Some(Violation::new(NAME, format!("{wrong}: {query:?}")))
}

impl Query {
    fn covers(&self, key: usize) -> bool {
        self.only_key.is_none_or(|only| only == key)
    }

    fn comes_after(&self, write: &IndexedWrite) -> bool {
        write.acknowledged.is_some_and(|at| at < self.begun)
    }

    /// How often a key with these values is counted.
    fn matches_in<'a>(&self, values: impl Iterator<Item = &'a IndexedWrite>) -> usize {
        let terms = values.flat_map(|it| &it.terms).filter(|term| self.range.contains(term));
        let count = BTreeSet::from_iter(terms).len();
        if self.is_list { count.min(1) } else { count }
    }
}

fn check_count<'a>(
    query: &Query,
    count: usize,
    covered: impl Iterator<Item = (usize, &'a Vec<IndexedWrite>)>,
) -> Option<String> {
    let mut least = 0;
    let mut most = 0;
    for (key, writes) in covered {
        let lasting = query.after[key].iter().map(|number| &writes[*number]);
        least += query.matches_in(lasting.filter(|write| query.comes_after(write)));
        let latest = writes.iter().rposition(|write| query.comes_after(write));
        let is_replaced =
            |number: usize| query.comes_after(&writes[number]) && Some(number) < latest;
        let possible = (0..writes.len()).filter(|number| !is_replaced(*number));
        most += query.matches_in(possible.map(|number| &writes[number]));
    }
    (!(least..=most).contains(&count)).then(|| format!("the count is not from {least} to {most}"))
}

/// Checks the sort order. A result does not say which of its value's terms matched, so the check assumes the lowest
/// term that keeps the results in order.
fn check_order(query: &Query, writes: &[Vec<IndexedWrite>]) -> Option<String> {
    let mut results: Vec<_> = query.results.iter().collect();
    if query.is_reversed {
        results.reverse();
    }
    let mut last = None;
    for (key, shown) in results {
        let terms = shown.iter().flat_map(|number| &writes[*key][*number].terms);
        let positions = terms.filter(|term| query.range.contains(term)).map(|term| (*term, *key));
        last = positions.filter(|position| Some(*position) > last).min();
        if last.is_none() || !query.covers(*key) {
            return Some(format!("k{key} does not match, is out of order, or comes too often"));
        }
    }
    None
}

fn check_key(query: &Query, (key, writes): (usize, &Vec<IndexedWrite>)) -> Option<String> {
    let is_before = |number: usize| query.comes_after(&writes[number]);
    let results =
        || query.results.iter().filter(|(found, _)| *found == key).map(|(_, shown)| shown);
    let latest = (0..writes.len()).rfind(|number| is_before(*number));
    if let Some(old) =
        results().flatten().find(|number| is_before(**number) && Some(**number) < latest)
    {
        return Some(format!("k{key} shows write {old}, which write {latest:?} had replaced"));
    }
    for number in query.after[key].iter().filter(|number| is_before(**number)) {
        let terms: BTreeSet<&u8> =
            writes[*number].terms.iter().filter(|term| query.range.contains(term)).collect();
        if results().filter(|shown| shown.contains(number)).count() < terms.len() {
            return Some(format!(
                "k{key} was not found for each of the terms {terms:?} of write {number}"
            ));
        }
    }
    let always_matches =
        writes.iter().all(|write| write.terms.iter().any(|term| query.range.contains(term)));
    (query.pages == 1 && latest.is_some() && always_matches && results().next().is_none())
        .then(|| format!("k{key} has matched all the time, and is missing from the only page"))
}
