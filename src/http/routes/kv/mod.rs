//! GET, HEAD, PUT, POST, PATCH and DELETE of keys. Batch operations share this code.

mod edit;
mod get;
mod idempotency;
mod siblings;
mod touch;
mod write;

use std::sync::Arc;

use crate::message::error::{Code, Failure};
use crate::message::parameters::{Kind, RawParameters};
use crate::request::app::{App, Call};
use starling_node::operation::{
    Freshness, RequestOptions, Service, Session, TokenFailure, replica_count,
};
use starling_types::{Bucket, Key, Level};

pub(crate) use edit::{authorize_expect, edit, explain_edit, make_edit};
pub(crate) use get::{get, non_empty, not_found, unmodified};
pub(crate) use idempotency::{intent_of_batch, named, sender};
pub(crate) use siblings::{describe, put_into, type_of};
pub(crate) use touch::touch;
pub(crate) use write::{delete, put, seen, value};

/// Parses a request's consistency level, timeout and other options, and records the level for the metrics. `key` is
/// `None` for a key listing.
pub(super) fn terms(
    app: &App,
    call: &mut Call<'_>,
    asked: &RawParameters<'_>,
    kind: Kind,
    bucket: &Bucket,
    key: Option<&Key>,
) -> Result<RequestOptions, Failure> {
    let terms = asked.terms(kind, || replica_count(&*app.service, bucket))?;
    let max_staleness_ms = asked.max_staleness_ms(kind)?;
    let session =
        asked.session().map(|token| session(&*app.service, token, bucket, key)).transpose()?;
    call.timeout = terms.timeout;
    call.level = terms
        .level
        .map_or(if max_staleness_ms.is_some() { "bounded" } else { "default" }, level_label);
    Ok(RequestOptions {
        level: terms.level,
        sloppy: terms.sloppy,
        deadline: call.started + terms.timeout,
        request_id: call.request_id.clone(),
        freshness: Freshness {
            session,
            max_staleness_ms,
            is_unrepaired: false,
            has_expired: false,
        },
    })
}

/// Verifies and decodes a session token.
///
/// # Errors
/// `invalid-session`, `not-ready`.
pub(super) fn session(
    service: &dyn Service,
    token: &str,
    bucket: &Bucket,
    key: Option<&Key>,
) -> Result<Arc<Session>, Failure> {
    service.open_session(token, bucket, key).map(Arc::new).map_err(|failure| match failure {
        TokenFailure::NotServing(error) => error.into(),
        TokenFailure::Invalid(detail) => Failure::new(Code::InvalidSession, detail),
    })
}

/// The metrics label of a level, from a small fixed set.
fn level_label(level: Level) -> &'static str {
    match level {
        Level::Any => "any",
        Level::One => "one",
        Level::Two => "two",
        Level::Three => "three",
        Level::Quorum => "quorum",
        Level::All => "all",
        Level::Count(_) => "count",
    }
}
