//! `expect`, and the reports of conditions.

use super::*;

/// The outcome of an edit: `done` or `refused`, and the text of its report.
fn outcome(before: &str, edit: &str) -> Result<String, DocumentError> {
    let edit = DocumentEdit::parse(edit.as_bytes())?;
    let before = (!before.is_empty()).then(|| value(before));
    let EditOutcome { result, note } = edit_with_note(before, &edit, usize::MAX)?;
    let report = note.map(|note| edit.report(note).unwrap().text).unwrap_or_default();
    Ok(format!("{} {report}", if result.is_some() { "done" } else { "refused" }))
}

fn holds(stored: &str, expected: &str) -> bool {
    let edit = format!(r#"{{"expect": {{"/a": {expected}}}}}"#);
    outcome(&format!(r#"{{"a": {stored}}}"#), &edit).unwrap().starts_with("done")
}

#[test]
fn expect_compares_by_json_equality() {
    for (one, other) in [
        ("1", "1.0"),
        ("9.90", "9.9"),
        ("-0", "0"),
        ("100000000000000000000", "1e20"),
        (r#""é/""#, r#""\u00e9\/""#),
        (r#"{"x": 1, "y": [1.50, {"b": 2, "a": "1"}]}"#, r#"{"y":[1.5,{"a":"1","b":2e0}],"x":1}"#),
        ("null", "null"),
    ] {
        assert!(holds(one, other) && holds(other, one), "{one} {other}");
    }
    for (one, other) in [
        ("1", r#""1""#),
        ("9007199254740993", "9007199254740992"),
        (r#""1.0""#, r#""1""#),
        (r#"[["1.0"]]"#, r#"[["1"]]"#),
        (r#"[{"1.0": 1}]"#, r#"[{"1": 1}]"#),
        (r#""open""#, r#""Open""#),
        ("[1, 2]", "[2, 1]"),
        ("[1]", "[1, 1]"),
        ("[[1]]", "[[1, 1]]"),
        (r#"{"x": null}"#, "{}"),
        ("false", "null"),
        ("0", "false"),
        ("[]", "null"),
    ] {
        assert!(!holds(one, other) && !holds(other, one), "{one} {other}");
    }
}

#[test]
fn null_matches_a_missing_field_or_parent_but_no_path_leads_into_an_array() {
    let absent = r#"{"expect": {"/a/0": null}}"#;
    for before in ["", "{}", r#"{"a": {}}"#, r#"{"a": null}"#, r#"{"a": "text"}"#] {
        assert_eq!(outcome(before, absent).unwrap(), "done ", "{before}");
    }
    assert!(matches!(outcome(r#"{"a": [1]}"#, absent), Err(DocumentError::Unreadable(_))));
    assert_eq!(outcome("7", absent), Err(DocumentError::NoObject));
}

#[test]
fn a_report_names_the_failed_condition_or_else_a_bound_without_a_field() {
    for (edit, report) in [
        (r#"{"expect": {"/n": 1}, "increment": {"/n": 1}, "at_least": {"/n": 2}}"#, "done "),
        (
            r#"{"expect": {"/n": 1, "/s": "paid"}, "increment": {"/s": 1}}"#,
            "refused /s does not have the value in expect",
        ),
        (
            r#"{"expect": {"/x": 1}}"#,
            "refused /x is missing, so it does not have the value in expect",
        ),
        (
            r#"{"increment": {"/n": 1}, "at_least": {"/m": 0}, "at_most": {"/n": 1}}"#,
            "refused the result would be outside at_most of /n",
        ),
        (
            r#"{"at_least": {"/m": 1}}"#,
            "refused the result would be outside at_least of /m, which is missing and counts as 0",
        ),
        (
            r#"{"increment": {"/n": -9}, "at_least": {"/m": 0}}"#,
            "done at_least of /m can't be checked, because the result has no such field. Check the spelling of the path, or increment the field by 0",
        ),
        (r#"{"increment": {"/m": 1}, "at_most": {"/m": 5}}"#, "done "),
        (
            r#"{"increment": {"/m": -1}, "at_least": {"/m": 0}}"#,
            "refused the result would be outside at_least of /m, which is missing and counts as 0",
        ),
        (r#"{"expect": {"/n": "1"}}"#, "refused /n is an integer, but expect has a string"),
        (r#"{"expect": {"/n": 1.5}}"#, "refused /n does not have the value in expect"),
    ] {
        assert_eq!(outcome(r#"{"n": 1, "s": "open"}"#, edit).unwrap(), report, "{edit}");
    }
}

#[test]
fn an_expect_is_noticed_however_it_is_written() {
    for edit in [
        r#"{"expect": {}, "set": {"/a": 1}}"#,
        r#"{"\u0065xpect": {"/a\ud83d": "\ud83d"}}"#,
        "\u{feff}{\"expect\": {\"/a\": 1e999}}",
    ] {
        DocumentEdit::parse(edit.as_bytes()).unwrap();
        assert!(NamedConditions::of(edit.as_bytes()).has_expect, "{edit}");
    }
    assert!(!NamedConditions::of(br#"{"set": {"/a": {"expect": 1}}}"#).has_expect);
}
