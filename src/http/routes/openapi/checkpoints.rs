//! The description of the calls with which backups are made.

use serde_json::{Value, json};

use super::parts::{bytes, json_body, one_of, parameter, reply, with_errors};
use super::{Paths, operation, reading};

/// `/v1/holds`, `/v1/checkpoints`, `/v1/backups` and `/v1/histories`.
pub(super) fn checkpoints() -> Paths {
    let holds = [
        "Check that a hold was not interrupted",
        "Stop purges, and keep delivered hints and moved vnodes, for one minute",
        "End a hold",
    ];
    let checkpoints = [
        "The files of a checkpoint",
        "Make a checkpoint of this node's data, during the hold with the same id",
        "Delete a checkpoint",
    ];
    let parameters = json!([
        id(),
        {"name": "file", "in": "path", "required": true, "description": "A name in the manifest", "schema": {"type": "string"}},
        {"name": "offset", "in": "query", "description": "The first byte", "schema": {"type": "integer", "minimum": 0, "default": 0}},
        parameter("RequestId")
    ]);
    let piece = one_of(200, "Up to 4 MiB; empty past the end", "application/octet-stream", bytes());
    let summary = "A piece of a file of a checkpoint";
    let file = operation("operations", "getCheckpointFile", summary, parameters, failing(piece));
    let noted = json!({"204": {"description": "The cluster has recorded the backup's time"}});
    let noted = with_errors(noted, &[400, 405, 409, 429, 500, 503]);
    let summary = "Note that a complete backup has just ended";
    let note =
        operation("operations", "noteBackup", summary, json!([parameter("RequestId")]), noted);
    vec![
        ("/v1/backups".into(), json!({"post": note})),
        ("/v1/histories".into(), histories()),
        ("/v1/holds/{id}".into(), resource("Hold", holds)),
        ("/v1/checkpoints/{id}".into(), resource("Checkpoint", checkpoints)),
        ("/v1/checkpoints/{id}/{file}".into(), reading(file).into()),
    ]
}

/// GET, PUT and DELETE of a resource with this schema.
fn resource(schema: &str, [get, put, delete]: [&str; 3]) -> Value {
    let call = |method: &str, summary: &str, response: Value| {
        let parameters = json!([id(), parameter("RequestId")]);
        operation(
            "operations",
            &format!("{method}{schema}"),
            summary,
            parameters,
            failing(response),
        )
    };
    let mut all = reading(call("get", get, reply("It exists", schema)));
    all.insert("put".into(), call("put", put, reply("It exists", schema)));
    let gone = json!({"204": {"description": "It no longer exists"}});
    all.insert("delete".into(), call("delete", delete, gone));
    all.into()
}

fn id() -> Value {
    json!({
        "name": "id", "in": "path", "required": true, "description": "A random id that the caller gives the backup",
        "schema": {"type": "string", "pattern": "^[0-9a-f]{32}$"}
    })
}

fn failing(response: Value) -> Value {
    with_errors(response, &[400, 404, 405, 429, 500, 503])
}

fn histories() -> Value {
    let call = |id, summary, errors: &[u16]| {
        let done = with_errors(json!({"204": {"description": "Done"}}), errors);
        operation("operations", id, summary, json!([parameter("RequestId")]), done)
    };
    let mut report = call(
        "reportHistories",
        "Report how old the histories of buckets are",
        &[400, 405, 408, 409, 413, 415, 429, 500, 503],
    );
    report["requestBody"] = json_body("HistoryReport");
    let forget = call(
        "forgetHistories",
        "Stop expecting the histories that were reported",
        &[400, 405, 409, 429, 500, 503],
    );
    json!({"post": report, "delete": forget})
}
