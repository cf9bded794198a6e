//! The description of lists of keys.

use serde_json::{Value, json};

use super::parts::{parameters, schema, with_errors};
use super::{Paths, operation, reading};

/// `/v1/keys/{bucket}`.
pub fn lists() -> Paths {
    let mut parameters = parameters(&[
        "Bucket",
        "Consistency",
        "ConsistencyHeader",
        "R",
        "RHeader",
        "Timeout",
        "TimeoutHeader",
        "RequestId",
    ]);
    if let Some(parameters) = parameters.as_array_mut() {
        parameters.extend(own_parameters());
    }
    let found = json!({"200": {
        "description": "The keys that have values, a page at a time. As application/x-ndjson: all of them, a Key a \
            line. The last line is {\"next\": null}, or {\"next\": \"<cursor>\", \"error\": <Problem>}",
        "headers": {"Starling-Request-Id": {"$ref": "#/components/headers/Starling-Request-Id"}},
        "content": {
            "application/json": {"schema": schema("Keys")},
            "application/x-ndjson": {"schema": schema("Key")}
        }
    }});
    let get = operation(
        "keys",
        "getKeys",
        "List the keys of a bucket",
        parameters,
        with_errors(found, &[400, 405, 409, 429, 500, 503, 504]),
    );
    vec![("/v1/keys/{bucket}".into(), reading(get).into())]
}

fn own_parameters() -> Vec<Value> {
    let text = json!({"type": "string"});
    let flag = json!({"enum": ["true", "false"], "default": "false"});
    let limit = json!({"type": "integer", "minimum": 1, "maximum": 1_000, "default": 100});
    [
        ("prefix", "Only keys that begin with this. + is a space here, %XX any byte", &text),
        ("start", "The least key; + is a space", &text),
        ("end", "The first key that is left out; + is a space", &text),
        ("limit", "At most so many keys a page", &limit),
        ("reverse", "The greatest key first; only within a group of keys", &flag),
        ("values", "Whether the values come too", &flag),
        ("cursor", "`next` of the page before; holds for 24 hours. Empty: the first page", &text),
    ]
    .map(|(name, description, schema)| {
        json!({"name": name, "in": "query", "description": description, "schema": schema})
    })
    .into()
}
