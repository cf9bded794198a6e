//! Records the site of each request, and checks the guarantees that depend on the site.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::deployment::{Checked, Deployment, at_site, site_name};
use crate::evidence::{Evidence, Violation};
use crate::history::ClientOutcome;
use crate::phases::{last_state, serving};
use crate::properties;
use crate::scenario::Fault;
use starling_node::operation::Service;
use starling_protocol::causality::{Context, Dot, Record};
use starling_storage::Space;
use starling_storage::schema::parse_record_key;
use starling_types::KeyPath;

/// A write that a site has acknowledged at `quorum`.
#[derive(Debug)]
struct QuorumWrite {
    number: usize,
    site: usize,
    path: KeyPath,
    dot: Dot,
    /// The end of the client's step.
    at: Instant,
}

/// The requests whose writes a rollback may have lost.
struct Doubt {
    site: usize,
    /// The number of the first request after the rollback.
    until: usize,
    /// The requests whose writes other sites had pulled.
    pulled: BTreeSet<usize>,
}

pub(super) struct Visits<'a> {
    sites: &'a Deployment,
    /// Maps the number of a request to its site.
    site_of: RefCell<BTreeMap<usize, usize>>,
    writes: RefCell<Vec<QuorumWrite>>,
    doubt: RefCell<Option<Doubt>>,
}

impl<'a> Visits<'a> {
    pub(super) fn new(sites: &'a Deployment) -> Self {
        Self {
            sites,
            site_of: RefCell::default(),
            writes: RefCell::default(),
            doubt: RefCell::default(),
        }
    }

    /// The numbers of the requests that have written at `quorum` so far.
    pub(super) fn quorum_writes(&self) -> BTreeSet<usize> {
        self.writes.borrow().iter().map(|write| write.number).collect()
    }

    /// Notes that a site was rolled back just now. Of its earlier writes, only those in `pulled` must survive.
    pub(super) fn doubt(&self, site: usize, pulled: BTreeSet<usize>) {
        self.doubt.replace(Some(Doubt { site, until: self.sites.history.next_number(), pulled }));
    }

    fn may_be_rolled_back(&self, number: usize, site: usize) -> bool {
        let doubt = self.doubt.borrow();
        doubt
            .as_ref()
            .is_some_and(|it| it.site == site && number < it.until && !it.pulled.contains(&number))
    }

    /// Runs a step that a client takes at a site.
    pub(super) async fn record(&self, client: usize, site: usize, step: impl Future<Output = ()>) {
        let first = self.sites.history.next_number();
        step.await;
        for (number, attempt) in self.sites.history.attempts_of(client, first) {
            self.site_of.borrow_mut().insert(number, site);
            if let ClientOutcome::Written { dot, reach, .. } = attempt.outcome
                && reach.is_quorum()
            {
                let path = self.sites.worlds[site].path(attempt.key);
                self.writes.borrow_mut().push(QuorumWrite {
                    number,
                    site,
                    path,
                    dot,
                    at: Instant::now(),
                });
            }
        }
    }

    /// Checks once a second that each site has all writes older than its reported `behind_seconds`.
    pub(super) async fn watch_lag(&self, time: Duration) -> Checked {
        for _ in 0..time.as_secs() {
            sleep(Duration::from_secs(1)).await;
            self.sites.members().into_iter().try_for_each(|site| self.check_lag(site))?;
        }
        Ok(())
    }

