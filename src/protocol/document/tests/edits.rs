//! Edits of plain JSON, and edits that are refused.

use super::*;

/// The result of an edit in an exact bucket, or the text `outside` if `at_least` or `at_most` fails.
fn edited(before: &str, edit: &str) -> Result<String, DocumentError> {
    let before = (!before.is_empty()).then(|| value(before));
    let after = edit_value(before, &DocumentEdit::parse(edit.as_bytes())?, usize::MAX)?;
    Ok(after.map_or("outside".into(), |(after, _)| String::from_utf8(after.body.to_vec()).unwrap()))
}

/// Members of exact buckets compute these bytes, so no release may change them.
#[test]
fn json_is_canonical_and_numbers_stay_as_written() {
    let before = r#" { "z" : [ 1.50, {"b": 1E400, "a": [ ]} ], "é": "\u00e9\/\ud83d\ude00\u0001\n\"\\\u007f",
        "a\tb": 123456789012345678901234567890123456789012345, "A": -0, "": null } "#;
    let after = r#"{"":null,"A":-0,"a\tb":123456789012345678901234567890123456789012345,"n":1,"z":[1.50,{"a":[],"b":1E400}],"é":"é/😀\u0001\n\"\\␡"}"#;
    assert_eq!(
        edited(before, r#"{"increment": {"/n": 1}}"#).unwrap(),
        after.replace('␡', "\u{7f}")
    );
}

