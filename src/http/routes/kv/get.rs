//! GET and HEAD of a key, which return 200, 206, 300, 304 or 404.

use std::borrow::Cow;
use std::time::Duration;

use http::header::{
    ACCEPT_RANGES, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG,
    LAST_MODIFIED,
};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use tokio::time::Instant;

use super::siblings::{self, Form};
use crate::message::answer::{self, Answer, Payload};
use crate::message::error::{Code, Failure};
use crate::message::headers;
use crate::message::parameters::{Kind, RawParameters, give, parse_wait};
use crate::message::preconditions::{self, Both};
use crate::message::range::{ByteRange, Validators};
use crate::request::access::Reader;
use crate::request::app::{App, Call};
use crate::request::body::RequestBody;
use crate::request::usage;
use starling_node::operation::{
    EtagSet, ExactRead, Get, GetAnswer, OperationError, RequestOptions,
};
use starling_protocol::causality::{Content, Shown, Text, Value, Version};
use starling_types::Level;
use starling_types::dates;

/// The type of a value that was stored without one.
pub(super) const DEFAULT_TYPE: &str = "application/octet-stream";

/// Reads a key.
///
/// # Errors
/// [`Failure`] with each status that `/openapi.json` lists for reads.
pub(crate) async fn get(
    app: &App,
    call: &mut Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    let path = call.key_path()?;
    let head = call.head;
    let mut wait = None;
    let mut own = |name: &str, is_header: bool, text| match name == "wait" && !is_header {
        true => give(&mut wait, "wait", Cow::Borrowed(text)).map(|()| true),
        false => Ok(false),
    };
    let asked =
        RawParameters::collect_beside(head.uri.query(), &head.headers, Kind::Read, &mut own)?;
    if wait.is_some() && asked.max_staleness_ms(Kind::Read)?.is_some() {
        let detail = "wait does not go with max_staleness, because a stale read could miss the change; leave one of them out";
        return Err(Failure::new(Code::InvalidParameter, detail));
    }
    let wait = parse_wait(wait.as_ref())?;
    let tags = preconditions::of_read(&head.headers)?;
    let terms = super::terms(app, call, &asked, Kind::Read, &path.bucket, Some(&path.key))?;
    let version = asked.version().map(str::to_owned);
    let modified_since_s = preconditions::modified_since(&head.headers);
    let conditions = Conditions { tags, modified_since_s, is_version: version.is_some() };
    let get = Get { path, version, with_bodies: !call.is_head(), terms };
    if !wait.is_zero() {
        return Box::pin(wait_for_change(app, call, body, get, wait, &conditions)).await;
    }
    let got = read(app, call, get, &conditions).await?;
    respond(app, call, got, &conditions)
}

/// The conditions of a read.
struct Conditions<'a> {
    tags: Both<'a>,
    modified_since_s: Option<u64>,
    /// The request names a version.
    is_version: bool,
}

impl Conditions<'_> {
    /// Whether the client has some state of the key.
    fn may_be_known(&self) -> bool {
        self.tags.1.is_some() || self.modified_since_s.is_some()
    }

    /// The ETag covers the whole set of versions, so a read with `?version=` gets it only if the key has no siblings.
    fn tag_of_one(&self, got: &GetAnswer) -> Option<HeaderValue> {
        (!self.is_version || got.siblings == 1).then(|| answer::etag(got.set, ""))
    }

    /// Like [`unmodified`], and also by the date.
    fn is_known(&self, tag: Option<&HeaderValue>, got: &GetAnswer) -> Result<bool, Failure> {
        let dates = self.modified_since_s.zip(identifying_date_s(got));
        Ok(unmodified(&self.tags, tag, got)? || dates.is_some_and(|(since_s, it)| it <= since_s))
    }

    /// Whether the response needs a body that a read has left out.
    fn lacks_body(&self, call: &Call<'_>, got: &GetAnswer) -> bool {
        let tag = match &got.shown {
            Shown::One(_) if got.left_out_bytes.is_some() => self.tag_of_one(got),
            Shown::Siblings(_) => {
                siblings::negotiate(&call.head.headers).map(|form| tag_of_siblings(got.set, form))
            }
            Shown::One(_) | Shown::Nothing { .. } => return false,
        };
        matches!(self.is_known(tag.as_ref(), got), Ok(false))
    }
}

