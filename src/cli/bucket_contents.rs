//! `starling bucket list --all` and `starling bucket clear`.

use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use indicatif::{HumanBytes, HumanCount, ProgressBar, ProgressStyle};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::table::{Align, Table};
use super::{level, output, site};
use crate::client::NodeArgs;
use crate::consent::{self, Consent};
use crate::output::tell;
use starling_admin::client::{Client, LONGEST, json as json_of};
use starling_admin::errors::{Unanswered, in_one_line};
use starling_admin::pages::{MAX_KEYS, Pages, run_batch};
use starling_admin::words::counted;
use starling_api::batch::OperationResult;
use starling_api::buckets::{BucketContents, BucketsView};
use starling_api::keys::KeyView;
use starling_types::{Bucket, Level};

/// Keys are counted one by one up to this number. Beyond it, the nodes estimate them.
const MAX_LISTED: u64 = 20_000;

/// How long keys are counted.
const COUNTING: Duration = Duration::from_secs(30);

/// Deletes all keys of a bucket, and keeps its properties. Also frees the space of expired values. Keys that clients write meanwhile may stay.
#[derive(Args, Debug)]
pub(super) struct ClearArgs {
    /// The bucket
    bucket: Bucket,
    #[command(flatten)]
    consent: Consent,
    /// How many replicas must answer
    #[arg(long, value_name = "LEVEL", value_parser = level::of_reads(), default_value = "quorum")]
    consistency: Level,
    /// Write the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// Shows all buckets with their sizes.
pub(super) async fn list_all(client: &Client, as_json: bool) -> anyhow::Result<()> {
    output::show(&census(client).await?, as_json, render)
}

/// The JSON of all buckets that hold keys or have properties.
pub(super) async fn census(client: &Client) -> anyhow::Result<Value> {
    json_of(
        &client
            .send_again(|| client.request("GET", "/v1/buckets?all=true").timeout(LONGEST))
            .await?,
    )
}

/// Says how many keys a bucket has, as in "its 3 keys". Fails only if no node responds.
pub(super) async fn describe_keys(client: &Client, bucket: &Bucket) -> anyhow::Result<String> {
    let counting = async {
        let mut pages = Pages::new(client.clone(), bucket, None);
        let mut count = 0;
        while let Some(page) = pages.next(MAX_KEYS).await? {
            count += page.keys.len() as u64;
            if count > MAX_LISTED {
                let estimate = census(client).await?["buckets"][bucket.as_str()]["keys"].as_u64();
                return Ok(format!(
                    "its about {} keys",
                    HumanCount(estimate.unwrap_or(count).max(count))
                ));
            }
        }
        anyhow::Ok(format!("its {}", counted(count, "key", "keys")))
    };
    match timeout(COUNTING, counting).await {
        Ok(Ok(keys)) => Ok(keys),
        Ok(Err(error)) if error.is::<Unanswered>() => Err(error),
        Ok(Err(error)) => Ok(format!("its keys (they can't be counted: {})", in_one_line(&error))),
        Err(_) => Ok("its keys (they can't be counted now)".into()),
    }
}

fn render(found: &BucketsView<String>) -> String {
    if found.buckets.is_empty() {
        return "no bucket holds keys\n".into();
    }
    let columns = [
        ("BUCKET", Align::Left),
        ("KEYS", Align::Right),
        ("SIZE", Align::Right),
        ("EXPIRED", Align::Right),
    ];
    let mut table = Table::new(columns);
    for (bucket, listed) in &found.buckets {
        let [keys, size, expired] = match listed.contents {
            Some(BucketContents { keys, bytes, expired_bytes, estimated }) => {
                let about = if estimated { "~" } else { "" };
                let size = |bytes| format!("{about}{}", HumanBytes(bytes));
                [format!("{about}{}", HumanCount(keys)), size(bytes), size(expired_bytes)]
            }
            None => ["-", "-", "-"].map(String::from),
        };
        table.push([bucket.as_str().into(), keys.into(), size.into(), expired.into()]);
    }
    table.render()
}

pub(super) async fn clear(args: &ClearArgs) -> anyhow::Result<()> {
    let client = args.node.client()?;
    let bucket = &args.bucket;
    let sites = site::list::join(site::list::fetch(&client, bucket).await?);
    if !sites.is_empty() {
        tell!(
            "starling: warning: {bucket} is shared with {sites}; clearing it deletes its keys at all sites that still share it"
        );
    }
    if !args.consent.yes {
        let keys = describe_keys(&client, bucket).await?;
        consent::ask(&format!("clear bucket {bucket}, which deletes {keys} and any expired ones"))
            .await?;
    }
    let style = ProgressStyle::with_template("{spinner} deleted {human_pos} keys");
    let bar = ProgressBar::new_spinner().with_style(style.expect("a valid template"));
    let cleared = delete_all(&client, args, &bar).await;
    let deleted = bar.position();
    bar.finish_and_clear();
    let keys = counted(deleted, "key", "keys");
    cleared.with_context(|| format!("deleted only {keys}; remove the cause and start the command again, or use `bucket drop`"))?;
    match args.json {
        true => output::write_json(&json!({"bucket": bucket, "deleted": deleted}))?,
        false => output::write_line(&format!("deleted {keys} of {bucket}"))?,
    }
    Ok(())
}

async fn delete_all(client: &Client, args: &ClearArgs, bar: &ProgressBar) -> anyhow::Result<()> {
    let pages = Pages::new(client.clone(), &args.bucket, Some(args.consistency));
    let mut pages = pages.unrepaired().with_expired();
    let parameters = format!("consistency={}", args.consistency);
    let deletion = |view: KeyView| -> Value {
        json!({"method": "DELETE", "bucket": args.bucket, "key": view.key, "key64": view.key64})
    };
    while let Some(page) = pages.next(MAX_KEYS).await? {
        let deletions = page.keys.into_iter().map(deletion).collect();
        for result in run_batch(client, &parameters, deletions).await? {
            match result {
                OperationResult::Failed(failed) => bail!("{} ({})", failed.detail, failed.code),
                _ => bar.inc(1),
            }
        }
    }
    Ok(())
}
