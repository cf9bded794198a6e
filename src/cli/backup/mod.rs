//! `starling backup`.
//!
//! `target` opens a folder or an S3 bucket, `catalog` defines the layout of its backups, and `order` sorts them. `contents`
//! reads a backup's keys. `members` calls the nodes. `history` defines and reads the history of buckets. The other files
//! are the commands and their steps.

mod catalog;
mod contents;
mod copy;
mod coverage;
mod create;
mod delete;
mod documents;
mod fields;
mod follow;
mod history;
mod indexes;
mod limits;
mod list;
mod marker;
mod members;
mod order;
mod properties;
mod restore;
mod s3;
mod show;
mod target;
mod undo;
mod verify;
mod workspace;

use clap::Subcommand;
use indicatif::{ProgressBar, ProgressStyle};

use super::exit::Outcome;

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
    /// right `read`. After a restart it goes on where it was. A second follower waits, and takes over when the first one ends.
    Follow(follow::FollowHistoryArgs),
    /// Show the earlier states of one key, with their times
    History(history::key::KeyHistoryArgs),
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
    /// the backup lacks stay. In a terminal, it asks before it replaces values. Without one it does not, so use --dry-run
    /// first. A restore that was interrupted continues when
    /// it is started again. The exit code is 0 only if everything is back.
    Restore(restore::RestoreArgs),
    /// Delete backups with the files that no other backup uses, or the history of a bucket
    ///
    /// A deletion that was interrupted continues when it is started again.
    Delete(delete::DeleteBackupArgs),
}

/// The memory that a command should stay within. Freed copies of large values would exceed it.
const EXPECTED_MEMORY_BYTES: u64 = 256 << 20;

pub(super) async fn run(command: BackupCommand) -> anyhow::Result<Outcome> {
    starling_server::return_freed_memory(EXPECTED_MEMORY_BYTES);
    match command {
        BackupCommand::Create(args) => create::run(args).await,
        BackupCommand::Follow(args) => follow::run(args).await,
        BackupCommand::History(args) => history::key::run(args).await,
        BackupCommand::Undo(args) => undo::run(args).await,
        BackupCommand::List(args) => list::run(args).await,
        BackupCommand::Show(args) => show::run(args).await,
        BackupCommand::Verify(args) => verify::run(args).await,
        BackupCommand::Restore(args) => restore::run(args).await,
        BackupCommand::Delete(args) => delete::run(args).await,
    }
}

/// The parser of `--jobs`.
fn jobs() -> clap::builder::RangedI64ValueParser<u16> {
    clap::value_parser!(u16).range(1..=64)
}

/// A progress bar that counts bytes. It disappears when it is dropped.
fn bytes_bar(doing: &'static str, bytes: u64) -> ProgressBar {
    let template =
        "{bar:24} {percent:>3} %  {msg} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} to go";
    bar(bytes, template).with_message(doing)
}

/// Shows that work of an unknown length goes on. It disappears when it is dropped.
fn spinner(doing: &'static str) -> ProgressBar {
    let spinner = bar(0, "{spinner} {msg}, {elapsed}").with_message(doing);
    spinner.enable_steady_tick(std::time::Duration::from_millis(200));
    spinner
}

fn bar(length: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("a valid template");
    ProgressBar::new(length).with_style(style.progress_chars("━━ "))
}

#[cfg(test)]
mod tests;
