//! `starling delete`.

use std::ffi::OsString;

use clap::Args;

use super::exit::Outcome;
use super::put::{IN_DOUBT, WriteArgs};
use starling_admin::client::KeyName;

/// Deletes a value. Deleting a missing key succeeds.
#[derive(Args, Debug)]
pub(super) struct DeleteArgs {
    /// The bucket
    bucket: String,
    /// The key
    key: OsString,
    #[command(flatten)]
    write: WriteArgs,
}

pub(super) async fn run(args: DeleteArgs) -> anyhow::Result<Outcome> {
    let name = KeyName::parse(&args.bucket, &args.key)?;
    args.write.send("DELETE", &name, IN_DOUBT, |request| request).await
}
