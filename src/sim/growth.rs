//! Grows a cluster without faults, and counts the requests that each transition takes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::log::TraceLog;
use super::run::{in_virtual_time, shut_down};
use super::scenario::{Levels, Scenario, Situation};
use super::trace::{Detail, Trace};
use super::world::{Selection, World, address, node_id};
use starling_node::Node;
use starling_node::operation::{ChangeRequest, JoinRequest, Service};
use starling_peer::loopback::Happening;
use starling_peer::messages::{Envelope, decode};
use starling_types::Release;

const FOUNDERS: usize = 3;

/// The longest virtual time of a step.
const PATIENCE: Duration = Duration::from_secs(300);

/// The cost of one transition.
#[derive(Clone, Debug)]
pub struct GrowthStep {
    /// The size of the cluster afterwards.
    pub nodes: usize,
    /// The virtual time from the request until all nodes know of the end.
    pub took: Duration,
    /// The requests between nodes in that time, by kind. Gossip does not count: its rate is fixed.
    pub requests: BTreeMap<&'static str, usize>,
}

/// Grows a cluster of three nodes to each of these sizes in turn, with one transition for each.
///
/// # Panics
/// If a step is refused, or does not end.
pub fn grow(partitions: u32, sizes: &[usize]) -> Vec<GrowthStep> {
    let machines = sizes.iter().copied().max().unwrap_or(FOUNDERS);
    let scenario = Scenario {
        partitions,
        clocks: vec![(0, 0); machines],
        upgraded_at_ms: vec![0; machines],
        spares: machines - FOUNDERS,
        // The repair interval is then close to its default.
        is_lazy: true,
        ..Scenario::of_levels(Levels { n: FOUNDERS as u8, r: 2, w: 2 }, Situation::Calm, 1)
    };
    in_virtual_time(async {
        let _logs = TraceLog::install(None);
        let world = World::new(scenario, Selection::default(), None, Trace::new(Detail::Hash));
        let requests = count_requests(&world);
        power_on(&world, 0..FOUNDERS);
        settled(&world, FOUNDERS).await;
        let mut steps: Vec<GrowthStep> = Vec::new();
        for &nodes in sizes {
            let new = steps.last().map_or(FOUNDERS, |step| step.nodes)..nodes;
            power_on(&world, new.clone());
            // Also lets the work of the previous step end.
            sleep(Duration::from_secs(3)).await;
            requests.lock().clear();
            let begun = Instant::now();
            let joiner = |number| {
                let peer = Some(address(number).to_string());
                JoinRequest { id: node_id(number), peer, zone: None, weight: None }
            };
            let change =
                ChangeRequest { join: new.map(joiner).collect(), ..ChangeRequest::default() };
            serving(&world, 0)
                .expect("a founder serves")
                .apply(change)
                .await
                .expect("the join begins");
            settled(&world, nodes).await;
            steps.push(GrowthStep {
                nodes,
                took: begun.elapsed(),
                requests: requests.lock().clone(),
            });
        }
        shut_down(&world);
        steps
    })
}

fn count_requests(world: &World) -> Arc<Mutex<BTreeMap<&'static str, usize>>> {
    let requests = Arc::new(Mutex::new(BTreeMap::new()));
    let counted = Arc::clone(&requests);
    world.common.network.set_witness(Arc::new(move |_, _, happening, bytes| {
        if matches!(happening, Happening::Sent)
            && let Ok(envelope) = decode::<Envelope>(bytes, Release::THIS.messages)
        {
            *counted.lock().entry(envelope.request.kind().0).or_default() += 1;
        }
    }));
    requests
}

fn power_on(world: &Arc<World>, numbers: std::ops::Range<usize>) {
    for number in numbers {
        let world = Arc::clone(world);
        tokio::spawn(async move { world.power_on(number).await });
    }
}

fn serving(world: &World, number: usize) -> Option<Arc<Node>> {
    world.machines[number].running()?.serving()
}

/// Waits until this many nodes serve, see each other as up, and know of no transition.
async fn settled(world: &World, nodes: usize) {
    let is_settled = |node: Arc<Node>| {
        let state = node.cluster_state();
        state.is_some_and(|it| {
            it.nodes.len() == nodes && it.transition.is_none() && it.former.is_empty()
        }) && node.peers_taken_for_down().is_empty()
    };
    let deadline = Instant::now() + PATIENCE;
    while !(0..nodes).all(|number| serving(world, number).is_some_and(is_settled)) {
        assert!(Instant::now() < deadline, "{nodes} nodes have not settled");
        sleep(Duration::from_millis(250)).await;
    }
}
