//! The scenarios of `starling-sim --sites`: two or three small clusters, and the faults between them.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::operators::RESIZED_BUCKET;
use super::{
    Action, Call, ClientPlan, EDITED_KEYS, Fault, Following, KeyKind, KeyPlan, PlannedFault,
    SAFETY_PHASE, Scenario, Weather, Workload, faults, operators, workload,
};
use starling_storage::Durability;

const END_MS: u64 = SAFETY_PHASE.as_millis() as u64;

/// The minimum number of nodes per site.
const FEWEST_NODES: usize = 3;

/// The plan of a run with several sites. Sites are counted from 0.
pub(crate) struct SitesScenario {
    /// All sites have the same keys.
    pub sites: Vec<Scenario>,
    pub clients: Vec<ClientPlan>,
    /// The probability that a message between sites is lost. Late messages have the same probability.
    pub loss: f64,
    pub cuts: Vec<PlannedCut>,
    /// Each action with its delay after the end of the previous action.
    pub changes: Vec<(Duration, SitesChange)>,
}

/// A period in which one site's calls to another fail. Calls in the other direction still work.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlannedCut {
    pub at_ms: u64,
    pub for_ms: u64,
    pub from: usize,
    pub to: usize,
    /// Calls fail at once. Otherwise they hang.
    pub is_refused: bool,
}

/// An action of operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SitesChange {
    Join(usize),
    /// The other sites remove this site one by one, with a pause after each removal.
    Remove(usize, Duration),
    Copy {
        at: usize,
        from: usize,
    },
    /// Snapshots of all disks of this site are taken, and restored after at least this pause. Then the site rejoins.
    RollBack(usize, Duration),
}

impl SitesScenario {
    /// Every fourth seed edits documents. The others use siblings and `lww`, and a third of them roll a site back.
    pub(crate) fn from_seed(seed: u64) -> Self {
        let mut scenario = Self::draw(seed);
        let random = &mut StdRng::seed_from_u64(seed ^ 0x517e_7000);
        let site = random.random_range(0..scenario.sites.len());
        if random.random_bool(0.3) {
            fill_disks(random, &mut scenario.sites[site]);
        }
        if random.random_bool(0.3) {
            move_clocks(random, &mut scenario.sites[site]);
        }
        if seed % 4 == 1 {
            scenario.plan_rollback(random);
        }
        scenario
    }

    /// A rejoin relies on right clocks, and on the other sites' positions and records. So this removes the faults and
    /// the actions that would void those.
    fn plan_rollback(&mut self, random: &mut StdRng) {
        let site = random.random_range(0..self.sites.len());
        let [pause, lasts] =
            [(); 2].map(|()| Duration::from_millis(random.random_range(0..END_MS / 3)));
        self.changes = vec![(pause, SitesChange::RollBack(site, lasts))];
        for scenario in &mut self.sites {
            scenario.clocks.fill((0, 0));
            scenario.faults.retain(|it| {
                !it.fault.loses_data() && !matches!(it.fault, Fault::ClockJump { .. })
            });
        }
        // The disks of the snapshots must fit the machines at the time of the restore.
        let restored = &mut self.sites[site];
        restored.operators.clear();
        restored.faults.retain(|it| !matches!(it.fault, Fault::Move { .. } | Fault::Swap { .. }));
    }

    fn draw(seed: u64) -> Self {
        let random = &mut StdRng::seed_from_u64(seed ^ 0x517e_5000);
        let count = random.random_range(2..=3);
        let (mut keys, mut clients) = keys_and_clients(random);
        let workload = if seed % 4 == 3 { Workload::Editors } else { Workload::Listed };
        if workload == Workload::Editors {
            keys.truncate(EDITED_KEYS);
            clients.clear();
        }
        // A purge needs all nodes of all sites, so most runs have few faults.
        let share = [0.05, 0.2, 0.4, 1.0][random.random_range(0..4)];
        let site = |_| Scenario {
            workload,
            gathers_for: super::gathers_for(seed),
            ..faulty_site(random, keys.clone(), share)
        };
        Self {
            sites: (0..count).map(site).collect(),
            clients,
            loss: [0.0, 0.005, 0.03][random.random_range(0..3)],
            cuts: (0..random.random_range(0..6)).map(|_| cut(random, count)).collect(),
            changes: changes(random, count),
        }
    }

    /// The sites that share the buckets from the start.
    pub(crate) fn founders(&self) -> Vec<usize> {
        let joins = |site| self.changes.iter().any(|(_, it)| *it == SitesChange::Join(site));
        (0..self.sites.len()).filter(|site| !joins(*site)).collect()
    }
}

/// A site with three nodes and no faults. It purges deletions after a second. Each site needs its own seed, because
/// equal seeds generate equal actors.
pub(crate) fn calm_site(random: &mut StdRng, keys: Vec<KeyPlan>) -> Scenario {
    Scenario {
        seed: random.random(),
        nodes: FEWEST_NODES,
        partitions: 1 << random.random_range(0..=3),
        replication_factor: 3,
        durability: Durability::Sync,
        gc_grace: Duration::from_secs(1),
        weather: Weather::FAIR,
        clocks: vec![(0, 0); FEWEST_NODES],
        upgraded_at_ms: vec![0; FEWEST_NODES],
        keys,
        clients: Vec::new(),
        faults: Vec::new(),
        is_lazy: false,
        spares: 0,
        operators: Vec::new(),
        victim: 0,
        has_least_tokens: false,
        following: Following::Nobody,
        workload: Workload::Listed,
        has_short_lists: random.random_bool(0.5),
        gathers_for: Duration::ZERO,
        are_snapshots_noticed: false,
    }
}

