//! `GET /v1/changes/{bucket}`: the changes of a bucket, as one page or as server-sent events. A POST does the same, with
//! the position as its body: in a large cluster, a position is too long for a URL.

mod events;
mod options;
mod render;

use std::sync::Arc;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method};
use tokio::time::Instant;

pub(crate) use self::events::LongPauses;
use crate::message::accept;
use crate::message::answer::{Answer, Payload};
use crate::message::error::{Code, Failure};
use crate::request::app::{App, Call};
use crate::request::body::RequestBody;
use crate::request::page_meter::PageMeter;
use starling_node::memory::SMALL_BYTES;
use starling_node::operation::{FollowError, Service};

/// The supported media types.
const FORMS: [(&str, &str); 2] = [("application", "json"), ("text", "event-stream")];

/// A position takes about 30 bytes for each node.
const MAX_POSITION_BYTES: usize = 256 << 10;

/// Responds with the next changes.
///
/// # Errors
/// `invalid-bucket`, `invalid-parameter`, `invalid-position`, `changes-off`, `too-many-watchers`, and
/// those of reads.
pub(crate) async fn follow(
    app: &App,
    call: &mut Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    let is_stream = accept::preferred(&call.head.headers, &FORMS) == Some(1) && !call.is_head();
    let posted = match call.head.method == Method::POST {
        true => Some(body.read(MAX_POSITION_BYTES).await?),
        false => None,
    };
    let (mut follow, wait) = options::parse(app, call, posted.as_deref())?;
    // Its memory would otherwise stay reserved while the request waits.
    drop(posted);
    call.timeout = follow.timeout;
    follow.limit = app.limiter.page_keys(call, &follow.bucket, follow.limit);
    app.authorize_keys(call, &follow.prefix)?;
    let meter = PageMeter::new(app, call, &follow.bucket);
    let with_values = follow.with_values;
    let mut follower = app.service.follow(follow)?;
    let mut answer = if is_stream {
        let watcher = app.begin_to_wait(call, body)?;
        // Read the first page before the stream starts, so that an early error gets its proper HTTP status.
        let first = follower.next(&watcher.until(Instant::now())).await?;
        let source = events::EventSource { follower, watcher, meter, with_values };
        events::stream(app, call, source, first)
    } else {
        let watcher = (!wait.is_zero()).then(|| app.begin_to_wait(call, body)).transpose()?;
        let until = call.started + wait;
        let patience =
            watcher.as_ref().map_or_else(|| app.watchers.patience(until), |it| it.until(until));
        let page = follower.next(&patience).await?;
        drop(watcher);
        meter.check()?;
        meter.note_changes(&page, with_values);
        let mut answer = Answer::new(counted(&*app.service, render::page(&page, with_values)));
        answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        answer
    };
    // Otherwise nginx holds events back until its buffer is full.
    answer.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    Ok(answer)
}

/// Charges a large page to the memory budget until it is sent.
fn counted(service: &dyn Service, mut page: Payload) -> Payload {
    let bytes = usize::try_from(page.len()).unwrap_or(usize::MAX);
    if bytes > SMALL_BYTES {
        page.keep(Arc::new(service.memory().clients.take_anyway(bytes)));
    }
    page
}

impl From<FollowError> for Failure {
    fn from(error: FollowError) -> Self {
        let code = match error {
            FollowError::Operation(error) => return error.into(),
            FollowError::Position(_) => Code::InvalidPosition,
            FollowError::Off(_) => Code::ChangesOff,
            FollowError::NoMajority => Code::Unavailable,
        };
        Self::new(code, error.to_string())
    }
}