    fn check_lag(&self, site: usize) -> Checked {
        let world = &self.sites.worlds[site];
        let writes = self.writes.borrow();
        // Skip runs with clock jumps. A restarted node measures its downtime by the wall clock, so a jump can make the
        // reported lag wrong.
        let jumps =
            world.scenario.faults.iter().any(|it| matches!(it.fault, Fault::ClockJump { .. }));
        if jumps || writes.is_empty() {
            return Ok(());
        }
        let known = self.stored_or_purged(site);
        let lacks =
            |it: &&QuorumWrite| known.get(&it.path).is_none_or(|seen| !seen.contains(it.dot));
        let views: Vec<_> = serving(world).filter_map(|(_, node)| node.sites().ok()).collect();
        for write in
            writes.iter().filter(lacks).filter(|it| !self.may_be_rolled_back(it.number, it.site))
        {
            let name = site_name(write.site);
            let age = write.at.elapsed().as_secs_f64();
            let mut lags = views.iter().filter_map(|view| {
                view.sites.get(&name)?.buckets.get(&write.path.bucket)?.behind_seconds
            });
            if let Some(lag) = lags.find(|lag| *lag < age) {
                let now = self.sites.trace.now_ms();
                let path = &write.path;
                let dot = write.dot;
                let text = format!(
                    "at {now} ms a node is {lag} s behind {name}, but no disk has {dot} of {path:?}, which is {age} s old"
                );
                return Err(at_site(site, Violation::new("P20 truthful lag", text)));
            }
        }
        Ok(())
    }

    /// The versions that any site has purged, by key. A site that joins later never sees them.
    fn purged(&self) -> BTreeMap<KeyPath, Context> {
        let mut all = BTreeMap::<KeyPath, Context>::new();
        for (path, purged) in self.sites.worlds.iter().flat_map(|world| world.observer.purged()) {
            all.entry(path).or_default().join(&purged);
        }
        all
    }

    fn stored_or_purged(&self, site: usize) -> BTreeMap<KeyPath, Context> {
        let mut known = self.purged();
        let machines = &self.sites.worlds[site].machines;
        for (key, stored) in machines.iter().flat_map(|it| it.snapshot().entries(Space::Records)) {
            if let (Ok((_, path)), Ok(record)) =
                (parse_record_key(&key), Record::from_stored_bytes(stored))
            {
                known.entry(path).or_default().join(record.context());
            }
        }
        known
    }

    /// Checks a remaining site's final records against the requests at all sites.
    pub(super) fn check(&self, site: usize) -> Vec<Violation> {
        let mut evidence = self.evidence(site);
        let site_of = self.site_of.borrow();
        let mut violations = properties::check_across_sites(&evidence);
        // Until it has rejoined, a restored site shows its clients older data.
        evidence.promises.is_honest &=
            self.doubt.borrow().as_ref().is_none_or(|it| it.site != site);
        for key in &mut evidence.keys {
            key.attempts.retain(|(number, _)| site_of[number] == site);
        }
        violations
            .extend(properties::check_within_site(&evidence, &self.sites.worlds[site].observer));
        violations
    }

    fn evidence(&self, site: usize) -> Evidence {
        let worlds = &self.sites.worlds;
        let members = self.sites.members();
        let mut recorded = self.sites.history.recorded();
        let is_lost = |(number, at): &(&usize, &usize)| {
            !members.contains(at) || self.may_be_rolled_back(**number, **at)
        };
        for (number, _) in self.site_of.borrow().iter().filter(is_lost) {
            let outcome = &mut recorded.attempts[*number].outcome;
            if matches!(outcome, ClientOutcome::Written { .. }) {
                *outcome = ClientOutcome::InDoubt("its site was removed or rolled back".into());
            }
        }
        let mut keys = last_state(&worlds[site]);
        for world in worlds {
            for (key, there) in keys.iter_mut().zip(last_state(world)) {
                key.versions.extend(there.versions);
                key.purged.join(&there.purged);
            }
        }
        // A rollback can undo the purge of an expired value that all other sites still hold.
        for key in keys.iter_mut().filter(|_| self.doubt.borrow().is_some()) {
            let held = key.finals.iter().flat_map(|(_, record)| record.versions());
            for expiring in held.filter(|version| version.expires_ms().is_some()) {
                key.purged.remove(expiring.dot());
            }
        }
        let mut evidence = Evidence::new(&worlds[site].scenario, recorded, keys);
        evidence.promises.may_lose_a_disk = worlds.iter().any(|world| world.scenario.loses_data());
        evidence
    }
}
