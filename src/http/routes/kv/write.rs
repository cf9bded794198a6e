//! PUT and DELETE, which return 204 with the key's new state in headers.

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_RANGE, CONTENT_TYPE, ETAG};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use tokio::time::Instant;

use super::get::DEFAULT_TYPE;
use super::idempotency::{intent, sender};
use crate::message::answer::{self, Answer, Payload};
use crate::message::error::{Code, Failure};
use crate::message::headers;
use crate::message::parameters::{Kind, RawParameters, text};
use crate::message::preconditions;
use crate::request::app::{App, Call};
use crate::request::body::RequestBody;
use crate::request::usage;
use starling_api::batch::{MOST_DATE_BYTES, MOST_META_BYTES, WRITTEN};
use starling_node::operation::{
    Mutation, Seen, TokenFailure, Write, WriteAnswer, WriteKind, require_unmodified,
};
use starling_protocol::causality::{Content, Text, Value};
use starling_types::KeyPath;
use starling_types::dates;

/// The maximum length of a context token.
const MAX_CONTEXT_BYTES: usize = 8 * 1024;

/// Stores a value.
///
/// # Errors
/// [`Failure`] with each status that `/openapi.json` lists for writes.
pub(crate) async fn put(
    app: &App,
    call: &mut Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    let path = call.key_path()?;
    let head = call.head;
    if head.headers.contains_key(CONTENT_RANGE) {
        let detail = "values are stored whole; send the whole value, without Content-Range";
        return Err(Failure::new(Code::InvalidRequest, detail));
    }
    let mut write = prepare(app, call, path, |asked| value_head(&head.headers, asked))?;
    body.meter(call);
    // Read the body last, so that a request with invalid headers is rejected before the client sends its body.
    let bytes = body.read(app.limits.max_value_bytes).await?;
    take_body(app, call, &mut write, bytes)?;
    apply_unmodified_since(app, &head.headers, &mut write).await?;
    Ok(done(usage::write(app, call, write).await?))
}

/// Completes a write whose body has arrived.
pub(super) fn take_body(
    app: &App,
    call: &mut Call<'_>,
    write: &mut Write,
    bytes: Bytes,
) -> Result<(), Failure> {
    // The quota may have filled during a slow upload.
    if call.may_be_limited {
        app.limiter.check_quota(&write.mutation.path.bucket)?;
    }
    if let Content::Value(value) = &mut write.mutation.content {
        value.body = bytes;
    }
    // The deadline counts from the end of the upload, because a slow upload is not the replicas' fault.
    call.complete = Instant::now();
    write.terms.deadline += call.complete - call.started;
    let head = call.head;
    write.intent = intent(&head.headers, &head.method, &write.mutation.content, write.lifespan)?;
    Ok(())
}

/// Deletes a value. A body means nothing and is dropped.
///
/// # Errors
/// [`Failure`] with each status that `/openapi.json` lists for writes.
pub(crate) async fn delete(app: &App, call: &mut Call<'_>) -> Result<Answer, Failure> {
    let path = call.key_path()?;
    let tombstone = |asked: &RawParameters<'_>| asked.refuse_ttl().map(|()| Content::Tombstone);
    let mut write = prepare(app, call, path, tombstone)?;
    let head = call.head;
    let content = &write.mutation.content;
    write.intent = intent(&head.headers, &head.method, content, write.lifespan)?;
    apply_unmodified_since(app, &head.headers, &mut write).await?;
    Ok(done(usage::write(app, call, write).await?))
}

