//! `starling site wait`.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use serde_json::Value;
use tokio::time::Instant;

use super::{SITES_PATH, SiteArgs, find, list, require_shared, status};
use crate::client::{Client, read};
use crate::features::SITES;
use crate::output;
use crate::polling::{self, NotYet};
use starling_api::sites::{PullState, PullView, SiteView, SitesView};
use starling_types::{Bucket, SiteName, Ttl};

/// How long a restore or an import waits for other sites. A lost site must not hold up the other buckets.
const BULK_PATIENCE: &str = "1m";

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
    let (begun, client, name) = (Instant::now(), args.site.node.client()?, &args.site.name);
    // In this order, a loss that is accepted between the two checks has already voided the pulls' notes.
    let has_all = async || {
        refuse_lost_disks(&client).await?;
        check(&client, name, begun).await
    };
    let site = polling::until(args.timeout, has_all).await?;
    let buckets = list::join(site.buckets.keys());
    Ok(output::write_line(&format!("caught up with {name} in {buckets}"))?)
}

/// Fails while a lost disk may have held the only copy of pulled records. The pulls learn of that only once an operator
/// accepts the loss.
async fn refuse_lost_disks(client: &Client) -> anyhow::Result<()> {
    let cluster = polling::fetch(client, "/v1/cluster").await?;
    let verdict = &cluster["verdict"];
    let mut commands =
        verdict["advice"].as_array().into_iter().flatten().filter_map(|it| it["command"].as_str());
    ensure!(
        verdict["code"] != "no-quorum" || !commands.any(|it| it.contains("--accept-loss")),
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
    let response = match polling::fetch(client, SITES_PATH).await {
        Err(error) if error.is::<NotYet>() => return Err(error),
        fetched => SITES.explain(client, fetched).await?,
    };
    let site = find(read(&response)?, name)?;
    require_shared(name, &site)?;
    let Some(missing) = missing(name, &site, waited) else { return Ok(site) };
    // Only an operator ends a rollback's halt. Allow for a status from just before the rejoin.
    if waited > STALE_STATUS && site.buckets.values().any(|pull| pull.rolled_back.is_some()) {
        bail!(missing);
    }
    bail!(NotYet(missing))
}

/// Waits until this site has the other sites' writes to `bucket`, if the outcome of a restore or an import depends on
/// the bucket's current values.
///
/// The caller sets `keeps_values` if it looks at current values to decide what to write. Document buckets always need
/// the wait: a restored counter already includes other sites' increments, so increments that arrive afterwards would
/// count twice.
pub(crate) async fn before_bulk_writes(
    client: &Client,
    bucket: &Bucket,
    keeps_values: bool,
) -> anyhow::Result<()> {
    let begun = Instant::now();
    let properties: Value = client.get_patiently(&format!("/v1/buckets/{bucket}")).await?;
    if properties["sites"].is_null() || !(keeps_values || properties["documents"] == true) {
        return Ok(());
    }
    let has_joined =
        |pull: &PullView| pull.state != PullState::Waiting || pull.behind_seconds.is_some();
    let check = async || {
        let waited = begun.elapsed();
        let all: SitesView = read(&polling::fetch(client, SITES_PATH).await?)?;
        for (name, mut site) in all.sites {
            site.buckets.retain(|shared, pull| shared == bucket && has_joined(pull));
            if let Some(missing) = missing(&name, &site, waited) {
                bail!(NotYet(missing));
            }
        }
        Ok(())
    };
    polling::until(Some(BULK_PATIENCE.parse()?), check).await.with_context(|| {
        format!(
            "nothing was written, because {bucket} may lack writes of another site. Repeat this once `starling site wait` \
             succeeds with the same token, or write into another bucket"
        )
    })
}

/// Describes one pull whose lag exceeds `waited`, preferring a stuck one. `None` if all pulls have caught up.
fn missing(name: &SiteName, site: &SiteView, waited: Duration) -> Option<String> {
    let is_late = |pull: &PullView| pull.behind_seconds.is_none_or(|it| it > waited.as_secs_f64());
    let is_stuck = |pull: &PullView| matches!(pull.state, PullState::Waiting | PullState::Failing);
    let late = site.buckets.iter().filter(|(_, pull)| is_late(pull));
    let (bucket, pull) = late.min_by_key(|(_, pull)| !is_stuck(pull))?;
    Some(match status::trouble(name, bucket, pull) {
        Some(trouble) if is_stuck(pull) => trouble,
        _ if pull.state == PullState::Copying => format!("{bucket} is being copied from {name}"),
        _ => format!("{bucket} has not caught up with {name}"),
    })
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
