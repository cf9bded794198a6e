//! Changes as server-sent events, one page per event, until the client disconnects.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use http::HeaderValue;
use http::header::CONTENT_TYPE;
use http_body_util::BodyExt;
use tokio::time::Instant;

use super::{counted, render};
use crate::message::answer::{Answer, Payload};
use crate::message::error::{ErrorContext, Failure};
use crate::message::parameters::MAX_TIMEOUT;
use crate::request::app::{App, Call};
use crate::request::page_meter::PageMeter;
use crate::request::watchers::Watcher;
use starling_node::operation::{ChangesPage, Follower, Service};
use starling_types::RequestId;

/// After this time without a change, the stream sends the client's current feed position as a keep-alive. That stops
/// proxies from closing the connection, and detects a client that has gone.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// Extends a response's stall timeout, `body_timeout`, by this duration.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LongPauses(pub Duration);

/// Where the pages of a stream come from.
pub(super) struct EventSource {
    pub follower: Box<dyn Follower>,
    pub watcher: Watcher,
    pub meter: PageMeter,
    pub with_values: bool,
}

/// The state of a running stream.
struct EventStream {
    source: EventSource,
    service: Arc<dyn Service>,
    request_id: RequestId,
    /// `caught_up` of the last event.
    caught_up: bool,
    /// The position after the last page.
    position: String,
}

/// The response that begins with this page.
pub(super) fn stream(
    app: &App,
    call: &Call<'_>,
    source: EventSource,
    first: ChangesPage,
) -> Answer {
    let mut events = EventStream {
        source,
        service: Arc::clone(&app.service),
        request_id: call.request_id.clone(),
        caught_up: false,
        position: first.next.clone(),
    };
    let first = events.event_of(&first);
    let rest = stream::unfold(Some(events), |events| async move {
        let mut events = events?;
        match events.next_event().await {
            Ok(event) => Some((event?, Some(events))),
            Err(failure) => Some((events.problem(&failure), None)),
        }
    });
    let parts = stream::iter([first]).chain(rest);
    let mut answer = Answer::new(Payload::stream(parts.flat_map(|part| part.into_data_stream())));
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    answer.extensions_mut().insert(LongPauses(KEEP_ALIVE + MAX_TIMEOUT));
    answer
}

impl EventStream {
    /// `None` when the server stops, or the client has gone.
    async fn next_event(&mut self) -> Result<Option<Payload>, Failure> {
        let patience = self.source.watcher.until(Instant::now() + KEEP_ALIVE);
        if patience.is_over() {
            return Ok(None);
        }
        tokio::select! {
            biased;
            waited = self.source.meter.wait() => waited?,
            () = patience.end() => return Ok(Some(self.sign_of_life())),
        }
        let page = self.source.follower.next(&patience).await?;
        self.source.meter.check()?;
        self.position.clone_from(&page.next);
        if page.changes.is_empty() && !page.reset && page.caught_up == self.caught_up {
            return Ok(Some(self.sign_of_life()));
        }
        Ok(Some(self.event_of(&page)))
    }

    fn sign_of_life(&self) -> Payload {
        Payload::from(format!("id: {}\n\n", self.position))
    }

    fn event_of(&mut self, page: &ChangesPage) -> Payload {
        self.caught_up = page.caught_up;
        self.source.meter.note_changes(page, self.source.with_values);
        counted(&*self.service, render::event(page, self.source.with_values))
    }

    /// The last event of a stream that fails.
    fn problem(&self, failure: &Failure) -> Payload {
        let problem =
            failure.problem(ErrorContext { request_id: &self.request_id, is_write: false });
        let problem = serde_json::to_string(&problem).expect("it has string keys only");
        Payload::from(format!("event: problem\ndata: {problem}\n\n"))
    }
}
