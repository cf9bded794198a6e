//! `/v1/holds`, `/v1/checkpoints` and `/v1/backups`.

use bytes::Bytes;
use http::{HeaderValue, Method};

use super::answer::{self, Answer, no_content};
use super::app::{App, Call};
use super::error::{Code, Failure};
use super::query;
use starling_api::checkpoints::{CheckpointView, HoldView, PIECE_BYTES};
use starling_node::operation::{BoxFuture, OperationError};
use starling_types::BackupId;

/// A node's holds and checkpoints, identified by backup id. A hold pauses purges and other cleanup for a minute. A
/// checkpoint is a snapshot of the node's data files.
pub trait Checkpoints: Send + Sync {
    fn begin_hold(&self, id: BackupId) -> BoxFuture<'_, Result<(), CheckpointError>>;

    /// Describes a hold. Fails if it has ended.
    fn hold(&self, id: BackupId) -> Result<HoldView, CheckpointError>;

    /// Ends a hold, if it exists.
    fn end_hold(&self, id: BackupId);

    /// Creates the backup's checkpoint, unless it already exists. The backup's hold must be active.
    fn make(&self, id: BackupId) -> BoxFuture<'_, Result<(), CheckpointError>>;

    /// Describes a checkpoint.
    fn show(&self, id: BackupId) -> Result<CheckpointView, CheckpointError>;

    /// Up to [`PIECE_BYTES`] of a file that the checkpoint's manifest names.
    fn read<'a>(
        &'a self,
        id: BackupId,
        file: &'a str,
        offset: u64,
    ) -> BoxFuture<'a, Result<Bytes, CheckpointError>>;

    /// Deletes a checkpoint, if it exists.
    fn delete(&self, id: BackupId) -> BoxFuture<'_, ()>;
}

/// Why a call for a hold or a checkpoint has failed.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// The hold never began, or has ended.
    #[error(
        "the node has no such hold: its minute is over, the node has restarted, or the cluster state has changed"
    )]
    NoHold,
    /// The checkpoint was never made, or is deleted.
    #[error(
        "the node has no such checkpoint: it was not used for a while, or the node has restarted"
    )]
    NoCheckpoint,
    /// The manifest names no such file.
    #[error("the checkpoint has no such file; see its manifest")]
    NoFile,
    /// The disk fails.
    #[error("the checkpoint can't be made or read: {0}")]
    Disk(String),
    /// The node can't serve.
    #[error(transparent)]
    Node(#[from] OperationError),
}

impl From<CheckpointError> for Failure {
    fn from(error: CheckpointError) -> Self {
        match error {
            CheckpointError::Node(error) => error.into(),
            CheckpointError::Disk(_) => Self::new(Code::Internal, error.to_string()),
            _ => Self::new(Code::NoSuchCheckpoint, error.to_string()),
        }
    }
}

/// `GET`, `PUT` and `DELETE /v1/holds/{id}`.
///
/// # Errors
/// `invalid-request`, `invalid-parameter`, `no-such-checkpoint`, `not-ready`, `overloaded`.
pub async fn hold(app: &App, call: &mut Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let (id, checkpoints) = (id_of(call.rest())?, checkpoints_of(app)?);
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
pub async fn checkpoint(app: &App, call: &mut Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let (id, checkpoints) = (id_of(call.rest())?, checkpoints_of(app)?);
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
pub async fn file(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    let offset = query::only(call.head.uri.query(), "offset")?;
    let offset = offset.map_or(Ok(0), |offset| offset.parse()).map_err(|_| {
        Failure::new(Code::InvalidParameter, "offset is a number of bytes, from 0 up")
    })?;
    let (id, file) = call.rest().split_once('/').unwrap_or_default();
    let (id, checkpoints) = (id_of(id)?, checkpoints_of(app)?);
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
/// `invalid-parameter`, `upgrade-unfinished`, `unavailable`, `not-ready`.
pub async fn note_backup(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    app.service.note_backup().await?;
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
