use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_assert_eq, prop_oneof, proptest};
use serde_json::{Value as Json, json};

use super::number::NumberRules;
use super::*;
use crate::causality::{Content, Context, New, Record, Text, Value};
use starling_types::{ActorId, HlcStamp, IndexName, KeyRange, Order};

fn key(name: impl AsRef<[u8]>) -> Key {
    Key::new(name.as_ref().to_vec()).expect("valid")
}

fn index(pointers: &[&str]) -> IndexDefinition {
    IndexDefinition::new(pointers, false).expect("valid")
}

fn value(json: &str) -> Value {
    Value { body: Bytes::copy_from_slice(json.as_bytes()), ..Value::default() }
}

fn terms(json: &str, pointers: &[&str]) -> Vec<Term> {
    ValueTerms::of(&value(json), &[&index(pointers)]).by_index.remove(0)
}

/// The term of these fields.
fn term(fields: &str) -> Term {
    let count =
        serde_json::from_str::<Vec<&serde_json::value::RawValue>>(fields).expect("JSON").len();
    terms(fields, &["/0", "/1", "/2", "/3"][..count]).remove(0)
}

/// The range of a query. `parts` has its `equal`, `start`, `end` and `prefix` parameters, with `-` for an absent one.
fn range(parts: [&str; 4]) -> Result<KeyRange, String> {
    let [equal, start, end, prefix] =
        parts.map(|it| (it != "-").then(|| Bytes::copy_from_slice(it.as_bytes())));
    let query = IndexQuery::new(
        IndexName::new("i").expect("valid"),
        &QueryParts { equal, start, end, prefix },
    )?;
    query.range_in(&index(&["/a", "/b"])).cloned()
}

fn scalars() -> impl Strategy<Value = Json> {
    prop_oneof![
        Just(Json::Null),
        any::<bool>().prop_map(Json::from),
        (-3_i64..3).prop_map(Json::from),
        (-3_i32..3).prop_map(|it| Json::from(f64::from(it) / 2.0)),
        (0_i64..3_000).prop_map(|it| Json::from(i64::MIN + it)),
        (0_u64..3_000).prop_map(|it| Json::from(u64::MAX - it)),
        (-3_i64..3).prop_map(|it| Json::from((1 << 53) + it)),
        (-9e15_f64..9e15).prop_map(Json::from),
        "[\\x00\\x01aé]{0,3}".prop_map(Json::from),
    ]
}

fn compare_naively(one: &Json, other: &Json) -> Ordering {
    let rank = |it: &Json| {
        [it.is_null(), it.is_boolean(), it.is_number(), it.is_string()].iter().position(|it| *it)
    };
    // The integer part is exact in 128 bits.
    let number = |it: &serde_json::Number| match it.as_i128() {
        Some(integer) => (integer, 0.0),
        None => it.as_f64().map(|it| (it.floor() as i128, it - it.floor())).expect("finite"),
    };
    match (one, other) {
        (Json::Bool(one), Json::Bool(other)) => one.cmp(other),
        (Json::Number(one), Json::Number(other)) => {
            number(one).partial_cmp(&number(other)).expect("finite")
        }
        (Json::String(one), Json::String(other)) => one.as_bytes().cmp(other.as_bytes()),
        _ => rank(one).cmp(&rank(other)),
    }
}

