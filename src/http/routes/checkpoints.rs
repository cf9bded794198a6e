//! `/v1/holds`, `/v1/checkpoints`, `/v1/backups` and `/v1/histories`.

use http::{HeaderValue, Method};

use crate::message::answer::{self, Answer, no_content};
use crate::message::error::{Code, Failure};
use crate::message::query;
use crate::request::app::{App, Call};
use crate::request::body::RequestBody;
use crate::request::checkpoints::Checkpoints;
use crate::request::json;
use starling_api::checkpoints::{HistoryReport, PIECE_BYTES};
use starling_types::BackupId;

/// `GET`, `PUT` and `DELETE /v1/holds/{id}`.
///
/// # Errors
/// `invalid-request`, `invalid-parameter`, `no-such-checkpoint`, `not-ready`, `overloaded`.
pub(super) async fn hold(app: &App, call: &mut Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let id = id_of(call.rest())?;
    let checkpoints = checkpoints_of(app)?;
    call.subject = Some(format!("backup {id}"));
    match call.head.method {
        Method::PUT => checkpoints.begin_hold(id).await?,
        Method::DELETE => {
            checkpoints.end_hold(id);
            return Ok(no_content());
        }
        _ => {}
    }
    Ok(answer::json(&checkpoints.hold(id)?))
}

/// `GET`, `PUT` and `DELETE /v1/checkpoints/{id}`.
///
/// # Errors
/// `invalid-request`, `invalid-parameter`, `no-such-checkpoint`, `not-ready`, `internal`.
pub(super) async fn checkpoint(app: &App, call: &mut Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let id = id_of(call.rest())?;
    let checkpoints = checkpoints_of(app)?;
    call.subject = Some(format!("backup {id}"));
    match call.head.method {
        Method::PUT => checkpoints.make(id).await?,
        Method::DELETE => {
            checkpoints.delete(id).await;
            return Ok(no_content());
        }
        _ => {}
    }
    Ok(answer::json(&checkpoints.show(id)?))
}

/// `GET /v1/checkpoints/{id}/{file}?offset=`.
///
/// # Errors
/// `invalid-request`, `invalid-parameter`, `no-such-checkpoint`, `overloaded`, `internal`.
pub(super) async fn file(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    let offset = query::only(call.head.uri.query(), "offset")?;
    let offset = offset.map_or(Ok(0), |offset| offset.parse()).map_err(|_| {
        Failure::new(Code::InvalidParameter, "offset is a number of bytes, from 0 up")
    })?;
    let (id, file) = call.rest().split_once('/').unwrap_or_default();
    let id = id_of(id)?;
    let checkpoints = checkpoints_of(app)?;
    let share = app.make_room(PIECE_BYTES as usize).await?;
    let piece = checkpoints.read(id, file, offset).await?;
    let mut answer = answer::with_type(HeaderValue::from_static("application/octet-stream"), piece);
    answer.body_mut().keep(share.into());
    answer::protect(answer.headers_mut());
    Ok(answer)
}

/// `POST /v1/backups`.
///
/// # Errors
/// `invalid-parameter`, `unavailable`, `not-ready`.
pub(super) async fn note_backup(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    app.service.note_backup().await?;
    Ok(no_content())
}

/// `POST /v1/histories`.
///
/// # Errors
/// `invalid-parameter`, `invalid-request`, `unavailable`, `not-ready`.
pub(super) async fn note_histories(
    app: &App,
    call: &mut Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let HistoryReport { ages_ms } = json::parse(call, body).await?;
    app.service.note_histories(Some(ages_ms)).await?;
    Ok(no_content())
}

/// `DELETE /v1/histories`.
///
/// # Errors
/// `invalid-parameter`, `unavailable`, `not-ready`.
pub(super) async fn forget_histories(app: &App, call: &mut Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    call.subject = Some("all histories".into());
    app.service.note_histories(None).await?;
    Ok(no_content())
}

fn checkpoints_of(app: &App) -> Result<&dyn Checkpoints, Failure> {
    let none = || Failure::new(Code::NotImplemented, "this node has no files to back up");
    app.observer.checkpoints().ok_or_else(none)
}

fn id_of(text: &str) -> Result<BackupId, Failure> {
    let wrong = || Failure::new(Code::InvalidRequest, "the id of a backup is 32 hex digits");
    BackupId::parse_hex(text).ok_or_else(wrong)
}
