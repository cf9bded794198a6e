//! `starling backup`: the arguments, questions and output. The crate `backup` does the work.

mod confirming;
mod create;
mod delete;
mod follow;
mod history;
mod list;
mod recover;
mod report;
mod restore;
mod show;
mod undo;
mod verify;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use tokio_util::sync::CancellationToken;

use crate::exit::Outcome;
use crate::signals::StopSignals;
use crate::terminal;
use starling_admin::private;
use starling_backup::contents::BackupPart;
use starling_backup::target::TargetPlace;
use starling_types::{Bucket, NodeId};

/// The subcommands of `starling backup`.
#[derive(Debug, Subcommand)]
pub(super) enum BackupCommand {
    /// Copy the data of all nodes to a folder or to S3
    ///
    /// Clients go on reading and writing. The backup has every write that was acknowledged before the command began. Files
    /// that the target has already are not copied again, so a backup that was interrupted continues.
    Create(create::CreateBackupArgs),
    /// Keep a history of the buckets in a folder or in S3, until it is stopped
    ///
    /// The history lets you undo a mistake, and restore any moment. It needs the property `changes` on each bucket, and the
    /// right `read`. After a restart it goes on where it was. A second recorder waits, and takes over when the first one ends.
    Follow(follow::FollowHistoryArgs),
    /// Show the earlier states of one key, with their times
    History(history::KeyHistoryArgs),
    /// Take back the changes of a bucket between two times, and keep all later writes
    ///
    /// Without --yes, it only shows what it would do, and prints the command that does it. It needs a history, which
    /// `starling backup follow` keeps. It can be interrupted and repeated.
    #[command(
        after_help = "Exit codes: 0 done, or only shown; 1 failed; 2 wrong usage; 4 done, except the skipped keys and fields"
    )]
    Undo(undo::UndoArgs),
    /// Show the backups and histories in a folder or in S3
    List(list::ListBackupsArgs),
    /// Show the buckets of a backup, with their numbers of keys and their properties
    ///
    /// It reads the whole backup. One in S3 is downloaded first.
    Show(show::ShowBackupArgs),
    /// Read all files of a backup and of the histories, and name those that are missing, damaged or foreign
    ///
    /// The files are compared with the hashes that the nodes have computed. A foreign file belongs to no backup.
    Verify(verify::VerifyArgs),
    /// Write the keys of a backup, or of a moment in the history, into a cluster of any size
    ///
    /// The cluster may be in use. Buckets get their properties back, restored values replace the present ones, and keys that
    /// the backup lacks stay. It asks before it replaces values or properties, and needs --yes for that without a terminal.
    /// A restore that was interrupted continues when it is started again. The exit code is 0 only if everything is back.
    Restore(restore::RestoreArgs),
    /// Bring the data of a lost cluster into a new one
    ///
    /// Each bucket comes from the end of its history or from the latest backup, whichever is newer. Keep the clients stopped
    /// until it has ended. A recovery that was interrupted continues when it is started again.
    #[command(
        after_help = "Exit codes: 0 all is back; 1 failed; 2 wrong usage; 4 done, except the named buckets and keys"
    )]
    Recover(recover::RecoverBackupArgs),
    /// Delete backups with the files that no other backup uses, or the history of a bucket
    ///
    /// A deletion that was interrupted continues when it is started again.
    Delete(delete::DeleteBackupArgs),
}

/// The memory that a command should stay within. Freed copies of large values would exceed it.
const EXPECTED_MEMORY_BYTES: u64 = 256 << 20;

pub(super) async fn run(command: BackupCommand) -> anyhow::Result<Outcome> {
    private::restrict_new_files();
    starling_server::return_freed_memory(EXPECTED_MEMORY_BYTES);
    match command {
        BackupCommand::Create(args) => create::run(args).await,
        BackupCommand::Follow(args) => follow::run(args).await,
        BackupCommand::History(args) => history::run(args).await,
        BackupCommand::Undo(args) => undo::run(args).await,
        BackupCommand::List(args) => list::run(args).await,
        BackupCommand::Show(args) => show::run(args).await,
        BackupCommand::Verify(args) => verify::run(args).await,
        BackupCommand::Restore(args) => restore::run(args).await,
        BackupCommand::Recover(args) => recover::run(args).await,
        BackupCommand::Delete(args) => delete::run(args).await,
    }
}

/// The parser of `--jobs`.
fn jobs() -> clap::builder::RangedI64ValueParser<u16> {
    clap::value_parser!(u16).range(1..=64)
}

#[derive(Args, Debug)]
struct TargetArgs {
    /// A folder, or s3://BUCKET/PREFIX. S3 uses the variables AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION,
    /// AWS_ENDPOINT_URL and AWS_CA_BUNDLE
    target: String,
    /// Without keys for S3, get credentials from the metadata service of this EC2 instance
    #[arg(long)]
    instance_role: bool,
}

impl TargetArgs {
    fn place(&self) -> TargetPlace {
        TargetPlace {
            target: self.target.clone(),
            instance_role: self.instance_role,
            progress: terminal::progress(),
        }
    }
}

/// Which part of a backup is read, and how.
#[derive(Args, Clone, Debug)]
struct PartArgs {
    /// Only this bucket
    #[arg(long)]
    bucket: Option<Bucket>,
    /// Only the keys that begin with this text
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<OsString>,
    /// Don't read the files of this node, for example because one is damaged
    #[arg(long, value_name = "NODE")]
    without: Vec<NodeId>,
    /// Where the progress and the files from S3 are kept meanwhile [default: ~/.cache]
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,
}

impl From<PartArgs> for BackupPart {
    fn from(PartArgs { bucket, prefix, without, work_dir }: PartArgs) -> Self {
        Self { bucket, prefix, without, work_dir }
    }
}

#[derive(Args, Debug, Default)]
struct ClusterChoice {
    /// The cluster whose history is meant, as `starling backup list` names it. Needed only if there are several
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
}

/// Returns a token that a stop signal cancels.
fn stop_on_signal() -> std::io::Result<CancellationToken> {
    let mut signals = StopSignals::catch()?;
    let stop = CancellationToken::new();
    let stopping = stop.clone();
    tokio::spawn(async move {
        signals.received().await;
        stopping.cancel();
    });
    Ok(stop)
}
