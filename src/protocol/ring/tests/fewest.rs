//! An oracle for placement: computes the minimum number of replicas that any balanced table has to move.
//!
//! The oracle is slow and simple, and shares only the bounds with the real code. It builds the flow that the `ring`
//! module describes, with an edge for every pair of partition and node. A flow has minimum cost if and only if it has
//! no negative-cost cycle (Klein 1967; Ahuja, Magnanti, Orlin, *Network Flows*, theorem 9.1). So the oracle cancels
//! such cycles until none is left.

use crate::ring::Member;
use crate::ring::ideal::Ideal;
use crate::ring::table::{Table, holders};
use starling_types::NodeId;

/// An edge with a remaining capacity of `left` units, and a `cost` per unit.
struct Edge {
    from: usize,
    to: usize,
    left: u32,
    cost: i64,
}

/// The residual graph of a flow. Edges come in pairs: each even one is followed by its reverse.
#[derive(Default)]
struct Residual {
    edges: Vec<Edge>,
    vertices: usize,
}

impl Residual {
    fn vertex(&mut self) -> usize {
        self.vertices += 1;
        self.vertices - 1
    }

    /// Adds an edge and its reverse. `flow` is the edge's current flow, and `least` and `most` are its bounds.
    ///
    /// # Panics
    /// If `flow` is outside these bounds.
    fn edge(&mut self, from: usize, to: usize, cost: i64, flow: usize, (least, most): (u32, u32)) {
        let flow = u32::try_from(flow).expect("at most all replicas");
        assert!((least..=most).contains(&flow), "the table is not balanced");
        self.edges.push(Edge { from, to, left: most - flow, cost });
        self.edges.push(Edge { from: to, to: from, left: flow - least, cost: -cost });
    }

    /// Sends one unit around a cycle that makes the flow cheaper, and returns the saving; zero if
    /// there is no such cycle.
    fn improve(&mut self) -> i64 {
        let cycle = self.negative_cycle();
        for &edge in &cycle {
            self.edges[edge].left -= 1;
            self.edges[edge ^ 1].left += 1;
        }
        -cycle.into_iter().map(|edge| self.edges[edge].cost).sum::<i64>()
    }

    /// Edges of a cycle of negative cost, by label correcting (Bellman, Ford, Moore) from all vertices at
    /// once.
    fn negative_cycle(&self) -> Vec<usize> {
        let mut distance = vec![0; self.vertices];
        let mut reached_by = vec![None; self.vertices];
        let mut changed = true;
        while std::mem::take(&mut changed) {
            for (index, edge) in self.edges.iter().enumerate().filter(|(_, edge)| edge.left > 0) {
                let through = distance[edge.from] + edge.cost;
                if through < distance[edge.to] {
                    distance[edge.to] = through;
                    reached_by[edge.to] = Some(index);
                    changed = true;
                }
            }
            // Any cycle of edges in `reached_by` has a negative cost.
            if let Some(cycle) = self.cycle_of(&reached_by) {
                return cycle;
            }
        }
        Vec::new()
    }

    /// A cycle of edges in `reached_by`.
    fn cycle_of(&self, reached_by: &[Option<usize>]) -> Option<Vec<usize>> {
        let before = |vertex: usize| reached_by[vertex].map(|edge| self.edges[edge].from);
        let mut seen_from = vec![None; self.vertices];
        let on_cycle = (0..self.vertices).find_map(|start| {
            let mut vertex = start;
            while seen_from[vertex].is_none() {
                seen_from[vertex] = Some(start);
                vertex = before(vertex)?;
            }
            (seen_from[vertex] == Some(start)).then_some(vertex)
        })?;
        let others = std::iter::successors(before(on_cycle), |&vertex| before(vertex));
        let others = others.take_while(|&vertex| vertex != on_cycle);
        std::iter::once(on_cycle).chain(others).map(|vertex| reached_by[vertex]).collect()
    }
}

/// The fewest replicas that have to be made to get from `old` to any balanced table of these
/// members. `new` is such a table, and the search begins there.
///
/// # Panics
/// If `new` is not balanced, or not of these members.
pub(super) fn fewest_moves(old: &Table, new: &Table, members: &[Member]) -> usize {
    let members = holders(members);
    let partitions = new.partitions().get();
    let ideal = Ideal::new(&members, usize::from(new.factor().get()), partitions as usize);
    let mut flow = Residual::default();
    let pool = flow.vertex();
    let mut nodes = Vec::with_capacity(members.len());
    for (node, load) in new.loads().into_iter().enumerate() {
        nodes.push(flow.vertex());
        flow.edge(nodes[node], pool, 0, load as usize, ideal.bounds(node));
    }
    for partition in new.partitions().iter() {
        let held: Vec<&NodeId> = old.replicas(partition).collect();
        let set = flow.vertex();
        for zone in &ideal.zones {
            let is_in = |node: usize| new.contains(partition, &members[node].id);
            let in_zone = || zone.nodes.iter().map(|&node| usize::from(node));
            let count = in_zone().filter(|&node| is_in(node)).count();
            let part = flow.vertex();
            flow.edge(set, part, 0, count, (zone.least as u32, zone.most as u32));
            for node in in_zone() {
                let cost = i64::from(!held.contains(&&members[node].id));
                flow.edge(part, nodes[node], cost, usize::from(is_in(node)), (0, 1));
            }
        }
    }
    let better = std::iter::repeat_with(|| flow.improve()).take_while(|&saved| saved > 0);
    Table::moves(old, new) - better.sum::<i64>() as usize
}
