//! A run with random faults. Each site has its own nemesis and operators, and some clients change sites.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all, join4, try_join, try_join_all};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::deployment::{Checked, Deployment, at_site};
use super::network::Blockage;
use super::visits::Visits;
use crate::client::Client;
use crate::editors::Editors;
use crate::evidence::Violation;
use crate::phases::{LONGEST_OPERATION, PURGED_WITHIN, calm, recovered, trees_are_right};
use crate::properties::p20_equal_sites as p20;
use crate::run::{Options, RunOutcome, shut_down};
use crate::scenario::SAFETY_PHASE;
use crate::scenario::sites::{PlannedCut, SitesChange, SitesScenario};
use crate::world::World;
use crate::{nemesis, operators};
use starling_node::operation::SiteOrder;

const DELAY_MS: std::ops::RangeInclusive<u64> = 20..=300;

/// The time in which a pull's note reaches the disks of other nodes.
const NOTES_SPREAD: Duration = Duration::from_secs(2);

struct FaultyRun<'a> {
    sites: &'a Deployment,
    scenario: &'a SitesScenario,
    visits: Visits<'a>,
    /// Indexed by site. Pushing keeps the indexes right, because sites join in the order of their numbers.
    editors: RefCell<Vec<Editors>>,
}

pub(super) fn run(seed: u64, options: &Options) -> RunOutcome {
    let scenario = &SitesScenario::from_seed(seed);
    Deployment::play(&scenario.sites, options, async |sites| {
        let run =
            FaultyRun { sites, scenario, visits: Visits::new(sites), editors: <_>::default() };
        let played = run.play().await;
        let mut editors = run.editors.take();
        join_all(editors.iter_mut().map(Editors::stop)).await;
        let violations = match played {
            Ok(()) => run.judge(&editors).await,
            Err(violation) => vec![violation],
        };
        let recorded = sites.history.recorded();
        let operations = recorded.attempts.len() + editors.first().map_or(0, Editors::writes);
        RunOutcome { violations, operations, succeeded: recorded.succeeded(), ..<_>::default() }
    })
}

impl FaultyRun<'_> {
    async fn play(&self) -> Checked {
        self.join(&self.scenario.founders()).await?;
        let clients = join_all((0..self.scenario.clients.len()).map(|number| self.client(number)));
        join(clients, try_join(self.change_sites(), self.make_faults())).await.1.map(drop)
    }

    async fn join(&self, new: &[usize]) -> Checked {
        self.sites.join(new).await?;
        let mut editors = self.editors.borrow_mut();
        for &site in new {
            let started = Editors::at_site(&self.sites.worlds[site], site, editors.first());
            editors.push(started);
        }
        Ok(())
    }

    async fn change_sites(&self) -> Checked {
        for (pause, change) in &self.scenario.changes {
            sleep(*pause).await;
            match *change {
                SitesChange::Join(site) => self.join(&[site]).await?,
                SitesChange::Remove(site, pause) => self.sites.remove(site, pause).await?,
                SitesChange::Copy { at, from } => {
                    self.sites.order(at, from, SiteOrder::Copy).await?
                }
                SitesChange::RollBack(site, pause) => self.roll_back(site, pause).await?,
            }
        }
        Ok(())
    }

    async fn roll_back(&self, site: usize, pause: Duration) -> Checked {
        let sites = self.sites;
        let snapshots = self.sites.snapshots(site);
        // A real grace lasts a day, so a pull's lag hardly matters. Here it lasts seconds, so wait for the pulls.
        sleep(pause + sites.worlds[site].scenario.gc_grace).await;
        let pulled = self.visits.quorum_writes();
        sites.pulled_from(site).await?;
        sleep(NOTES_SPREAD).await;
        sites.roll_back(site, snapshots);
        self.visits.doubt(site, pulled);
        sites.halts(site).await?;
        sleep(pause / 2).await;
        sites.rejoin(site).await
    }

    /// Runs a client's script. Half of the clients often switch sites, and keep their contexts.
    async fn client(&self, number: usize) {
        let worlds = &self.sites.worlds;
        let mut random = StdRng::seed_from_u64(worlds[0].scenario.seed ^ number as u64);
        let mut client = Client::new(number, Arc::clone(&worlds[0]));
        let mut choice = number / 2;
        for step in &self.scenario.clients[number].steps {
            worlds[0].pause(Duration::from_millis(step.think_ms)).await;
            choice += usize::from(number % 2 == 1 && random.random_bool(0.3));
            let members = self.sites.members();
            let site = members[choice % members.len()];
            self.visits.record(number, site, client.step_in(&worlds[site], step)).await;
        }
    }

    /// Injects all faults, ends them, and waits until all nodes serve.
    async fn make_faults(&self) -> Checked {
        let Deployment { worlds, network, trace, .. } = self.sites;
        network.set_weather(DELAY_MS, self.scenario.loss);
        let faults = join_all(worlds.iter().cloned().map(nemesis::run));
        let actions = join_all(worlds.iter().cloned().map(operators::run));
        let cuts = join_all(self.scenario.cuts.iter().map(|cut| self.cut(cut)));
        join4(faults, actions, cuts, self.visits.watch_lag(SAFETY_PHASE)).await.3?;
        trace.note("phase", "no faults from now on");
        network.set_weather(DELAY_MS, 0.0);
        let recover = async |(site, world): (usize, &Arc<World>)| {
            calm(world);
            world.hurry();
            recovered(world).await.map_err(|violation| at_site(site, violation))
        };
        try_join_all(worlds.iter().enumerate().map(recover)).await.map(drop)
    }

    async fn cut(&self, cut: &PlannedCut) {
        sleep(Duration::from_millis(cut.at_ms)).await;
        let blockage = if cut.is_refused { Blockage::RefuseAll } else { Blockage::HoldAll };
        let _gate = self.sites.network.block(cut.from, cut.to, blockage);
        sleep(Duration::from_millis(cut.for_ms)).await;
        self.sites.trace.note("gate", &format!("ends: {cut:?}"));
    }

    async fn judge(&self, editors: &[Editors]) -> Vec<Violation> {
        let members = self.sites.members();
        let worlds = self.sites.worlds.iter().enumerate();
        worlds.filter(|(site, _)| !members.contains(site)).for_each(|(_, world)| shut_down(world));
        let mut violations = Vec::from_iter(self.converge().await.err());
        for &site in &members {
            let mut found = self.visits.check(site);
            found.extend(editors[site].finish_with(&members).await);
            trees_are_right(&self.sites.worlds[site], &mut found).await;
            violations.extend(found.into_iter().map(|violation| at_site(site, violation)));
        }
        violations
    }

    async fn converge(&self) -> Checked {
        sleep(LONGEST_OPERATION).await;
        p20::converge(self.sites, PURGED_WITHIN).await?;
        self.sites.trace.note("phase", "late messages arrive");
        self.sites.worlds.iter().for_each(|world| world.common.network.hurry());
        sleep(LONGEST_OPERATION).await;
        p20::check(self.sites, PURGED_WITHIN).await
    }
}
