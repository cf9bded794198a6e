//! The decisions about keys that expire, have siblings, or lack a field.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::decision::{KeyAction, KeyPlan, UndoRules};
use super::window::WindowKey;
use crate::history::file::KeyState;
use crate::naming::now_ms;
use starling_admin::dump::Entry;
use starling_admin::node_clock::NodeClock;
use starling_api::cluster::LimitsView;
use starling_import::Limits;
use starling_types::dates;
use starling_types::{Bucket, Key};

const UNLIMITED: LimitsView =
    LimitsView { max_value_bytes: u64::MAX, max_siblings: u64::MAX, max_siblings_bytes: u64::MAX };

const SKIPPED: (KeyAction, bool) = (KeyAction::Nothing, true);

fn value(text: &str) -> Entry {
    Entry { key: Some("k".into()), value: Some(STANDARD.encode(text)), ..Entry::default() }
}

fn expiring(text: &str, in_seconds: i64) -> Entry {
    Entry {
        expires: Some(dates::short_rfc3339(now_ms().saturating_add_signed(in_seconds * 1_000))),
        ..value(text)
    }
}

/// Returns the action, and whether anything is skipped.
fn decide(
    states: [Option<&Entry>; 3],
    fields: &[String],
    adjust: fn(&mut Limits),
) -> (KeyAction, bool) {
    let plan = plan(states, fields, adjust);
    (plan.action, !plan.skipped.is_empty())
}

/// Takes the states at `--from`, at `--to`, and now.
fn plan(states: [Option<&Entry>; 3], fields: &[String], adjust: fn(&mut Limits)) -> KeyPlan {
    let [from, to, now] =
        states.map(|entry| entry.map(|it| KeyState { etag: format!("{it:?}"), entry: it.clone() }));
    let clock = NodeClock::local();
    let bucket = &Bucket::new("b").unwrap();
    let mut rules = UndoRules {
        bucket,
        fields,
        limits: Limits::new(UNLIMITED, clock.now()),
        clock,
        with_deleted: false,
    };
    adjust(&mut rules.limits);
    rules.decide(
        &WindowKey {
            key: Key::new("k").unwrap(),
            from,
            to,
            later: None,
            has_vanished: false,
            expiry: <_>::default(),
            has_later_reset: false,
        },
        now.as_ref(),
    )
}

#[test]
fn a_key_that_is_gone_after_its_expiry_date_may_have_been_spent() {
    assert!(plan([None, Some(&expiring("50", -9)), None], &[], |_| ()).has_done_part);
}

#[test]
fn an_expired_value_counts_only_if_a_later_write_has_kept_it() {
    let good = expiring(r#"{"a":1}"#, -9);
    let bad = expiring(r#"{"a":2}"#, -9);
    let renewed = value(r#"{"a":2}"#);
    assert_eq!(decide([Some(&good), Some(&bad), None], &[], |_| ()), (KeyAction::Nothing, false));
    assert_eq!(
        decide([Some(&good), Some(&bad), Some(&renewed)], &[], |_| ()),
        (KeyAction::PutBack, false)
    );
    assert_eq!(decide([None, Some(&bad), Some(&renewed)], &[], |_| ()), SKIPPED);
}

#[test]
fn a_wrong_clock_deletes_no_key() {
    let good = expiring("good", -9);
    let bad = value("bad");
    let states = [Some(&good), Some(&bad), Some(&bad)];
    assert_eq!(decide(states, &[], |_| ()), (KeyAction::Delete, false));
    assert_eq!(decide(states, &[], |it| it.has_wrong_clock = true), SKIPPED);
}

#[test]
fn a_value_that_expires_sooner_is_not_done() {
    let good = expiring("good", 1_000);
    let bad = value("bad");
    assert_eq!(
        decide([Some(&good), Some(&bad), Some(&expiring("good", 1_001))], &[], |_| ()).0,
        KeyAction::Done
    );
    assert_eq!(
        decide([Some(&good), Some(&bad), Some(&expiring("good", 950))], &[], |_| ()),
        SKIPPED
    );
}

#[test]
fn a_field_does_not_split_a_transfer_to_a_new_key() {
    let new = value(r#"{"n":50}"#);
    let fields = ["/n".to_owned()];
    assert_eq!(
        decide([None, Some(&new), Some(&new)], &fields, |_| ()),
        (KeyAction::Outside, false)
    );
    assert_eq!(decide([None, Some(&new), Some(&new)], &fields, |it| it.is_exact = true), SKIPPED);
}

#[test]
fn half_written_siblings_are_completed_but_resolved_ones_stay() {
    let both = Entry { value: None, versions: vec![value("a"), value("b")], ..value("") };
    assert_eq!(
        decide([Some(&both), None, Some(&value("a"))], &[], |_| ()),
        (KeyAction::PutBack, false)
    );
    let resolved = Entry { modified: Some(dates::short_rfc3339(now_ms())), ..value("a") };
    assert_eq!(decide([Some(&both), None, Some(&resolved)], &[], |_| ()), SKIPPED);
}

#[test]
fn a_field_in_which_a_client_has_won_counts_as_skipped() {
    let good = value(r#"{"a":1,"b":1}"#);
    let bad = value(r#"{"a":2,"b":2}"#);
    for (after, action, skipped) in [
        (Some(r#"{"a":1,"b":1}"#), KeyAction::PutBack, 0),
        (Some(r#"{"a":1,"b":1,"c":3}"#), KeyAction::PutBack, 0),
        (Some(r#"{"a":1,"b":3}"#), KeyAction::PutBack, 1),
        (Some(r#"{"a":2,"b":2,"c":3}"#), KeyAction::Nothing, 2),
        (None, KeyAction::Nothing, 1),
    ] {
        let mut written = plan([Some(&good), Some(&bad), Some(&bad)], &[], |_| ());
        written.correct_by(
            plan([Some(&good), Some(&bad), after.map(value).as_ref()], &[], |_| ()),
            false,
        );
        assert_eq!((written.action, written.skipped.len()), (action, skipped), "{after:?}");
    }
}

#[test]
fn a_counter_of_a_document_that_counts_on_after_the_undo_is_put_back() {
    let [good, bad, after] = [100, 0, 101].map(|n| value(&format!(r#"{{"n":{n}}}"#)));
    let mut written = plan([Some(&good), Some(&bad), Some(&bad)], &[], |_| ());
    written.correct_by(plan([Some(&good), Some(&bad), Some(&after)], &[], |_| ()), true);
    assert_eq!((written.action, written.skipped.len()), (KeyAction::PutBack, 0));
}
