//! The options of a request for changes.

use std::borrow::Cow;
use std::time::Duration;

use crate::message::error::{Code, Failure};
use crate::message::parameters::{self, Kind, RawParameters, give};
use crate::message::{query, target};
use crate::request::app::{App, Call};
use crate::routes::listing::options::{ListOptions, Options};
use starling_node::operation::{Follow, Since, replica_count};

const TAKES: &str =
    "changes take since, prefix, limit, values, wait, timeout, and are always read at quorum";

/// Parses which changes the client follows, and how long it waits. `posted` is the body of a POST.
///
/// # Errors
/// `invalid-bucket`, `invalid-parameter`.
pub(super) fn parse(
    app: &App,
    call: &Call<'_>,
    posted: Option<&[u8]>,
) -> Result<(Follow, Duration), Failure> {
    let bucket = target::bucket(call.rest())?;
    let head = call.head;
    let mut of_list = Options::default();
    let mut since = None;
    let mut wait = None;
    let mut own = |name: &str, is_header: bool, text| {
        let named = |names: [&'static str; 2]| names[usize::from(is_header)];
        match name {
            "prefix" | "limit" | "values" => return of_list.take(name, is_header, text),
            "timeout" => return Ok(false),
            "since" => give(&mut since, named(["since", "Starling-Since"]), Cow::Borrowed(text))?,
            "wait" => give(&mut wait, named(["wait", "Starling-Wait"]), Cow::Borrowed(text))?,
            _ => return Err(query::unknown(name, TAKES)),
        }
        Ok(true)
    };
    let asked =
        RawParameters::collect_beside(head.uri.query(), &head.headers, Kind::List, &mut own)?;
    let timeout = asked.terms(Kind::List, || replica_count(&*app.service, &bucket))?.timeout;
    let ListOptions { selection, limit, with_values, .. } = of_list.parse(bucket)?;
    // A reconnecting browser repeats the original URL, and sends its latest position in `Last-Event-ID`. So that header
    // overrides `since`.
    let last_event = head.headers.get("last-event-id").filter(|id| !id.is_empty());
    let last_event = last_event.map(|id| parameters::text("Last-Event-ID", id)).transpose()?;
    let posted = posted.map(|body| position_in(body, since.is_some())).transpose()?;
    let since = match last_event.or(posted).or(since.as_ref().map(|since| &*since.text)) {
        None | Some("now") => Since::Now,
        Some("beginning") => Since::Beginning,
        Some(position) => Since::Position(position.to_owned()),
    };
    let bucket = selection.bucket;
    let prefix = selection.prefix;
    let request_id = call.request_id.clone();
    let follow = Follow { bucket, prefix, since, limit, with_values, timeout, request_id };
    Ok((follow, parameters::parse_wait(wait.as_ref())?))
}

fn position_in(body: &[u8], has_since: bool) -> Result<&str, Failure> {
    let position =
        std::str::from_utf8(body).map(str::trim).ok().filter(|it| !it.is_empty() && !has_since);
    position.ok_or_else(|| {
        let detail = "a POST has the position as its body, in plain text, and no parameter since";
        Failure::new(Code::InvalidParameter, detail)
    })
}
