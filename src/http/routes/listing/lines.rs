//! Streams a list with one key per line, and reads pages as the client consumes them.
//!
//! The last line marks the list as complete, or has an error and a cursor to resume from. Each page passes admission
//! control, so that lists can't starve other requests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::HeaderValue;
use http::header::CONTENT_TYPE;
use http_body_util::BodyExt;
use tokio::time::{Instant, sleep};

use super::{Listing, render};
use crate::message::answer::{Answer, Payload};
use crate::message::error::{ErrorContext, Failure};
use crate::request::admission::Admission;
use crate::request::app::App;
use crate::request::page_meter::PageMeter;
use crate::routes::kv;
use starling_api::keys::EndOfKeys;
use starling_node::operation::{BoxFuture, ListAnswer, Scope, Service};

/// The delay before retrying a page that was not admitted.
const TRY_AGAIN: Duration = Duration::from_millis(100);

/// The memory that a streamed list holds, apart from its values.
const HELD_BYTES: usize = 256 << 10;

/// The state of a streamed list.
struct Lines {
    service: Arc<dyn Service>,
    admission: Arc<Admission>,
    meter: Arc<PageMeter>,
    /// The session token of the last page.
    session: Option<String>,
    /// The hint for the last line.
    hint: Option<String>,
    /// The request for a page. Its cursor advances after each page.
    listing: Listing,
    /// How long each page may take.
    timeout: Duration,
    /// The longest silence before a keep-alive is sent.
    pause: Duration,
    next: Next,
    /// The tracing scope for the reads of all pages.
    scope: Scope,
}

enum Next {
    Send(ListAnswer),
    Read(BoxFuture<'static, Result<ListAnswer, Failure>>),
    Done,
}

/// The response that begins with this page.
///
/// # Errors
/// `overloaded`.
pub(super) async fn stream(
    app: &App,
    listing: Listing,
    timeout: Duration,
    meter: PageMeter,
    first: ListAnswer,
    hint: Option<String>,
) -> Result<Answer, Failure> {
    let held = app.make_room(HELD_BYTES).await?;
    let lines = Lines {
        service: Arc::clone(&app.service),
        admission: Arc::clone(&app.admission),
        meter: Arc::new(meter),
        session: None,
        hint,
        listing,
        timeout,
        pause: app.limits.body_timeout / 3,
        next: Next::Send(first),
        scope: Scope::present(),
    };
    let parts = stream::unfold(lines, |mut lines| async move {
        let part = lines.next_part().await?;
        Some((part, lines))
    });
    let mut payload = Payload::stream(parts.flat_map(|part| part.into_data_stream()));
    payload.keep(Arc::new(held));
    let mut answer = Answer::new(payload);
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"));
    Ok(answer)
}

/// A keep-alive. JSON allows spaces before a line's object.
fn sign_of_life() -> Payload {
    Payload::from(Bytes::from_static(b" "))
}

impl Lines {
    async fn next_part(&mut self) -> Option<Payload> {
        match std::mem::replace(&mut self.next, Next::Done) {
            Next::Done => None,
            Next::Send(page) => Some(self.lines_of(page)),
            Next::Read(mut page) => tokio::select! {
                biased;
                page = &mut page => Some(match page {
                    Ok(page) => self.lines_of(page),
                    Err(failure) => self.last_line(Some(&failure)),
                }),
                () = sleep(self.pause) => {
                    self.next = Next::Read(page);
                    Some(sign_of_life())
                }
            },
        }
    }

    /// Renders a page, and starts reading the next one or ends the list.
    fn lines_of(&mut self, page: ListAnswer) -> Payload {
        // Don't charge for empty pages, such as the dummy page that is queued below to end the stream.
        if !page.keys.is_empty() {
            self.meter.note_page(&page);
        }
        let lines = render::lines(&page, self.listing.list.with_values);
        self.listing.list.cursor = page.next;
        self.session = page.freshness.session.map(String::from).or(self.session.take());
        drop(page.shares);
        if self.listing.list.cursor.is_some() {
            self.next = Next::Read(self.read());
            // A page can be empty if all its keys were deleted. Send a keep-alive instead.
            return if lines.is_empty() { sign_of_life() } else { self.counted(lines) };
        }
        let mut all = Vec::new();
        if lines.len() > HELD_BYTES as u64 {
            self.next = Next::Send(ListAnswer::default());
            return self.counted(lines);
        }
        lines.append_to(&mut all);
        self.last_line(None).append_to(&mut all);
        Payload::from(all)
    }

    /// Charges a payload to the memory budget until it is sent.
    fn counted(&self, mut lines: Payload) -> Payload {
        let bytes = usize::try_from(lines.len()).unwrap_or(usize::MAX);
        lines.keep(Arc::new(self.service.memory().clients.take_anyway(bytes)));
        lines
    }

    fn last_line(&self, failure: Option<&Failure>) -> Payload {
        let error_context =
            ErrorContext { request_id: &self.listing.list.terms.request_id, is_write: false };
        let next = self.listing.list.cursor.clone().filter(|_| failure.is_some());
        let end = EndOfKeys {
            next,
            session: self.session.clone(),
            hint: self.hint.clone(),
            error: failure.map(|failure| failure.problem(error_context)),
        };
        let end = serde_json::to_string(&end).expect("it has string keys only");
        Payload::from(end + "\n")
    }

    fn read(&self) -> BoxFuture<'static, Result<ListAnswer, Failure>> {
        let service = Arc::clone(&self.service);
        let admission = Arc::clone(&self.admission);
        let mut listing = self.listing.clone();
        let meter = Arc::clone(&self.meter);
        let timeout = self.timeout;
        let session = self.session.clone();
        Box::pin(self.scope.clone().run(async move {
            meter.wait().await?;
            let open = |token: String| {
                kv::session(&*service, &token, &listing.list.selection.bucket, None)
            };
            listing.list.terms.freshness.session = session.map(open).transpose()?;
            let deadline = Instant::now() + timeout;
            listing.list.terms.deadline = deadline;
            let _permit = loop {
                match admission.admit(service.memory().into()) {
                    Ok(permit) => break permit,
                    Err(limit) if Instant::now() + TRY_AGAIN >= deadline => {
                        return Err(App::overloaded(limit));
                    }
                    Err(_) => sleep(TRY_AGAIN).await,
                }
            };
            listing.read(&*service).await
        }))
    }
}