pub(super) fn prepare(
    app: &App,
    call: &mut Call<'_>,
    path: KeyPath,
    content: impl FnOnce(&RawParameters<'_>) -> Result<Content, Failure>,
) -> Result<Write, Failure> {
    let head = call.head;
    let asked = RawParameters::collect(head.uri.query(), &head.headers, Kind::Write)?;
    if asked.rewrites()? && head.method != Method::POST {
        let detail = "rewrite goes with an edit, which is a POST; leave it out";
        return Err(Failure::new(Code::InvalidParameter, detail));
    }
    let terms = super::terms(app, call, &asked, Kind::Write, &path.bucket, Some(&path.key))?;
    let conditions = preconditions::of_write(&head.headers)?;
    let seen = seen(app, asked.context(), &path)?;
    let content = content(&asked)?;
    let lifespan = asked.lifespan()?;
    app.limiter.check_type(call, &path.bucket, &content)?;
    let mutation = Mutation { path, content, seen, conditions };
    let sender = sender("Starling-Sender", asked.sender())?;
    Ok(Write { sender, lifespan, kind: asked.write_kind()?, ..Write::new(mutation, terms) })
}

/// Refuses `yield=true` for an edit or a touch.
pub(super) fn refuse_yielding(write: &Write) -> Result<(), Failure> {
    if write.kind == WriteKind::Yielding {
        let detail = "only a PUT and a DELETE can yield; leave yield out";
        return Err(Failure::new(Code::InvalidParameter, detail));
    }
    Ok(())
}

/// Adds the condition that `If-Unmodified-Since` stands for.
pub(super) async fn apply_unmodified_since(
    app: &App,
    headers: &HeaderMap,
    write: &mut Write,
) -> Result<(), Failure> {
    Ok(require_unmodified(&*app.service, write, preconditions::unmodified_since(headers)).await?)
}

/// Decodes the context token of a write.
///
/// # Errors
/// `invalid-context`, `not-ready`.
pub(crate) fn seen(app: &App, context: Option<&str>, path: &KeyPath) -> Result<Seen, Failure> {
    let invalid = |detail: String| Failure::new(Code::InvalidContext, detail);
    match context {
        None => Ok(Seen::OwnRead),
        Some("none") => Ok(Seen::Nothing),
        Some(token) if token.len() > MAX_CONTEXT_BYTES => Err(invalid(
            "the context token is longer than any that was handed out; send it unchanged".into(),
        )),
        Some(token) => match app.service.open_context(token, path) {
            Ok(context) => Ok(Seen::Token(context)),
            Err(TokenFailure::NotServing(error)) => Err(error.into()),
            Err(TokenFailure::Invalid(detail)) => Err(invalid(detail)),
        },
    }
}

/// Builds a value from the request's headers. Its body is filled in later.
pub(super) fn value_head(
    headers: &HeaderMap,
    asked: &RawParameters<'_>,
) -> Result<Content, Failure> {
    let texts = [single(headers, &CONTENT_TYPE)?, single(headers, &CONTENT_ENCODING)?];
    value(texts, asked.meta().to_vec(), Bytes::new()).map(Content::Value)
}

/// A value as it is stored. An empty type or encoding counts as none.
///
/// # Errors
/// `headers-too-large`, `invalid-request` for metadata.
pub(crate) fn value(
    [content_type, content_encoding]: [Option<&str>; 2],
    meta: Vec<(&str, &str)>,
    body: Bytes,
) -> Result<Value, Failure> {
    // Don't store the default content type, so that a value is identical whether the client sends that type or none.
    let content_type = content_type.filter(|text| !text.is_empty() && *text != DEFAULT_TYPE);
    Ok(Value {
        content_type: content_type.map(Text::from),
        content_encoding: content_encoding.filter(|text| !text.is_empty()).map(Text::from),
        meta: sorted(meta)?,
        body,
    })
}

fn single<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a str>, Failure> {
    let mut lines = headers.get_all(name).iter();
    match (lines.next(), lines.next()) {
        (None, _) => Ok(None),
        (Some(line), None) => text(name.as_str(), line).map(Some),
        (Some(_), Some(_)) => {
            let detail = format!("{name} came more than once; send it as one line");
            Err(Failure::new(Code::InvalidRequest, detail))
        }
    }
}

/// Checks the metadata and sorts it by name, so that equal metadata is stored identically.
fn sorted(mut pairs: Vec<(&str, &str)>) -> Result<Vec<(Text, Text)>, Failure> {
    let (dates, others): (Vec<_>, Vec<_>) = pairs.iter().partition(|(name, _)| *name == WRITTEN);
    if dates.iter().any(|(_, date)| date.len() > MOST_DATE_BYTES || dates::parse(date).is_err()) {
        let detail = format!(
            "the metadata {WRITTEN} is reserved for the RFC 3339 date of a value's original write"
        );
        return Err(Failure::new(Code::InvalidRequest, detail));
    }
    let bytes: usize = others.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > MOST_META_BYTES {
        let detail = format!(
            "the Starling-Meta-* headers have {bytes} bytes; at most {MOST_META_BYTES} are stored"
        );
        return Err(Failure::new(Code::HeadersTooLarge, detail));
    }
    pairs.sort_unstable();
    let twice = pairs.windows(2).any(|pair| pair[0].0 == pair[1].0);
    if twice || pairs.first().is_some_and(|(name, _)| name.is_empty()) {
        let detail = "each Starling-Meta-<name> needs a name, and may come once";
        return Err(Failure::new(Code::InvalidRequest, detail));
    }
    Ok(pairs.into_iter().map(|(name, value)| (Text::from(name), Text::from(value))).collect())
}

pub(super) fn done(wrote: WriteAnswer) -> Answer {
    let mut answer = Answer::new(Payload::default());
    *answer.status_mut() = StatusCode::NO_CONTENT;
    let headers = answer.headers_mut();
    headers.reserve(16);
    headers.insert(headers::CONTEXT.clone(), answer::text(&wrote.context));
    headers.insert(headers::VERSION.clone(), answer::version(wrote.version));
    headers.insert(headers::SIBLINGS.clone(), answer::number(wrote.siblings as u64));
    headers.insert(headers::ACKS.clone(), answer::acks(wrote.acks));
    headers.insert(headers::EPOCH.clone(), answer::number(wrote.epoch.get()));
    if let Some(revision) = wrote.revision {
        headers.insert(headers::REVISION.clone(), HeaderValue::from(revision));
    }
    if let Some(token) = &wrote.session {
        headers.insert(headers::SESSION.clone(), answer::text(token));
    }
    if wrote.is_replay {
        headers.insert(headers::REPLAYED.clone(), HeaderValue::from_static("true"));
    }
    if let Some(expires_ms) = wrote.expires_ms {
        headers.insert(headers::EXPIRES.clone(), answer::text(&dates::rfc3339(expires_ms)));
    }
    if let Some(set) = wrote.set {
        headers.insert(ETAG, answer::etag(set, ""));
    }
    answer
}
