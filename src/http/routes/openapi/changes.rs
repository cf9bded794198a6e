//! The description of a bucket's changes.

use serde_json::{Value, json};

use super::parts::{parameters, schema, with_errors};
use super::{Paths, operation, reading};
use starling_types::duration::PATTERN;

/// `/v1/changes/{bucket}`.
pub(super) fn changes() -> Paths {
    let mut parameters = parameters(&["Bucket", "Timeout", "TimeoutHeader", "RequestId"]);
    if let Some(parameters) = parameters.as_array_mut() {
        parameters.extend(own_parameters());
    }
    let found = json!({"200": {
        "description": "The latest state of each key that has changed, a page at a time. As text/event-stream: one \
         page per event, with `next` as its id. An event named `problem` holds a Problem, and ends the stream",
        "headers": {"Starling-Request-Id": {"$ref": "#/components/headers/Starling-Request-Id"}},
        "content": {
            "application/json": {"schema": schema("Changes")},
            "text/event-stream": {"schema": {"type": "string"}}
        }
    }});
    let get = operation(
        "keys",
        "getChanges",
        "Follow the changes of a bucket",
        parameters.clone(),
        with_errors(found.clone(), &[400, 405, 409, 429, 500, 503, 504]),
    );
    parameters.as_array_mut().into_iter().for_each(|all| all.retain(|it| it["name"] != "since"));
    let mut post = operation(
        "keys",
        "postChanges",
        "Follow the changes of a bucket, from a position that is too long for a URL",
        parameters,
        with_errors(found, &[400, 405, 408, 409, 413, 429, 500, 503, 504]),
    );
    let since =
        json!({"type": "string", "format": "binary", "description": "The value of `since`"});
    // The node takes any content type, and some generators of clients can't send `text/plain`.
    post["requestBody"] =
        json!({"required": true, "content": {"application/octet-stream": {"schema": since}}});
    let mut all = reading(get);
    all.insert("post".into(), post);
    vec![("/v1/changes/{bucket}".into(), all.into())]
}

/// The parameter `wait`.
pub(super) fn wait(description: &str) -> Value {
    let schema = json!({"type": "string", "pattern": format!("^{PATTERN}$"), "default": "0s"});
    json!({"name": "wait", "in": "query", "description": description, "schema": schema})
}

fn own_parameters() -> Vec<Value> {
    let text = json!({"type": "string"});
    let since = json!({"type": "string", "default": "now"});
    let flag = json!({"enum": ["true", "false"], "default": "false"});
    let limit = json!({"type": "integer", "minimum": 1, "maximum": 1_000, "default": 100});
    let own = [
        ("since", "query", "`now`, `beginning`, or `next` of the previous page", &since),
        ("Last-Event-ID", "header", "A position; wins over `since`", &text),
        (
            "prefix",
            "query",
            "Only keys that begin with this. + is a space here, %XX any byte",
            &text,
        ),
        ("limit", "query", "The maximum number of changes per page", &limit),
        ("values", "query", "Whether to include the values", &flag),
    ];
    let own = own.map(|(name, place, description, schema)| {
        json!({"name": name, "in": place, "description": description, "schema": schema})
    });
    own.into_iter()
        .chain([wait("How long to wait for a change, up to 50s. It comes on top of `timeout`")])
        .collect()
}
