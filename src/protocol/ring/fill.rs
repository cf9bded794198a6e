//! The first step of placement: fills each partition's row (its replica set), keeping as many old replicas as possible.

use super::ideal::{Ideal, NodeIndex, ZoneRule};
use super::plan::{Plan, Previous, Scatter};
use super::ranking::Ranking;

/// Fills all rows, moving as few replicas as the per-zone bounds allow. Nodes may end up overloaded. Among equal
/// choices the most underloaded node wins, so that `rebalance` has little left to do.
pub(super) fn fill(ideal: Ideal, previous: Previous, partitions: usize) -> Plan {
    let mut filler = Filler::new(&ideal, &previous);
    let mut cells = Vec::with_capacity(partitions * ideal.width);
    // First decide which replicas stay in all partitions, so that the second pass knows each node's deficit.
    let kept: Vec<Vec<NodeIndex>> =
        (0..partitions).map(|partition| filler.keep(previous.row(partition))).collect();
    let mut completer = Completer::new(filler);
    for kept in kept {
        cells.extend(completer.complete(kept));
    }
    Plan::new(ideal, previous, partitions, cells)
}

struct Filler<'a> {
    ideal: &'a Ideal,
    /// Each node's deficit of replicas. Negative if the node has too many.
    node_lacks: Vec<f64>,
    zone_lacks: Vec<f64>,
    /// The current row's replicas per zone. Zeroed between rows.
    counts: Vec<usize>,
}

impl<'a> Filler<'a> {
    fn new(ideal: &'a Ideal, previous: &Previous) -> Self {
        let node_lacks = ideal.shares.clone();
        let zone_lacks =
            ideal.zones.iter().map(|z| z.nodes.iter().map(|&i| node_lacks[usize::from(i)]).sum());
        let zone_lacks = zone_lacks.collect();
        let counts = vec![0; ideal.zones.len()];
        let mut filler = Self { ideal, node_lacks, zone_lacks, counts };
        previous.cells().iter().for_each(|&node| filler.add_load(node, 1.0));
        filler
    }

    fn zone_of(&self, node: NodeIndex) -> usize {
        usize::from(self.ideal.zone_of[usize::from(node)])
    }

    fn lack_of(&self, node: NodeIndex) -> f64 {
        self.node_lacks[usize::from(node)]
    }

    fn add_load(&mut self, node: NodeIndex, change: f64) {
        self.node_lacks[usize::from(node)] -= change;
        let zone = self.zone_of(node);
        self.zone_lacks[zone] -= change;
    }

    fn count(&mut self, row: &[NodeIndex]) {
        for &node in row {
            let zone = self.zone_of(node);
            self.counts[zone] += 1;
        }
    }

    fn uncount(&mut self, row: &[NodeIndex]) {
        for &node in row {
            let zone = self.zone_of(node);
            self.counts[zone] = 0;
        }
    }

    /// Returns the old replicas that stay in a row. Drops a replica only if its zone has too many, or to make space for
    /// a zone that has too few.
    fn keep(&mut self, old: &[NodeIndex]) -> Vec<NodeIndex> {
        let mut row = old.to_vec();
        self.count(&row);
        while let Some(dropped) = self.surplus(&row) {
            let node = row.remove(dropped);
            let zone = self.zone_of(node);
            self.counts[zone] -= 1;
            self.add_load(node, -1.0);
        }
        self.uncount(&row);
        row
    }

    /// The index of the next replica to drop: the eligible one on the most overloaded node.
    fn surplus(&self, row: &[NodeIndex]) -> Option<usize> {
        let zones = &self.ideal.zones;
        let zone_of = |place: &usize| self.zone_of(row[*place]);
        let crowded = |place: &usize| self.counts[zone_of(place)] > zones[zone_of(place)].most;
        let spare = |place: &usize| self.counts[zone_of(place)] > zones[zone_of(place)].least;
        let least_lacking = |a: &usize, b: &usize| {
            let lack = |place: usize| self.lack_of(row[place]);
            lack(*a).total_cmp(&lack(*b))
        };
        let places = 0..row.len();
        let too_wide = row.len() + self.unreached() > self.ideal.width;
        places
            .clone()
            .filter(crowded)
            .min_by(least_lacking)
            .or_else(|| places.filter(|_| too_wide).filter(spare).min_by(least_lacking))
    }

    /// The number of replicas that the current row still needs to meet the zones' lower bounds.
    fn unreached(&self) -> usize {
        // Usually there are no lower bounds. Avoid scanning a thousand zones in that case.
        if self.ideal.zones.first().is_none_or(|zone| zone.least == 0) {
            return 0;
        }
        let zones = self.ideal.zones.iter().zip(&self.counts);
        zones.map(|(zone, &count)| zone.least.saturating_sub(count)).sum()
    }
}

/// Completes rows. Zones and nodes are ranked by deficit, so each choice takes logarithmic time.
struct Completer<'a> {
    filler: Filler<'a>,
    zones: Ranking,
    /// Each zone's nodes, by their index within the zone.
    nodes: Vec<Ranking>,
    ties: Scatter,
}

impl<'a> Completer<'a> {
    fn new(filler: Filler<'a>) -> Self {
        let mut ties = Scatter::new(0);
        let zones = Ranking::new(&filler.zone_lacks, &mut ties);
        let ranked = |rule: &ZoneRule| {
            let lacks: Vec<f64> = rule.nodes.iter().map(|&i| filler.lack_of(i)).collect();
            Ranking::new(&lacks, &mut ties)
        };
        let nodes = filler.ideal.zones.iter().map(ranked).collect();
        Self { filler, zones, nodes, ties }
    }

    fn complete(&mut self, mut row: Vec<NodeIndex>) -> Vec<NodeIndex> {
        let width = self.filler.ideal.width;
        self.filler.count(&row);
        while row.len() < width {
            let zone = self.hungriest_zone(width - row.len());
            let node = self.hungriest_node(zone, &row);
            self.filler.counts[zone] += 1;
            self.filler.add_load(node, 1.0);
            row.push(node);
        }
        self.filler.uncount(&row);
        row
    }

    /// The zone with the largest deficit that may take another replica, given `free` empty cells in the row.
    fn hungriest_zone(&mut self, free: usize) -> usize {
        let Filler { ideal, counts, zone_lacks, .. } = &self.filler;
        let owed = self.filler.unreached();
        let open = |zone: usize| {
            let rule = &ideal.zones[zone];
            let count = counts[zone];
            count < rule.least || (count < rule.most && free > owed)
        };
        // Reconsider all zones for each choice: a row may use a zone twice, and a skipped zone may become eligible.
        self.zones.restore(|zone| zone_lacks[zone], &mut self.ties);
        self.zones.take(open).expect("the bounds leave room for the width")
    }

    /// The zone's node with the largest deficit that is not in the row yet.
    fn hungriest_node(&mut self, zone: usize, row: &[NodeIndex]) -> NodeIndex {
        let filler = &self.filler;
        let nodes = &self.filler.ideal.zones[zone].nodes;
        let ranking = &mut self.nodes[zone];
        ranking.restore(|place| filler.lack_of(nodes[place]), &mut self.ties);
        let place = ranking.take(|place| !row.contains(&nodes[place]));
        nodes[place.expect("a zone's upper bound is at most its nodes")]
    }
}
