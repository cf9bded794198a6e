//! `starling site status`.

use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use tokio::time::timeout;

use super::{SITES_PATH, list};
use crate::client::{Client, NodeArgs, read};
use crate::exit::in_one_line;
use crate::features::SITES;
use crate::output::{self, tell};
use crate::table::{Align, Cell, Table};
use starling_api::buckets::BucketsView;
use starling_api::sites::{PullState, PullView, SitesView};
use starling_types::{Bucket, SiteName};

/// The timeout for listing all buckets that hold keys.
const CENSUS_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Args, Debug)]
pub(crate) struct SiteStatusArgs {
    /// Write the node's response as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

pub(super) async fn run(args: &SiteStatusArgs) -> anyhow::Result<()> {
    let client = args.node.client()?;
    let response = SITES.explain(&client, client.get_json(SITES_PATH).await).await?;
    output::show(&response, args.json, render)?;
    let view: SitesView = read(&response)?;
    if args.json || view.sites.is_empty() {
        return Ok(());
    }
    // Listing all buckets may fail while nodes are down. Warn instead of failing, because operators need this command
    // most during an outage.
    match unshared(&client, &view).await {
        Ok(buckets) if buckets.is_empty() => {}
        Ok(buckets) => output::write_line(&format!("not shared: {}", list::join(buckets)))?,
        Err(error) => {
            tell!("starling: can't list the buckets that are not shared: {}", in_one_line(&error));
        }
    }
    Ok(())
}

/// The buckets that may hold keys, and that no other site pulls.
async fn unshared(client: &Client, view: &SitesView) -> anyhow::Result<Vec<Bucket>> {
    let census = timeout(CENSUS_TIMEOUT, client.get("/v1/buckets?all=true")).await;
    let mut all: BucketsView<String> = census.context("the nodes take too long")??;
    all.buckets.retain(|bucket, listed| {
        let mut pulls = view.sites.values().filter_map(|site| site.buckets.get(bucket));
        pulls.all(|pull| pull.state == PullState::Waiting)
            && listed.contents.as_ref().is_none_or(|it| it.keys > 0)
    });
    Ok(all.buckets.into_keys().collect())
}

fn render(view: &SitesView) -> String {
    if view.sites.is_empty() {
        return "this cluster knows no other site; add one with `starling site add`\n".into();
    }
    let columns = ["SITE", "BUCKET", "STATE", "BEHIND", "NODE"];
    let mut table = Table::new(columns.map(|name| (name, Align::Left)));
    let mut notes = String::new();
    for (name, site) in &view.sites {
        if site.buckets.is_empty() {
            table.push([name.as_str(), "-", "-", "-", "-"].map(Cell::from));
        }
        for (bucket, pull) in &site.buckets {
            let (state, behind) = (pull.state.to_string(), behind(pull));
            let row = [name.as_str(), bucket.as_str(), &state, &behind, pull.node.as_str()];
            table.push(row.map(Cell::from));
            notes.extend(trouble(name, bucket, pull).map(|note| note + "\n"));
        }
    }
    table.render() + &notes
}

fn behind(pull: &PullView) -> String {
    match pull.behind_seconds {
        None => "-".into(),
        Some(seconds) if seconds < 120.0 => format!("{seconds:.1} s"),
        Some(seconds) => output::span(seconds as u64),
    }
}

/// Explains a state that may need an operator's action.
pub(super) fn trouble(site: &SiteName, bucket: &Bucket, pull: &PullView) -> Option<String> {
    match pull.state {
        PullState::Waiting => {
            Some(format!("{bucket} at {site} does not name this site in its --sites"))
        }
        PullState::Failing => {
            let error = pull.error.as_deref().unwrap_or("unknown error");
            Some(format!("{bucket} can't be pulled from {site}: {error}"))
        }
        PullState::Differs => {
            Some(format!("{bucket} has other sites at {site}; every site has to name all others"))
        }
        PullState::Copying | PullState::Following | PullState::Unknown => None,
    }
}
