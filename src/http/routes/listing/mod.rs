//! `GET /v1/keys/{bucket}` and `GET /v1/index/{bucket}/{name}`: a bucket's keys, as pages, counts or a stream of lines.

mod lines;
pub(crate) mod options;
pub(crate) mod render;

use http::HeaderValue;
use http::header::CONTENT_TYPE;

use tokio::time::Instant;

use self::options::{KeyOptions, ListOptions, QueryOptions};
use super::{hints, kv};
use crate::message::accept;
use crate::message::answer::{self, Answer};
use crate::message::error::{Code, Failure};
use crate::message::parameters::{self, Kind};
use crate::message::target;
use crate::request::app::{App, Call};
use crate::request::page_meter::PageMeter;
use starling_api::keys::CountView;
use starling_node::operation::{FindError, IndexQuery, List, ListAnswer, QueryParts, Service};

/// The supported media types.
const FORMS: [(&str, &str); 2] = [("application", "json"), ("application", "x-ndjson")];

/// The request for one page of a key listing or of an index query.
#[derive(Clone)]
struct Listing {
    list: List,
    query: Option<IndexQuery>,
}

impl Listing {
    async fn read(self, service: &dyn Service) -> Result<ListAnswer, Failure> {
        let Some(query) = self.query else { return Ok(service.list(self.list).await?) };
        let sees_all_keys = self.list.selection.prefix.is_empty();
        let deadline = self.list.terms.deadline;
        service.find(self.list, query).await.map_err(|error| match sees_all_keys {
            true => error.into(),
            false => failure_under_prefix(error, deadline),
        })
    }
}

/// Converts a query error for a caller whose token is restricted to a key prefix. The message must not reveal keys
/// outside that prefix.
fn failure_under_prefix(error: FindError, deadline: Instant) -> Failure {
    if let FindError::Failed(index, ..) = error {
        let detail = format!(
            "the unique index {index} has failed; a query with a token for all keys names the duplicates"
        );
        return Failure::new(Code::IndexFailed, detail);
    }
    let failure = Failure::from(error);
    if Instant::now() < deadline {
        return failure;
    }
    failure.with_detail(
        "the query ran out of time: replicas are slow, or it has to skip too many keys outside the token's prefix; \
         narrow the query, or raise its timeout",
    )
}

/// Lists keys.
///
/// # Errors
/// `invalid-bucket`, `invalid-parameter`, `invalid-cursor`, and the errors of reads.
pub(super) async fn list(app: &App, call: &mut Call<'_>) -> Result<Answer, Failure> {
    let bucket = target::bucket(call.rest())?;
    let head = call.head;
    let mut options = KeyOptions::default();
    let mut own = |name: &str, is_header, text| options.take(name, is_header, text);
    let query = head.uri.query();
    let kind = Kind::List;
    let level = parameters::RawParameters::collect_beside(query, &head.headers, kind, &mut own)?;
    let (ListOptions { selection, limit, with_values, is_count, cursor }, flags) =
        options.parse(bucket)?;
    app.authorize_keys(call, &selection.prefix)?;
    let mut terms = kv::terms(app, call, &level, kind, &selection.bucket, None)?;
    terms.freshness.is_unrepaired = flags.is_unrepaired;
    terms.freshness.has_expired = flags.has_expired;
    respond(
        app,
        call,
        Listing {
            list: List { selection, limit, with_values, is_count, cursor, terms },
            query: None,
        },
        None,
    )
    .await
}

/// Finds keys by an index.
///
/// # Errors
/// `invalid-bucket`, `invalid-parameter`, `invalid-cursor`, `no-such-index`, `index-building`, `index-failed`, and the
/// errors of reads.
pub(super) async fn find(app: &App, call: &mut Call<'_>) -> Result<Answer, Failure> {
    let (bucket, index) = call.rest().split_once('/').unwrap_or_default();
    let bucket = target::bucket(bucket)?;
    let index = target::index(index)?;
    let head = call.head;
    let mut options = QueryOptions::default();
    let mut own = |name: &str, is_header, text| options.take(name, is_header, text);
    let query = head.uri.query();
    let kind = Kind::List;
    let timeout = parameters::RawParameters::collect_beside(query, &head.headers, kind, &mut own)?;
    let (ListOptions { mut selection, limit, with_values, is_count, cursor }, query, parts) =
        options.parse(bucket, index)?;
    if let Some(prefix) = app.isolated(call).and_then(|grant| grant.tenancy().prefix.clone()) {
        selection.prefix = prefix.into();
    }
    let terms = kv::terms(app, call, &timeout, kind, &selection.bucket, None)?;
    respond(
        app,
        call,
        Listing {
            list: List { selection, limit, with_values, is_count, cursor, terms },
            query: Some(query),
        },
        Some(&parts),
    )
    .await
}

/// Responds with the first page, or with all pages as lines. `parts` are the conditions of a query.
async fn respond(
    app: &App,
    call: &Call<'_>,
    mut listing: Listing,
    parts: Option<&QueryParts>,
) -> Result<Answer, Failure> {
    let List { selection, limit, .. } = &mut listing.list;
    *limit = app.limiter.page_keys(call, &selection.bucket, *limit);
    let first = listing.clone().read(&*app.service).await?;
    let is_empty = listing.list.cursor.is_none() && first.key_count() == 0 && first.next.is_none();
    let hint = match listing.query.as_ref().zip(parts) {
        Some((query, _)) if first.is_rounded => {
            Some(hints::of_rounding(&listing.list.selection.bucket, &query.index))
        }
        // Boxed, so that other requests don't carry the state of the probes.
        Some((query, parts)) if is_empty => {
            Box::pin(hints::of_query(app, &listing.list, &query.index, parts)).await
        }
        _ => None,
    };
    let meter = PageMeter::new(app, call, &listing.list.selection.bucket);
    let freshness =
        answer::freshness(&first.freshness).chain(first.is_stale.then(answer::possibly_stale));
    let mut answer = if listing.list.is_count {
        meter.note_page(&first);
        answer::json(&CountView { count: first.counted as u64, next: first.next.clone(), hint })
    } else if accept::preferred(&call.head.headers, &FORMS) == Some(1) && !call.is_head() {
        let timeout = listing.list.terms.deadline.saturating_duration_since(call.started);
        lines::stream(app, listing, timeout, meter, first, hint).await?
    } else {
        meter.note_page(&first);
        let mut answer = Answer::new(render::page(&first, listing.list.with_values, hint));
        answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        answer
    };
    answer.headers_mut().extend(freshness);
    Ok(answer)
}
