//! Checks the results of one index query. They must match the query and be sorted. A key must appear for each matching
//! term that it had throughout the query.
//!
//! A value can have several terms, and a result does not say which one matched. So the results are wrong only if every
//! assignment of terms to results breaks these rules.

use std::collections::{BTreeMap, BTreeSet};

use super::key_writes::KeyWrites;
use super::{QueryPages, Violation, describe, terms_shown};
use crate::history::Operation;
use crate::indexed::{BY_CLAIM, Term};
use crate::report::Anomaly;

/// A place in an index.
type Position<'a> = (Term, &'a str);

/// The index positions that must appear in a query's results. Each maps to the operation that proves that the position
/// exists.
type Required<'a> = BTreeMap<Position<'a>, &'a Operation>;

struct QueryResult<'a> {
    page: &'a Operation,
    key: &'a str,
    terms: BTreeSet<Term>,
}

/// `keys` are the keys that share the query's `group` field.
pub(super) fn check<'a>(query: &QueryPages<'a>, keys: &[&KeyWrites<'a>]) -> Option<Violation<'a>> {
    let results = query.pages.iter().flat_map(|page| {
        page.items.iter().map(|it| QueryResult {
            page,
            key: &it.key,
            terms: terms_shown(query.query, it),
        })
    });
    let results: Vec<QueryResult> = results.collect();
    mismatch(&results)
        .or_else(|| shared_claim(query, &results))
        .or_else(|| unsorted(query, &results))
        .or_else(|| missing_term(query, &results, keys))
        .or_else(|| missing_key(query, &results, keys))
}

fn mismatch<'a>(results: &[QueryResult<'a>]) -> Option<Violation<'a>> {
    let wrong = results.iter().find(|result| result.terms.is_empty())?;
    let detail = format!("{} does not match", wrong.key);
    Some(Violation { anomaly: Anomaly::WrongResult, detail, operations: vec![wrong.page] })
}

/// Finds two keys with the same claim on one page. Pages are checked separately, because a claim may move between them.
fn shared_claim<'a>(query: &QueryPages<'a>, results: &[QueryResult<'a>]) -> Option<Violation<'a>> {
    let mut holders = BTreeMap::new();
    results.iter().filter(|_| query.query.index == BY_CLAIM).find_map(|result| {
        let claim = (*result.terms.last()?)?;
        let other = holders.insert((result.page.page.as_ref()?.number, claim), result.key)?;
        (other != result.key).then(|| Violation {
            anomaly: Anomaly::NotUnique,
            detail: format!("{other} and {} have {claim}", result.key),
            operations: vec![result.page],
        })
    })
}

fn unsorted<'a>(query: &QueryPages<'a>, results: &[QueryResult<'a>]) -> Option<Violation<'a>> {
    let (count, _) = explain(query, results, &Required::new());
    let wrong = results.get(count)?;
    let mut operations = vec![results[count.saturating_sub(1)].page, wrong.page];
    operations.dedup();
    let detail = format!("{} is out of order, or comes twice", wrong.key);
    Some(Violation { anomaly: Anomaly::WrongResult, detail, operations })
}

fn missing_term<'a>(
    query: &QueryPages<'a>,
    results: &[QueryResult<'a>],
    keys: &[&KeyWrites<'a>],
) -> Option<Violation<'a>> {
    let time_us = query.pages.first()?.begun_us..=query.pages.last()?.ended_us;
    let mut required = Required::new();
    for result in results.iter().filter(|_| query.is_finished && query.pages.len() == 1) {
        required.extend(result.terms.iter().map(|term| ((*term, result.key), result.page)));
    }
    for key in keys {
        for holding in key.holdings(&time_us) {
            let terms = holding.steady_terms(query.query).into_iter();
            required.extend(terms.map(|term| ((term, key.key), holding.operation())));
        }
    }
    let (count, reached) = explain(query, results, &required);
    if count == results.len() && !query.is_finished {
        return None;
    }
    let ((term, key), proof) = required
        .iter()
        .filter(|(position, _)| query.follows(reached, **position))
        .reduce(|first, next| if query.query.reverse { next } else { first })?;
    let mut operations = [&[*proof], &query.pages[..]].concat();
    operations.dedup();
    let detail = format!("{key} is missing at {}", describe(*term));
    Some(Violation { anomaly: Anomaly::MissingResult, detail, operations })
}

/// Checks that a single-page query has every key that matched throughout, even if the key's terms changed.
fn missing_key<'a>(
    query: &QueryPages<'a>,
    results: &[QueryResult<'a>],
    keys: &[&KeyWrites<'a>],
) -> Option<Violation<'a>> {
    let (&[page], true) = (&query.pages[..], query.is_finished) else { return None };
    keys.iter().filter(|key| results.iter().all(|result| result.key != key.key)).find_map(|key| {
        let holdings = key.holdings(&(page.begun_us..=page.ended_us));
        let holding = holdings.iter().find(|holding| holding.always_matches(query.query))?;
        Some(Violation {
            anomaly: Anomaly::MissingResult,
            detail: format!("{} is missing", key.key),
            operations: vec![holding.operation(), page],
        })
    })
}

/// Chooses a term for each result, so that the positions are sorted and skip no required position. Returns the number
/// of results that can be explained, and the furthest possible position of the last one.
fn explain<'a>(
    query: &QueryPages<'a>,
    results: &[QueryResult<'a>],
    required: &Required<'a>,
) -> (usize, Option<Position<'a>>) {
    // The positions that the previous result can have, in the query's order.
    let mut reached = vec![None];
    for (count, result) in results.iter().enumerate() {
        let may_follow = |previous: Option<Position>, position: Position| {
            let is_skipped =
                |it: &Position| query.follows(previous, *it) && query.follows(Some(*it), position);
            query.follows(previous, position) && !required.keys().any(is_skipped)
        };
        let positions = result.terms.iter().map(|term| (*term, result.key));
        let possible =
            positions.filter(|it| reached.iter().any(|previous| may_follow(*previous, *it)));
        let mut possible: Vec<_> = possible.map(Some).collect();
        if query.query.reverse {
            possible.reverse();
        }
        if possible.is_empty() {
            return (count, reached.pop().flatten());
        }
        reached = possible;
    }
    (results.len(), reached.pop().flatten())
}

impl QueryPages<'_> {
    /// Whether a position comes later in the query's order. `None` is the beginning.
    fn follows(&self, previous: Option<Position<'_>>, position: Position<'_>) -> bool {
        previous.is_none_or(|it| if self.query.reverse { position < it } else { position > it })
    }
}
