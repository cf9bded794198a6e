//! Lets two sites exchange their last writes before their sharing ends.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use tokio::time::Instant;

use super::list::SiteNames;
use super::{SITES_PATH, status};
use crate::output::tell;
use starling_admin::client::{Client, read};
use starling_admin::polling::{self, NotYet};
use starling_api::sites::{PullState, PullView, SitesView};
use starling_types::{Bucket, SiteName};

/// A pull that is stuck for this long is given up. A lost site must not keep an operator from removing it.
const GIVE_UP_AFTER: Duration = Duration::from_secs(5);

/// One direction of a shared bucket.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Direction {
    site: SiteName,
    bucket: Bucket,
    is_outgoing: bool,
}

/// A direction that lacks writes from before the command.
struct Lag {
    direction: Direction,
    is_stuck: bool,
    behind_seconds: Option<f64>,
}

impl Lag {
    /// The source and the destination of the writes.
    fn ends(&self) -> (&str, &str) {
        let Direction { site, is_outgoing, .. } = &self.direction;
        if *is_outgoing { ("this site", site.as_str()) } else { (site.as_str(), "this site") }
    }

    fn warning(&self) -> String {
        let (from, to) = self.ends();
        let bucket = &self.direction.bucket;
        match self.behind_seconds {
            None => format!("any write to {bucket} at {from} may never reach {to}"),
            behind => format!(
                "writes to {bucket} at {from} in the last {} may never reach {to}",
                status::span(behind)
            ),
        }
    }
}

/// Waits until this site and each of `sites` have the other's writes from before now, in `only` or in all buckets. Warns
/// of the writes that may stay behind, where a pull is stuck or the caller does not wait.
pub(crate) async fn drain(
    client: &Client,
    sites: &SiteNames,
    only: Option<&Bucket>,
    waits: bool,
) -> anyhow::Result<()> {
    let begun = Instant::now();
    let mut stuck_since = BTreeMap::new();
    // Fail at once if no node responds.
    client.get_patiently::<SitesView>(SITES_PATH).await?;
    let check = async || {
        let waited = begun.elapsed();
        let lags = lags(&read(&polling::fetch(client, SITES_PATH).await?)?, sites, only, waited);
        let since =
            |lag: &Lag| stuck_since.get(&lag.direction).copied().unwrap_or_else(Instant::now);
        let stuck =
            lags.iter().filter(|lag| lag.is_stuck).map(|lag| (lag.direction.clone(), since(lag)));
        stuck_since = stuck.collect();
        let has_hope = |lag: &&Lag| {
            stuck_since.get(&lag.direction).is_none_or(|at| at.elapsed() < GIVE_UP_AFTER)
        };
        if let Some(lag) = lags.iter().find(has_hope).filter(|_| waits) {
            let (from, to) = lag.ends();
            let bucket = &lag.direction.bucket;
            bail!(NotYet(format!(
                "the last writes to {bucket} at {from} have not reached {to}; --no-wait skips this"
            )));
        }
        Ok(lags)
    };
    for lag in polling::until(&crate::terminal::progress(), None, check).await? {
        tell!("starling: warning: {}", lag.warning());
    }
    Ok(())
}

fn lags(view: &SitesView, sites: &SiteNames, only: Option<&Bucket>, waited: Duration) -> Vec<Lag> {
    let mut lags = Vec::new();
    for (name, site) in view.sites.iter().filter(|(name, _)| sites.contains(*name)) {
        for (bucket, pull) in
            site.buckets.iter().filter(|(it, _)| only.is_none_or(|only| only == *it))
        {
            for (is_outgoing, state, behind_seconds) in directions(pull) {
                if behind_seconds.is_none_or(|seconds| seconds > waited.as_secs_f64()) {
                    let direction =
                        Direction { site: name.clone(), bucket: bucket.clone(), is_outgoing };
                    let is_stuck =
                        matches!(state, None | Some(PullState::Waiting | PullState::Failing));
                    lags.push(Lag { direction, is_stuck, behind_seconds });
                }
            }
        }
    }
    lags
}

/// For both directions: whether it is outgoing, its state if that is known, and its lag.
fn directions(pull: &PullView) -> [(bool, Option<PullState>, Option<f64>); 2] {
    let reverse = pull.reverse.as_ref();
    [
        (false, Some(pull.state), pull.behind_seconds),
        (true, reverse.and_then(|it| it.state), reverse.and_then(|it| it.behind_seconds)),
    ]
}
