//! The third step of placement: chooses the primary (first node) of each partition's replica set.
//!
//! With n replicas, each node becomes the primary of 1/n of the partitions that it holds, rounded down or up. That is
//! always possible: this flow problem has a fractional solution (each member gets 1/n of each set), and therefore an
//! integral one. The algorithm starts with the previous table's primaries, and passes the role from node to node along
//! shortest paths.

use std::collections::VecDeque;

use super::ideal::NodeIndex;
use super::plan::{Previous, Scatter, row_of};

/// Brings each set's primary to its front; the others keep their order.
pub(super) fn choose(cells: &mut [NodeIndex], width: usize, loads: &[u32], previous: &Previous) {
    if width == 0 {
        return;
    }
    let mut choice = Choice::new(cells, width, loads);
    choice.start(previous);
    choice.balance();
    let primaries = choice.primaries;
    for (row, primary) in cells.chunks_exact_mut(width).zip(primaries) {
        let place = row.iter().position(|&node| node == primary).expect("chosen from the row");
        row[..=place].rotate_right(1);
    }
}

struct Choice<'a> {
    cells: &'a [NodeIndex],
    width: usize,
    primaries: Vec<NodeIndex>,
    counts: Vec<u32>,
    bounds: Vec<(u32, u32)>,
}

impl<'a> Choice<'a> {
    fn new(cells: &'a [NodeIndex], width: usize, loads: &[u32]) -> Self {
        let whole = width as u32;
        let bounds = loads.iter().map(|load| (load / whole, load.div_ceil(whole))).collect();
        let primaries = Vec::with_capacity(cells.len() / width);
        Self { cells, width, primaries, counts: vec![0; loads.len()], bounds }
    }

    fn row(&self, partition: usize) -> &'a [NodeIndex] {
        row_of(self.cells, self.width, partition)
    }

    /// Keeps each previous primary if the bounds allow. Otherwise picks the node with the largest deficit.
    fn start(&mut self, previous: &Previous) {
        for partition in 0..self.cells.len() / self.width {
            let row = self.row(partition);
            let kept = previous.row(partition).first().filter(|node| row.contains(node));
            let kept = kept.filter(|&&node| self.lacks(node) > 0);
            let mut ties = Scatter::new(partition);
            let lacks = |node| self.lacks(node) as f64;
            let any = ties.pick_max(row.iter().copied(), lacks, |_| true);
            let primary = kept.copied().or(any).expect("width > 0");
            self.primaries.push(primary);
            self.counts[usize::from(primary)] += 1;
        }
    }

    /// How many more primaries a node may have.
    fn lacks(&self, node: NodeIndex) -> i64 {
        let node = usize::from(node);
        i64::from(self.bounds[node].1) - i64::from(self.counts[node])
    }

    /// First relieves the nodes that are the primary of too many sets, then tops up those that have too few.
    fn balance(&mut self) {
        let is_over = |count: u32, (_, most): (u32, u32)| count > most;
        let has_room = |count: u32, (_, most): (u32, u32)| count < most;
        let has_spare = |count: u32, (least, _): (u32, u32)| count > least;
        let is_under = |count: u32, (least, _): (u32, u32)| count < least;
        while self.hand_over(is_over, has_room) {}
        while self.hand_over(has_spare, is_under) {}
    }

    /// Shifts one primary role from a node that satisfies `gives` to a node that satisfies `takes`, through as few
    /// other nodes as possible. Returns false if there is no such path.
    fn hand_over(
        &mut self,
        gives: impl Fn(u32, (u32, u32)) -> bool,
        takes: impl Fn(u32, (u32, u32)) -> bool,
    ) -> bool {
        let nodes = 0..self.counts.len();
        let starts = nodes.clone().filter(|&i| gives(self.counts[i], self.bounds[i])).collect();
        let ends: Vec<bool> = nodes.map(|i| takes(self.counts[i], self.bounds[i])).collect();
        if !ends.contains(&true) {
            return false;
        }
        let Some((end, steps)) = self.search(starts, &ends) else { return false };
        let mut node = end;
        while let Some(partition) = steps[usize::from(node)] {
            std::mem::swap(&mut self.primaries[partition], &mut node);
        }
        self.counts[usize::from(node)] -= 1;
        self.counts[usize::from(end)] += 1;
        true
    }

    /// Breadth-first search, in which each step leads from a set's primary to another node of the
    /// set. Returns the first end that is reached, and the partition through which each node was
    /// reached.
    fn search(&self, starts: Vec<usize>, ends: &[bool]) -> Option<(NodeIndex, Vec<Option<usize>>)> {
        let mut led = vec![Vec::new(); self.counts.len()];
        for (partition, &primary) in self.primaries.iter().enumerate() {
            led[usize::from(primary)].push(partition);
        }
        let mut steps = vec![None; self.counts.len()];
        let mut seen = vec![false; self.counts.len()];
        starts.iter().for_each(|&node| seen[node] = true);
        let mut queue = VecDeque::from(starts);
        while let Some(node) = queue.pop_front() {
            for &partition in &led[node] {
                for &next in self.row(partition) {
                    let index = usize::from(next);
                    if !seen[index] {
                        seen[index] = true;
                        steps[index] = Some(partition);
                        if ends[index] {
                            return Some((next, steps));
                        }
                        queue.push_back(index);
                    }
                }
            }
        }
        None
    }
}
