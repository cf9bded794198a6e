use crate::history::{History, Item, Kind, Operation, Outcome, Query, QueryPage, RunFacts};
use crate::indexed::{BY_CLAIM, BY_TAG, IndexedValue};
use crate::judge::judge;
use crate::report::Anomaly::{self, *};
use crate::report::Verdict;

/// A key and its value. `id` is both the value's id and the key's revision. The first tag is also the claim.
fn item(key: &str, id: u64, tags: &[i64]) -> Item {
    let group = "g".into();
    let claim = tags.first().copied();
    let value =
        IndexedValue { group, id: id.to_string(), sibling: false, tags: tags.into(), claim };
    Item { key: key.into(), values: vec![value.to_json()], revision: id, ..Item::default() }
}

fn deletion(key: &str, revision: u64) -> Item {
    Item { key: key.into(), revision, ..Item::default() }
}

/// An operation that takes 5 µs.
fn operation(kind: Kind, at: u64, items: &[&Item]) -> Operation {
    Operation {
        workload: String::new(),
        kind,
        begun_us: at,
        ended_us: at + 5,
        outcome: Outcome::Ok,
        items: items.iter().copied().cloned().collect(),
        attempts: Vec::new(),
        page: None,
        guarantee: None,
        site: None,
    }
}

fn write(at: u64, item: &Item) -> Operation {
    operation(Kind::Write, at, &[item])
}

fn ending(outcome: Outcome, operation: Operation) -> Operation {
    Operation { outcome, ..operation }
}

fn by(index: &str) -> Query {
    Query { index: index.into(), group: "g".into(), ..Query::default() }
}

/// A finished query whose pages begin 10 µs apart.
fn pages(query: &Query, at: u64, results: &[&[&Item]]) -> Vec<Operation> {
    let pages = results.iter().enumerate().map(|(number, items)| {
        let query = Query { id: at, ..query.clone() };
        let is_last = number + 1 == results.len();
        let page = Some(QueryPage { query, number, is_last });
        Operation { page, ..operation(Kind::List, at + 10 * number as u64, items) }
    });
    pages.collect()
}

fn history(workload: &str, parts: &[&[Operation]]) -> History {
    let mut operations = parts.concat();
    operations.iter_mut().for_each(|it| it.workload = workload.into());
    History {
        run: RunFacts { workloads: vec![workload.into()], ..RunFacts::default() },
        operations,
    }
}

fn found(workload: &str, parts: &[&[Operation]]) -> Vec<Anomaly> {
    judge(&history(workload, parts), false).anomalies.into_keys().collect()
}

/// Runs the judge on `writes`, followed at 100 µs by a query for all tags that returns `results`. Returns the
/// anomalies. The bucket is ordinary.
fn after(writes: &[Operation], results: &[&[&Item]]) -> Vec<Anomaly> {
    found("queries", &[writes, &pages(&by(BY_TAG), 100, results)])
}

#[test]
fn a_result_matches_with_the_value_that_it_shows() {
    let a = item("a", 1, &[5]);
    let untagged = item("b", 2, &[]);
    let writes = [write(0, &a), write(10, &untagged)];
    let with = |query, results| found("queries", &[&writes, &pages(&query, 100, &[results])]);
    let only_a = [&a];
    let both = [&untagged, &a];
    assert_eq!(with(by(BY_TAG), &both), []);
    assert_eq!(with(Query { start: Some(5), ..by(BY_TAG) }, &only_a), []);
    assert_eq!(with(Query { end: Some(6), ..by(BY_TAG) }, &both), [WrongResult]);
    assert_eq!(with(Query { end: Some(5), ..by(BY_TAG) }, &only_a), [WrongResult]);
    assert_eq!(with(Query { equal: Some(4), ..by(BY_TAG) }, &only_a), [WrongResult]);
    assert_eq!(with(Query { group: "h".into(), ..by(BY_TAG) }, &only_a), [WrongResult]);
    assert_eq!(after(&[], &[&[&a]]), [UnknownValue]);
}

#[test]
fn results_are_sorted_by_term_and_key_and_come_once_for_each_term() {
    let a = item("a", 1, &[10, -1]);
    let b = item("b", 2, &[2, 10]);
    let writes = [write(0, &a), write(10, &b)];
    assert_eq!(after(&writes, &[&[&a, &b], &[], &[&a, &b]]), []);
    assert_eq!(after(&writes, &[&[&a, &b], &[&b, &a]]), [WrongResult]);
    assert_eq!(after(&writes, &[&[&a, &b, &a], &[&a, &b]]), [WrongResult]);
    assert_eq!(after(&writes, &[&[&a, &b], &[&b]]), [MissingResult]);
    assert_eq!(after(&writes, &[&[&a, &b], &[&a]]), [MissingResult]);
    let reverse = Query { reverse: true, ..by(BY_TAG) };
    let with = |results| found("queries", &[&writes, &pages(&reverse, 100, results)]);
    let results: [&[&[&Item]]; 3] =
        [&[&[&b, &a], &[&b, &a]], &[&[&a, &b], &[&a, &b]], &[&[&b], &[&b, &a]]];
    assert_eq!(results.map(with), [vec![], vec![WrongResult], vec![MissingResult]]);
}

