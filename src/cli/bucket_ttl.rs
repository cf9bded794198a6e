//! `starling bucket apply-ttl`.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use serde_json::json;

use super::bucket_contents::describe_keys;
use super::consent::{self, Consent};
use super::exit::Outcome;
use super::list::name_of;
use super::{output, terminal};
use crate::client::NodeArgs;
use crate::output::tell;
use starling_admin::client::{Client, KeyName, problem};
use starling_admin::errors::WrongUsage;
use starling_admin::node_clock::NodeClock;
use starling_admin::pages::{MAX_KEYS, Pages};
use starling_admin::progress::Work;
use starling_admin::sites::before_bulk_writes;
use starling_admin::words::counted;
use starling_api::buckets::BucketView;
use starling_api::keys::KeyView;
use starling_import::Cluster;
use starling_types::dates;
use starling_types::{Bucket, Key, Level, Ttl};

/// How many keys are touched at once.
const AT_ONCE: usize = 64;

/// How often a key is touched with a condition. A key that keeps changing, and keeps its expiry, is then touched without.
const CONDITIONAL_TRIES: u32 = 3;

/// How many keys with siblings are named.
const NAMED_KEYS: u64 = 20;

/// The exit code if keys with siblings were left out.
const LEFT_OUT: u8 = 4;

#[derive(Args, Debug)]
pub(super) struct ApplyTtlArgs {
    /// The bucket
    bucket: Bucket,
    /// Also give the ttl to keys that expire sooner. If the bucket has no ttl, remove the expiry of all keys
    #[arg(long)]
    extend: bool,
    #[command(flatten)]
    consent: Consent,
    /// Write the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// The keys, counted by outcome.
#[derive(Default, Serialize)]
struct TouchCounts {
    changed: u64,
    unchanged: u64,
    siblings: u64,
}

enum TouchEnd {
    Changed,
    /// The key expires in time, or is gone.
    Unchanged,
    HasSiblings(KeyName),
}

/// One pass over the keys of a bucket.
struct TtlPass<'a> {
    client: Client,
    args: &'a ApplyTtlArgs,
    ttl: Option<Ttl>,
    clock: NodeClock,
}

pub(super) async fn run(args: &ApplyTtlArgs) -> anyhow::Result<Outcome> {
    let client = args.node.client()?;
    let bucket = &args.bucket;
    let BucketView::<String> { ttl, .. } = client.get(&format!("/v1/buckets/{bucket}")).await?;
    ensure!(
        ttl.is_some() || args.extend,
        WrongUsage(format!(
            "{bucket} has no ttl. Set one with `starling bucket set {bucket} --ttl TIME`, or add --extend to remove the \
             expiry of its keys"
        ))
    );
    if !args.consent.yes {
        let keys = describe_keys(&client, bucket).await?;
        consent::ask(&match ttl {
            None => format!("change {bucket}, so that {keys} never expire"),
            Some(ttl) if args.extend => format!("change {bucket}, so that {keys} expire in {ttl}"),
            Some(ttl) => format!("change {bucket}, so that {keys} expire in {ttl} or sooner"),
        })
        .await?;
    }
    before_bulk_writes(&client, bucket, true).await?;
    let clock = Cluster::fetch(&client).await?.clock;
    let mut counts = TouchCounts::default();
    let touched = TtlPass { client, args, ttl, clock }.touch_all(&mut counts).await;
    touched.with_context(|| {
        let keys = counted(counts.changed, "key", "keys");
        format!("changed only {keys}; remove the cause, and start the command again")
    })?;
    report(args, &counts)
}

