//! `starling backup`.
//!
//! `target` opens a folder or an S3 bucket, `catalog` defines its layout, and `history` orders its backups. `contents`
//! reads a backup's keys. `members` calls the nodes. The other files are the commands and their steps.

mod catalog;
mod contents;
mod copy;
mod coverage;
mod create;
mod delete;
mod documents;
mod history;
mod indexes;
mod limits;
mod list;
mod marker;
mod members;
mod properties;
mod restore;
mod s3;
mod show;
mod target;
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
    /// Show the backups in a folder or in S3
    List(list::ListBackupsArgs),
    /// Show the buckets of a backup, with their numbers of keys and their properties
    ///
    /// It reads the whole backup. One in S3 is downloaded first.
    Show(show::ShowBackupArgs),
    /// Read all files of a backup, and name those that are missing, damaged or foreign
    ///
    /// The files are compared with the hashes that the nodes have computed. A foreign file belongs to no backup.
    Verify(verify::VerifyArgs),
    /// Write the keys of a backup into a cluster of any size
    ///
    /// The cluster may be in use. Buckets get their properties back, restored values replace the present ones, and keys that
    /// the backup lacks stay. In a terminal, it asks before it replaces values. A restore that was interrupted continues when
    /// it is started again. The exit code is 0 only if everything is back.
    Restore(restore::RestoreArgs),
    /// Delete backups, and the files that no other backup uses
    ///
    /// A deletion that was interrupted continues when it is started again.
    Delete(delete::DeleteBackupArgs),
}

pub(super) async fn run(command: BackupCommand) -> anyhow::Result<Outcome> {
    match command {
        BackupCommand::Create(args) => create::run(args).await,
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

fn bar(length: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("a valid template");
    ProgressBar::new(length).with_style(style.progress_chars("━━ "))
}

#[cfg(test)]
mod tests;
