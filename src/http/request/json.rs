//! Calls that take JSON.

use http::HeaderMap;
use http::header::CONTENT_TYPE;
use serde::de::DeserializeOwned;

use super::app::Call;
use super::body::RequestBody;
use crate::message::error::{Code, Failure};
use starling_protocol::json_text::without_byte_order_mark;

/// The largest JSON body.
pub(crate) const MAX_JSON_BYTES: usize = 1024 * 1024;

const JSON: &str = "application/json";
/// RFC 7396.
const MERGE_PATCH: &str = "application/merge-patch+json";

/// The `Content-Type` of a body without its parameters; empty if there is none.
pub(crate) fn media_type(headers: &HeaderMap) -> &str {
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    content_type.and_then(|text| text.split(';').next()).unwrap_or_default().trim()
}

/// Reads and parses the body of a call that takes JSON.
///
/// # Errors
/// `unsupported-media-type` if the `Content-Type` is not JSON, or the body is compressed. Any error of
/// [`RequestBody::read`]. `invalid-request` if the body is an array or does not parse; a parse error includes its line
/// and column.
pub(crate) async fn parse<T: DeserializeOwned>(
    call: &Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<T, Failure> {
    parse_up_to(MAX_JSON_BYTES, call, body).await
}

/// Like `parse`, with a custom size limit.
///
/// # Errors
/// The errors of [`parse`].
pub(crate) async fn parse_up_to<T: DeserializeOwned>(
    max_bytes: usize,
    call: &Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<T, Failure> {
    if !media_type(&call.head.headers).eq_ignore_ascii_case(JSON) {
        let detail = "this call takes JSON; send it with Content-Type: application/json";
        return Err(Failure::new(Code::UnsupportedMediaType, detail));
    }
    parse_any(max_bytes, body).await
}

/// Like `parse`, for a JSON merge patch.
///
/// # Errors
/// The errors of [`parse`].
pub(crate) async fn parse_patch<T: DeserializeOwned>(
    call: &Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<T, Failure> {
    let sent = media_type(&call.head.headers);
    if ![JSON, MERGE_PATCH].iter().any(|taken| sent.eq_ignore_ascii_case(taken)) {
        let detail = "this call takes a JSON merge patch; send it with Content-Type: application/merge-patch+json";
        return Err(Failure::new(Code::UnsupportedMediaType, detail));
    }
    parse_any(MAX_JSON_BYTES, body).await
}

async fn parse_any<T: DeserializeOwned>(
    max_bytes: usize,
    body: &mut RequestBody<'_>,
) -> Result<T, Failure> {
    let bytes = body.read_json(max_bytes).await?;
    let bytes = without_byte_order_mark(&bytes);
    // Reject arrays here, because serde would accept an array as a struct's fields in declaration order.
    if bytes.trim_ascii_start().first() == Some(&b'[') {
        let detail = "the body is a list, and this call takes an object; see /openapi.json";
        return Err(Failure::new(Code::InvalidRequest, detail));
    }
    serde_json::from_slice(bytes).map_err(|error| {
        let detail = format!("the body is not what this call takes: {error}; see /openapi.json");
        Failure::new(Code::InvalidRequest, detail)
    })
}
