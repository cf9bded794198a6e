//! A bucket's list of sites on the command line.

use std::collections::BTreeSet;
use std::fmt::Display;

use anyhow::ensure;

use super::drain::drain;
use starling_admin::client::{Client, json, read};
use starling_api::buckets::BucketView;
use starling_types::{Bucket, SiteName};

/// The value of `--sites` that names no site.
const NONE: &str = "none";

pub(crate) type SiteNames = BTreeSet<SiteName>;

pub(crate) fn parse_name(text: &str) -> anyhow::Result<SiteName> {
    ensure!(text != NONE, "`{NONE}` can't be the name of a site");
    Ok(SiteName::new(text)?)
}

pub(crate) fn parse(text: &str) -> anyhow::Result<SiteNames> {
    match text {
        NONE => Ok(SiteNames::new()),
        _ => text.split(',').map(str::trim).map(parse_name).collect(),
    }
}

/// Joins names for a sentence.
pub(crate) fn join(names: impl IntoIterator<Item = impl Display>) -> String {
    names.into_iter().map(|name| name.to_string()).collect::<Vec<_>>().join(", ")
}

/// Joins names as `--sites` takes them. `None` if there are none.
pub(crate) fn as_flag<'a>(names: impl IntoIterator<Item = &'a SiteName>) -> Option<String> {
    let names: Vec<&str> = names.into_iter().map(SiteName::as_str).collect();
    (!names.is_empty()).then(|| names.join(","))
}

pub(crate) async fn fetch(client: &Client, bucket: &Bucket) -> anyhow::Result<SiteNames> {
    let path = format!("/v1/buckets/{bucket}");
    let response = client.send_again(|| client.request("GET", &path)).await?;
    Ok(read::<BucketView<String>>(&json(&response)?)?.sites)
}

/// Drains the sites that share the bucket now, and that `wanted` lacks.
pub(crate) async fn drain_others(
    client: &Client,
    bucket: &Bucket,
    wanted: &SiteNames,
    waits: bool,
) -> anyhow::Result<()> {
    let dropped = &fetch(client, bucket).await? - wanted;
    if dropped.is_empty() {
        return Ok(());
    }
    drain(client, &dropped, Some(bucket), waits).await
}
