//! Logs each request to change the cluster, a bucket or a token, with its caller and outcome.

use serde::Serialize;
use serde_json::Value;

use super::app::Call;
use crate::message::error::Code;

/// The size at which a request body's description is truncated in the log.
const MAX_BYTES: usize = 1_000;

/// A POST to these routes only plans a transition, or repeats a report every few seconds. So it is not logged.
const CHANGE_NOTHING: [&str; 2] = ["/v1/cluster/plan", "/v1/histories"];

/// Logs a finished call if it is an update. Denied calls are logged by `access`.
pub(crate) fn note(call: &Call<'_>, outcome: &'static str) {
    let Some(route) = call.route else { return };
    let need = route.need(&call.head.method);
    let is_change = need.is_some_and(|need| need.is_noted()) && !call.head.method.is_safe();
    let was_refused =
        [Code::Unauthenticated, Code::Forbidden].iter().any(|it| it.name() == outcome);
    let is_routine =
        call.head.method == http::Method::POST && CHANGE_NOTHING.contains(&route.template);
    if !is_change || was_refused || is_routine {
        return;
    }
    let who = call.caller.as_ref().map_or_else(|| "nobody known".to_owned(), ToString::to_string);
    let what = format!("{} {}", call.head.method, route.template);
    let subject = call.subject.as_deref().unwrap_or_default();
    let client = call.client.map(tracing::field::display);
    let forwarded_for = call.forwarded_for();
    tracing::info!(target: "starling::audit", request_id = %call.request_id, who, client, forwarded_for, what, subject, outcome, "a change was asked for");
}

/// Summarizes a request body, without the fields that change nothing.
pub(crate) fn summary(body: &impl Serialize) -> String {
    let mut value = serde_json::to_value(body).unwrap_or_default();
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|_, field| match field {
            Value::Null | Value::Bool(false) => false,
            Value::Array(items) => !items.is_empty(),
            Value::Object(items) => !items.is_empty(),
            _ => true,
        });
    }
    shortened(value.to_string())
}

/// Formats a patch for the log. Unlike `summary`, keeps all fields, because `null` and `false` are meaningful in a
/// patch.
pub(crate) fn whole(patch: &impl Serialize) -> String {
    shortened(serde_json::to_value(patch).unwrap_or_default().to_string())
}

fn shortened(mut text: String) -> String {
    if text.len() > MAX_BYTES {
        text.truncate(text.floor_char_boundary(MAX_BYTES));
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_summary_omits_unset_fields_and_is_truncated() {
        let body =
            json!({"join": [], "leave": ["b"], "dead": {}, "epoch": null, "accept_loss": false});
        assert_eq!(summary(&body), r#"{"leave":["b"]}"#);
        let long = summary(&json!({"leave": vec!["ä"; 1_000]}));
        assert!(long.len() <= MAX_BYTES + 3 && long.ends_with('…'));
    }
}
