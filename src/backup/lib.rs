//! Backups and histories: makes, checks, deletes and restores them, and undoes mistakes. It prints nothing, and reaches the
//! nodes only through the HTTP API.
//!
//! `target` opens a folder or an S3 bucket, `catalog` defines the layout of its backups, and `order` sorts them. `contents`
//! reads a backup's keys. `members` calls the nodes. `history` defines and reads the history of buckets. The other files
//! are the operations and their steps.

#![warn(clippy::print_stderr, clippy::print_stdout)]

mod catalog;
pub mod contents;
mod copy;
pub mod coverage;
pub mod create;
pub mod delete;
pub mod documents;
pub mod fields;
pub mod follow;
pub mod history;
mod indexes;
mod limits;
mod locks;
mod marker;
mod members;
pub mod naming;
pub mod order;
mod planted;
pub mod properties;
pub mod restore;
mod s3;
pub mod show;
pub mod target;
pub mod undo;
pub mod verify;
mod workspace;

#[cfg(test)]
mod tests;