/// A site with random faults. `share` is the fraction of the drawn faults to keep. As in the change feed's scenarios,
/// no fault may make a node lose data without noticing.
fn faulty_site(random: &mut StdRng, keys: Vec<KeyPlan>, share: f64) -> Scenario {
    let nodes = random.random_range(FEWEST_NODES..=4);
    let victim = random.random_range(0..nodes);
    let (spares, mut operators) = operators::plan(random, nodes);
    let mut faults = faults::plan(random, nodes, victim);
    faults.extend(faults::of_spares(random, nodes, spares));
    faults.retain(|planned| !planned.fault.deceives() && random.random_bool(share));
    faults.sort_by_key(|planned| planned.at_ms);
    let least_n = if faults.iter().any(|planned| planned.fault.loses_data()) { 2 } else { 1 };
    for planned in &mut operators {
        if let Action::Resize { n, .. } = &mut planned.action {
            *n = least_n.max(*n);
        }
    }
    Scenario {
        nodes,
        replication_factor: [least_n, 2, 3, 3][random.random_range(0..4)],
        gc_grace: Duration::from_secs(random.random_range(1..=4)),
        weather: Weather::draw(random),
        clocks: (0..nodes + spares).map(|_| faults::clock(random)).collect(),
        upgraded_at_ms: vec![0; nodes + spares],
        faults,
        spares,
        operators,
        victim,
        ..calm_site(random, keys)
    }
}

/// Fills the disks of all nodes of a site for a while, or of all except one.
fn fill_disks(random: &mut StdRng, site: &mut Scenario) {
    let (at_ms, for_ms) = period(random);
    let nodes = random.random_range(0..=1)..site.nodes;
    site.faults.extend(nodes.map(|node| PlannedFault {
        at_ms,
        for_ms,
        fault: Fault::FullDisk { node },
    }));
    site.faults.sort_by_key(|planned| planned.at_ms);
}

/// Moves all clocks of a site by up to 100 s, and later back.
fn move_clocks(random: &mut StdRng, site: &mut Scenario) {
    let (from_ms, for_ms) = period(random);
    let by_ms = random.random_range(-100_000..100_000);
    for node in 0..site.clocks.len() {
        let jump = |(at_ms, by_ms)| PlannedFault {
            at_ms,
            for_ms: 0,
            fault: Fault::ClockJump { node, by_ms },
        };
        site.faults.extend([(from_ms, by_ms), (from_ms + for_ms, -by_ms)].map(jump));
    }
    site.faults.sort_by_key(|planned| planned.at_ms);
}

/// The start and the length of a fault, in ms.
fn period(random: &mut StdRng) -> (u64, u64) {
    let at_ms = random.random_range(0..END_MS);
    (at_ms, random.random_range(500..30_000).min(END_MS - at_ms))
}

/// The usual keys in two buckets. Clients are slower and delete more than usual, so that keys stay deleted long enough
/// to be purged.
fn keys_and_clients(random: &mut StdRng) -> (Vec<KeyPlan>, Vec<ClientPlan>) {
    const SLOWER: usize = 4;
    let (mut keys, mut clients) = workload::plan(random, FEWEST_NODES, 1);
    for (number, key) in keys.iter_mut().enumerate().filter(|(_, it)| it.kind != KeyKind::Lww) {
        key.bucket = RESIZED_BUCKET;
        key.name = format!("k{number}");
    }
    for ClientPlan { steps } in &mut clients {
        steps.truncate(steps.len() / SLOWER);
        for step in steps {
            step.think_ms *= SLOWER as u64;
            if let Call::Put(with) = step.call
                && !keys[step.key].kind.builds_on_itself()
                && random.random_bool(0.4)
            {
                step.call = Call::Delete(with);
            }
        }
    }
    (keys, clients)
}

fn two_of(random: &mut StdRng, sites: usize) -> (usize, usize) {
    let first = random.random_range(0..sites);
    (first, (first + random.random_range(1..sites)) % sites)
}

fn cut(random: &mut StdRng, sites: usize) -> PlannedCut {
    let (from, to) = two_of(random, sites);
    let (at_ms, for_ms) = period(random);
    PlannedCut { at_ms, for_ms, from, to, is_refused: random.random_bool(0.4) }
}

fn changes(random: &mut StdRng, sites: usize) -> Vec<(Duration, SitesChange)> {
    let pause = |random: &mut StdRng| Duration::from_millis(random.random_range(0..END_MS / 3));
    let (at, from) = two_of(random, sites);
    let removal = SitesChange::Remove(random.random_range(0..sites), pause(random) / 2);
    let chances = [
        (SitesChange::Join(sites - 1), 0.5),
        (SitesChange::Copy { at, from }, 0.3),
        (removal, if sites > 2 { 0.5 } else { 0.1 }),
    ];
    let draw = |(change, chance)| random.random_bool(chance).then(|| (pause(random), change));
    chances.into_iter().filter_map(draw).collect()
}
