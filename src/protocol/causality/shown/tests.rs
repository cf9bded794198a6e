//! The result of a GET for each kind of record.

use super::super::tests::{actor, put, value};
use super::super::{Content, Context, Intent, Liveness, New, Origin, Record, Summary};
use super::{Resolve, Shown};
use starling_types::HlcStamp;

fn delete_unseen(record: &mut Record, by: u64, at_ms: u64) {
    let stamp = HlcStamp::new(at_ms, 0);
    record.update(&Context::new(), Content::Tombstone, stamp, actor(by), 0);
}

fn put_unseen(record: &mut Record, by: u64, text: &str, at_ms: u64) {
    put(record, &Context::new(), by, text, at_ms);
}

fn siblings(record: &Record) -> Vec<Content> {
    match record.shown(Resolve::Siblings) {
        Shown::Siblings(versions) => versions.into_iter().map(|v| v.content().clone()).collect(),
        other => panic!("no siblings: {other:?}"),
    }
}

fn one(shown: Shown) -> Content {
    match shown {
        Shown::One(version) => version.into_content(),
        other => panic!("not one value: {other:?}"),
    }
}

#[test]
fn absent_keys_and_husks_show_nothing() {
    let mut record = Record::absent();
    for policy in [Resolve::Siblings, Resolve::Lww] {
        assert_eq!(record.shown(policy), Shown::Nothing { deleted: false });
    }
    delete_unseen(&mut record, 1, 0);
    let husk = record.stripped().expect("a tombstone alone");
    assert_eq!(husk.shown(Resolve::Siblings), Shown::Nothing { deleted: false });
}

fn write(record: &mut Record, by: u64, origin: Origin, key: Option<u128>) {
    let intent = key.map(|key| Intent { key, request: 0 });
    let new = New { origin, intent, ..New::from(value("same")) };
    record.update(&Context::new(), new, HlcStamp::new(by, 0), actor(by), 0);
}

#[test]
fn equal_values_collapse_unless_that_hides_an_update() {
    use Origin::{Condition, Context, Plain};
    for (one, other, count) in [
        ((Plain, None), (Plain, None), 1),
        ((Plain, Some(1)), (Plain, Some(2)), 1),
        ((Context, None), (Context, None), 1),
        ((Context, Some(1)), (Context, None), 1),
        ((Context, Some(1)), (Context, Some(2)), 2),
        ((Condition, None), (Plain, None), 2),
        ((Condition, Some(1)), (Condition, Some(2)), 2),
        ((Condition, Some(1)), (Condition, Some(1)), 1),
    ] {
        let mut record = Record::absent();
        write(&mut record, 1, one.0, one.1);
        write(&mut record, 2, other.0, other.1);
        assert_eq!(record.shown(Resolve::Siblings).sibling_count(), count, "{one:?} {other:?}");
        assert_eq!(Summary::from(&record).sibling_count(), count, "{one:?} {other:?}");
    }
}

#[test]
fn a_third_equal_value_does_not_collapse_two_updates() {
    let mut record = Record::absent();
    for (by, key) in [(1, Some(1)), (2, None), (3, Some(2))] {
        write(&mut record, by, Origin::Context, key);
    }
    assert_eq!(record.shown(Resolve::Siblings).sibling_count(), 2);
}

#[test]
fn different_values_with_the_same_idempotency_key_are_both_shown() {
    let mut record = Record::absent();
    for (by, body) in [(1, "a"), (2, "b")] {
        let intent = Some(Intent { key: 7, request: by });
        let new = New { intent, ..New::from(value(body)) };
        record.update(&Context::new(), new, HlcStamp::new(by, 0), actor(by), 0);
    }
    assert_eq!(record.shown(Resolve::Siblings).sibling_count(), 2);
}

#[test]
fn tombstones_on_all_sides_are_a_deleted_key() {
    let mut record = Record::absent();
    delete_unseen(&mut record, 1, 0);
    delete_unseen(&mut record, 2, 0);
    assert_eq!(record.shown(Resolve::Siblings), Shown::Nothing { deleted: true });
}

