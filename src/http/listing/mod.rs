//! `GET /v1/keys/{bucket}`: the keys of a bucket, as one document a page or as a key a line.

mod lines;
pub(super) mod options;
pub(super) mod render;

use http::HeaderValue;
use http::header::CONTENT_TYPE;

use self::options::{ListOptions, Options};
use super::accept;
use super::access::Reader;
use super::answer::{self, Answer};
use super::app::{App, Call};
use super::error::Failure;
use super::parameters::{self, Kind};
use super::{kv, target, usage};
use starling_node::operation::List;

/// What a list can be sent as.
const FORMS: [(&str, &str); 2] = [("application", "json"), ("application", "x-ndjson")];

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
    let timeout = terms.deadline.saturating_duration_since(call.started);
    let list = List { selection, limit, with_values, cursor, terms };
    let first = app.service.list(list.clone()).await?;
    let stale = first.is_stale.then(answer::possibly_stale);
    let mut answer = if accept::preferred(&head.headers, &FORMS) == Some(1) && !call.is_head() {
        let reader = Reader::of(app, call, &list.selection.bucket);
        lines::stream(app, (list, timeout), reader, first).await?
    } else {
        usage::note_page(&*app.observer, &list.selection.bucket, &first);
        let mut answer = Answer::new(render::page(&first, with_values));
        answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        answer
    };
    answer.headers_mut().extend(stale);
    Ok(answer)
}