/// The date of the last change, in seconds since 1970, if no other value of the key can have had it.
fn identifying_date_s(got: &GetAnswer) -> Option<u64> {
    got.modified.filter(|_| !got.has_rivals).map(|modified| modified.dated_s)
}

/// Reads a key. If the client may have its value, a first read leaves out large bodies. An exact bucket has no value
/// files, and each of its reads costs a round trip, so it is read once.
async fn read(
    app: &App,
    call: &Call<'_>,
    get: Get,
    conditions: &Conditions<'_>,
) -> Result<GetAnswer, OperationError> {
    let is_exact = || app.service.bucket(&get.path.bucket).is_ok_and(|bucket| bucket.exact);
    if get.with_bodies && conditions.may_be_known() && !is_exact() {
        let first = app.service.get(Get { with_bodies: false, ..get.clone() }).await;
        if !first.as_ref().is_ok_and(|got| conditions.lacks_body(call, got)) {
            usage::note_read(app, call, &get.path, first.as_ref().ok());
            return first;
        }
    }
    usage::read(app, call, get).await
}

/// Rereads a key until it has a value, or, with a condition, until the status is not 304.
async fn wait_for_change(
    app: &App,
    call: &mut Call<'_>,
    body: &mut RequestBody<'_>,
    mut get: Get,
    wait: Duration,
    conditions: &Conditions<'_>,
) -> Result<Answer, Failure> {
    if get.version.is_some() {
        let detail =
            "wait does not go with version, because a version never changes; leave one of them out";
        return Err(Failure::new(Code::InvalidParameter, detail));
    }
    let mut watch = app.service.watch_key(get.path.clone())?;
    let watcher = app.begin_to_wait(call, body)?;
    let patience = watcher.until(call.started + wait);
    let timeout = get.terms.deadline - call.started;
    let reader = Reader::of(app, call, &get.path.bucket);
    loop {
        let is_last = patience.is_over();
        let got = read_in_wait(app, call, &get, conditions, watch.needs_quorum()).await?;
        let shown = got.set;
        let response = respond(app, call, got, conditions);
        let is_news = match &response {
            Ok(answer) => answer.status() != StatusCode::NOT_MODIFIED,
            Err(failure) => failure.code() != Code::NotFound || conditions.may_be_known(),
        };
        if is_news || is_last {
            return response;
        }
        drop(response);
        watch.changed(shown, &patience).await;
        reader.as_ref().map_or(Ok(()), Reader::check)?;
        get.terms.deadline = Instant::now() + timeout;
    }
}

/// Does one read of a long poll. With `needs_quorum`, tries a quorum read first, and falls back to the request's
/// consistency level if that fails.
async fn read_in_wait(
    app: &App,
    call: &Call<'_>,
    get: &Get,
    conditions: &Conditions<'_>,
    needs_quorum: bool,
) -> Result<GetAnswer, Failure> {
    if needs_quorum && get.terms.level.is_some_and(|level| level != Level::Quorum) {
        let deadline =
            Instant::now() + get.terms.deadline.saturating_duration_since(Instant::now()) / 2;
        let terms = RequestOptions { level: Some(Level::Quorum), deadline, ..get.terms.clone() };
        if let Ok(got) = read(app, call, Get { terms, ..get.clone() }, conditions).await {
            return Ok(got);
        }
    }
    Ok(read(app, call, get.clone(), conditions).await?)
}

