//! The description of lists of keys, and of queries.

use serde_json::{Value, json};

use super::parts::{headers, parameters, schema, with_errors};
use super::{Paths, operation, reading};
use starling_api::keys::MOST_COUNTED;

/// `/v1/keys/{bucket}` and `/v1/index/{bucket}/{name}`.
pub(super) fn lists() -> Paths {
    vec![
        ("/v1/keys/{bucket}".into(), reading(list()).into()),
        ("/v1/index/{bucket}/{name}".into(), reading(find()).into()),
    ]
}

fn list() -> Value {
    let shared = [
        "Bucket",
        "Consistency",
        "ConsistencyHeader",
        "R",
        "RHeader",
        "MaxStaleness",
        "MaxStalenessHeader",
        "Session",
        "Timeout",
        "TimeoutHeader",
        "RequestId",
    ];
    let own = [
        ("prefix", "Only keys that begin with this. + is a space here, %XX any byte"),
        ("start", "The least key; + is a space"),
        ("end", "The first key that is left out; + is a space"),
    ];
    let mut parameters =
        with_paging(&shared, &own, "The greatest key first; only within a group of keys");
    if let Some(parameters) = parameters.as_array_mut() {
        parameters.push(json!({
            "name": "unrepaired", "in": "query", "schema": {"enum": ["true", "false"], "default": "false"},
            "description": "Don't wait for read repair, which full disks refuse. A later read may then return older data"
        }));
        parameters.push(json!({
            "name": "expired", "in": "query", "schema": {"enum": ["true", "false"], "default": "false"},
            "description": "Also list the keys whose values have expired and still take space. Not with values"
        }));
    }
    let responses =
        with_errors(pages_of("The keys that have values"), &[400, 405, 409, 429, 500, 503, 504]);
    operation("keys", "getKeys", "List the keys of a bucket", parameters, responses)
}

fn find() -> Value {
    let own = [
        ("equal", "A JSON array with the values of the first fields, such as [\"paid\"]"),
        (
            "start",
            "A JSON scalar: the least value of the next field. Only values of its type match",
        ),
        ("end", "A JSON scalar: the first value of the next field that is left out"),
        (
            "prefix",
            "Instead of start and end: the next field is a string that begins with this text",
        ),
    ];
    let mut parameters = with_paging(
        &["Bucket", "Timeout", "TimeoutHeader", "RequestId"],
        &own,
        "The greatest values first",
    );
    if let Some(parameters) = parameters.as_array_mut() {
        parameters.push(json!({
            "name": "name", "in": "path", "required": true, "description": "The index", "schema": {"type": "string"}
        }));
    }
    let found = pages_of(
        "The matching keys, sorted by the index's fields and then by key, once for each matching term",
    );
    let responses = with_errors(found, &[400, 404, 405, 409, 429, 500, 503, 504]);
    operation("keys", "getIndexedKeys", "Find keys by an index", parameters, responses)
}

fn pages_of(keys: &str) -> Value {
    json!({"200": {
        "description": format!("{keys}, a page at a time. With count, only the number of keys on the page. Otherwise, as application/x-ndjson: all of them, one Key per line. The last line is {{\"next\": null}}, or {{\"next\": \"<cursor>\", \"error\": <Problem>}}. After a query without results, it may have a hint"),
        "headers": headers(&["Starling-Request-Id", "Starling-Session", "Starling-Staleness"]),
        "content": {
            "application/json": {"schema": {"oneOf": [schema("Keys"), schema("Count")]}},
            "application/x-ndjson": {"schema": schema("Key")}
        }
    }})
}

/// Combines the named shared parameters, the string parameters that select keys, and the paging parameters.
fn with_paging(shared: &[&str], texts: &[(&str, &str)], reverse: &str) -> Value {
    let text = json!({"type": "string"});
    let flag = json!({"enum": ["true", "false"], "default": "false"});
    let limit = json!({"type": "integer", "minimum": 1, "maximum": MOST_COUNTED, "default": 100});
    let own = texts.iter().map(|(name, description)| (*name, *description, &text)).chain([
        ("limit", "The maximum number of keys per page: at most 1,000. With count, the maximum and the default are 10,000", &limit),
        ("reverse", reverse, &flag),
        ("values", "Whether to include the values", &flag),
("count", "Return the number of keys on the page, and no keys. Not with values", &flag),
        ("cursor", "`next` of the previous page; valid for 24 hours. Empty: the first page", &text),
    ]);
    let mut all = parameters(shared);
    if let Some(all) = all.as_array_mut() {
        all.extend(own.map(|(name, description, schema)| {
            json!({"name": name, "in": "query", "description": description, "schema": schema})
        }));
    }
    all
}
