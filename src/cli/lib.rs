//! The command line, with one file per subcommand.
//!
//! Values and tables go to stdout, everything else to stderr. Exit codes:
//! - 0: success
//! - 1: failure
//! - 2: wrong usage
//! - 3: `get` found siblings
//! - 4 and 5: `cluster status --check` found a problem
//! - also 4: `verify` proved nothing
//!
//! This crate must never contain a call into a running node except through the HTTP API.

#![warn(clippy::print_stderr)]

mod backup;
mod bench;
mod bucket;
mod bucket_contents;
mod bucket_drop;
mod bucket_losses;
mod bucket_ttl;
mod cert;
mod chart;
mod check_config;
mod client;
mod cluster;
mod consent;
mod delete;
mod dev;
mod edit;
mod exact_groups;
mod exit;
mod export;
mod find;
mod get;
mod import;
mod index;
mod key_output;
mod level;
mod list;
mod log;
mod manuals;
mod node_signals;
mod output;
mod put;
mod readable;
mod replacement;
mod server;
pub mod signals;
mod site;
mod table;
mod terminal;
mod token;
mod top;
mod touch;
mod verify;
mod watch;

use std::pin::Pin;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory as _, Parser, Subcommand};

pub use exit::Outcome;

/// A leaderless, Dynamo-style key-value store.
#[derive(Debug, Parser)]
#[command(name = "starling", version, subcommand_required = true, arg_required_else_help = true)]
#[command(after_help = exit::CODES)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node
    Server(server::ServerArgs),
    /// Run a cluster on this machine, each node a process of its own
    Dev(dev::DevArgs),
    /// Read a value
    Get(get::GetArgs),
    /// Write a value
    Put(put::PutArgs),
    /// Change fields of a JSON value: count, add, remove, set, delete
    Edit(edit::EditArgs),
    /// Set how long a value lives, and keep the value
    Touch(touch::TouchArgs),
    /// Delete a value
    Delete(delete::DeleteArgs),
    /// List the keys of a bucket
    List(list::ListArgs),
    /// Find keys by the fields of their JSON values, with an index
    #[command(after_help = find::after_help())]
    Find(find::FindArgs),
    /// Print the keys of a bucket as they change
    Watch(watch::FollowArgs),
    /// Write the keys of a bucket to a file, with their values
    Export(export::ExportArgs),
    /// Write the keys of an export, a table (CSV, Excel) or JSON objects into a bucket, and replace their values
    Import(import::ImportArgs),
    /// Make, check and restore backups of all buckets
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Show and change the properties of buckets
    #[command(subcommand)]
    Bucket(bucket::BucketCommand),
    /// Create, drop and show the indexes of a bucket
    #[command(subcommand)]
    Index(index::IndexCommand),
    /// Show and change the cluster and its nodes
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Connect this cluster to others, to share buckets across data centres
    #[command(subcommand)]
    Site(site::SiteCommand),
    /// Create the cluster's certificate authority, and certificates of nodes and clients
    #[command(subcommand)]
    Cert(cert::CertCommand),
    /// Create, show, limit and revoke access tokens
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Show the busiest buckets, keys and tokens, and keys with many siblings
    Top(top::TopArgs),
    /// Show or change what a running node logs
    Log(log::LogArgs),
    /// Measure how many requests nodes answer, and how fast
    Bench(Box<bench::BenchArgs>),
    /// Check that a cluster keeps its promises, for example while you cause faults
    Verify(Box<verify::VerifyArgs>),
    /// Check a settings file without starting anything
    CheckConfig(check_config::CheckConfigArgs),
    /// Print the completions for a shell
    Completions(manuals::CompletionsArgs),
    /// Write the man pages into a folder
    Man(manuals::ManArgs),
}

impl Cli {
    /// Parses the command line. `--help` and `--version` exit the process here.
    ///
    /// # Errors
    /// The exit code for a wrong command line; the reason is on stderr then.
    pub fn from_arguments() -> Result<Self, ExitCode> {
        Self::try_parse().map_err(|error| match error.kind() {
            ErrorKind::DisplayHelp
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
            | ErrorKind::DisplayVersion => error.exit(),
            _ => exit::wrong_arguments(&error),
        })
    }
}

/// Runs the command, and returns the exit code. The reason of a failure is already on stderr then.
pub fn run(cli: Cli) -> Pin<Box<dyn Future<Output = ExitCode>>> {
    // Box the future to save build time. An `async fn` would be compiled again in each crate that awaits it, along with
    // all commands.
    Box::pin(run_command(cli))
}

async fn run_command(cli: Cli) -> ExitCode {
    let result = match cli.command {
        Command::Server(args) => server::run(args).await,
        Command::Dev(args) => dev::run(args).await,
        Command::Get(args) => get::run(args).await,
        Command::Put(args) => put::run(args).await,
        Command::Edit(args) => edit::run(args).await,
        Command::Touch(args) => touch::run(args).await,
        Command::Delete(args) => delete::run(args).await,
        Command::List(args) => list::run(args).await,
        Command::Find(args) => find::run(args).await,
        Command::Watch(args) => watch::run(args).await,
        Command::Export(args) => export::run(args).await,
        Command::Import(args) => import::run(args).await,
        Command::Backup(command) => backup::run(command).await,
        Command::Bucket(command) => bucket::run(command).await,
        Command::Index(command) => index::run(command).await,
        Command::Cluster(command) => cluster::run(command).await,
        Command::Site(command) => site::run(command).await,
        Command::Cert(command) => cert::run(command).await,
        Command::Token(command) => token::run(command).await,
        Command::Top(args) => top::run(args).await,
        Command::Log(args) => log::run(args).await,
        Command::Bench(args) => bench::run(*args).await,
        Command::Verify(args) => verify::run(*args).await,
        Command::CheckConfig(args) => check_config::run(&args),
        Command::Completions(args) => manuals::completions(&args, Cli::command()),
        Command::Man(args) => manuals::man(&args, Cli::command()),
    };
    exit::code(result)
}

#[cfg(test)]
mod tests;
