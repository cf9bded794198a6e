//! The routes for operators and monitors: health, readiness, metrics, the log filter and error pages.

use std::sync::Arc;

use http::{HeaderValue, Method};

use super::aside;
use crate::message::answer::{self, Answer};
use crate::message::error::{self, Code, Failure};
use crate::message::query;
use crate::request::app::{App, Call};
use crate::request::body::RequestBody;
use crate::request::{audit, json};
use starling_api::health::Status;
use starling_api::log::LogChange;
use starling_api::status::Acknowledged;
use starling_node::view::Readiness;

/// Prometheus's text format.
const METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// `GET /healthz`: any response means that the process works.
///
/// # Errors
/// `invalid-parameter`.
pub(super) async fn health(call: &Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    Ok(answer::json(&Status { status: "ok".into() }))
}

/// `GET /readyz`.
///
/// # Errors
/// `not-ready`, `invalid-parameter`.
pub(super) async fn readiness(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    let needs_all_data = query::only_flag(call.head.uri.query(), "caught_up")?;
    if app.observer.is_draining() {
        let detail = "the node is about to stop; send requests to other nodes";
        return Err(Failure::new(Code::NotReady, detail));
    }
    if let Readiness::NotReady(why) = app.service.readiness() {
        return Err(Failure::new(Code::NotReady, why));
    }
    if needs_all_data
        && !app.catching_up.has_ended()
        && !app.catching_up.passes_in(&app.service.overview().await?)
    {
        // The reason could name a bucket, and this route needs no token.
        let detail = "the node serves, but has not caught up since its start, so stop no other node; `starling cluster wait` says what it lacks";
        return Err(Failure::new(Code::NotReady, detail));
    }
    Ok(answer::json(&Status { status: "ready".into() }))
}

/// `GET /metrics`.
///
/// # Errors
/// `invalid-parameter`.
pub(super) async fn metrics(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let observer = Arc::clone(&app.observer);
    let text = aside(move || observer.metrics_text()).await;
    Ok(answer::with_type(HeaderValue::from_static(METRICS_TYPE), text))
}

/// `GET /v1/log`.
///
/// # Errors
/// `invalid-parameter`.
pub(super) async fn log(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    Ok(answer::json(&app.observer.log()))
}

/// `PUT /v1/log` sets the log filter. `DELETE /v1/log` restores the configured one.
///
/// # Errors
/// `unsupported-media-type`, `value-too-large`, `invalid-request`.
pub(super) async fn change_log(
    app: &App,
    call: &mut Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let change: Option<LogChange> = match call.head.method {
        Method::PUT => Some(json::parse(call, body).await?),
        _ => None,
    };
    call.subject = change.as_ref().map(audit::summary);
    let set = app.observer.set_log_filter(change.as_ref().map(|change| change.filter.as_str()));
    set.map_err(|why| Failure::new(Code::InvalidRequest, why))?;
    Ok(answer::json(&app.observer.log()))
}

/// `GET /v1/top`.
///
/// # Errors
/// `invalid-parameter`.
pub(super) async fn top(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let mut top = app.observer.top();
    top.followers = app.watchers.followers();
    Ok(answer::json(&top))
}

/// `DELETE /v1/alarms`.
///
/// # Errors
/// `invalid-parameter`.
pub(super) async fn acknowledge(app: &App, call: &mut Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let acknowledged = Acknowledged { alarms: app.service.acknowledge_alarms() };
    call.subject = Some(audit::summary(&acknowledged));
    Ok(answer::json(&acknowledged))
}

/// `GET /errors/{code}`.
///
/// # Errors
/// `no-such-route` if there is no such code.
pub(super) async fn error_page(call: &Call<'_>, name: &str) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    error::error_page(name)
}