#[test]
fn an_abandoned_query_is_judged_up_to_its_last_page() {
    let a = item("a", 1, &[1]);
    let b = item("b", 2, &[2]);
    let writes = [write(0, &a), write(10, &b)];
    let with =
        |first| found("queries", &[&writes, &pages(&by(BY_TAG), 100, &[&[first], &[]])[..1]]);
    assert_eq!(with(&a), []);
    assert_eq!(with(&b), [MissingResult]);
}

#[test]
fn no_result_shows_a_value_that_was_surely_replaced() {
    let old = item("a", 1, &[1]);
    let new = item("a", 2, &[1]);
    assert_eq!(after(&[write(0, &old), write(10, &new)], &[&[&old]]), [StaleRead]);
    assert_eq!(after(&[write(0, &old), write(10, &deletion("a", 2))], &[&[&old]]), [StaleRead]);
    assert_eq!(after(&[write(0, &old), write(2, &new)], &[&[&old]]), []);
    assert_eq!(after(&[write(0, &old), write(98, &new)], &[&[&old]]), []);
    assert_eq!(after(&[write(0, &old), ending(Outcome::Unknown, write(10, &new))], &[&[&old]]), []);
    assert_eq!(after(&[ending(Outcome::Unknown, write(0, &old)), write(10, &new)], &[&[&old]]), []);
}

#[test]
fn only_a_write_with_another_term_excuses_a_missing_key() {
    let old = item("a", 1, &[1]);
    let same = item("a", 2, &[1, 2]);
    let moved = item("a", 2, &[2]);
    let with = |other| after(&[write(10, &old), other], &[&[], &[]]);
    assert_eq!(with(write(103, &moved)), []);
    assert_eq!(with(ending(Outcome::Unknown, write(0, &moved))), []);
    assert_eq!(with(ending(Outcome::Unknown, write(0, &deletion("a", 0)))), []);
    assert_eq!(with(write(103, &same)), [MissingResult]);
    assert_eq!(with(write(0, &moved)), [MissingResult]);
    assert_eq!(with(write(200, &moved)), [MissingResult]);
    assert_eq!(with(ending(Outcome::Failed, write(50, &moved))), [MissingResult]);
}

#[test]
fn a_key_that_moves_between_pages_may_come_twice_or_for_its_later_term() {
    let old = item("a", 1, &[5]);
    let moved = item("a", 2, &[7]);
    let grown = item("a", 2, &[1, 5]);
    assert_eq!(after(&[write(0, &old), write(106, &moved)], &[&[&old], &[&moved]]), []);
    assert_eq!(after(&[write(0, &old), write(106, &grown)], &[&[], &[&grown]]), []);
}

#[test]
fn a_single_page_has_each_key_that_matched_all_the_time() {
    let old = item("a", 1, &[1]);
    let moved = item("a", 2, &[2, 3]);
    let writes = [write(0, &old), write(101, &moved)];
    assert_eq!(after(&writes, &[&[&moved, &moved]]), []);
    assert_eq!(after(&writes, &[&[&moved]]), [MissingResult]);
    assert_eq!(after(&writes, &[&[]]), [MissingResult]);
    assert_eq!(
        found("queries", &[&writes, &pages(&Query { end: Some(2), ..by(BY_TAG) }, 100, &[&[]])]),
        []
    );
}

#[test]
fn a_sibling_replaces_nothing_and_is_found_for_its_own_terms() {
    let first = item("a", 1, &[1]);
    let second =
        IndexedValue { sibling: true, ..IndexedValue::parse(&item("a", 2, &[2]).values[0]) };
    let second = Item { values: vec![second.to_json()], ..first.clone() };
    let both = Item { values: [&first.values[..], &second.values].concat(), ..first.clone() };
    let writes = [write(0, &first), write(10, &second)];
    assert_eq!(after(&writes, &[&[&both], &[&both]]), []);
    assert_eq!(after(&writes, &[&[&both], &[]]), [MissingResult]);
    assert_eq!(after(&writes, &[&[&second]]), [MissingResult, StaleRead]);
    assert_eq!(
        found("queries", &[&writes, &[operation(Kind::LastList, 100, &[&first])]]),
        [LostWrite]
    );
}

#[test]
fn a_write_in_doubt_has_to_be_found_once_a_query_has_shown_it() {
    let a = item("a", 1, &[1]);
    let in_doubt = [ending(Outcome::Unknown, write(0, &a))];
    assert_eq!(after(&in_doubt, &[&[]]), []);
    let shown = pages(&by(BY_TAG), 50, &[&[&a]]);
    assert_eq!(after(&[&in_doubt[..], &shown].concat(), &[&[]]), [MissingResult]);
}

