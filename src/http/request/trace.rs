//! The span and the log line of a request.

use opentelemetry_http::HeaderExtractor;

use super::app::{App, Call};
use crate::message::answer::Answer;
use starling_node::operation::Span;

/// The route name of requests that match no route.
const NOWHERE: &str = "no route";

/// Begins the span of a request; `None` if it is not traced.
pub(crate) fn begin(app: &App, call: &Call<'_>) -> Option<Span> {
    let tracer = app.service.tracer()?;
    let route = call.route.map_or(NOWHERE, |route| route.template);
    let mut span = tracer.begin_request(route, &HeaderExtractor(&call.head.headers))?;
    // Clients can send any method, so use only known ones in span names.
    let method = call.head.method.as_str();
    let is_known = call.route.is_some_and(|route| route.handler(&call.head.method).is_some());
    span.rename(format!("{} {route}", if is_known { method } else { "HTTP" }));
    span.note("http.request.method", method.to_owned());
    span.note("http.route", route);
    span.note_request(&call.request_id);
    Some(span)
}

/// Records how a request ended. `outcome` is `ok` or the error code.
pub(crate) fn end(call: &Call<'_>, span: Option<Span>, answer: &Answer, outcome: &'static str) {
    let status = answer.status();
    let route = call.route.map_or(NOWHERE, |route| route.template);
    tracing::debug!(
        // The manual shows this target.
        target: "starling_http::trace",
        request_id = %call.request_id,
        method = %call.head.method,
        route,
        status = status.as_u16(),
        outcome,
        "answered"
    );
    let Some(mut span) = span else { return };
    span.note("http.response.status_code", i64::from(status.as_u16()));
    if status.is_server_error() {
        span.fail(outcome);
    } else if status.is_client_error() {
        span.note("error.type", outcome);
    }
}
