//! The process's holds and checkpoints, as the API sees them.

use bytes::Bytes;

use crate::message::error::{Code, Failure};
use starling_api::checkpoints::{CheckpointView, HoldView};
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

    /// Up to [`PIECE_BYTES`](starling_api::checkpoints::PIECE_BYTES) of a file that the checkpoint's manifest names.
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
