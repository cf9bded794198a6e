use std::collections::BTreeMap;

use http::{HeaderMap, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::content::Content;
use crate::{Answer, Client, Entry, Error, Format, Json};

#[derive(Debug, Deserialize, PartialEq, Serialize)]
enum Shape {
    Point,
    Circle(f64),
    Line(f32, Option<f64>),
    Box { sides: Vec<f64>, names: BTreeMap<String, f64> },
}

fn box_of(side: f64, named: f64) -> Shape {
    Shape::Box { sides: vec![1.5, side], names: [("a".into(), named)].into() }
}

fn is_refused(shape: &Shape) -> bool {
    matches!(Json::encode(shape), Err(Error::Invalid(_)))
}

#[test]
fn non_finite_numbers_are_rejected_at_any_depth() {
    assert!(is_refused(&Shape::Circle(f64::NAN)));
    assert!(is_refused(&Shape::Line(f32::INFINITY, None)));
    assert!(is_refused(&Shape::Line(1.0, Some(f64::NEG_INFINITY))));
    assert!(is_refused(&box_of(f64::NAN, 1.0)));
    assert!(is_refused(&box_of(1.0, f64::NAN)));
}

#[test]
fn json_values_round_trip() {
    for shape in
        [Shape::Point, Shape::Circle(0.1), Shape::Line(0.1, Some(1e300)), box_of(-0.0, 5e-324)]
    {
        assert_eq!(Json::<Shape>::decode(&Json::encode(&shape).unwrap()).unwrap(), shape);
    }
    // A parser that rounds twice gets these numbers wrong.
    for number in [
        0.000_399_999_999_999_999_97_f64,
        8.41e21,
        2.638_344_616_030_823_5e-256,
        9_007_199_254_740_993.0,
    ] {
        assert_eq!(
            Json::<f64>::decode(&Json::encode(&number).unwrap()).unwrap().to_bits(),
            number.to_bits()
        );
    }
    for number in [u128::MAX, u128::from(u64::MAX) + 1, (1 << 53) + 1] {
        assert_eq!(Json::<u128>::decode(&Json::encode(&number).unwrap()).unwrap(), number);
    }
}

#[test]
fn integers_that_would_be_rounded_are_refused() {
    let read = |text: &str| Json::<Value>::decode(text.as_bytes());
    assert!(read("[1, 9007199254740993, 18446744073709551615, -9223372036854775808]").is_ok());
    assert!(read(r#"{"a\"b": "18446744073709551617", "c": 1.5}"#).is_ok());
    assert!(read("10000000000000000000000").is_ok(), "a float holds it exactly");
    let refused = read(r#"{"a": [1, 18446744073709551617]}"#).unwrap_err();
    assert!(refused.to_string().contains("18446744073709551617 would be rounded"), "{refused}");
    assert!(Json::<f64>::decode(b"9007199254740993").is_err());
    assert!(Json::<u64>::decode(b"9007199254740993").is_ok());
}

#[test]
fn numbers_that_are_no_floats_are_refused() {
    for text in [
        "12345678901234567.89",
        "99999999999999.99",
        "9007199254740993.0",
        "0.100000000000000006",
        "1e-400",
        "18446744073709551616",
    ] {
        let refused = Json::<Value>::decode(format!("[0.0, {text}]").as_bytes()).unwrap_err();
        assert!(refused.to_string().contains(&format!("{text} would be rounded")), "{refused}");
    }
    assert!(Json::<(u64, f64)>::decode(b"[9007199254740993, 9007199254740993]").is_err());
}

#[test]
fn floats_are_read_in_their_usual_spellings() {
    for text in ["1.10", "1E2", "0e-999", "1.50000000000000000000", "0.10000000000000001"] {
        let read = Json::<f64>::decode(text.as_bytes()).unwrap();
        assert_eq!(read.to_bits(), text.parse::<f64>().unwrap().to_bits());
    }
}

#[test]
fn a_number_that_the_type_ignores_is_not_refused() {
    let json = br#"{"Box": {"sides": [], "names": {}, "other": 12345678901234567.89}}"#;
    assert!(Json::<Shape>::decode(json).is_ok());
}

#[test]
fn a_number_that_was_read_into_an_f32_is_not_written_back_rounded() {
    let rewrite = |stored: &'static str| {
        let answer =
            Answer { status: StatusCode::OK, headers: HeaderMap::new(), body: stored.into() };
        let entry = Entry::found("k".into(), &answer).unwrap();
        assert!(Json::<Shape>::decode(stored.as_bytes()).is_ok());
        Content::replacing::<Json<Shape>, _>(br#""Point""#.into(), &entry)
    };
    assert!(rewrite(r#"{"Line": [1.10, 0.123456789]}"#).is_ok());
    assert!(rewrite(r#"{"Line": [16777217, null]}"#).is_err());
    let refused = rewrite(r#"{"Line": [0.123456789, null]}"#).unwrap_err();
    assert!(refused.to_string().contains("0.123456789 would be rounded"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn no_request_turns_nan_into_null() {
    let db = Client::builder("http://127.0.0.1:1").build().unwrap();
    let bucket = db.json::<Value>("b");
    let edit = BTreeMap::from([("set", BTreeMap::from([("/a", f64::NAN)]))]);
    let errors = [
        bucket.edit("k", &edit).await.unwrap_err(),
        bucket.atomic().edit("k", &edit).await.unwrap_err(),
        bucket.configure(&BTreeMap::from([("ttl", f64::NAN)])).await.unwrap_err(),
        db.request("PUT", "/v1/kv/b/k").json(&f64::NAN).await.unwrap_err(),
    ];
    for error in errors {
        assert!(error.to_string().contains("JSON has no NaN"), "{error}");
    }
}
