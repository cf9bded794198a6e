//! Finds the cheapest chains of swaps that move load from overloaded to underloaded nodes. Cost is measured in moved
//! replicas.
//!
//! The vertices are the nodes and one extra vertex, the *pool*. The pool joins two chains of swaps into one path. The
//! first chain ends at a node that can keep one more replica within its bounds. The second starts at a node that can
//! give up one.
//!
//! An edge from node i to node j is a partition in which j may replace i. Its cost starts at 0. Add 1 if i held the
//! partition in the previous table, and subtract 1 if j did. A vertex's *label* is its shortest known distance. The
//! plan has no negative-cost cycle, so the label-correcting algorithm (Bellman, Ford, Moore) terminates.
//!
//! Among equally cheap paths, the search prefers the fewest edges. Such a path never visits a (partition, zone) twice,
//! because that would allow a shortcut. So its swaps don't interfere with one another.
//!
//! Nearly every node may replace nearly every other at cost 0 or 1, so trying each edge would be slow. Instead, the
//! search keeps per-zone lists of the nodes whose labels it could still lower, and removes each node that it reaches.

use std::collections::VecDeque;

use super::ideal::NodeIndex;
use super::plan::{Plan, Swap};

/// The distance to a vertex: the path's cost in the high 32 bits, and its number of edges in the low 32 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Label(i64);

impl Label {
    const START: Self = Self(0);
    const UNREACHED: Self = Self(i64::MAX);

    /// The label of this path, extended by one edge that costs `cost`.
    pub(super) fn plus(self, cost: i64) -> Self {
        Self(self.0 + (cost << 32) + 1)
    }

    pub(super) fn cost(self) -> i64 {
        // An arithmetic shift rounds down, which is right because the lower half is never negative.
        self.0 >> 32
    }

    pub(super) fn is_single_edge(self) -> bool {
        self == Self::START.plus(self.cost())
    }
}

/// The result of one search. It does not reflect later swaps.
pub(super) struct Search {
    labels: Vec<Label>,
    holdings: Holdings,
    queue: VecDeque<usize>,
    queued: Vec<bool>,
}

impl Search {
    /// Computes the distance to every vertex from the nodes that should give up a replica.
    pub(super) fn run(plan: &Plan) -> Self {
        let vertices = plan.nodes() + 1;
        let mut search = Self {
            labels: vec![Label::UNREACHED; vertices],
            holdings: Holdings::new(plan),
            queue: VecDeque::new(),
            queued: vec![false; vertices],
        };
        for node in (0..plan.nodes()).filter(|&node| plan.gives(node)) {
            search.relax(node, Label::START);
        }
        while let Some(vertex) = search.queue.pop_front() {
            search.queued[vertex] = false;
            if vertex == plan.nodes() {
                search.leave_pool(plan);
            } else {
                search.leave_node(plan, vertex);
            }
        }
        search
    }

    /// The lowest label among the nodes that can receive load.
    pub(super) fn nearest_end(&self, plan: &Plan) -> Option<Label> {
        let ends = (0..plan.nodes()).filter(|&node| plan.takes(node));
        ends.map(|node| self.labels[node]).min().filter(|&label| label != Label::UNREACHED)
    }

    /// The label of a node, or of the pool, which comes after the nodes.
    pub(super) fn label(&self, vertex: usize) -> Label {
        self.labels[vertex]
    }

    /// The partitions that each node held when the search ran.
    pub(super) fn holdings(&self) -> &Holdings {
        &self.holdings
    }

    fn relax(&mut self, vertex: usize, label: Label) {
        if label >= self.labels[vertex] {
            return;
        }
        self.labels[vertex] = label;
        if !self.queued[vertex] {
            self.queued[vertex] = true;
            self.queue.push_back(vertex);
        }
    }

    fn leave_pool(&mut self, plan: &Plan) {
        let label = self.labels[plan.nodes()].plus(0);
        for node in (0..plan.nodes()).filter(|&node| plan.has_spare(node)) {
            self.relax(node, label);
        }
    }

    fn leave_node(&mut self, plan: &Plan, node: usize) {
        let label = self.labels[node];
        let from = node as NodeIndex;
        if plan.has_room(node) {
            self.relax(plan.nodes(), label.plus(0));
        }
        let mut open: [Option<Open>; 2] = [None, None];
        for held in 0..self.holdings.of(node).len() {
            let partition = self.holdings.of(node)[held] as usize;
            let old = plan.previous.row(partition);
            let cost = old.contains(&from);
            for &to in old {
                if plan.may_swap(Swap { partition, from, to }) {
                    self.relax(usize::from(to), label.plus(i64::from(cost) - 1));
                }
            }
            let label = label.plus(i64::from(cost));
            let open =
                open[usize::from(cost)].get_or_insert_with(|| Open::new(plan, &self.labels, label));
            open.reach(plan, partition, from, |to| self.relax(to, label));
        }
    }
}

/// The partitions that each node held at the start of a search.
pub(super) struct Holdings {
    starts: Vec<u32>,
    partitions: Vec<u32>,
}

impl Holdings {
    fn new(plan: &Plan) -> Self {
        let mut starts = vec![0];
        let sums = plan.loads().iter().scan(0, |sum, load| {
            *sum += load;
            Some(*sum)
        });
        starts.extend(sums);
        let mut next = starts.clone();
        let mut partitions = vec![0; next[plan.nodes()] as usize];
        for partition in 0..plan.partitions() {
            for &node in plan.row(partition) {
                let place = &mut next[usize::from(node)];
                partitions[*place as usize] = partition as u32;
                *place += 1;
            }
        }
        Self { starts, partitions }
    }

    pub(super) fn of(&self, node: usize) -> &[u32] {
        &self.partitions[self.starts[node] as usize..self.starts[node + 1] as usize]
    }
}

/// For a given source node and edge cost: the nodes whose labels could still be lowered, by zone.
struct Open {
    zones: Vec<(usize, Vec<NodeIndex>)>,
}

impl Open {
    fn new(plan: &Plan, labels: &[Label], label: Label) -> Self {
        let improvable = |node: &&NodeIndex| labels[usize::from(**node)] > label;
        let zones = plan.ideal.zones.iter().enumerate();
        let zones = zones
            .map(|(zone, rule)| (zone, rule.nodes.iter().filter(improvable).copied().collect()))
            .filter(|(_, nodes): &(usize, Vec<NodeIndex>)| !nodes.is_empty())
            .collect();
        Self { zones }
    }

    /// Takes out and visits the nodes that may replace `from` in the partition.
    fn reach(
        &mut self,
        plan: &Plan,
        partition: usize,
        from: NodeIndex,
        mut visit: impl FnMut(usize),
    ) {
        let row = plan.row(partition);
        let from = plan.zone_of(from);
        self.zones.retain_mut(|(zone, nodes)| {
            if plan.may_cross(partition, from, *zone) {
                nodes.retain(|to| {
                    let stays = row.contains(to);
                    if !stays {
                        visit(usize::from(*to));
                    }
                    stays
                });
            }
            !nodes.is_empty()
        });
    }
}
