//! The simulated world: machines, network, keys, and their observer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use super::history::History;
use super::machine::{Common, KeptWitness, Machine, MachineWitness};
use super::observer::Observer;
use super::scenario::{KeyKind, Scenario};
use super::trace::Trace;
use starling_config::{InitialNode, Overrides, Settings};
use starling_node::operation::SiteTransport;
use starling_node::{PlantedBug, StartError};
use starling_peer::PeerAddress;
use starling_peer::loopback::{Happening, LoopbackNetwork};
use starling_protocol::causality::Resolve;
use starling_types::{
    Bucket, Key, KeyPath, NodeId, PartitionCount, ReplicationFactor, Weight, Zone,
};

/// The parts of a scenario to play. `None` selects all parts of that kind, and is the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// The numbers of the faults.
    pub faults: Option<Vec<usize>>,
    /// Sorted pairs of a client's number and a step's number.
    pub steps: Option<Vec<(usize, usize)>>,
    /// The numbers of the operators' actions.
    pub actions: Option<Vec<usize>>,
}

impl Selection {
    pub fn has_fault(&self, fault: usize) -> bool {
        self.faults.as_ref().is_none_or(|faults| faults.contains(&fault))
    }

    pub fn has_action(&self, action: usize) -> bool {
        self.actions.as_ref().is_none_or(|actions| actions.contains(&action))
    }

    pub fn has_step(&self, client: usize, step: usize) -> bool {
        self.steps.as_ref().is_none_or(|steps| steps.binary_search(&(client, step)).is_ok())
    }
}

/// The parts of a run that several worlds can share.
pub(crate) struct Surroundings {
    pub trace: Trace,
    pub history: History,
    pub sites: Option<Arc<dyn SiteTransport>>,
}

pub(crate) struct World {
    pub scenario: Scenario,
    /// The parts of the scenario to play.
    pub only: Selection,
    /// Indexed by machine number.
    pub machines: Vec<Arc<Machine>>,
    pub common: Common,
    /// The clients' requests and responses.
    pub history: History,
    pub observer: Arc<Observer>,
    paths: Vec<KeyPath>,
    template: Settings,
    /// Set by `hurry`.
    hurries: AtomicBool,
}

impl World {
    /// A world in which nothing runs yet.
    pub(crate) fn new(
        scenario: Scenario,
        only: Selection,
        bug: Option<PlantedBug>,
        trace: Trace,
    ) -> Arc<Self> {
        let alone = Surroundings { trace, history: History::default(), sites: None };
        Self::within(scenario, only, bug, alone)
    }

    /// Like [`Self::new`], for one of several sites.
    pub(crate) fn within(
        scenario: Scenario,
        only: Selection,
        bug: Option<PlantedBug>,
        Surroundings { trace, history, sites }: Surroundings,
    ) -> Arc<Self> {
        let observer = Arc::new(Observer::default());
        let network = LoopbackNetwork::new(scenario.seed ^ 0x4e74);
        network.set_climate(scenario.weather.link());
        watch_network(&network, &trace);
        let common = Common {
            network,
            sites,
            history: history.clone(),
            trace: trace.clone(),
            on_batch: watch_disks(&observer, &trace),
            on_untaken: watch_hints(&observer, scenario.is_lazy),
            bug,
            durability: scenario.durability,
            has_least_tokens: scenario.has_least_tokens,
            has_short_lists: scenario.has_short_lists,
            gathers_for: scenario.gathers_for,
            seed: scenario.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15),
        };
        let machine = |(number, clock): (usize, &(i64, i64))| {
            let machine = Machine::new(number, address(number), *clock);
            Arc::new(machine.upgraded_at(scenario.upgraded_at_ms[number]))
        };
        Arc::new(Self {
            machines: scenario.clocks.iter().enumerate().map(machine).collect(),
            paths: scenario.keys.iter().map(|key| path(key.bucket, &key.name)).collect(),
            template: settings(&scenario),
            common,
            history,
            observer,
            only,
            scenario,
            hurries: AtomicBool::new(false),
        })
    }

    pub(crate) fn path(&self, key: usize) -> KeyPath {
        self.paths[key].clone()
    }

    pub(crate) fn kind(&self, key: usize) -> &KeyKind {
        &self.scenario.keys[key].kind
    }

    /// A key's bucket and name.
    pub(crate) fn key_name(&self, key: usize) -> String {
        let plan = &self.scenario.keys[key];
        format!("{}/{}", plan.bucket, plan.name)
    }

    /// Writes a line about a client's attempt to the trace.
    pub(crate) fn note(&self, client: usize, attempt: usize, what: &str) {
        self.common.trace.note(&format!("client{client}"), &format!("#{attempt} {what}"));
    }

    /// Sleeps between a client's steps. After `hurry`, pauses are 50 times shorter.
    pub(crate) async fn pause(&self, pause: Duration) {
        let pause = match self.hurries.load(Ordering::Relaxed) {
            true => pause / 50,
            false => pause,
        };
        sleep(pause).await;
    }

    /// Shortens the clients' pauses from now on.
    pub(crate) fn hurry(&self) {
        self.hurries.store(true, Ordering::Relaxed);
    }

    /// Switches all machines on, without waiting for their nodes.
    pub(crate) fn power_on_all(self: &Arc<Self>) {
        for number in 0..self.machines.len() {
            let world = Arc::clone(self);
            tokio::spawn(async move { world.power_on(number).await });
        }
    }

    /// Switches a machine on. Retries a start that fails because of the disk, as a supervisor would.
    pub(crate) async fn power_on(&self, number: usize) {
        let machine = &self.machines[number];
        for _ in 0..30 {
            self.common.trace.note(&machine.name, "starts");
            let started = machine.start(self.settings(number), &self.common).await;
            let Err(error) = started else { return };
            self.common.trace.note(&machine.name, &format!("could not start: {error}"));
            match error {
                StartError::Write(_)
                | StartError::Directory(_)
                | StartError::Roles(_)
                | StartError::Drop(_)
                | StartError::Exact(_) => {
                    sleep(Duration::from_secs(1)).await;
                }
                // The real server restarts the node within its process.
                error if error.starts_again() => {}
                StartError::Duplicate(_) => {
                    self.observer.miscounted(format!("{}: {error}", machine.name));
                    sleep(Duration::from_secs(1)).await;
                }
                error => return machine.retire(&error.to_string()),
            }
        }
    }

    /// The machines of the cluster's nodes, whether they serve now or not.
    pub(crate) fn in_service(&self) -> impl Iterator<Item = &Arc<Machine>> {
        let state = self.observer.latest_state();
        let is_listed = move |number: usize| match &state {
            Some(state) => {
                let id = node_id(number);
                state.nodes.iter().chain(state.joining()).any(|node| node.id == id)
            }
            None => number < self.scenario.nodes,
        };
        self.machines
            .iter()
            .filter(move |machine| machine.retired().is_none() && is_listed(machine.number))
    }

    /// Whether a machine belongs to one of the cluster's nodes.
    pub(crate) fn is_in_service(&self, number: usize) -> bool {
        self.in_service().any(|machine| machine.number == number)
    }

    pub(crate) fn settings(&self, number: usize) -> Settings {
        let mut settings = self.template.clone();
        settings.id = node_id(number);
        settings.advertise_peer = self.machines[number].address();
        for (node, machine) in settings.initial_nodes.iter_mut().zip(&self.machines) {
            node.peer = machine.address();
        }
        if number >= self.scenario.nodes {
            settings.join = settings.initial_nodes.drain(..).map(|node| node.peer).collect();
        }
        settings
    }
}

