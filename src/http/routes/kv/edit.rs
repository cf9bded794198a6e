//! POST: an edit of a JSON value, and 200 with the numbers that it has incremented.

use bytes::Bytes;
use http::StatusCode;
use http::header::CONTENT_TYPE;

use super::write::{apply_unmodified_since, done, prepare, take_body, value_head};
use crate::message::answer::{self, Answer};
use crate::message::error::{Code, Failure};
use crate::request::app::{App, Call};
use crate::request::body::RequestBody;
use crate::request::usage;
use crate::routes::hints;
use starling_api::edits::Edited;
use starling_node::operation::{Caller, Condition, OperationError, Seen, Write};
use starling_protocol::causality::Content;
use starling_protocol::document::{
    DocumentEdit, DocumentError, MOST_INCREMENTED_BYTES, MOST_SOURCE_BYTES, NamedConditions,
    WriteKind, memory_for_source,
};
use starling_types::{Bucket, Lifespan, Right};

/// Edits a value.
///
/// # Errors
/// `documents-off`, `wrong-type`, and the errors of a PUT.
pub(crate) async fn edit(
    app: &App,
    call: &mut Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    let path = call.key_path()?;
    let head = call.head;
    let mut rewrites = false;
    let mut write = prepare(app, call, path, |asked| {
        rewrites = asked.rewrites()?;
        value_head(&head.headers, asked)
    })?;
    body.meter(call);
    let source = body.read(app.limits.max_value_bytes.min(MOST_SOURCE_BYTES)).await;
    let source = source.map_err(suggest_put)?;
    let parsing = app.service.memory().to_parse(memory_for_source(&source)).await;
    make_edit(&mut write, source.clone()).map_err(suggest_put)?;
    drop(parsing);
    let bucket = write.mutation.path.bucket.clone();
    authorize_expect(app, call, &bucket, &source)?;
    if rewrites {
        make_increment(app, &mut write, &source)?;
    }
    take_body(app, call, &mut write, source.clone())?;
    apply_unmodified_since(app, &head.headers, &mut write).await?;
    let has_conditions = !write.mutation.conditions.is_empty() || write.mutation.seen.is_told();
    let wrote = usage::write(app, call, write).await;
    let mut wrote = wrote.map_err(|error| explain_edit(error.into(), &source, has_conditions))?;
    let hint = hints::of_edit(bucket.as_str(), &wrote);
    let json = answer::json(&Edited { counters: std::mem::take(&mut wrote.counters), hint });
    let mut answer = done(wrote);
    *answer.status_mut() = StatusCode::OK;
    answer.headers_mut().insert(CONTENT_TYPE, json.headers()[CONTENT_TYPE].clone());
    *answer.body_mut() = json.into_body();
    Ok(answer)
}

/// Names PUT if the body is no edit. `curl -d` sends a POST unless it is told otherwise.
fn suggest_put(failure: Failure) -> Failure {
    if !matches!(failure.code(), Code::InvalidRequest | Code::ValueTooLarge) {
        return failure;
    }
    let detail = format!("{}. POST takes an edit; to store a value, use PUT", failure.detail());
    failure.with_detail(detail)
}

/// Turns a plain write into a document edit. `source` is the edit's JSON. The caller reserves the memory to parse it.
///
/// # Errors
/// `invalid-request`, `invalid-parameter` and `value-too-large`.
pub(crate) fn make_edit(write: &mut Write, source: Bytes) -> Result<(), Failure> {
    let refused = |error: DocumentError| Failure::from(OperationError::from(error));
    if let Content::Value(value) = &mut write.mutation.content {
        value.content_type = None;
        value.body = source;
        let is_check = DocumentEdit::of_value(value).map_err(refused)?.is_check();
        if is_check && !matches!(write.lifespan, Lifespan::OfBucket | Lifespan::Kept) {
            let detail = "an edit that has only conditions writes nothing, so it takes no ttl; leave the ttl out, or also set a field";
            return Err(Failure::new(Code::InvalidParameter, detail));
        }
    }
    super::write::refuse_yielding(write)?;
    write.kind = WriteKind::Edit;
    if write.lifespan == Lifespan::OfBucket {
        write.lifespan = Lifespan::Kept;
    }
    Ok(())
}

/// Requires the right `read` for `expect`, with which a caller could guess any field.
///
/// # Errors
/// `forbidden`.
pub(crate) fn authorize_expect(
    app: &App,
    call: &Call<'_>,
    bucket: &Bucket,
    source: &[u8],
) -> Result<(), Failure> {
    let may_read = |caller: &Caller| caller.entry.grant.has(Right::Read);
    if call.caller.as_ref().is_none_or(may_read) || !NamedConditions::of(source).has_expect {
        return Ok(());
    }
    app.authorize_part(call, Right::Read, bucket, "for expect").map_err(|failure| {
        let detail = format!("expect reads fields, and {}", failure.detail());
        failure.with_detail(detail)
    })
}

/// Turns an edit into one that an `lww` bucket takes too. In every kind of bucket, the key must have a value.
fn make_increment(app: &App, write: &mut Write, source: &[u8]) -> Result<(), Failure> {
    let is_increment = source.len() <= MOST_INCREMENTED_BYTES
        && DocumentEdit::parse(source).is_ok_and(|edit| edit.has_only_increments());
    if !is_increment {
        let detail = "rewrite takes only increments, in at most 4 KiB; other edits need a document bucket or an exact one";
        return Err(Failure::new(Code::InvalidRequest, detail));
    }
    if write.mutation.seen != Seen::OwnRead {
        let detail = "rewrite takes no Starling-Context; for a condition, send If-Match";
        return Err(Failure::new(Code::InvalidParameter, detail));
    }
    let bucket = app.service.bucket(&write.mutation.path.bucket)?;
    if bucket.exact || bucket.documents {
        write.mutation.conditions.push(Condition::SomethingLive);
    } else {
        write.kind = WriteKind::Increment;
    }
    Ok(())
}

/// Adds edit-specific details to a failure. `has_conditions`: the edit has a context or an entity tag.
pub(crate) fn explain_edit(failure: Failure, source: &[u8], has_conditions: bool) -> Failure {
    let named = NamedConditions::of(source);
    let detail = if failure.code() == Code::DocumentsOff && (named.has_expect || named.has_bounds) {
        "this bucket takes no edits, and expect, at_least and at_most need an exact bucket; use an empty bucket after \
         `starling bucket set BUCKET --exact true`".into()
    } else if failure.code() == Code::PreconditionFailed
        && named.has_bounds
        && failure.field().is_none()
    {
        let other = if has_conditions { ", or another condition does not hold" } else { "" };
        format!("the result would be outside at_least or at_most{other}; nothing was written")
    } else if failure.as_result().maybe_applied {
        let what = failure.detail().split([';', '.']).next().unwrap_or_default();
        format!(
            "{what}; the edit may have been applied. Send it again only with the same Idempotency-Key, or it may count twice"
        )
    } else {
        return failure;
    };
    failure.with_detail(detail)
}
