//! Fuzz targets for indexed values and query conditions.

use bytes::Bytes;

use super::{ParsedShape, Target, magnitude, samples, shape};
use starling_protocol::causality::Value;
use starling_protocol::index::{IndexDefinition, IndexQuery, QueryParts, ValueTerms, key_at};
use starling_types::{IndexName, Key};

const VALUES: [&str; 4] = [
    r#"["paid", 18446744073709551615]"#,
    r#"[-0.5e-3, "\u0000\ud800", null]"#,
    r#"[[1, "a", null, {}], [2]]"#,
    r#"{"0": false, "1": {"a": [null]}, "0": "x"}"#,
];

pub(super) static TARGETS: [Target; 1] = [Target {
    name: "index",
    samples: || samples(&VALUES),
    words: &[
        "\"0\":", "\\u0000", "\\ud800", "\\\"", "[[[[", "]]]]", "{\"a\":", "}", "-0", "1e999",
        "null", "\u{feff}",
    ],
    read: read_terms,
}];

/// Parses the input both as a value and as a query's `equal` condition. The query must find the value.
fn read_terms(input: &[u8]) -> ParsedShape {
    let body = Bytes::copy_from_slice(input);
    let key = Key::new(b"k\0".to_vec()).expect("valid");
    let index = IndexDefinition::new(&["/0", "/1", "/2", "/3"], false).expect("valid");
    let nested = IndexDefinition::new(&["/1/a/0", ""], false).expect("valid");
    let terms =
        ValueTerms::of(&Value { body: body.clone(), ..Value::default() }, &[&index, &nested]);
    let parts = QueryParts { equal: Some(body), ..QueryParts::default() };
    let query = IndexQuery::new(IndexName::new("i").expect("valid"), &parts).ok();
    let range = query.as_ref().and_then(|query| query.range_in(&index).ok());
    for position in terms.by_index[0].iter().map(|term| term.position(&key)) {
        assert_eq!(key_at(&position).as_ref(), Some(&key));
        assert!(range.is_none_or(|range| range.contains(&position)));
    }
    let how = shape((magnitude(terms.by_index[0].len()), query.is_some(), key_at(input).is_some()));
    if terms.is_skipped { Err(how) } else { Ok(how) }
}