#[test]
fn a_page_of_an_exact_bucket_shows_one_moment() {
    let a = item("a", 1, &[1]);
    let b = item("b", 2, &[2]);
    let writes = [write(100, &a), write(101, &b)];
    let with =
        |results: &[&Item]| found("claims", &[&writes, &pages(&by(BY_TAG), 100, &[results])]);
    assert_eq!([with(&[]), with(&[&a]), with(&[&a, &b])], [[], [], []]);
    assert_eq!(with(&[&b]), [WrongOrder]);
}

#[test]
fn pages_of_an_exact_bucket_never_go_back() {
    let a = item("a", 1, &[1]);
    let slow = [Operation { ended_us: 500, ..write(0, &a) }];
    let with = |first: &[&Item], second: &[&Item]| {
        found(
            "claims",
            &[&slow, &pages(&by(BY_TAG), 100, &[first]), &pages(&by(BY_TAG), 200, &[second])],
        )
    };
    assert_eq!(with(&[], &[&a]), []);
    assert_eq!(with(&[&a], &[]), [WrongOrder]);
}

#[test]
fn no_page_of_a_unique_index_has_two_keys_with_one_term() {
    let a = item("a", 1, &[1]);
    let b = item("b", 2, &[1]);
    let writes = [&a, &b].map(|it| ending(Outcome::Unknown, write(0, it)));
    assert_eq!(found("claims", &[&writes, &pages(&by(BY_CLAIM), 100, &[&[&a, &b]])]), [NotUnique]);
    assert_eq!(found("claims", &[&writes, &pages(&by(BY_CLAIM), 100, &[&[&a], &[&b]])]), []);
    let a = item("a", 1, &[]);
    let b = item("b", 2, &[]);
    let without_claims = [write(0, &a), write(10, &b)];
    assert_eq!(found("claims", &[&without_claims, &pages(&by(BY_CLAIM), 100, &[&[&a, &b]])]), []);
}

#[test]
fn two_claims_of_one_term_are_not_both_acknowledged() {
    let a = item("a", 1, &[1]);
    let b = item("b", 3, &[1]);
    let with =
        |between: &[Operation]| found("claims", &[&[write(0, &a)], between, &[write(20, &b)]]);
    assert_eq!(with(&[]), [NotUnique]);
    assert_eq!(with(&[write(22, &deletion("a", 4))]), [NotUnique]);
    assert_eq!(with(&[write(22, &deletion("a", 2))]), []);
    assert_eq!(with(&[ending(Outcome::Unknown, write(10, &deletion("a", 0)))]), []);
    assert_eq!(with(&[ending(Outcome::Unknown, write(10, &deletion("c", 0)))]), [NotUnique]);
    assert_eq!(found("claims", &[&[operation(Kind::Write, 0, &[&a, &b])]]), [NotUnique]);
}

#[test]
fn a_unique_index_refuses_neither_a_swap_nor_a_free_term() {
    let writes = [write(0, &item("a", 1, &[1])), write(10, &item("b", 2, &[2]))];
    let with = |last| found("claims", &[&writes, &[last]]);
    let swap = operation(Kind::Write, 20, &[&item("a", 3, &[2]), &item("b", 4, &[1])]);
    assert_eq!(with(swap.clone()), []);
    assert_eq!(with(ending(Outcome::Refused, swap)), [WrongOrder]);
    assert_eq!(with(ending(Outcome::Refused, write(20, &item("c", 0, &[1])))), []);
    assert_eq!(with(ending(Outcome::Refused, write(20, &item("c", 0, &[3])))), [WrongOrder]);
}

#[test]
fn a_run_is_sound_only_with_each_kind_of_query() {
    let values: Vec<Item> = (1..=10).map(|id| item("a", id, &[1])).collect();
    let writes: Vec<Operation> = values.iter().map(|it| write(10 * it.revision, it)).collect();
    let last: &[&Item] = &[&values[9]];
    let end = [operation(Kind::LastList, 900, last), operation(Kind::FollowerCopy, 910, last)];
    let reverse = Query { reverse: true, ..by(BY_TAG) };
    let several = [&[last], &[&[][..]; 9][..]].concat();
    let single = pages(&by(BY_TAG), 200, &[last]);
    let long = pages(&by(BY_TAG), 300, &several);
    let long_reverse = pages(&reverse, 500, &several);
    for workload in ["queries", "claims"] {
        let verdict = |queries: &[&[Operation]]| {
            judge(&history(workload, &[&writes, &queries.concat(), &end]), false).verdict
        };
        assert_eq!(verdict(&[&single, &long_reverse]), Verdict::Sound);
        assert_eq!(verdict(&[&single, &long]), Verdict::NotProved);
        assert_eq!(verdict(&[&long_reverse]), Verdict::NotProved);
        assert_eq!(verdict(&[&single, &long_reverse[..9]]), Verdict::NotProved);
    }
}