/// From release 1.0.157 on, serde_json rejects this name. Stored documents may have it.
#[test]
fn a_field_may_have_the_name_that_serde_json_uses_internally() {
    let after = edited(r#"{"$serde_json::private::RawValue":1}"#, r#"{"set": {"/n": 2}}"#);
    assert_eq!(after.as_deref(), Ok(r#"{"$serde_json::private::RawValue":1,"n":2}"#));
}

#[test]
fn a_byte_order_mark_and_half_a_surrogate_pair_are_accepted_from_feature_level_4_on() {
    let set = r#"{"set": {"/n": 1}}"#;
    for (before, edit, after) in [
        ("\u{feff}{}", set, r#"{"n":1}"#),
        ("{}", &format!("\u{feff}{set}"), r#"{"n":1}"#),
        (
            r#"{"a":"é\uD83D\n\udc00\ud83d\ud83d\ude00"}"#,
            set,
            r#"{"a":"é\ud83d\n\udc00\ud83d😀","n":1}"#,
        ),
        (
            r#"{"a":["\ud83d","\ud83e"]}"#,
            r#"{"remove": {"/a": ["\uD83D"]}}"#,
            r#"{"a":["\ud83e"]}"#,
        ),
        (r#"{"a\ud83d":1,"b\ud83d":2}"#, r#"{"delete": ["/a\ud83d"]}"#, "{\"b\u{fffd}\":2}"),
    ] {
        assert_eq!(edited(before, edit).as_deref(), Ok(after));
        let [mut a] = replicas();
        assert_eq!(a.write(put(before)).write(super::edit(edit)).shows(), after);
        let strict = DocumentEdit::parse_by(edit.as_bytes(), JsonRules::Strict)
            .and_then(|edit| edit_value(Some(value(before)), &edit, usize::MAX));
        assert!(matches!(strict, Err(DocumentError::NoObject | DocumentError::Invalid(_))));
    }
}

#[test]
fn each_operation_does_what_the_manual_says() {
    for (before, edit, after) in [
        ("", r#"{"increment": {"/a/b": -5}}"#, r#"{"a":{"b":-5}}"#),
        (
            r#"{"n":9223372036854775808}"#,
            r#"{"increment": {"/n": -1}}"#,
            r#"{"n":9223372036854775807}"#,
        ),
        (r#"{"s":[1,2,1,3]}"#, r#"{"add": {"/s": [1, 4, 1]}}"#, r#"{"s":[2,3,4,1]}"#),
        (
            r#"{"s":[{"a":1,"b":2},1.0]}"#,
            r#"{"remove": {"/s": [{"b": 2, "a": 1}, 1]}}"#,
            r#"{"s":[1.0]}"#,
        ),
        (
            r#"{"s":[1]}"#,
            r#"{"add": {"/s": [2]}, "remove": {"/s": [1], "/t": [1]}}"#,
            r#"{"s":[2],"t":[]}"#,
        ),
        (
            r#"{"a":{"b":1}}"#,
            r#"{"set": {"/a": [], "/x~1y~01": null}}"#,
            r#"{"a":[],"x/y~1":null}"#,
        ),
        (r#"{"a":{"b":1},"c":2}"#, r#"{"delete": ["/a/b", "/c", "/d"]}"#, r#"{"a":{}}"#),
        (r#"{"n":1}"#, r#"{"increment": {"/n": -1}, "at_least": {"/n": 0}}"#, r#"{"n":0}"#),
        (r#"{"n":0}"#, r#"{"increment": {"/n": -1}, "at_least": {"/n": 0}}"#, "outside"),
        (r#"{"p":2.5}"#, r#"{"set": {"/q": 1}, "at_most": {"/p": 2}}"#, "outside"),
        (
            r#"{"n":170141183460469231731687303715884105729}"#,
            r#"{"at_most": {"/n": 170141183460469231731687303715884105728}}"#,
            "outside",
        ),
        (
            r#"{"n":-170141183460469231731687303715884105730}"#,
            r#"{"at_least": {"/n": -170141183460469231731687303715884105729}}"#,
            "outside",
        ),
        (r#"{"n":9007199254740993}"#, r#"{"at_most": {"/n": 9007199254740992}}"#, "outside"),
        ("", r#"{"set": {"/q": 1}, "at_least": {"/missing": 1}}"#, "outside"),
    ] {
        assert_eq!(edited(before, edit).as_deref(), Ok(after), "{edit}");
    }
}

#[test]
fn a_wrong_edit_is_refused_with_its_reason() {
    for (edit, reason) in [
        ("", "not valid JSON"),
        ("[]", "this is an array"),
        ("{}", "no path"),
        (r#"{"inc": {}}"#, "no operation \"inc\""),
        (r#"{"set": [1]}"#, "an object of paths"),
        (r#"{"delete": {"/a": 1}}"#, "a list of paths"),
        (r#"{"set": {"a": 1}}"#, "slash"),
        (r#"{"set": {"": {}}}"#, "slash"),
        (r#"{"set": {"/a~": 1}}"#, "bare ~"),
        (r#"{"increment": {"/a": 1.0}}"#, "64-bit integer"),
        (r#"{"increment": {"/a": 9223372036854775808}}"#, "64-bit integer"),
        (r#"{"add": {"/a": "x"}}"#, "a list of elements"),
        (r#"{"at_most": {"/a": "1"}}"#, "a number"),
        (r#"{"increment": {"/a": 1, "/a": 2}}"#, "twice"),
        (r#"{"increment": {"/a": 1}, "delete": ["/a"]}"#, "twice"),
        (r#"{"set": {"/a": {}, "/a!": 1}, "increment": {"/a/b": 1}}"#, "/a contains /a/b"),
        (r#"{"add": {"/a": [1, 2]}, "remove": {"/a": [2]}}"#, "2 is both added"),
    ] {
        let refused = edited("", edit).unwrap_err();
        assert!(
            matches!(&refused, DocumentError::Invalid(why) if why.contains(reason)),
            "{edit}: {refused}"
        );
    }
}

#[test]
fn an_edit_that_does_not_fit_the_value_names_the_path() {
    for (before, edit, reason) in [
        ("[]", r#"{"set": {"/a": 1}}"#, "not a JSON object"),
        ("text", r#"{"set": {"/a": 1}}"#, "not a JSON object"),
        (r#"{"b":{"c":1,"c":1}}"#, r#"{"set": {"/a": 1}}"#, r#"the field "c" twice"#),
        (r#"{"b":1,}"#, r#"{"set": {"/a": 1}}"#, "not valid JSON"),
        (
            r#"{"a":{"b":[1]}}"#,
            r#"{"set": {"/a/b/0": 1}}"#,
            "/a/b is an array, but the edit needs an object",
        ),
        (r#"{"a":null}"#, r#"{"increment": {"/a": 1}}"#, "/a is null"),
        (r#"{"a":1.5}"#, r#"{"increment": {"/a": 1}}"#, "a fraction"),
        (
            r#"{"a":"x"}"#,
            r#"{"remove": {"/a": [1]}}"#,
            "/a is a string, but the edit needs an array",
        ),
        (r#"{"a":true}"#, r#"{"at_most": {"/a": 1}}"#, "/a is a boolean"),
        (r#"{"a":9223372036854775807}"#, r#"{"increment": {"/a": 1}}"#, "range"),
    ] {
        let refused = edited(before, edit).unwrap_err().to_string();
        assert!(refused.contains(reason), "{edit}: {refused}");
    }
}

#[test]
fn limits_hold_exactly() {
    let beyond = |limit| Err(DocumentError::TooLarge(limit));
    let paths = |count| Vec::from_iter((0..count).map(|at| format!("\"/{at}\""))).join(",");
    assert!(edited("", &format!(r#"{{"delete": [{}]}}"#, paths(100))).is_ok());
    assert_eq!(
        edited("", &format!(r#"{{"set": {{"/a": 1}}, "delete": [{}]}}"#, paths(100))),
        beyond(DocumentLimit::Paths)
    );
    let deep = |operation: &str, names: usize, arrays: usize| {
        let value = format!("{}1{}", "[".repeat(arrays), "]".repeat(arrays));
        edited("", &format!(r#"{{"{operation}": {{"{}": {value}}}}}"#, "/a".repeat(names)))
    };
    for (operation, names, arrays) in [("set", 32, 0), ("set", 1, 31), ("add", 30, 2)] {
        assert_eq!(
            check_document(deep(operation, names, arrays).unwrap().as_bytes(), usize::MAX),
            Ok(())
        );
        assert_eq!(deep(operation, names + 1, arrays), beyond(DocumentLimit::Levels));
    }
    assert_eq!(deep("set", 1, 500_000), beyond(DocumentLimit::Levels));
    let long = |bytes: usize| {
        format!(r#"{{"set": {{"/a": "{}"}}}}"#, "x".repeat(bytes - r#"{"a":""}"#.len()))
    };
    assert!(edited("", &long(MOST_DOCUMENT_BYTES)).is_ok());
    assert_eq!(edited("", &long(MOST_DOCUMENT_BYTES + 1)), beyond(DocumentLimit::Bytes));
}

#[test]
fn objects_are_counted_outside_arrays_and_in_each_element() {
    let tree = |objects: usize| {
        format!(
            "{{{}}}",
            Vec::from_iter((1..objects).map(|at| format!(r#""{at}":{{}}"#))).join(",")
        )
    };
    let full = tree(MOST_OBJECTS);
    let beyond = tree(MOST_OBJECTS + 1);
    let too_many = DocumentError::TooLarge(DocumentLimit::Objects);
    assert_eq!(check_document(full.as_bytes(), usize::MAX), Ok(()));
    assert_eq!(check_document(beyond.as_bytes(), usize::MAX), Err(too_many.clone()));
    let arrays =
        edited(&full, &format!(r#"{{"add": {{"/a": [{full}, "{{"], "/b": [{full}]}}}}"#)).unwrap();
    assert!(edited(&arrays, &format!(r#"{{"set": {{"/a": [{full}, {full}]}}}}"#)).is_ok());
    assert_eq!(
        edited("", &format!(r#"{{"add": {{"/a": [[{full}, {{}}]]}}}}"#)),
        Err(too_many.clone())
    );
    let one_more = r#"{"set": {"/a": {}}}"#;
    assert_eq!(edited(&full, one_more), Err(too_many.clone()));
    let [mut a, mut b] = replicas();
    assert_eq!(a.write(put(&full)).try_write(&edit(one_more)), Err(too_many));
    a.take(b.write(edit(one_more))).write(plus(1));
}

#[test]
fn an_edit_that_writes_more_than_a_document_holds_is_refused_by_the_parser() {
    let long = "x".repeat(MOST_DOCUMENT_BYTES / 2);
    let source = format!(r#"{{"set": {{"/a": "{long}"}}, "add": {{"/b": ["{long}"]}}}}"#);
    assert_eq!(DocumentEdit::parse(source.as_bytes()).err(), Some(DocumentLimit::Bytes.into()));
}

#[test]
fn receipts_do_not_count_towards_max_value_bytes() {
    let [mut a] = replicas();
    for key in 0..128 {
        a.write(named(plus(1), key, None));
    }
    a.write(delete());
    for (text, fits) in [("x".repeat(100), true), ("x".repeat(1_000), false)] {
        let mut draft = a.draft();
        draft.apply(&put(&format!(r#"{{"a": "{text}"}}"#))).unwrap();
        assert_eq!(draft.finish(1_000).is_ok(), fits);
    }
}

#[test]
fn a_document_that_merges_have_enlarged_refuses_only_writes_that_enlarge_it() {
    let [mut a, mut b] = replicas();
    let half = |name| edit(&format!(r#"{{"set": {{"/{name}": "{}"}}}}"#, "x".repeat(600_000)));
    a.write(half("a")).write(plus(1)).take(b.write(half("b")));
    assert_eq!(a.try_write(&plus(9)), Err(DocumentLimit::Bytes.into()));
    a.write(plus(1)).write(edit(r#"{"delete": ["/b"]}"#)).write(plus(9));
    assert!(a.shows().ends_with(r#""n":11}"#));
}
