//! `starling bucket drop`.

use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use serde_json::json;
use tokio::time::sleep;

use super::bucket_contents::describe_keys;
use super::client::{Client, NodeArgs, json as json_of, read, send};
use super::exit::WrongUsage;
use super::output::{self, tell};
use starling_api::buckets::{BucketView, DroppingView};
use starling_types::{Bucket, NodeId};

const ASK_EVERY: Duration = Duration::from_millis(250);

/// How often the drop is asked for while the node is not ready, or drops another bucket. Nothing has changed then.
const ATTEMPTS: u32 = 60;

#[derive(Args, Debug)]
pub(super) struct DropArgs {
    /// The bucket
    bucket: Bucket,
    /// Really remove it. Without this, the command only counts its keys
    #[arg(long)]
    yes: bool,
    /// Write the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

pub(super) async fn run(args: &DropArgs) -> anyhow::Result<()> {
    let (client, bucket) = (args.node.client()?, &args.bucket);
    if !args.yes {
        let keys = describe_keys(&client, bucket).await?;
        let why =
            format!("nothing was dropped: say --yes to remove bucket {bucket} and {keys} for good");
        return Err(WrongUsage(why).into());
    }
    let path = format!("/v1/buckets/{bucket}");
    let (mut view, mut told) = (begin(&client, bucket).await?, String::new());
    while let Some(dropping) = &view.dropping {
        let state = describe(bucket, dropping);
        if std::mem::replace(&mut told, state) != told {
            tell!("starling: {told}");
        }
        sleep(ASK_EVERY).await;
        let asked = client.get_patiently(&path).await;
        view = asked.with_context(|| {
            format!("the drop goes on; `starling bucket get {bucket}` shows it")
        })?;
    }
    match args.json {
        true => output::write_json(&json!({"bucket": bucket, "dropped": true}))?,
        false => output::write_line(&format!("dropped {bucket}"))?,
    }
    Ok(())
}

/// Begins the drop. A request whose outcome is unknown is not sent again: it might drop keys that were written since.
async fn begin(client: &Client, bucket: &Bucket) -> anyhow::Result<BucketView<String>> {
    let (path, mut attempts) = (format!("/v1/buckets/{bucket}/drop"), 1);
    loop {
        let answer = send(client.request("POST", &path)).await?;
        if answer.header("starling-error") != Some("not-ready") || attempts == ATTEMPTS {
            return read(&json_of(&answer)?);
        }
        if attempts == 1 {
            tell!("starling: waiting: {}", super::client::problem(&answer));
        }
        attempts += 1;
        sleep(ASK_EVERY).await;
    }
}

/// Says what a drop waits for.
pub(super) fn describe(bucket: &Bucket, dropping: &DroppingView) -> String {
    let nodes: Vec<&str> = dropping.waiting_for.iter().map(NodeId::as_str).collect();
    let what = if nodes.is_empty() { "the end of a transition".into() } else { nodes.join(", ") };
    format!("{bucket} is being dropped; waiting for {what}")
}
