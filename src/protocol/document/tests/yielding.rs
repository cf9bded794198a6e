//! An undo at one replica, and a client's write at another one.

use super::*;
use crate::causality::Liveness as _;

const DAMAGED: &str = r#"{"n":5,"same":1,"tags":["a","bad"],"title":"bad"}"#;
const EARLIER: &str = r#"{"n":2,"same":1,"tags":["a","b"],"title":"old"}"#;

fn undo(json: &str) -> DocumentWrite {
    let content = if json.is_empty() { Content::Tombstone } else { Content::Value(value(json)) };
    named(DocumentWrite::parse(WriteKind::Yielding, &content, Lifespan::OfBucket).unwrap(), 7, None)
}

/// Two replicas with one document. The clock of the first is far ahead.
fn both_with(json: &str) -> [TestReplica; 2] {
    let [mut a, mut b] = replicas();
    if !json.is_empty() {
        b.take(a.write(put(json)));
    }
    a.at(9_000);
    [a, b]
}

/// The document once both writes have met. A repeated undo and a later write must not change it.
fn outcome(before: &str, undone: &str, client: DocumentWrite) -> String {
    let [mut a, mut b] = both_with(before);
    assert_eq!(a.write(undo(undone)).shows(), undone);
    let shown = b.write(client).clone().take(&a).shows();
    assert_eq!(a.write(undo(undone)).take(&b).shows(), shown);
    assert_eq!(a.write(undo(undone)).shows(), shown);
    shown
}