/// Builds the response from a read's result.
fn respond(
    app: &App,
    call: &Call<'_>,
    mut got: GetAnswer,
    conditions: &Conditions<'_>,
) -> Result<Answer, Failure> {
    let mut bytes = usage::value_bytes(&got.shown);
    let shown = std::mem::replace(&mut got.shown, Shown::Nothing { deleted: false });
    let mut answer = match shown {
        Shown::Nothing { deleted } => return Err(not_found(deleted, got)),
        Shown::One(version) => one(call, version, conditions, &got)?,
        Shown::Siblings(versions) => several(call, &versions, conditions, &got, app)?,
    };
    if answer.status() == StatusCode::PARTIAL_CONTENT {
        bytes = answer.body().len();
    }
    if call.may_be_limited && !call.is_head() && answer.status() != StatusCode::NOT_MODIFIED {
        usage::charge_bytes(app, call, &call.key_path()?.bucket, bytes);
    }
    if let Some(share) = got.share {
        answer.body_mut().keep(share);
    }
    let headers = answer.headers_mut();
    headers.insert(headers::SIBLINGS.clone(), answer::number(got.siblings as u64));
    headers.insert(headers::ACKS.clone(), answer::acks(got.reached.acks));
    headers.insert(headers::EPOCH.clone(), answer::number(got.epoch.get()));
    headers.insert(headers::CONTEXT.clone(), answer::text(&got.context));
    answer::freshness(&got.freshness).for_each(|(name, value)| drop(headers.insert(name, value)));
    if let Some(ExactRead { revision, is_stale }) = got.exact {
        headers.insert(headers::REVISION.clone(), HeaderValue::from(revision));
        headers.extend(is_stale.then(answer::possibly_stale));
    }
    if let Some(expires_ms) = got.expires_ms {
        headers.insert(headers::EXPIRES.clone(), answer::text(&dates::rfc3339(expires_ms)));
    }
    Ok(answer)
}

/// The error for a key without a value.
pub(crate) fn not_found(deleted: bool, got: GetAnswer) -> Failure {
    let mut failure =
        Failure::not_found(deleted).with_context(&got.context).with_freshness(&got.freshness);
    if got.exact.is_some_and(|read| read.is_stale) {
        let (name, value) = answer::possibly_stale();
        failure = failure.with(name, value);
    }
    failure.with_answers(got.reached, got.epoch)
}

fn one(
    call: &Call<'_>,
    version: Version,
    conditions: &Conditions<'_>,
    got: &GetAnswer,
) -> Result<Answer, Failure> {
    let tag = conditions.tag_of_one(got);
    let is_known = conditions.is_known(tag.as_ref(), got)?;
    let validators = Validators { etag: tag.as_ref(), date_s: identifying_date_s(got) };
    let range = ByteRange::of(&call.head.headers, &validators).filter(|_| !call.is_head());
    let mut answer = if is_known { not_modified() } else { Answer::new(Payload::default()) };
    let headers = answer.headers_mut();
    headers.reserve(20);
    headers.insert(headers::VERSION.clone(), answer::version(version.dot()));
    if let Some(tag) = tag {
        headers.insert(ETAG, tag);
    }
    if is_known {
        return Ok(answer);
    }
    put_date(headers, got);
    let Content::Value(mut value) = version.into_content() else {
        headers.insert(headers::DELETED.clone(), HeaderValue::from_static("true"));
        return Ok(answer);
    };
    put_metadata(headers, &value);
    headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    if let Some(bytes) = got.left_out_bytes {
        headers.insert(CONTENT_LENGTH, HeaderValue::from(bytes));
        return Ok(answer);
    }
    if let Some(range) = range
        && let Some((part, content_range)) = range.select(value.body.len())?
    {
        headers.insert(CONTENT_RANGE, content_range);
        *answer.status_mut() = StatusCode::PARTIAL_CONTENT;
        value.body = value.body.slice(part);
    }
    *answer.body_mut() = Payload::from(value.body);
    Ok(answer)
}

