//! P20: after all faults the remaining sites hold equal records, have purged all deletions, and fetch nothing.

use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use crate::evidence::Violation;
use crate::phases::{deleted, last_state, repaired, serving};
use crate::sites::deployment::{Checked, Deployment, at_site};
use crate::sites::name_of;
use starling_api::sites::PullState;
use starling_node::operation::Service;

const NAME: &str = "P20 equal sites";

/// Once the sites are equal, they must fetch no record for this long.
const QUIET_FOR: Duration = Duration::from_secs(5);

/// Waits until the sites have converged, and checks that they stay quiet.
pub(crate) async fn check(sites: &Deployment, within: Duration) -> Checked {
    // A transition may be decided late, and cause a full copy. In that case, restart the check.
    loop {
        let before = epochs(sites);
        converge(sites, within).await?;
        let fetches = sites.network.fetches();
        sleep(QUIET_FOR).await;
        let fetches = sites.network.fetches() - fetches;
        let noise = (fetches > 0).then(|| format!("records were fetched {fetches} times"));
        match noise.or_else(|| unequal(sites)) {
            None => return Ok(()),
            Some(_) if before != epochs(sites) => {}
            Some(text) => {
                return Err(Violation::new(NAME, format!("after convergence, {text}")));
            }
        }
    }
}

fn epochs(sites: &Deployment) -> Vec<Option<starling_types::Epoch>> {
    sites.worlds.iter().map(|world| Some(world.observer.latest_state()?.epoch)).collect()
}

/// Waits until the sites are equal, and then until every pull has caught up to that moment.
pub(crate) async fn converge(sites: &Deployment, within: Duration) -> Checked {
    let until = Instant::now() + within;
    let mut equal_since = None;
    loop {
        let repair = async |site: usize| {
            repaired(&sites.worlds[site]).await.map_err(|violation| at_site(site, violation))
        };
        try_join_all(sites.members().into_iter().map(repair)).await?;
        let open = unequal(sites).or_else(|| unpurged(sites));
        equal_since = open.is_none().then(|| equal_since.unwrap_or_else(Instant::now));
        let Some(open) = open.or_else(|| lagging(sites, equal_since?)) else { return Ok(()) };
        if Instant::now() >= until {
            return Err(Violation::new(NAME, format!("{within:?} later {open}")));
        }
        sleep(Duration::from_secs(2)).await;
    }
}

fn unequal(sites: &Deployment) -> Option<String> {
    let members = sites.members();
    let (first, others) = members.split_first()?;
    let keys = last_state(&sites.worlds[*first]);
    others.iter().find_map(|other| {
        let mut pairs = keys.iter().zip(last_state(&sites.worlds[*other]));
        let (ours, theirs) = pairs.find(|(ours, theirs)| {
            ours.finals.iter().any(|(_, record)| theirs.finals.iter().any(|(_, it)| it != record))
        })?;
        let [ours, theirs] = [ours, &theirs].map(|key| key.story(|_, _| false));
        Some(format!("sites {} and {} differ\n{ours}\n{theirs}", name_of(*first), name_of(*other)))
    })
}

fn unpurged(sites: &Deployment) -> Option<String> {
    sites.members().into_iter().find_map(|site| {
        let world = &sites.worlds[site];
        let left = serving(world).find_map(|(number, _)| deleted(world, number).pop())?;
        Some(format!("site {} has not purged {left:?}", name_of(site)))
    })
}

/// Finds a pull that, according to some node, is not `following` or has not caught up to `moment`.
fn lagging(sites: &Deployment, moment: Instant) -> Option<String> {
    let passed = moment.elapsed().as_secs_f64();
    sites.members().into_iter().find_map(|site| {
        let views = serving(&sites.worlds[site]).filter_map(|(_, node)| node.sites().ok());
        views.flat_map(|view| view.sites).find_map(|(other, view)| {
            let (bucket, pull) = view.buckets.iter().find(|(_, pull)| {
                pull.state != PullState::Following
                    || pull.behind_seconds.is_none_or(|it| it > passed)
            })?;
            Some(format!("site {} pulls {bucket} from {other}: {pull:?}", name_of(site)))
        })
    })
}
