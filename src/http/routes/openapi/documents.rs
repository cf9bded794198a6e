//! The description of the routes for documentation and for the web UI.

use serde_json::{Value, json};

use super::parts::{one_of, parameters, reply, with_errors};
use super::{Paths, operation, reading};

pub(super) fn documents() -> Paths {
    let document =
        one_of(200, "The OpenAPI document", "application/json", json!({"type": "object"}));
    let openapi = operation(
        "operations",
        "getOpenApi",
        "This description",
        parameters(&["RequestId"]),
        with_errors(document, &[400, 405, 429]),
    );
    let error_page = operation(
        "operations",
        "getErrorPage",
        "What an error means and what to do",
        parameters(&["ErrorCode", "RequestId"]),
        with_errors(reply("About the error", "ErrorPage"), &[400, 404, 405, 429]),
    );
    vec![
        ("/".into(), reading(index()).into()),
        ("/ui".into(), reading(page()).into()),
        ("/ui/".into(), reading(page_with_slash()).into()),
        ("/ui/{file}".into(), reading(file()).into()),
        ("/openapi.json".into(), reading(openapi).into()),
        ("/errors/{code}".into(), reading(error_page).into()),
    ]
}

fn index() -> Value {
    let mut responses = reply("The main paths", "Index");
    responses["303"] = json!({"description": "To /ui, for clients that prefer text/html"});
    operation(
        "operations",
        "getIndex",
        "Links to the main routes; a browser is sent to /ui",
        parameters(&["RequestId"]),
        with_errors(responses, &[400, 405, 429]),
    )
}

/// The responses for a static text file: 200, or 304 if the client has it cached.
fn text(description: &str, media_type: &str) -> Value {
    let mut responses = one_of(200, description, media_type, json!({"type": "string"}));
    responses["304"] = json!({"description": "The client has this already"});
    responses
}

fn page() -> Value {
    operation(
        "operations",
        "getUi",
        "A page for browsers: the state of the cluster, and what to do",
        parameters(&["IfNoneMatch", "RequestId"]),
        with_errors(text("The page", "text/html; charset=utf-8"), &[400, 405, 429]),
    )
}

fn page_with_slash() -> Value {
    let responses = json!({"303": {"description": "To /ui"}});
    operation(
        "operations",
        "getUiWithSlash",
        "Leads to /ui",
        parameters(&["RequestId"]),
        with_errors(responses, &[400, 405, 429]),
    )
}

fn file() -> Value {
    operation(
        "operations",
        "getUiFile",
        "A style, script or picture of the page",
        parameters(&["UiFile", "IfNoneMatch", "RequestId"]),
        with_errors(text("The file", "text/javascript; charset=utf-8"), &[400, 404, 405, 429]),
    )
}
