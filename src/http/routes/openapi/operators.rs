//! The description of the calls with which operators look at one node.

use serde_json::{Value, json};

use super::parts::{json_body, parameters, reply, with_errors};
use super::{Paths, operation, reading};

pub(super) fn operators() -> Paths {
    let summary = "Stop reporting the alarms that this node has raised so far";
    let alarms = call(
        "deleteAlarms",
        summary,
        reply("The kinds of the alarms", "Acknowledged"),
        &[400, 405, 429],
    );
    let summary = "The busiest buckets and keys of the last minute, and keys with many siblings";
    let top =
        call("getTop", summary, reply("The usage through this node", "Top"), &[400, 405, 429]);
    vec![
        ("/v1/top".into(), reading(top).into()),
        ("/v1/alarms".into(), json!({"delete": alarms})),
        ("/v1/log".into(), log()),
    ]
}

fn call(id: &str, summary: &str, response: Value, errors: &[u16]) -> Value {
    operation("operations", id, summary, parameters(&["RequestId"]), with_errors(response, errors))
}

fn log() -> Value {
    let filter = || reply("The filter", "Log");
    let mut log = reading(call("getLog", "This node's log filter", filter(), &[400, 405, 429]));
    let summary = "Change what this node logs, until its next restart or SIGHUP";
    let mut put = call("putLog", summary, filter(), &[400, 405, 408, 413, 415, 429]);
    put["requestBody"] = json_body("LogChange");
    log.insert("put".into(), put);
    let summary = "Return to the filter of the settings";
    log.insert("delete".into(), call("deleteLog", summary, filter(), &[400, 405, 429]));
    log.into()
}
