//! Concurrent writes. Most tests show where a simpler rule would fail (correctness, section 15).

use super::*;
use crate::causality::Context;

/// Returns the JSON that both replicas show after they have made these writes on top of a common document.
fn merged(common: &str, first: DocumentWrite, second: DocumentWrite) -> String {
    let [mut a, mut b] = replicas();
    b.take(a.write(put(common))).at(3_000).write(second);
    b.take(a.at(2_000).write(first).take(&b));
    assert_eq!(a.shows(), b.shows());
    let shown = a.shows();
    assert_eq!(
        a.write(parsed(WriteKind::Touch, "", "none")).shows(),
        shown,
        "a write keeps the join"
    );
    shown
}

#[test]
fn concurrent_writes_merge_as_the_manual_says() {
    let add_x = r#"{"add": {"/s": ["x"]}}"#;
    let remove_x = r#"{"remove": {"/s": ["x"]}}"#;
    for (common, first, second, expected) in [
        (r#"{"n":100}"#, plus(1), plus(2), r#"{"n":103}"#),
        (r#"{"s":["x"]}"#, edit(add_x), edit(remove_x), r#"{"s":["x"]}"#),
        (r#"{"s":["x","y"]}"#, edit(remove_x), plus(1), r#"{"n":1,"s":["y"]}"#),
        (r#"{"s":["x","y"]}"#, edit(remove_x), edit(r#"{"remove": {"/s": ["y"]}}"#), r#"{"s":[]}"#),
        ("{}", edit(add_x), edit(r#"{"add": {"/s": ["x", "y"]}}"#), r#"{"s":["x","y"]}"#),
        (r#"{"n":100,"r":1}"#, plus(1), delete(), r#"{"n":1}"#),
        (r#"{"n":100}"#, plus(1), edit(r#"{"delete": ["/n"]}"#), r#"{"n":1}"#),
        (r#"{"n":100}"#, plus(1), edit(r#"{"set": {"/n": 7}}"#), r#"{"n":8}"#),
        (r#"{"n":100,"r":1}"#, plus(1), put(r#"{"n":100,"q":2}"#), r#"{"n":101,"q":2}"#),
        ("{}", edit(r#"{"set": {"/r": "a"}}"#), edit(r#"{"set": {"/r": "b"}}"#), r#"{"r":"b"}"#),
        ("{}", plus(1), edit(r#"{"set": {"/n/a": 1}}"#), r#"{"n":{"a":1}}"#),
        (
            "{}",
            edit(r#"{"set": {"/o": {"a": 1}}}"#),
            edit(r#"{"set": {"/o": {"b": 2}}}"#),
            r#"{"o":{"a":1,"b":2}}"#,
        ),
    ] {
        assert_eq!(merged(common, first, second), expected);
    }
}

#[test]
fn an_added_element_that_was_removed_does_not_return_with_a_concurrent_version() {
    let [mut a, mut b] = replicas();
    b.take(a.write(edit(r#"{"add": {"/s": ["x"]}}"#))).write(edit(r#"{"remove": {"/s": ["x"]}}"#));
    assert_eq!(a.write(plus(1)).take(&b).shows(), r#"{"n":1,"s":[]}"#);
}

#[test]
fn a_removal_leaves_the_later_increments_of_a_share() {
    let [mut a, mut c] = replicas();
    c.take(a.write(plus(1)))
        .write(edit(r#"{"delete": ["/n"]}"#))
        .write(edit(r#"{"set": {"/r": 1}}"#));
    assert_eq!(a.write(plus(5)).take(&c).shows(), r#"{"n":5,"r":1}"#);
}

#[test]
fn counters_that_come_and_go_do_not_enlarge_the_state() {
    let [mut a] = replicas();
    for day in 100..200 {
        a.write(edit(&format!(r#"{{"increment": {{"/{day}": 1}}, "delete": ["/{}"]}}"#, day - 1)));
    }
    assert!(a.record.value_bytes() < 60, "{}", a.record.value_bytes());
}

#[test]
fn an_expired_sibling_counts_while_its_document_lives() {
    let [mut b, mut c] = replicas();
    c.take(b.write(put("{}"))).write(plus(1));
    b.write(parsed(WriteKind::Edit, r#"{"increment": {"/n": 1}}"#, "1s"));
    assert_eq!(c.take(&b).at(5_000).shows(), r#"{"n":2}"#);
}

#[test]
fn documents_that_were_created_concurrently_live_until_the_last_expiry() {
    let [mut a, mut b, mut c] = replicas();
    let plus_for = |amount: i64, ttl| {
        parsed(WriteKind::Edit, &format!(r#"{{"increment": {{"/n": {amount}}}}}"#), ttl)
    };
    a.write(plus_for(100, "2s"));
    b.at(2_000).write(plus_for(10, "3s"));
    c.at(4_000).write(plus_for(1, "5s")).take(&a).take(&b);
    for now_ms in [4_000, 5_000, 8_999] {
        assert_eq!(c.at(now_ms).shows(), r#"{"n":111}"#, "at {now_ms}");
    }
    assert_eq!(c.at(9_000).shows(), "");
}

#[test]
fn an_expired_document_adds_nothing_to_a_new_one() {
    let [mut b, mut c] = replicas();
    b.write(parsed(WriteKind::Whole, r#"{"n": 100}"#, "1s")).write(plus(1));
    assert_eq!((b.at(1_999).shows(), b.at(2_000).shows()), (r#"{"n":101}"#.into(), String::new()));
    assert_eq!(c.at(3_000).write(plus(1)).take(&b).shows(), r#"{"n":1}"#);
    assert_eq!(b.write(plus(1)).shows(), r#"{"n":1}"#);
}

#[test]
fn a_deleted_document_is_gone_on_a_clock_that_is_behind() {
    let [mut a, mut b] = replicas();
    assert_eq!(b.take(a.at(9_000).write(plus(1)).write(delete())).shows(), "");
}

#[test]
fn a_hidden_value_does_not_appear_when_the_shown_one_is_removed() {
    for removal in [put(r#"{"a": {}}"#), edit(r#"{"delete": ["/a/b"]}"#)] {
        let [mut a, mut b, mut c] = replicas();
        c.take(a.write(put(r#"{"a": {}}"#))).at(3_000).write(edit(r#"{"set": {"/a/b": 1}}"#));
        b.at(2_000).write(edit(r#"{"set": {"/a": 5}}"#));
        assert_eq!(c.take(&b).shows(), r#"{"a":{"b":1}}"#);
        assert_eq!(c.write(removal).shows(), r#"{"a":{}}"#);
    }
}

#[test]
fn an_increment_that_two_replicas_did_counts_once_also_after_a_delete() {
    let [mut a, mut b] = replicas();
    a.write(named(plus(5), 1, None));
    let mut deleting = b.at(2_000).write(named(plus(5), 1, None)).clone();
    assert_eq!(b.take(&a).shows(), r#"{"n":5}"#);
    assert_eq!(b.write(plus(1)).take(a.write(plus(1))).shows(), r#"{"n":7}"#);
    assert_eq!(deleting.write(delete()).take(&a).shows(), r#"{"n":1}"#);
}

#[test]
fn attempts_that_are_minted_after_their_increment_was_removed_do_not_count() {
    for removal in [delete(), edit(r#"{"set": {"/n": 0}}"#)] {
        let [mut a, mut b, mut c] = replicas();
        b.write(named(plus(5), 1, None)).write(removal);
        a.at(2_000).write(named(plus(5), 1, None));
        c.at(3_000).write(named(plus(5), 1, None));
        assert_eq!(b.take(&a).shows(), r#"{"n":0}"#);
        assert_eq!(b.write(plus(1)).take(a.write(plus(1))).take(&c).shows(), r#"{"n":2}"#);
    }
}

#[test]
fn a_retry_counts_in_a_new_document_if_its_first_attempt_has_expired() {
    let [mut a, mut b, mut c] = replicas();
    b.take(a.write(parsed(WriteKind::Whole, r#"{"n": 100}"#, "1s")));
    c.take(a.write(named(plus(5), 1, None)));
    b.at(3_000).write(named(plus(5), 1, None));
    assert_eq!(b.clone().take(&a).shows(), r#"{"n":5}"#);
    c.write(plus(0));
    assert_eq!(b.take(a.at(4_000).write(plus(1))).take(&c).shows(), r#"{"n":6}"#);
}

#[test]
fn a_senders_receipt_survives_any_number_of_writes_by_other_senders() {
    for (sender, is_remembered) in [(Some(2), true), (None, false)] {
        let [mut a] = replicas();
        a.write(named(plus(1), 0, Some(1)));
        for key in 1..=128 {
            a.write(named(plus(1), key, sender));
        }
        assert_eq!(a.try_write(&named(plus(1), 0, Some(1))), Ok(is_remembered));
    }
}

#[test]
fn a_repeated_write_gets_its_first_counters_and_another_request_is_refused() {
    let [mut a] = replicas();
    let draft = a.write(named(plus(3), 1, None)).write(plus(4)).draft();
    let expected = Replay { counters: [("/n".into(), 3)].into(), is_current: false };
    assert_eq!(draft.replay(&named(plus(3), 1, None)).unwrap(), Some(expected));
    assert!(draft.replay(&plus(4).named(Some(Intent { key: 1, request: 2 }), None)).is_err());
}

/// The delete removes the root's `ObjectMarker`, while the concurrent edit survives. A retry of the edit must restore
/// the marker when it stores the joined state.
#[test]
fn a_repeated_write_keeps_an_edit_that_has_outlived_a_delete() {
    let [mut b, mut c, mut d] = replicas();
    c.take(b.write(put(r#"{"n": 100}"#))).write(delete());
    b.write(named(parsed(WriteKind::Edit, r#"{"increment": {"/n": 1}}"#, "1h"), 1, None)).take(&c);
    assert_eq!(b.try_write(&named(plus(1), 1, None)), Ok(true));
    d.take(&b).write(parsed(WriteKind::Touch, "", "none"));
    b.write(plus(1));
    assert_eq!(d.take(&b).at(9_000_000).shows(), r#"{"n":2}"#);
}

#[test]
fn a_new_actor_does_not_hide_a_write_that_its_disk_has_lost() {
    let [mut a, mut b] = replicas();
    b.take(a.write(plus(1)).clone().write(plus(10)));
    a.actor = 9;
    assert_eq!(a.at(2_000).write(plus(100)).take(&b).shows(), r#"{"n":111}"#);
}

#[test]
fn a_write_after_a_purge_is_not_seen_by_an_older_state() {
    let [mut b, mut c] = replicas();
    c.take(b.at(9_000).write(plus(1)).write(delete())).write(edit(r#"{"set": {"/r": 1}}"#));
    b.record = crate::causality::Liveness::at(&b.record, 9_000).stripped().unwrap();
    assert_eq!(b.at(1_000).write(plus(5)).take(&c).shows(), r#"{"n":5,"r":1}"#);
}

#[test]
fn a_context_matches_only_the_document_that_was_read() {
    let [mut a, mut b] = replicas();
    b.take(a.write(parsed(WriteKind::Whole, r#"{"n": 7}"#, "1s")));
    let seven = a.record.context().clone();
    let ten = a.write(plus(3)).record.context().clone();
    assert!(context_holds(&b.record, &seven, 1_000) && context_holds(&a.record, &ten, 1_000));
    assert!(!context_holds(&a.record, &seven, 1_000), "it has changed");
    assert!(!context_holds(&b.record, &ten, 1_000), "3 are still to arrive");
    assert!(!context_holds(&a.record, &ten, 2_000), "it has expired");
    let missing = RecordView::of(&a.record, ReadPolicy::Document, 2_000).cover(<_>::default());
    assert!(
        context_holds(&a.record, &missing, 2_000)
            && !context_holds(&a.record, &Context::empty(), 1_000)
    );
}

/// Stored data must stay readable in all later releases.
#[test]
fn a_state_of_format_1_is_read_and_written_unchanged() {
    let [mut a, mut b] = replicas();
    b.write(named(plus(-300), 7, None)).write(edit(r#"{"add": {"/s": [true]}}"#));
    a.at(2_000).write(put(r#"{"o": {"w": [1]}, "n": 2}"#)).write(named(plus(-300), 7, Some(8)));
    let body = a.take(&b).write(plus(0)).record.versions()[0].value().unwrap().body.clone();
    let stored = data_encoding::HEXLOWER.encode(&body);
    assert_eq!(
        stored,
        "01020000000100000001000000000000000182897a00000002000000010000000000000002c1843d02010100\
         0002000003016e01000202013202010101d70400c1843d00000101d704000100d7040082897a00000000016f\
         0100020000010177010002030101310000017302010001010004010474727565000001000100000000000000\
         0000000000000000070000000000000001010000000000000008016b83138394ffa1d4d704d304"
    );
    assert_eq!(
        DocumentState::decode(&body).unwrap().to_json(),
        r#"{"n":-298,"o":{"w":[1]},"s":[true]}"#
    );
}