#[test]
fn one_live_version_alone_is_that_value() {
    let mut record = Record::absent();
    put_unseen(&mut record, 1, "a", 0);
    assert_eq!(one(record.shown(Resolve::Siblings)), value("a"));
}

#[test]
fn a_live_value_beside_a_tombstone_is_two_siblings() {
    let mut record = Record::absent();
    put_unseen(&mut record, 1, "a", 0);
    delete_unseen(&mut record, 2, 0);
    delete_unseen(&mut record, 3, 0);
    assert_eq!(siblings(&record), [value("a"), Content::Tombstone]);
}

#[test]
fn duplicates_collapse_into_the_later_version() {
    let mut record = Record::absent();
    put_unseen(&mut record, 1, "same", 7);
    put_unseen(&mut record, 2, "same", 9);
    put_unseen(&mut record, 3, "same", 8);
    let Shown::One(version) = record.shown(Resolve::Siblings) else { panic!("twins are one") };
    assert_eq!(version.dot().actor(), actor(2));
    put_unseen(&mut record, 0, "other", 8);
    assert_eq!(siblings(&record), [value("other"), value("same")]);
    assert_eq!(Summary::from(&record).sibling_count(), 2);
    assert_eq!(record.shown(Resolve::Siblings).sibling_count(), 2);
}

#[test]
fn lww_shows_the_latest_alone_even_if_that_is_a_tombstone() {
    let mut record = Record::absent();
    put_unseen(&mut record, 1, "later", 9);
    put_unseen(&mut record, 2, "sooner", 8);
    assert_eq!(one(record.shown(Resolve::Lww)), value("later"));
    put_unseen(&mut record, 3, "as late, greater actor", 9);
    assert_eq!(one(record.shown(Resolve::Lww)), value("as late, greater actor"));
    delete_unseen(&mut record, 4, 10);
    assert_eq!(record.shown(Resolve::Lww), Shown::Nothing { deleted: true });
}

/// Writes an expiring value as a sibling of the existing versions.
fn put_until(record: &mut Record, by: u64, text: &str, expires_ms: u64) {
    let new = New { expires_ms, ..New::from(value(text)) };
    record.update(&Context::new(), new, HlcStamp::new(by, 0), actor(by), 0);
}

#[test]
fn an_expired_value_counts_as_a_tombstone_from_its_date_on() {
    let mut record = Record::absent();
    put_until(&mut record, 1, "a", 100);
    assert_eq!(one(record.at(99).shown(Resolve::Siblings)), value("a"));
    for policy in [Resolve::Siblings, Resolve::Lww] {
        assert_eq!(record.at(100).shown(policy), Shown::Nothing { deleted: true });
    }
    assert_ne!(record.at(99).etag_set(), record.at(100).etag_set());
    assert_eq!(record.at(99).digest(), record.digest());
    assert!(record.expires_between(99, 100) && !record.expires_between(100, 200));

    put_until(&mut record, 2, "b", 200);
    assert_eq!(siblings(&record.at(99)), [value("a"), value("b")]);
    assert_eq!(siblings(&record.at(100)), [Content::Tombstone, value("b")]);
    assert_eq!(record.expires_ms(Resolve::Siblings), Some(200));
    delete_unseen(&mut record, 3, 3);
    assert_eq!(siblings(&record.at(100)).len(), 2, "it and the tombstone are one");
    assert_eq!(record.at(200).shown(Resolve::Siblings), Shown::Nothing { deleted: true });
    put_unseen(&mut record, 4, "c", 0);
    assert_eq!(record.expires_ms(Resolve::Siblings), None);
}

