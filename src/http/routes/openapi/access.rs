//! The description of tokens, and of each call's access requirement.

use serde_json::{Map, Value, json};

use super::parts::{json_body, one_of, parameters, reply, schema, with_errors};
use super::{Paths, operation};
use crate::request::access::Need;
use crate::routes::router::ROUTES;

/// `/v1/tokens` and below.
pub(super) fn tokens() -> Paths {
    let list = operation(
        "cluster",
        "getTokens",
        "The tokens, without their secrets",
        parameters(&["RequestId"]),
        with_errors(reply("The tokens", "Tokens"), &[400, 405, 409, 429, 500, 503]),
    );
    let made = one_of(
        201,
        "The token with its secret, which is returned only once",
        "application/json",
        schema("MadeToken"),
    );
    let mut create = operation(
        "cluster",
        "postToken",
        "Make a token",
        parameters(&["RequestId"]),
        with_errors(made, &[400, 405, 408, 409, 413, 415, 429, 500, 503]),
    );
    create["requestBody"] = json_body("NewToken");
    let mut parameters = parameters(&["RequestId"]);
    if let Some(parameters) = parameters.as_array_mut() {
        parameters.push(json!({
            "name": "id", "in": "path", "required": true, "description": "The id of the token",
            "schema": {"type": "string", "pattern": "^[0-9a-f]{16}$"}
        }));
    }
    let mut patch = operation(
        "cluster",
        "patchToken",
        "Change the limits of all tokens with this token's name",
        parameters.clone(),
        with_errors(
            reply("The token", "Token"),
            &[400, 404, 405, 408, 409, 413, 415, 429, 500, 503],
        ),
    );
    patch["requestBody"] = json_body("TokenPatch");
    let revoked = json!({"204": {"description": "Every node that is up refuses it"}});
    let revoke = operation(
        "cluster",
        "deleteToken",
        "Revoke a token",
        parameters,
        with_errors(revoked, &[400, 404, 405, 409, 429, 500, 503]),
    );
    let mut all = super::reading(list);
    all.insert("post".into(), create);
    vec![
        ("/v1/tokens".into(), all.into()),
        ("/v1/tokens/{id}".into(), json!({"delete": revoke, "patch": patch})),
    ]
}

/// The authentication schemes.
pub(super) fn schemes() -> Value {
    json!({"token": {
        "type": "http",
        "scheme": "bearer",
        "description": "starling_<id>_<secret>, from POST /v1/tokens or a node's file admin-token. A client certificate \
            that has a token may stand for it. Needed where the setting auth is enforce. An invalid one is refused on every node"
    }})
}

/// Adds the security requirement and its error responses to each call.
pub(super) fn secure(paths: &mut Map<String, Value>) {
    for route in &ROUTES {
        for method in route.methods() {
            let path = paths.get_mut(route.template).and_then(Value::as_object_mut);
            let call = path.and_then(|path| path.get_mut(&method.as_str().to_lowercase()));
            let call = call.and_then(Value::as_object_mut);
            let (Some(need), Some(call)) = (route.need(method), call) else { continue };
            let needs = match need {
                Need::Nothing => json!([]),
                Need::AdminAlways => json!([{"token": []}]),
                // The token is optional, depending on the setting `auth`.
                _ => json!([{"token": []}, {}]),
            };
            call.insert("security".into(), needs);
            if need != Need::Nothing {
                let responses = std::mem::take(&mut call["responses"]);
                call["responses"] = with_errors(responses, &[401, 403]);
            }
        }
    }
}
