//! Waits for the pulls from other sites.

use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::time::Instant;

use crate::client::{Client, read};
use crate::polling::{self, NotYet};
use starling_api::sites::{PullState, PullView, SiteView, SitesView};
use starling_types::{Bucket, SiteName};

pub const SITES_PATH: &str = "/v1/sites";

/// How long a restore or an import waits for other sites. A lost site must not hold up the other buckets.
const BULK_PATIENCE: &str = "1m";

/// Waits until this site has the other sites' writes to `bucket`, if the outcome of a restore or an import depends on
/// the bucket's current values.
///
/// The caller sets `keeps_values` if it looks at current values to decide what to write. Document buckets always need
/// the wait: a restored counter already includes other sites' increments, so increments that arrive afterwards would
/// count twice.
pub async fn before_bulk_writes(
    client: &Client,
    bucket: &Bucket,
    keeps_values: bool,
) -> anyhow::Result<()> {
    let begun = Instant::now();
    let properties = client.bucket_view(bucket).await?;
    if properties.sites.is_empty() || !(keeps_values || properties.documents) {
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
    polling::until(&client.progress, Some(BULK_PATIENCE.parse()?), check).await.with_context(|| {
        format!(
            "nothing was written, because {bucket} may lack writes of another site. Repeat this once `starling site wait` \
             succeeds with the same token, or write into another bucket"
        )
    })
}

/// Describes one pull whose lag exceeds `waited`, preferring a stuck one. `None` if all pulls have caught up.
pub fn missing(name: &SiteName, site: &SiteView, waited: Duration) -> Option<String> {
    let is_late = |pull: &PullView| pull.behind_seconds.is_none_or(|it| it > waited.as_secs_f64());
    let is_stuck = |pull: &PullView| matches!(pull.state, PullState::Waiting | PullState::Failing);
    let late = site.buckets.iter().filter(|(_, pull)| is_late(pull));
    let (bucket, pull) = late.min_by_key(|(_, pull)| !is_stuck(pull))?;
    Some(match trouble(name, bucket, pull) {
        Some(trouble) if is_stuck(pull) => trouble,
        _ if pull.state == PullState::Copying => format!("{bucket} is being copied from {name}"),
        _ => format!("{bucket} has not caught up with {name}"),
    })
}

/// Explains a state that may need an operator's action.
pub fn trouble(site: &SiteName, bucket: &Bucket, pull: &PullView) -> Option<String> {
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