proptest! {
    #[test]
    fn positions_sort_as_their_fields_and_keys_do(
        all in vec((scalars(), scalars(), vec(0_u8..3, 1..4)), 2)
    ) {
        let position = |(a, b, name): &(Json, Json, Vec<u8>)| term(&json!([1, a, b]).to_string()).position(&key(name));
        let one = &all[0];
        let other = &all[1];
        let naive = compare_naively(&one.0, &other.0).then(compare_naively(&one.1, &other.1)).then(one.2.cmp(&other.2));
        prop_assert_eq!(position(one).cmp(&position(other)), naive);
        prop_assert_eq!(key_at(&position(one)), Some(key(&one.2)));
    }

    #[test]
    fn integers_of_any_length_sort_by_their_values(
        start in any::<i128>(), shift in 0_u32..127, step in -3_i128..3, zeros in 0_usize..400
    ) {
        let one = start >> shift;
        let other = (start >> shift).saturating_add(step);
        let written = |it: i128| if it == 0 { "0".into() } else { format!("{it}{}", "0".repeat(zeros)) };
        let position = |number: String| term(&format!("[{number}, 1]")).position(&key("k"));
        prop_assert_eq!(position(written(one)).cmp(&position(written(other))), one.cmp(&other));
        prop_assert_eq!(position(written(one)), position(format!("{one}.0e{zeros}")));
        prop_assert_eq!(key_at(&position(written(one))), Some(key("k")));
    }

    #[test]
    fn a_range_matches_only_values_of_its_type_within_its_bounds(field in scalars(), bound in scalars()) {
        let position = term(&json!(["x", field]).to_string()).position(&key("k"));
        let is_of_type = std::mem::discriminant(&field) == std::mem::discriminant(&bound);
        let order = compare_naively(&field, &bound);
        let text = bound.to_string();
        let has = |parts| range(parts).expect("valid").contains(&position);
        prop_assert_eq!(has([r#"["x"]"#, &text, "-", "-"]), is_of_type && order.is_ge());
        prop_assert_eq!(has([r#"["x"]"#, "-", &text, "-"]), is_of_type && order.is_lt());
        let equal = json!(["x", bound]).to_string();
        prop_assert_eq!(has([&equal, "-", "-", "-"]), order.is_eq());
        if let Some(prefix) = bound.as_str() {
            prop_assert_eq!(has([r#"["x"]"#, "-", "-", prefix]), field.as_str().is_some_and(|it| it.starts_with(prefix)));
        }
    }

    #[test]
    fn pages_show_each_position_that_any_node_has(
        nodes in vec(proptest::collection::btree_set(1_u8..30, 0..20), 1..4),
        limit in 1_usize..6,
        is_reversed in any::<bool>(),
    ) {
        let order = if is_reversed { Order::Descending } else { Order::Ascending };
        let in_order = |mut all: Vec<Bytes>| {
            if is_reversed { all.reverse(); }
            all
        };
        let positions = |node: &BTreeSet<u8>| in_order(node.iter().map(|it| Bytes::from(vec![*it])).collect());
        let mut left = KeyRange::all();
        let mut shown = Vec::new();
        loop {
            // The nodes stop at different places, as they do if rows have expired.
            let page_of = |(node, scanned): (&BTreeSet<u8>, usize)| {
                let rows: Vec<Bytes> = positions(node).into_iter().filter(|it| left.contains(it)).collect();
                RowPage::of_scan(rows.iter().take(scanned).map(|it| (it.clone(), true)).collect(), rows.get(scanned), limit)
            };
            let page = RowPage::merge(nodes.iter().zip([1, 9, 3]).map(page_of).collect(), order, limit);
            shown.extend(page.positions);
            let Some(last) = page.last else { break };
            left = positions_after(&left, &last, order);
        }
        prop_assert_eq!(shown, positions(&nodes.into_iter().flatten().collect()));
    }
}

#[test]
fn the_bytes_of_a_position_never_change() {
    let fields = value(r#"[true, -1.5, 9007199254740993, "a\u0000"]"#);
    for (numbers, number) in [
        (NumberRules::Rounded, "8001"),
        (NumberRules::Exact, "ffff 0000000000000010 39303037313939323534373430393933 01"),
    ] {
        let mut index = index(&["/0", "/1", "/2", "/3"]);
        index.numbers = numbers;
        let position = ValueTerms::of(&fields, &[&index]).by_index[0][0].position(&key("k\0"));
        let expected = format!(
            "03 04 4007ffffffffffff 8000 04 c340000000000000 {number} 05 6100ff 0001 00 6b00ff 0001"
        );
        assert_eq!(data_encoding::HEXLOWER.encode(&position), expected.replace(' ', ""));
    }
    let long = "x".repeat(257);
    let hash = blake3::hash(long.as_bytes());
    let expected = [&[5], &long.as_bytes()[..256], &[0, 2], &hash.as_bytes()[..16], &[0]].concat();
    assert_eq!(term(&json!([long]).to_string()).unique_position(), Some(expected.into()));
}

#[test]
fn equal_values_have_one_term_however_they_are_written() {
    for (one, other) in
        [("[1]", "[1.0]"), ("[100]", "[1e2]"), ("[0]", "[-0.0]"), (r#"["é"]"#, r#"["\u00e9"]"#)]
    {
        assert_eq!(term(one), term(other));
    }
    assert!(term("[1e999]") > term("[1e308]"));
    let long = |end: &str| term(&json!(["x".repeat(300) + end]).to_string());
    assert_ne!(long("a"), long("b"));
    assert_eq!(key_at(&long("a").position(&key("k"))), Some(key("k")));
}

#[test]
fn integers_that_differ_only_after_256_digits_are_different_terms() {
    for sign in ["", "-"] {
        let long = |end: u8| term(&format!("[{sign}{}{end}]", "7".repeat(300)));
        assert_ne!(long(1), long(2));
        assert_eq!(key_at(&long(1).position(&key("k"))), Some(key("k")));
    }
}

#[test]
fn a_definition_without_a_prefix_has_the_bytes_of_release_0_5_0() {
    for (is_unique, flags) in [(false, 2_u8), (true, 3)] {
        let whole = IndexDefinition::new(&["/a"], is_unique).expect("valid");
        assert_eq!(postcard::to_vec(&whole), postcard::to_vec(&(vec![vec!["a"]], flags)));
        assert!(whole.clone().with_prefix("x".repeat(257)).is_err());
        let limited = whole.with_prefix("user/".into()).expect("valid");
        let written = postcard::to_vec(&limited).expect("encodes");
        assert_eq!(postcard::from_bytes(&written), Ok(limited));
    }
}

#[test]
fn a_value_has_terms_only_in_the_indexes_that_cover_its_key() {
    let limited = |prefix: &str| index(&["/a"]).with_prefix(prefix.into()).expect("valid");
    let users = limited("user/");
    let orders = limited("order/");
    let found = ValueTerms::of_key(&key("order/1"), &value(r#"{"a": 1}"#), &[&users, &orders]);
    assert_eq!(Vec::from_iter(found.by_index.iter().map(Vec::len)), [0, 1]);
    let picture = ValueTerms::of_key(&key("picture/1"), &value("no JSON"), &[&users, &orders]);
    assert!(!picture.is_skipped, "no index has missed it");
}

#[test]
fn a_definition_below_feature_level_4_has_the_bytes_of_release_0_4_0() {
    for is_unique in [false, true] {
        let new = IndexDefinition::new(&["/a"], is_unique).expect("valid");
        let mut old = new.clone();
        old.numbers = NumberRules::Rounded;
        assert_eq!(postcard::to_vec(&old), postcard::to_vec(&(vec![vec!["a"]], is_unique)));
        for definition in [old, new] {
            let written = postcard::to_vec(&definition).expect("encodes");
            assert_eq!(postcard::from_bytes(&written), Ok(definition));
        }
    }
}

#[test]
fn values_have_the_terms_that_the_manual_says() {
    for (json, expected) in [
        (r#"{"a": 1, "b": "x"}"#, &[r#"[1, "x"]"#][..]),
        (r#"{"a": 1, "b": {}}"#, &["[1, null]"]),
        (r#"{"b": 1}"#, &[]),
        (r#"{"a": [], "b": 1}"#, &[]),
        (r#"{"a": 1, "b": []}"#, &["[1, null]"]),
        (r#"{"a": [2, 1, 2, null, [3], {}], "b": [5]}"#, &["[1, null]", "[2, null]"]),
        (r#"{"a": 1, "b": [[], 5]}"#, &["[1, null]", "[1, 5]"]),
        (r#"{"a": 1, "\u0061": 2, "\ud800": "\ud800"}"#, &["[2, null]"]),
        (r#"{"a": 1, "b": {"$serde_json::private::RawValue": 2}}"#, &["[1, null]"]),
        ("\u{feff} {\"a\": 1}\r\n", &["[1, null]"]),
        (r#"{"a": 1} x"#, &[]),
        ("7", &[]),
    ] {
        assert_eq!(
            terms(json, &["/a", "/b"]),
            Vec::from_iter(expected.iter().map(|it| term(it))),
            "{json}"
        );
    }
    let nested = r#"{"a/b": {"~": [4, {"": 5}]}}"#;
    assert_eq!(
        terms(nested, &["/a~1b/~0/1/", "/a~1b/~0/0", "/a~1b/~0/00"]),
        [term("[5, 4, null]")]
    );
    assert_eq!(terms(r#" "whole" "#, &[""]), [term(r#"["whole"]"#)]);
}

#[test]
fn a_value_is_skipped_if_it_is_encoded_or_no_json_or_has_a_long_array() {
    let of = |value: &Value| ValueTerms::of(value, &[&index(&["/a"])]);
    let array = |length: u32| of(&value(&json!({"a": Vec::from_iter(0..length)}).to_string()));
    let encoded =
        Value { content_encoding: Some(Text::from_static("gzip")), ..value(r#"{"a": 1}"#) };
    let all =
        [array(256), array(257), of(&encoded), of(&value("{")), of(&value(&"[".repeat(100_000)))];
    assert_eq!(
        all.map(|it| (it.by_index[0].len(), it.is_skipped)),
        [(256, false), (256, true), (0, true), (0, true), (0, true)]
    );
}

#[test]
fn wrong_declarations_and_queries_are_refused() {
    let long = format!("/{}", "x".repeat(256));
    let deep = "/a".repeat(33);
    for pointers in [&[][..], &["a"], &["/a~"], &["/~2"], &["/a"; 5], &[&long], &[&deep]] {
        assert!(IndexDefinition::new(pointers, false).is_err(), "{pointers:?}");
    }
    assert_eq!(index(&["/a~01/~1", ""]).pointers(), ["/a~01/~1", ""]);
    let quoted = json!(long).to_string();
    for parts in [
        ["paid", "-", "-", "-"],
        ["[[1]]", "-", "-", "-"],
        ["[1, 2, 3]", "-", "-", "-"],
        ["[1, 2]", "1", "-", "-"],
        ["-", "paid", "-", "-"],
        ["-", "-", "{}", "-"],
        ["-", "1", "\"1\"", "-"],
        ["-", "1", "-", "a"],
        ["-", &quoted, "-", "-"],
        ["-", &"7".repeat(257), "-", "-"],
        ["-", "-", "-", &long],
    ] {
        assert!(range(parts).is_err(), "{parts:?}");
    }
}

#[test]
fn each_version_has_its_rows_with_the_latest_expiry_of_their_term() {
    let mut record = Record::absent();
    for (actor, json, expires_ms) in
        [(1, r#"{"a": [1, 2]}"#, 5), (2, r#"{"a": 1}"#, 9), (3, r#"{"a": 3}"#, 0)]
    {
        let new = New { expires_ms, ..New::from(Content::Value(value(json))) };
        record.update(&Context::empty(), new, HlcStamp::default(), ActorId::new(actor), 0);
    }
    let name = IndexName::new("i").expect("valid");
    let id = IndexId([1; 8]);
    let rows = RecordRows::of(
        &record,
        &key("k"),
        &[DeclaredIndex { name, id, definition: index(&["/a"]) }],
        false,
    );
    let expected = [("[1]", 9), ("[2]", 5), ("[3]", u64::MAX)];
    assert_eq!(
        rows.expiries,
        expected.map(|(it, ms)| ((id, term(it).position(&key("k"))), ms)).into()
    );
}

#[test]
fn a_scan_that_ends_between_the_rows_of_a_position_leaves_that_position_to_the_next_page() {
    let [one, two] = [Bytes::from("1"), Bytes::from("2")];
    let page = RowPage::of_scan(vec![(one.clone(), false), (two.clone(), false)], Some(&two), 5);
    assert_eq!(page, RowPage { positions: Vec::new(), last: Some(one) });
}
