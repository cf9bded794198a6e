//! `starling bucket drop`.

use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::bucket_contents::describe_keys;
use super::output::{self, tell};
use super::site;
use crate::client::NodeArgs;
use crate::consent::{self, Consent};
use starling_admin::client::{Client, json as json_of, problem, read, send};
use starling_admin::errors::WrongUsage;
use starling_admin::pages::Pages;
use starling_api::buckets::{BucketView, BucketsView, DroppingView};
use starling_types::{Bucket, NodeId};

const ASK_EVERY: Duration = Duration::from_millis(250);

/// The timeout for checking whether the bucket has any keys before the drop.
const LOOKING: Duration = Duration::from_secs(1);

/// The maximum number of attempts while the node is not ready, or is dropping another bucket. Such failed attempts
/// change nothing.
const ATTEMPTS: u32 = 60;

#[derive(Args, Debug)]
pub(super) struct DropArgs {
    /// The bucket
    bucket: Bucket,
    #[command(flatten)]
    consent: Consent,
    /// Write the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

pub(super) async fn run(args: &DropArgs) -> anyhow::Result<()> {
    let client = args.node.client()?;
    let bucket = &args.bucket;
    if !args.consent.yes {
        ask(&client, bucket).await?;
    }
    let is_unused = is_unused(&client, bucket).await?;
    if let Some(dropping) = begin(&client, bucket).await?.dropping {
        let goes_on = || format!("the drop goes on; `starling bucket get {bucket}` shows it");
        wait(&client, bucket, dropping).await.with_context(goes_on)?;
    }
    if is_unused {
        tell!(
            "starling: warning: {bucket} had no values and no properties; `starling bucket list --all` shows the names"
        );
    }
    match args.json {
        true => output::write_json(&json!({"bucket": bucket, "dropped": true}))?,
        false => output::write_line(&format!("dropped {bucket}"))?,
    }
    Ok(())
}

async fn ask(client: &Client, bucket: &Bucket) -> anyhow::Result<()> {
    let before = client.bucket_view(bucket).await?;
    let why = match &before.dropping {
        Some(dropping) => {
            format!("{}. With --yes, this command waits for the end", describe(bucket, dropping))
        }
        None if !before.sites.is_empty() => format!(
            "{bucket} is shared with {}, and can't be dropped. To drop it here, first end the sharing with \
             `starling bucket set {bucket} --sites none --yes`. `starling bucket clear` deletes its keys at all sites",
            site::list::join(&before.sites)
        ),
        None => {
            let keys = describe_keys(client, bucket).await?;
            return consent::ask(&format!("remove bucket {bucket} and {keys} for good")).await;
        }
    };
    Err(WrongUsage(why).into())
}

/// Whether the bucket has neither values nor properties, which suggests a typo. False if the check times out.
async fn is_unused(client: &Client, bucket: &Bucket) -> anyhow::Result<bool> {
    let named: BucketsView<String> = client.get_patiently("/v1/buckets").await?;
    let has_keys = timeout(LOOKING, Pages::new(client.clone(), bucket, None).may_have_keys());
    Ok(!named.buckets.contains_key(bucket) && matches!(has_keys.await, Ok(Ok(false))))
}

/// Waits until the cluster's count of finished drops reaches this drop's sequence number. A missing `dropping` field is
/// no proof of the end, because the node may not have heard of the drop yet.
async fn wait(client: &Client, bucket: &Bucket, dropping: DroppingView) -> anyhow::Result<()> {
    let number = dropping.number;
    let mut running = Some(dropping);
    let mut printed = String::new();
    loop {
        match running.filter(|it| it.number == number).map(|it| describe(bucket, &it)) {
            Some(state) if state == printed => {}
            Some(state) => {
                tell!("starling: {state}");
                printed = state;
            }
            None => {
                if finished_drops(client).await? >= number {
                    return Ok(());
                }
            }
        }
        sleep(ASK_EVERY).await;
        let view: BucketView<String> =
            client.get_patiently(&format!("/v1/buckets/{bucket}")).await?;
        running = view.dropping;
    }
}

/// How many drops have ended, according to the responding node.
async fn finished_drops(client: &Client) -> anyhow::Result<u64> {
    let cluster = client.get_patiently::<Value>("/v1/cluster").await?;
    read(&cluster["finished_drops"])
}

/// Begins the drop. A request whose outcome is unknown is not sent again: it might drop keys that were written since.
async fn begin(client: &Client, bucket: &Bucket) -> anyhow::Result<BucketView<String>> {
    let path = format!("/v1/buckets/{bucket}/drop");
    let mut attempts = 1;
    loop {
        let answer = send(client.request("POST", &path)).await?;
        if serde_json::from_slice::<Value>(&answer.body).is_ok_and(|it| it["maybe_applied"] == true)
        {
            return Err(problem(&answer).context(format!(
                "the drop may still begin, and would remove later writes too. Keep the clients of {bucket} stopped, and \
                 run this command again when all nodes are up"
            )));
        }
        if answer.header("starling-error") != Some("not-ready") || attempts == ATTEMPTS {
            return read(&json_of(&answer)?);
        }
        if attempts == 1 {
            tell!("starling: waiting: {}", problem(&answer));
        }
        attempts += 1;
        sleep(ASK_EVERY).await;
    }
}

/// Says what a drop waits for.
pub(super) fn describe(bucket: &Bucket, dropping: &DroppingView) -> String {
    let nodes: Vec<&str> = dropping.waiting_for.iter().map(NodeId::as_str).collect();
    let what = if nodes.is_empty() { "the next cluster state".into() } else { nodes.join(", ") };
    format!("{bucket} is being dropped; waiting for {what}")
}
