//! The two formats of a 300 response with siblings: JSON, and `multipart/mixed` (RFC 2046, section 5.1).

use std::fmt::Write;

use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue};
use memchr::memmem;
use serde::Serialize;

use super::get::{DEFAULT_TYPE, non_empty};
use crate::message::accept;
use crate::message::answer::{self, Answer, Payload, Piece};
use crate::message::late::LateJson;
use starling_api::siblings::{Sibling, Siblings};
use starling_protocol::causality::{Value, Version};
use starling_types::RequestId;
use starling_types::dates;

/// How siblings are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// One object; values in base64.
    Json,
    /// One part per sibling, with raw values.
    Multipart,
}

/// Chooses the format by `Accept`, and JSON in a tie. `None`: neither is acceptable.
pub(super) fn negotiate(headers: &HeaderMap) -> Option<Form> {
    let types = [("application", "json"), ("multipart", "mixed")];
    accept::preferred(headers, &types).map(|at| [Form::Json, Form::Multipart][at])
}

/// A sibling's metadata for JSON. The `value` field is an empty placeholder, which the caller fills in.
pub(crate) fn describe(version: &Version) -> Sibling {
    let value = version.value();
    let meta = value.into_iter().flat_map(Value::shown_meta);
    Sibling {
        version: version.dot().to_string(),
        deleted: value.is_none(),
        content_type: value.map(|value| type_of(value).to_owned()),
        content_encoding: value
            .and_then(|value| non_empty(&value.content_encoding))
            .map(str::to_owned),
        meta: meta.map(|(name, value)| (name.to_string(), value.to_string())).collect(),
        modified: dates::rfc3339(version.stamp().wall_ms()),
        written: value.and_then(Value::written).map(ToString::to_string),
        expires: version.expires_ms().map(dates::rfc3339),
        value: value.map(|_| String::new()),
    }
}

/// The type that a value is shown with.
pub(crate) fn type_of(value: &Value) -> &str {
    non_empty(&value.content_type).unwrap_or(DEFAULT_TYPE)
}

/// The JSON form; the caller sets the status.
pub(super) fn as_json(versions: &[Version], context: &str) -> Answer {
    let mut json = LateJson::default();
    put_into(&mut json, &Siblings { context: context.into(), siblings: Vec::new() }, versions);
    let mut answer = Answer::new(json.into_payload());
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    answer
}

/// Appends `object` to `json`, with `versions` inserted into its last field. That field must be an empty array.
pub(crate) fn put_into(json: &mut LateJson, object: &impl Serialize, versions: &[Version]) {
    json.put_with_list(object, versions, |json, version| match version.value() {
        Some(value) => json.put_with_value(&describe(version), &value.body),
        None => json.put(&describe(version)),
    });
}

/// Builds the multipart response; the caller sets the status. The boundary is random, so that clients can't plant it in
/// a value. `draw` generates candidates until one occurs in no value.
pub(super) fn as_multipart(versions: &[Version], draw: impl Fn() -> RequestId) -> Answer {
    let boundary = loop {
        let random = draw();
        let drawn = random.as_str();
        // A boundary has at most 70 characters.
        let candidate = format!("starling-{}", &drawn[..drawn.len().min(60)]);
        let finder = memmem::Finder::new(&candidate);
        let bodies = versions.iter().filter_map(Version::value);
        if bodies.into_iter().all(|value| finder.find(&value.body).is_none()) {
            break candidate;
        }
    };
    let mut pieces = Vec::with_capacity(2 * versions.len() + 1);
    for (index, version) in versions.iter().enumerate() {
        let line_end = if index == 0 { "" } else { "\r\n" };
        let head = format!("{line_end}--{boundary}\r\n{}\r\n", part_head(version));
        pieces.push(Piece::Plain(head.into()));
        pieces.extend(version.value().map(|value| Piece::Plain(value.body.clone())));
    }
    pieces.push(Piece::Plain(format!("\r\n--{boundary}--\r\n").into()));
    let content_type = answer::text(&format!("multipart/mixed; boundary=\"{boundary}\""));
    let mut answer = Answer::new(Payload::pieces(pieces));
    answer.headers_mut().insert(CONTENT_TYPE, content_type);
    answer
}

fn part_head(version: &Version) -> String {
    let mut head = String::with_capacity(160);
    let mut line = |name: &str, value: &str| {
        // Guard against header injection, although metadata written through the API never has line ends.
        if HeaderValue::from_bytes(value.as_bytes()).is_ok() {
            write!(head, "{name}: {value}\r\n").expect("writing to a String can't fail");
        }
    };
    line("Content-Type", version.value().map_or(DEFAULT_TYPE, type_of));
    line("Starling-Version", &version.dot().to_string());
    if let Some(date) = answer::http_date(version.stamp().wall_ms()) {
        line("Last-Modified", date.to_str().unwrap_or_default());
    }
    if let Some(expires_ms) = version.expires_ms() {
        line("Starling-Expires", &dates::rfc3339(expires_ms));
    }
    match version.value() {
        None => line("Starling-Deleted", "true"),
        Some(value) => {
            if let Some(encoding) = non_empty(&value.content_encoding) {
                line("Content-Encoding", encoding);
            }
            for (name, value) in value.shown_meta() {
                line(&format!("Starling-Meta-{name}"), value);
            }
        }
    }
    head
}

#[cfg(test)]
mod tests {
    use http::header::ACCEPT;

    use super::*;

    fn form(accept: &'static str) -> Option<Form> {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, HeaderValue::from_static(accept));
        negotiate(&headers)
    }

    #[test]
    fn the_form_follows_the_weights() {
        assert_eq!(negotiate(&HeaderMap::new()), Some(Form::Json));
        for accept in [
            "",
            "*/*",
            "application/json",
            "application/*",
            "multipart/mixed, application/json",
            "multipart/mixed;q=0.5, */*",
            "APPLICATION/JSON",
            "multipart/mixed;q=0, */*;q=0.1",
            "text/html, application/json;q=0.001",
            "not a range",
            // The default of Java's built-in client.
            "text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2",
        ] {
            assert_eq!(form(accept), Some(Form::Json), "{accept}");
        }
        for accept in [
            "multipart/mixed",
            "multipart/*",
            "multipart/mixed, application/json;q=0.9",
            "application/json;q=0, */*",
            "*/*;q=0.1, multipart/mixed;q=0.2",
            "Multipart/Mixed",
            "multipart/mixed; boundary=x; q=1.000, */*; q=0.1",
        ] {
            assert_eq!(form(accept), Some(Form::Multipart), "{accept}");
        }
        for accept in ["text/plain", "*/*;q=0", "application/json;q=0", "image/*, text/*;q=0.5"] {
            assert_eq!(form(accept), None, "{accept}");
        }
    }
}
