use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Error, Format, Json};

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
    assert!(read(r#"{"a\"b": "18446744073709551617", "c": 1.234567890123456789}"#).is_ok());
    assert!(read("10000000000000000000000").is_ok(), "a float holds it exactly");
    let refused = read(r#"{"a": [1, 18446744073709551617]}"#).unwrap_err();
    assert!(refused.to_string().contains("18446744073709551617 would be rounded"), "{refused}");
    assert!(Json::<f64>::decode(b"9007199254740993").is_err());
    assert!(Json::<u64>::decode(b"9007199254740993").is_ok());
}
