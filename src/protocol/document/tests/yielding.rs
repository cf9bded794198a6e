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
fn a_client_wins_although_others_have_edited_the_undone_document() {
    let [mut a, mut b] = both_with(DAMAGED);
    a.write(undo(EARLIER)).write(plus(1));
    a.take(b.write(edit(r#"{"set": {"/title": "new"}}"#)));
    assert_eq!(a.shows(), r#"{"n":3,"same":1,"tags":["a","b"],"title":"new"}"#);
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