#[test]
fn a_client_keeps_its_field_and_the_undo_gets_the_others() {
    for (client, expected) in [
        (r#"{"set": {"/title": "new"}}"#, r#"{"n":2,"same":1,"tags":["a","b"],"title":"new"}"#),
        (r#"{"delete": ["/title"]}"#, r#"{"n":2,"same":1,"tags":["a","b"]}"#),
        (r#"{"increment": {"/n": 1}}"#, r#"{"n":3,"same":1,"tags":["a","b"],"title":"old"}"#),
        (r#"{"remove": {"/tags": ["a"]}}"#, r#"{"n":2,"same":1,"tags":["b"],"title":"old"}"#),
        (r#"{"add": {"/tags": ["c"]}}"#, r#"{"n":2,"same":1,"tags":["a","b","c"],"title":"old"}"#),
        (r#"{"set": {"/same": 2}}"#, r#"{"n":2,"same":2,"tags":["a","b"],"title":"old"}"#),
    ] {
        assert_eq!(outcome(DAMAGED, EARLIER, edit(client)), expected, "{client}");
    }
}

#[test]
fn an_object_that_a_client_replaces_gets_no_old_field() {
    let client = edit(r#"{"set": {"/o": {"z": 3}}}"#);
    assert_eq!(outcome(r#"{"o":{"x":0}}"#, r#"{"o":{"x":1,"y":2}}"#, client), r#"{"o":{"z":3}}"#);
}

#[test]
fn a_deleted_document_stays_deleted_and_is_purged() {
    assert_eq!(outcome(DAMAGED, EARLIER, delete()), "");
    let [mut a, mut b] = both_with(DAMAGED);
    a.write(undo(EARLIER)).take(b.write(delete()));
    assert!(a.record.may_go_from().is_some());
    assert_eq!(a.write(plus(1)).shows(), r#"{"n":1}"#);
}

#[test]
fn a_put_stays_whole_beside_an_undo_that_deletes_the_document() {
    let client = r#"{"same":1,"title":"new"}"#;
    assert_eq!(outcome(DAMAGED, "", put(client)), client);
}

#[test]
fn a_deleted_document_or_object_comes_back_beside_an_edit() {
    let client = || edit(r#"{"set": {"/o/x": 3}}"#);
    for before in ["", r#"{"a":1}"#] {
        assert_eq!(
            outcome(before, r#"{"a":1,"o":{"x":1,"y":2}}"#, client()),
            r#"{"a":1,"o":{"x":3,"y":2}}"#
        );
    }
}

#[test]
fn an_increment_and_an_added_element_apply_to_fields_that_the_undo_brings_back() {
    for before in ["", "{}"] {
        for (client, expected) in [
            (r#"{"increment": {"/n": 1}, "add": {"/t": ["c"]}}"#, r#"{"n":101,"t":["g","c"]}"#),
            (r#"{"set": {"/n": 1, "/t": ["c"]}}"#, r#"{"n":1,"t":["c"]}"#),
            (r#"{"increment": {"/t": 1}, "add": {"/n": ["c"]}}"#, r#"{"n":["c"],"t":1}"#),
        ] {
            assert_eq!(outcome(before, r#"{"n":100,"t":["g"]}"#, edit(client)), expected);
        }
    }
}

#[test]
fn a_removal_wins_although_a_second_undo_has_put_another_field_back() {
    let [mut a, mut b] = both_with(r#"{"f":0,"w":0}"#);
    a.write(undo(r#"{"f":1,"w":0}"#)).write(named(undo(r#"{"f":1,"w":1}"#), 8, None));
    assert_eq!(a.take(b.write(edit(r#"{"delete": ["/f"]}"#))).shows(), r#"{"w":1}"#);
}

#[test]
fn a_client_wins_although_others_have_edited_the_undone_document() {
    for (client, expected) in [
        (
            edit(r#"{"set": {"/title": "new"}}"#),
            r#"{"n":4,"same":1,"tags":["a","b"],"title":"new"}"#,
        ),
        (edit(r#"{"delete": ["/title"]}"#), r#"{"n":4,"same":1,"tags":["a","b"]}"#),
        (edit(r#"{"remove": {"/tags": ["a"]}}"#), r#"{"n":4,"same":1,"tags":["b"],"title":"old"}"#),
        (delete(), r#"{"n":2}"#),
    ] {
        let [mut a, mut b, mut c] = replicas();
        b.take(a.write(put(DAMAGED)));
        // One edit is concurrent to the undo, and one follows it.
        c.take(&a).write(plus(1));
        c.take(a.write(undo(EARLIER))).write(plus(1));
        assert_eq!(c.take(b.write(client)).shows(), expected);
        assert_eq!(c.write(plus(0)).shows(), expected);
    }
}

#[test]
fn edits_after_one_or_two_attempts_of_an_undo_keep_its_fields() {
    for is_retried in [false, true] {
        let [mut a, mut b] = both_with(DAMAGED);
        a.write(undo(EARLIER));
        if is_retried {
            b.write(undo(EARLIER));
        } else {
            b.take(&a);
        }
        a.write(plus(1)).take(b.write(plus(1)));
        assert_eq!(a.shows(), r#"{"n":4,"same":1,"tags":["a","b"],"title":"old"}"#);
    }
}

#[test]
fn the_replaced_fields_go_with_a_deletion_or_with_an_edit_on_a_later_day() {
    for (now_ms, write, is_kept) in
        [(9_000, plus(1), true), (9_000, delete(), false), (90_000_000, plus(1), false)]
    {
        let [mut a, _] = both_with(DAMAGED);
        a.write(undo(EARLIER)).at(now_ms).write(write);
        let state = DocumentState::decode(&a.record.versions()[0].value().unwrap().body).unwrap();
        assert_eq!(state.replaced.is_some(), is_kept);
    }
}

#[test]
fn writes_that_the_undo_has_kept_survive_a_rival_that_never_saw_them() {
    let [mut a, mut b] = both_with(r#"{"title":"bad"}"#);
    a.write(plus(4)).write(undo(r#"{"n":4,"title":"old"}"#));
    assert_eq!(a.take(b.write(plus(1))).shows(), r#"{"n":5,"title":"old"}"#);
}

#[test]
fn a_value_that_had_expired_takes_nothing_from_a_restore() {
    let [mut a, mut b] = both_with("");
    b.write(parsed(WriteKind::Whole, DAMAGED, "1s"));
    assert_eq!(a.write(undo(EARLIER)).take(&b).shows(), EARLIER);
}
