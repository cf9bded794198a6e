use super::*;

fn seen(revision: u64) -> SeenKey {
    SeenKey { revision, value: (revision > 0).then_some(revision) }
}

fn call(time: (u64, u64), deed: Deed, response: ExactResponse) -> ExactCall {
    let steps = vec![ExactStep { key: "k".into(), deed, condition: None }];
    ExactCall { begun: time.0, ended: time.1, steps, response }
}

/// A write whose value equals its revision.
fn put(time: (u64, u64), revision: u64) -> ExactCall {
    call(time, Deed::Put(revision), ExactResponse::Done(vec![seen(revision)]))
}

fn get(time: (u64, u64), revision: u64) -> ExactCall {
    call(time, Deed::Get, ExactResponse::Done(vec![seen(revision)]))
}

fn if_revision(mut call: ExactCall, revision: u64) -> ExactCall {
    call.steps[0].condition = Some(Some(revision));
    call
}

/// Appends a final list that shows the key at revision `at_the_end`, and checks the history.
fn check(calls: &[ExactCall], at_the_end: u64) -> Option<(ExactFault, Vec<usize>)> {
    let response = ExactResponse::Listed("", [("k".into(), seen(at_the_end))].into());
    let list = ExactCall { begun: 100, ended: 101, steps: Vec::new(), response };
    let found = one_history(&[calls, &[list]].concat(), |_| false).err()?;
    Some((found.fault, found.calls))
}

#[test]
fn a_read_that_overlaps_with_a_write_may_see_either_state() {
    for revision in [1, 2] {
        assert_eq!(check(&[put((0, 1), 1), put((2, 9), 2), get((3, 4), revision)], 2), None);
    }
}

#[test]
fn a_stale_read_is_shown_with_the_write_that_it_missed() {
    let calls = [put((0, 1), 1), put((2, 3), 2), get((4, 5), 1)];
    assert_eq!(check(&calls, 2), Some((ExactFault::MissedWrite, vec![1, 2])));
}

#[test]
fn a_read_that_goes_back_is_shown_with_the_read_before_it() {
    let calls = [put((0, 1), 1), put((2, 9), 2), get((3, 4), 2), get((5, 6), 1)];
    assert_eq!(check(&calls, 2), Some((ExactFault::MissedWrite, vec![1, 2, 3])));
}

#[test]
fn a_lost_write_is_shown_with_the_last_list() {
    let calls = [put((0, 1), 1), put((2, 3), 2)];
    assert_eq!(check(&calls, 1), Some((ExactFault::MissedWrite, vec![1, 2])));
}

#[test]
fn revisions_are_unique_and_rise() {
    let twice = [put((0, 1), 1), put((2, 3), 1)];
    assert_eq!(check(&twice, 1), Some((ExactFault::SameRevision, vec![0, 1])));
    let falling = [put((0, 1), 2), put((2, 3), 1)];
    assert_eq!(check(&falling, 2), Some((ExactFault::OutOfOrder, vec![0, 1])));
}

#[test]
fn only_one_of_two_writes_with_the_same_condition_succeeds() {
    let first = [put((0, 1), 1), if_revision(put((2, 5), 2), 1)];
    let also_won = if_revision(put((3, 6), 3), 1);
    let found = check(&[&first[..], &[also_won]].concat(), 3);
    assert_eq!(found, Some((ExactFault::WriteDoesNotFit, vec![1, 2])));
    let refused = if_revision(call((3, 6), Deed::Put(3), ExactResponse::Refused(vec![0])), 1);
    assert_eq!(check(&[&first[..], &[refused]].concat(), 2), None);
}

#[test]
fn a_condition_that_holds_is_not_refused() {
    let refused = if_revision(call((2, 3), Deed::Put(2), ExactResponse::Refused(vec![0])), 1);
    assert_eq!(check(&[put((0, 1), 1), refused], 1), Some((ExactFault::Unexplained, vec![0, 1])));
}

#[test]
fn a_read_at_one_may_show_any_earlier_state_but_no_other() {
    let stale = |revision| call((4, 5), Deed::Get, ExactResponse::Stale(seen(revision)));
    let history = |revision| check(&[put((0, 1), 1), put((2, 3), 2), stale(revision)], 2);
    assert_eq!([history(0), history(1), history(2)], [None, None, None]);
    assert_eq!(history(7), Some((ExactFault::Unexplained, vec![1, 2])));
}