fn tag_of_siblings(set: EtagSet, form: Form) -> HeaderValue {
    match form {
        Form::Json => answer::etag(set, ".j"),
        Form::Multipart => answer::etag(set, ".m"),
    }
}

fn several(
    call: &Call<'_>,
    versions: &[Version],
    conditions: &Conditions<'_>,
    got: &GetAnswer,
    app: &App,
) -> Result<Answer, Failure> {
    let Some(form) = siblings::negotiate(&call.head.headers) else {
        let detail = "the key has siblings; accept application/json or multipart/mixed";
        let failure = Failure::new(Code::NotAcceptable, detail).with_context(&got.context);
        return Err(failure.with_answers(got.reached.clone(), got.epoch));
    };
    let tag = tag_of_siblings(got.set, form);
    let mut answer = if conditions.is_known(Some(&tag), got)? {
        not_modified()
    } else if call.is_head() {
        Answer::new(Payload::default())
    } else {
        match form {
            Form::Json => siblings::as_json(versions, &got.context),
            Form::Multipart => siblings::as_multipart(versions, || app.service.new_request_id()),
        }
    };
    if answer.status() == StatusCode::OK {
        *answer.status_mut() = StatusCode::MULTIPLE_CHOICES;
        put_date(answer.headers_mut(), got);
    }
    answer.headers_mut().insert(ETAG, tag);
    Ok(answer)
}

/// Whether the client has this representation already (RFC 9110, section 13.2.2).
///
/// # Errors
/// `precondition-failed`.
pub(crate) fn unmodified(
    (if_match, if_none_match): &Both<'_>,
    tag: Option<&HeaderValue>,
    got: &GetAnswer,
) -> Result<bool, Failure> {
    let tag = tag.map(HeaderValue::as_bytes).unwrap_or_default();
    if if_match.as_ref().is_some_and(|tags| !tags.match_strongly(tag)) {
        let failure = Failure::from(OperationError::PreconditionFailed {
            set: Some(got.set),
            context: got.context.clone(),
            reached: got.reached.clone(),
            epoch: got.epoch,
        });
        return Err(failure.with_expiry(got.expires_ms));
    }
    Ok(if_none_match.as_ref().is_some_and(|tags| tags.match_weakly(tag)))
}

fn not_modified() -> Answer {
    let mut answer = Answer::new(Payload::default());
    *answer.status_mut() = StatusCode::NOT_MODIFIED;
    answer
}

fn put_date(headers: &mut HeaderMap, got: &GetAnswer) {
    let date = got.modified.and_then(|modified| answer::http_date(1_000 * modified.shown_s));
    if let Some(date) = date {
        headers.insert(LAST_MODIFIED, date);
    }
}

/// Adds the stored type, encoding and metadata as headers. Skips invalid header values, which this API never stores.
fn put_metadata(headers: &mut HeaderMap, value: &Value) {
    let header = |text: &str| HeaderValue::from_bytes(text.as_bytes());
    let content_type = match non_empty(&value.content_type) {
        None => Ok(HeaderValue::from_static(DEFAULT_TYPE)),
        Some(content_type) => header(content_type),
    };
    if let Ok(content_type) = content_type {
        headers.insert(CONTENT_TYPE, content_type);
    }
    if let Some(Ok(encoding)) = non_empty(&value.content_encoding).map(header) {
        headers.insert(CONTENT_ENCODING, encoding);
    }
    for (name, value) in value.shown_meta() {
        let name = HeaderName::try_from(format!("starling-meta-{name}"));
        if let (Ok(name), Ok(value)) = (name, header(value)) {
            headers.insert(name, value);
        }
    }
}

/// A value's type or encoding; an empty text counts as none.
pub(crate) fn non_empty(text: &Option<Text>) -> Option<&str> {
    text.as_deref().filter(|text| !text.is_empty())
}