#[test]
fn lww_chooses_the_winner_before_checking_expiry() {
    let mut record = Record::absent();
    put_unseen(&mut record, 1, "loser", 1);
    put_until(&mut record, 2, "winner", 100);
    assert_eq!(record.expires_ms(Resolve::Lww), Some(100));
    assert_eq!(one(record.at(99).shown(Resolve::Lww)), value("winner"));
    let late = record.at(100);
    assert_eq!(late.shown(Resolve::Lww), Shown::Nothing { deleted: true });
    assert_eq!(
        (late.shows_value(Resolve::Lww), late.shows_value(Resolve::Siblings)),
        (false, true)
    );
    assert_eq!(record.may_go_from(), None, "the loser bars the purge");
}

#[test]
fn equal_values_collapse_regardless_of_expiry() {
    let mut record = Record::absent();
    put_until(&mut record, 1, "same", 200);
    put_until(&mut record, 2, "same", 100);
    assert_eq!(one(record.shown(Resolve::Siblings)), value("same"));
    assert_eq!(Summary::from(&record).sibling_count(), 1);
    assert_eq!(record.expires_ms(Resolve::Siblings), Some(200));
    assert_eq!(siblings(&record.at(100)), [value("same"), Content::Tombstone]);
}

/// Mints one write with an `Idempotency-Key` on two nodes whose clocks differ. One copy expires at 100, the other at
/// 200.
fn put_twice(record: &mut Record, by: [u64; 2], text: &str) {
    for (by, expires_ms) in by.into_iter().zip([100, 200]) {
        let intent = Some(Intent { key: 1, request: value(text).checksum() });
        let new = New { expires_ms, intent, ..New::from(value(text)) };
        record.update(&Context::new(), new, HlcStamp::new(by, 0), actor(by), 0);
    }
}

#[test]
fn a_copy_that_has_expired_hides_neither_tombstones_nor_other_writes() {
    for by in [[1, 3], [3, 1]] {
        let mut record = Record::absent();
        put_twice(&mut record, by, "a");
        delete_unseen(&mut record, 2, 0);
        let mut shown = siblings(&record.at(100));
        shown.sort_by_key(Content::is_tombstone);
        assert_eq!(shown, [value("a"), Content::Tombstone], "{by:?}");
        assert_eq!(Summary::from(&*record.at(100)).sibling_count(), 2);
    }
    let mut record = Record::absent();
    put_twice(&mut record, [1, 3], "a");
    put_twice(&mut record, [2, 4], "b");
    assert_eq!(siblings(&record.at(100)), [value("a"), value("b")]);
}

#[test]
fn a_write_that_was_done_twice_is_shown_until_its_last_copy_expires() {
    let mut record = Record::absent();
    put_twice(&mut record, [2, 1], "same");
    assert_eq!(one(record.at(100).shown(Resolve::Siblings)), value("same"));
    assert_eq!(record.at(200).shown(Resolve::Siblings), Shown::Nothing { deleted: true });
}

#[test]
fn a_record_is_purgeable_once_its_values_and_receipts_expire() {
    const DAY_MS: u64 = 24 * 3_600 * 1_000;
    let mut record = Record::absent();
    delete_unseen(&mut record, 1, 5);
    assert_eq!(record.may_go_from(), Some(0));
    put_until(&mut record, 2, "a", 100);
    put_until(&mut record, 3, "b", 90);
    assert_eq!(record.may_go_from(), Some(100));
    assert_eq!(record.at(99).stripped(), None);
    assert!(record.at(100).stripped().is_some_and(|husk| husk.is_husk()));
    write(&mut record, 7, Origin::Plain, Some(1));
    let seen = record.context().clone();
    record.update(&seen, Content::Tombstone, HlcStamp::new(9, 0), actor(1), 0);
    assert_eq!(record.may_go_from(), Some(7 + DAY_MS));
}

#[test]
fn policies_have_the_names_of_the_api() {
    let name = |policy: Resolve| serde_json::to_string(&policy).expect("a plain name");
    assert_eq!([name(Resolve::Siblings), name(Resolve::Lww)], ["\"siblings\"", "\"lww\""]);
}
