//! `starling site wait`.

use std::time::Duration;

use anyhow::{bail, ensure};
use clap::Args;

use tokio::time::Instant;

use super::{SiteArgs, find, list, require_shared};
use crate::output;
use starling_admin::client::{Client, read};
use starling_admin::polling::{self, NotYet};
use starling_admin::sites::{SITES_PATH, missing};
use starling_api::cluster::ClusterView;
use starling_api::sites::SiteView;
use starling_types::{SiteName, Ttl};

/// How long a node may show an outdated state of a pull.
const STALE_STATUS: Duration = Duration::from_secs(5);

#[derive(Args, Debug)]
pub(crate) struct SiteWaitArgs {
    /// Fail after this time, such as 30s or 2h [default: no limit]
    #[arg(long, value_name = "TIME")]
    timeout: Option<Ttl>,
    #[command(flatten)]
    site: SiteArgs,
}

pub(super) async fn run(args: &SiteWaitArgs) -> anyhow::Result<()> {
    let begun = Instant::now();
    let client = args.site.node.client()?;
    let name = &args.site.name;
    // In this order, a loss that is accepted between the two checks has already voided the pulls' notes.
    let has_all = async || {
        refuse_lost_disks(&client).await?;
        check(&client, name, begun).await
    };
    let site = polling::until(&crate::terminal::progress(), args.timeout, has_all).await?;
    let buckets = list::join(site.buckets.keys());
    Ok(output::write_line(&format!("caught up with {name} in {buckets}"))?)
}

/// Fails while a lost disk may have held the only copy of pulled records. The pulls learn of that only once an operator
/// accepts the loss.
async fn refuse_lost_disks(client: &Client) -> anyhow::Result<()> {
    let cluster: ClusterView = read(&polling::fetch(client, "/v1/cluster").await?)?;
    let Some(verdict) = cluster.verdict else { return Ok(()) };
    ensure!(
        !verdict.lost_disks,
        NotYet(
            "this site has lost disks, and perhaps pulled keys; follow `starling cluster status`"
                .into()
        )
    );
    Ok(())
}

/// Checks that this site has pulled all writes that site `name` had acknowledged by the time `begun`.
pub(crate) async fn check(
    client: &Client,
    name: &SiteName,
    begun: Instant,
) -> anyhow::Result<SiteView> {
    // A pull has caught up once its lag is at most `waited`. Measure `waited` before the request, so that a slow
    // response can't make a lagging pull pass.
    let waited = begun.elapsed();
    let response = polling::fetch(client, SITES_PATH).await?;
    let site = find(read(&response)?, name)?;
    require_shared(name, &site)?;
    let Some(missing) = missing(name, &site, waited) else { return Ok(site) };
    // Only an operator ends a rollback's halt. Allow for a status from just before the rejoin.
    if waited > STALE_STATUS && site.buckets.values().any(|pull| pull.rolled_back.is_some()) {
        bail!(missing);
    }
    bail!(NotYet(missing))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn missing_after_two_seconds(pulls: [(&str, Option<f64>); 2]) -> Option<String> {
        let [a, b] = pulls.map(
            |(state, behind)| json!({"state": state, "behind_seconds": behind, "node": "n", "error": "cut"}),
        );
        let site = read(&json!({"cluster_id": "1", "urls": [], "buckets": {"a": a, "b": b}}));
        missing(
            &SiteName::new("nyc").expect("valid"),
            &site.expect("a site"),
            Duration::from_secs(2),
        )
    }

    #[test]
    fn every_bucket_has_to_cover_the_start_of_the_command() {
        let done = ("following", Some(2.0));
        for (pulls, expected) in [
            ([done, ("failing", Some(1.0))], None),
            ([done, ("following", Some(2.001))], Some("b has not caught up with nyc")),
            ([("copying", None), done], Some("a is being copied from nyc")),
            ([("copying", None), ("failing", Some(9.0))], Some("b can't be pulled from nyc: cut")),
        ] {
            assert_eq!(missing_after_two_seconds(pulls).as_deref(), expected);
        }
    }
}