pub(crate) fn node_id(number: usize) -> NodeId {
    NodeId::new(&format!("node-{}", number + 1)).expect("a valid name")
}

pub(crate) fn node_number(id: &NodeId) -> usize {
    let number = id.as_str().strip_prefix("node-").and_then(|text| text.parse::<usize>().ok());
    number.expect("only our own nodes are there") - 1
}

pub(crate) fn address(number: usize) -> PeerAddress {
    PeerAddress::new(&format!("127.0.0.1:{}", 9001 + number)).expect("a valid address")
}

fn path(bucket: &str, key: &str) -> KeyPath {
    let bucket = Bucket::new(bucket).expect("a valid bucket");
    KeyPath { bucket, key: Key::new(key.as_bytes().to_vec()).expect("a valid key") }
}

fn settings(scenario: &Scenario) -> Settings {
    let loaded = Settings::load(None, std::iter::empty(), Overrides::default());
    let mut settings = loaded.expect("the defaults are right").settings;
    settings.partitions = PartitionCount::new(scenario.partitions).expect("a power of two");
    settings.replication_factor =
        ReplicationFactor::new(scenario.replication_factor).expect("from 1 to 16");
    settings.durability = scenario.durability;
    // Short enough for all background work to happen within a run.
    settings.gc_grace = scenario.gc_grace;
    settings.upgrade_hold = Duration::from_secs(10);
    settings.repair.interval = Duration::from_secs(5);
    settings.repair.scrub_interval = Duration::from_secs(60);
    settings.hints.max_age = Duration::from_secs(10);
    if scenario.is_lazy {
        settings.repair.interval = Duration::from_secs(50);
        settings.hints.max_bytes = 0;
    }
    settings.initial_nodes = (0..scenario.nodes)
        .map(|number| InitialNode {
            id: node_id(number),
            peer: address(number),
            zone: Zone::default(),
            weight: Weight::default(),
        })
        .collect();
    let lww = starling_config::BucketSettings { resolve: Resolve::Lww, ..settings.default_bucket };
    settings.buckets.insert(Bucket::new("lww").expect("a valid bucket"), lww);
    settings
}

fn watch_network(network: &LoopbackNetwork, trace: &Trace) {
    let trace = trace.clone();
    network.set_witness(Arc::new(move |from, to, happening, bytes| {
        let who = match happening {
            Happening::Sent => "sent",
            Happening::Lost => "lost",
            Happening::Refused => "refused",
            Happening::Arrived => "arrived",
            Happening::Answered => "answered",
            Happening::Swallowed => "swallow",
            Happening::Broken => "broken",
        };
        trace.fine(who, bytes, || super::describe::message(from, to, bytes));
    }));
}

fn watch_hints(observer: &Arc<Observer>, keeps_none: bool) -> KeptWitness {
    let observer = Arc::clone(observer);
    Arc::new(move |node, target, path, dot| {
        if !keeps_none {
            observer.untaken(node, target, path, dot);
        }
    })
}

fn watch_disks(observer: &Arc<Observer>, trace: &Trace) -> MachineWitness {
    let observer = Arc::clone(observer);
    let trace = trace.clone();
    Arc::new(move |node, batch| {
        observer.saw(node, batch);
        let bytes = super::describe::batch_bytes(node, batch);
        trace.fine("disk", &bytes, || super::describe::batch(node, batch));
    })
}
