//! The second step of placement: brings every node's load within its bounds, at the least cost.
//!
//! Uses successive shortest paths (Ahuja, Magnanti, Orlin, *Network Flows*, sections 9.7 and 9.8). A shortest path's
//! (cost, length) never decreases from one search to the next. So each search can augment a whole batch of paths with
//! equal cost and length, as in Dinic's maximum flow. That needs only one search per distinct cost and length, and
//! there are few of those.

use super::ideal::NodeIndex;
use super::plan::{Plan, Scatter, Swap};
use super::search::Search;
use super::walk::Walk;

/// Brings every node's load within its bounds. The plan must be optimal for its loads: no other plan with the same node
/// loads moves fewer replicas. The call preserves this property.
pub(super) fn rebalance(plan: &mut Plan) {
    while !plan.is_balanced() {
        let search = Search::run(plan);
        let end =
            search.nearest_end(plan).expect("a flow within the bounds exists, so a path does");
        let taken = if end.is_single_edge() {
            take_single_swaps(plan, end.cost())
        } else {
            Walk::new(plan, &search, end).take_all()
        };
        assert!(taken > 0, "the search found a path, so at least one is taken");
    }
}

/// Moves replicas directly from overloaded to underloaded nodes, by swaps that each cost at most `cost`. Returns the
/// number of swaps.
fn take_single_swaps(plan: &mut Plan, cost: i64) -> usize {
    let mut receivers = Receivers::new(plan);
    // Visit partitions in pseudorandom order, moving one replica per set at a time, so that each node shares sets with
    // many different partners.
    let mut order: Vec<usize> = (0..plan.partitions()).collect();
    order.sort_by_cached_key(|&partition| Scatter::new(partition).next());
    let mut taken = 0;
    for round in 0..plan.ideal.width {
        for &partition in &order {
            if receivers.zones.is_empty() {
                return taken;
            }
            let place = (partition + round) % plan.ideal.width;
            let from = plan.row(partition)[place];
            if !plan.gives(usize::from(from)) {
                continue;
            }
            if let Some(swap) = receivers.best_swap(plan, partition, from, cost) {
                plan.swap(swap);
                taken += 1;
                if !plan.takes(usize::from(swap.to)) {
                    receivers.retain(plan);
                }
            }
        }
    }
    taken
}

/// The nodes that can receive load. They are grouped by zone, so that a zone's bounds are checked once for all of its
/// nodes.
struct Receivers {
    zones: Vec<(usize, Vec<NodeIndex>)>,
}

impl Receivers {
    fn new(plan: &Plan) -> Self {
        let zones = plan.ideal.zones.iter().map(|rule| rule.nodes.clone()).enumerate();
        let mut receivers = Self { zones: zones.collect() };
        receivers.retain(plan);
        receivers
    }

    /// Removes the nodes that can receive no more load.
    fn retain(&mut self, plan: &Plan) {
        self.zones.retain_mut(|(_, nodes)| {
            nodes.retain(|&node| plan.takes(usize::from(node)));
            !nodes.is_empty()
        });
    }

    /// Chooses the node that replaces `from` in a partition: the receiver with the largest deficit whose swap costs at
    /// most `cost`.
    fn best_swap(&self, plan: &Plan, partition: usize, from: NodeIndex, cost: i64) -> Option<Swap> {
        let swap_to = |to| Swap { partition, from, to };
        let hunger = |to| plan.hunger(usize::from(to));
        let mut ties = Scatter::new(partition * plan.nodes() + usize::from(from));
        let old = plan.previous.row(partition);
        let best = if i64::from(old.contains(&from)) > cost {
            // Only a previous holder of the partition is cheap enough.
            let back = old.iter().copied().filter(|&to| plan.takes(usize::from(to)));
            ties.pick_max(back, hunger, |to| plan.may_swap(swap_to(to)))
        } else {
            let zone_of_from = plan.zone_of(from);
            let open = |zone: &&(usize, _)| plan.may_cross(partition, zone_of_from, zone.0);
            let open = self.zones.iter().filter(open).flat_map(|(_, nodes)| nodes.iter().copied());
            let row = plan.row(partition);
            ties.pick_max(open, hunger, |to| !row.contains(&to) && plan.takes(usize::from(to)))
        };
        best.map(swap_to)
    }
}
