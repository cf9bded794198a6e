//! `GET /v1/keys/{bucket}` and `GET /v1/index/{bucket}/{name}`: keys of a bucket, as one document a page or as a key a line.

mod lines;
pub(super) mod options;
pub(super) mod render;

use http::HeaderValue;
use http::header::CONTENT_TYPE;

use self::options::{ListOptions, Options, QueryOptions};
use super::accept;
use super::access::Reader;
use super::answer::{self, Answer};
use super::app::{App, Call};
use super::error::Failure;
use super::parameters::{self, Kind};
use super::{kv, target, usage};
use starling_node::operation::{IndexQuery, List, ListAnswer, Service};

/// What a list can be sent as.
const FORMS: [(&str, &str); 2] = [("application", "json"), ("application", "x-ndjson")];

/// A page of a list, or of a query of an index.
#[derive(Clone)]
struct Listing {
    list: List,
    query: Option<IndexQuery>,
}

impl Listing {
    async fn read(self, service: &dyn Service) -> Result<ListAnswer, Failure> {
        match self.query {
            Some(query) => Ok(service.find(self.list, query).await?),
            None => Ok(service.list(self.list).await?),
        }
    }
}

/// Lists keys.
///
/// # Errors
/// `invalid-bucket`, `invalid-parameter`, `invalid-cursor`, `upgrade-unfinished`, and those of reads.
pub async fn list(app: &App, call: &mut Call<'_>) -> Result<Answer, Failure> {
    let bucket = target::bucket(call.rest())?;
    let head = call.head;
    let mut options = Options::default();
    let mut own = |name: &str, is_header, text| options.take(name, is_header, text);
    let (query, kind) = (head.uri.query(), Kind::List);
    let level = parameters::RawParameters::collect_beside(query, &head.headers, kind, &mut own)?;
    let ListOptions { selection, limit, with_values, cursor } = options.parse(bucket)?;
    let terms = kv::terms(app, call, &level, (kind, &selection.bucket))?;
    respond(
        app,
        call,
        Listing { list: List { selection, limit, with_values, cursor, terms }, query: None },
    )
    .await
}

/// Finds keys by an index.
///
/// # Errors
/// `invalid-bucket`, `invalid-parameter`, `invalid-cursor`, `no-such-index`, `index-building`, `index-failed`,
/// `upgrade-unfinished`, and those of reads.
pub async fn find(app: &App, call: &mut Call<'_>) -> Result<Answer, Failure> {
    let (bucket, index) = call.rest().split_once('/').unwrap_or_default();
    let (bucket, index) = (target::bucket(bucket)?, target::index(index)?);
    let head = call.head;
    let mut options = QueryOptions::default();
    let mut own = |name: &str, is_header, text| options.take(name, is_header, text);
    let (query, kind) = (head.uri.query(), Kind::List);
    let timeout = parameters::RawParameters::collect_beside(query, &head.headers, kind, &mut own)?;
    let (ListOptions { selection, limit, with_values, cursor }, query) =
        options.parse(bucket, index)?;
    let terms = kv::terms(app, call, &timeout, (kind, &selection.bucket))?;
    respond(
        app,
        call,
        Listing { list: List { selection, limit, with_values, cursor, terms }, query: Some(query) },
    )
    .await
}

/// Responds with the first page, or with all pages as lines.
async fn respond(app: &App, call: &Call<'_>, listing: Listing) -> Result<Answer, Failure> {
    let first = listing.clone().read(&*app.service).await?;
    let (bucket, stale) =
        (&listing.list.selection.bucket, first.is_stale.then(answer::possibly_stale));
    let mut answer = if accept::preferred(&call.head.headers, &FORMS) == Some(1) && !call.is_head()
    {
        let timeout = listing.list.terms.deadline.saturating_duration_since(call.started);
        let reader = Reader::of(app, call, bucket);
        lines::stream(app, (listing, timeout), reader, first).await?
    } else {
        usage::note_page(&*app.observer, bucket, &first);
        let mut answer = Answer::new(render::page(&first, listing.list.with_values));
        answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        answer
    };
    answer.headers_mut().extend(stale);
    Ok(answer)
}