fn report(args: &ApplyTtlArgs, counts: &TouchCounts) -> anyhow::Result<Outcome> {
    let bucket = &args.bucket;
    if args.json {
        output::write_json(&json!({"bucket": bucket, "keys": counts}))?;
    } else {
        let keys = counted(counts.changed, "key", "keys");
        let unchanged = counts.unchanged;
        output::write_line(&format!(
            "changed the expiry of {keys} of {bucket}; unchanged: {unchanged}"
        ))?;
    }
    if counts.changed + counts.unchanged + counts.siblings == 0 {
        tell!(
            "starling: warning: {bucket} has no keys; `starling bucket list --all` shows the names"
        );
    }
    if counts.siblings == 0 {
        return Ok(Outcome::Done);
    }
    tell!(
        "starling: left out {} with siblings. Write one value to each, and start the command again",
        counted(counts.siblings, "key", "keys")
    );
    Ok(Outcome::Code(LEFT_OUT))
}

impl TtlPass<'_> {
    async fn touch_all(&self, counts: &mut TouchCounts) -> anyhow::Result<()> {
        let bar = terminal::progress().meter(Work::Entries(None));
        let mut pages = Pages::new(self.client.clone(), &self.args.bucket, Some(Level::Quorum));
        while let Some(page) = pages.next(MAX_KEYS).await? {
            let mut ends =
                stream::iter(page.keys).map(|key| self.touch(key)).buffer_unordered(AT_ONCE);
            while let Some(end) = ends.try_next().await? {
                match end {
                    TouchEnd::Changed => counts.changed += 1,
                    TouchEnd::Unchanged => counts.unchanged += 1,
                    TouchEnd::HasSiblings(name) => {
                        counts.siblings += 1;
                        if counts.siblings <= NAMED_KEYS {
                            self.client
                                .progress
                                .note(&format!("key {} has siblings", name.quoted()));
                        }
                    }
                }
            }
            bar.describe(format!("changed {}", counted(counts.changed, "key", "keys")));
        }
        Ok(())
    }

    /// Whether a key with this expiry date gets the bucket's ttl.
    fn is_due(&self, expires: Option<&str>) -> anyhow::Result<bool> {
        let Some(expires) = expires else { return Ok(self.ttl.is_some()) };
        let Some(ttl) = self.ttl.filter(|_| !self.args.extend) else { return Ok(true) };
        let expires = dates::parse(expires).context("a date can't be read")?;
        Ok(expires > self.clock.now() + Duration::from_millis(ttl.ms()))
    }

    /// Touches a listed key. The condition protects the expiry of a value that a client has written since.
    async fn touch(&self, listed: KeyView) -> anyhow::Result<TouchEnd> {
        let name = KeyName::new(self.args.bucket.clone(), Key::new(name_of(&listed)?)?);
        let path = format!("{}?timeout=30s&consistency=quorum", name.path("kv"));
        let ttl = self.ttl.map_or("none".into(), |ttl| ttl.to_string());
        let failed = |answer| problem(&answer).context(format!("key {}", name.quoted()));
        let mut expires = listed.expires;
        let mut etag = Some(listed.etag);
        let mut tries = 0;
        while self.is_due(expires.as_deref())? {
            let touch = || {
                let request = self.client.request("PATCH", &path).header("starling-ttl", &ttl);
                etag.iter().fold(request, |request, etag| request.header("if-match", etag))
            };
            let answer = self.client.send_again(touch).await?;
            match answer.header("starling-error") {
                None if answer.status.is_success() => return Ok(TouchEnd::Changed),
                Some("has-siblings") => return Ok(TouchEnd::HasSiblings(name)),
                Some("not-found") => break,
                Some("precondition-failed") if etag.is_some() => tries += 1,
                _ => return Err(failed(answer)),
            }
            let answer = self.client.send_again(|| self.client.request("HEAD", &path)).await?;
            match answer.status.as_u16() {
                200 => {}
                300 => return Ok(TouchEnd::HasSiblings(name)),
                404 => break,
                _ => return Err(failed(answer)),
            }
            expires = answer.header("starling-expires").map(str::to_owned);
            etag = answer.header("etag").filter(|_| tries < CONDITIONAL_TRIES).map(str::to_owned);
        }
        Ok(TouchEnd::Unchanged)
    }
}
