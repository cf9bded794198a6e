//! `starling touch`.

use std::ffi::OsString;

use clap::Args;

use super::exit::Outcome;
use super::put::{IN_DOUBT, WriteArgs};
use starling_admin::client::KeyName;
use starling_types::Lifespan;

/// Sets how long a value lives from now on, and keeps the value.
#[derive(Args, Debug)]
pub(super) struct TouchArgs {
    /// The bucket
    bucket: String,
    /// The key
    key: OsString,
    /// How long the value lives from now on, such as 30m (ms, s, m, h or d); `none`: no expiry
    ttl: Lifespan,
    #[command(flatten)]
    write: WriteArgs,
}

pub(super) async fn run(args: TouchArgs) -> anyhow::Result<Outcome> {
    let name = KeyName::parse(&args.bucket, &args.key)?;
    let ttl = args.ttl.to_string();
    args.write.send("PATCH", &name, IN_DOUBT, |request| request.header("starling-ttl", &ttl)).await
}
