//! `starling site status`.

use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use tokio::time::timeout;

use super::{SITES_PATH, list};
use crate::client::NodeArgs;
use crate::output::{self, tell};
use crate::table::{Align, Cell, Table};
use starling_admin::client::{Client, read};
use starling_admin::errors::in_one_line;
use starling_admin::sites::trouble;
use starling_api::buckets::BucketsView;
use starling_api::sites::{PullState, PullView, ReversePull, SiteView, SitesView};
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
    let response = client.get_json(SITES_PATH).await?;
    output::show(&response, args.json, render)?;
    let view: SitesView = read(&response)?;
    if args.json || view.sites.is_empty() {
        return Ok(());
    }
    // Listing all buckets may fail while nodes are down. Warn instead of failing, because operators need this command
    // most during an outage.
    match filled_buckets(&client).await {
        Ok(buckets) => {
            unshared(&view, &buckets).iter().try_for_each(|line| output::write_line(line))?
        }
        Err(error) => {
            tell!("starling: can't list the buckets that are not shared: {}", in_one_line(&error));
        }
    }
    Ok(())
}

/// The buckets that may hold keys.
async fn filled_buckets(client: &Client) -> anyhow::Result<Vec<Bucket>> {
    let census = timeout(CENSUS_TIMEOUT, client.get("/v1/buckets?all=true")).await;
    let mut all: BucketsView<String> = census.context("the nodes take too long")??;
    all.buckets.retain(|_, listed| listed.contents.as_ref().is_none_or(|it| it.keys > 0));
    Ok(all.buckets.into_keys().collect())
}

/// One line for the buckets that no site pulls. With several sites, one more line for each site's missing buckets.
fn unshared(view: &SitesView, buckets: &[Bucket]) -> Vec<String> {
    let pulls = |site: &SiteView, bucket: &Bucket| {
        site.buckets.get(bucket).is_some_and(|pull: &PullView| {
            pull.named_there.unwrap_or(pull.state != PullState::Waiting)
        })
    };
    let line = |title: String, is_pulled: &dyn Fn(&Bucket) -> bool| {
        let missing = list::join(buckets.iter().filter(|bucket| !is_pulled(bucket)));
        (!missing.is_empty()).then(|| format!("{title}: {missing}"))
    };
    let nowhere =
        line("not shared".into(), &|bucket| view.sites.values().any(|site| pulls(site, bucket)));
    let sites = view.sites.iter().filter(|_| view.sites.len() > 1);
    let each = sites.filter_map(|(name, site)| {
        line(format!("not shared with {name}"), &|bucket| pulls(site, bucket))
    });
    nowhere.into_iter().chain(each).collect()
}

fn render(view: &SitesView) -> String {
    if view.sites.is_empty() {
        return "this cluster knows no other site; add one with `starling site add`\n".into();
    }
    let columns = ["SITE", "BUCKET", "STATE", "BEHIND", "NODE", "REVERSE"];
    let mut table = Table::new(columns.map(|name| (name, Align::Left)));
    let mut notes = String::new();
    for (name, site) in &view.sites {
        if site.buckets.is_empty() {
            table.push([name.as_str(), "-", "-", "-", "-", "-"].map(Cell::from));
        }
        for (bucket, pull) in &site.buckets {
            let state = pull.state.to_string();
            let behind = span(pull.behind_seconds);
            let reverse = reverse(pull);
            let row =
                [name.as_str(), bucket.as_str(), &state, &behind, pull.node.as_str(), &reverse];
            table.push(row.map(Cell::from));
            let troubles = [trouble(name, bucket, pull), reverse_trouble(name, bucket, pull)];
            notes.extend(troubles.into_iter().flatten().map(|note| note + "\n"));
        }
        if let Some(seconds) = site.clock_ahead_seconds {
            let by = span(Some(seconds.abs()));
            let way = if seconds > 0.0 { "ahead of" } else { "behind" };
            notes +=
                &format!("the clock of {name} is {by} {way} this site's; correct the wrong one\n");
        }
    }
    table.render() + &notes
}

/// The state and the lag of the other site's pull.
fn reverse(pull: &PullView) -> String {
    let Some(ReversePull { state, behind_seconds, .. }) = &pull.reverse else { return "-".into() };
    let state = state.map_or_else(|| "unknown".into(), |state| state.to_string());
    behind_seconds
        .map_or_else(|| state.clone(), |seconds| format!("{state} {}", span(Some(seconds))))
}

fn reverse_trouble(site: &SiteName, bucket: &Bucket, pull: &PullView) -> Option<String> {
    let error = pull.reverse.as_ref()?.error.as_ref().filter(|_| pull.rolled_back.is_none())?;
    Some(format!("{site} can't pull {bucket} from this site. It reports: {error}"))
}

pub(super) fn span(seconds: Option<f64>) -> String {
    match seconds {
        None => "-".into(),
        Some(seconds) if seconds < 120.0 => format!("{seconds:.1} s"),
        Some(seconds) => starling_admin::words::span(seconds.round() as u64),
    }
}
