//! Ideal shares: as proportional to the weights as distinct nodes and zones allow.
//!
//! Shares are computed by water-filling, first over zones and then over nodes. At a given `level`, a node's target is
//! `level * weight` replicas, capped at one per partition. A zone's target is the sum over its nodes, clamped to the
//! zone's minimum and maximum per replica set, each multiplied by the number of partitions. The level is raised until
//! the zones' targets add up to the total number of replicas. That fixes each zone's total. Only +, -, * and / on f64
//! are used, in a fixed order, so every node computes the same bits.

use std::collections::BTreeMap;

use super::Member;
use starling_types::Zone;

/// An index into the nodes with a weight above zero, sorted by id.
pub(super) type NodeIndex = u16;

/// The tolerance for floating-point errors when a share is rounded. Even summed over 65,535 nodes it is less than one
/// replica, so a table within the rounded bounds always exists.
const NOISE: f64 = 1e-6;

/// A zone's nodes, and how many of them may be in one replica set.
#[derive(Clone, Debug)]
pub(super) struct ZoneRule {
    pub(super) nodes: Vec<NodeIndex>,
    /// At least this many in each set.
    pub(super) least: usize,
    /// At most this many in each set.
    pub(super) most: usize,
}

/// The zones' bounds and the nodes' ideal shares. They do not depend on the previous table.
#[derive(Clone, Debug)]
pub(super) struct Ideal {
    /// The size of each replica set.
    pub(super) width: usize,
    pub(super) zones: Vec<ZoneRule>,
    pub(super) zone_of: Vec<u16>,
    /// Replicas each node should hold, over all partitions.
    pub(super) shares: Vec<f64>,
}

impl Ideal {
    /// `members`: distinct, sorted by id, all with a weight above zero.
    pub(super) fn new(members: &[Member], factor: usize, partitions: usize) -> Self {
        let width = factor.min(members.len());
        let (zones, zone_of) = zones(members, width);
        // Thousandths are whole numbers, so sums and differences of weights are exact.
        let weights: Vec<f64> = members.iter().map(|m| f64::from(m.weight.thousandths())).collect();
        let totals = zone_totals(&zones, &weights, width, partitions as f64);
        let mut shares = vec![0.0; members.len()];
        for (zone, total) in zones.iter().zip(totals) {
            share_out(zone, &weights, total, partitions as f64, &mut shares);
        }
        Self { width, zones, zone_of, shares }
    }

    /// A node's ideal share, rounded down and rounded up.
    pub(super) fn bounds(&self, node: usize) -> (u32, u32) {
        let share = self.shares[node];
        ((share + NOISE).floor() as u32, (share - NOISE).ceil().max(0.0) as u32)
    }
}

/// Groups members by zone. Gives each zone a minimum and a maximum number of nodes per replica set, so that a set of
/// `width` nodes is spread as evenly as possible.
fn zones(members: &[Member], width: usize) -> (Vec<ZoneRule>, Vec<u16>) {
    let mut by_zone: BTreeMap<&Zone, Vec<NodeIndex>> = BTreeMap::new();
    for (index, member) in members.iter().enumerate() {
        by_zone.entry(&member.zone).or_default().push(index as NodeIndex);
    }
    let reached = |cap: usize| by_zone.values().map(|nodes| nodes.len().min(cap)).sum::<usize>();
    let cap = (0..=width).find(|&cap| reached(cap) >= width).expect("width <= members");
    let least = usize::from(width >= by_zone.len());
    let mut zone_of = vec![0; members.len()];
    let mut rules = Vec::with_capacity(by_zone.len());
    for (zone, nodes) in by_zone.into_values().enumerate() {
        for &node in &nodes {
            zone_of[usize::from(node)] = zone as u16;
        }
        let most = nodes.len().min(cap);
        rules.push(ZoneRule { nodes, least: least.min(most), most });
    }
    (rules, zone_of)
}

/// A zone's number of replicas if each node gets `level` replicas per unit of weight, clamped to the zone's bounds.
fn zone_total(zone: &ZoneRule, weights: &[f64], level: f64, partitions: f64) -> f64 {
    let wanted: f64 =
        zone.nodes.iter().map(|&i| (level * weights[usize::from(i)]).min(partitions)).sum();
    wanted.clamp(zone.least as f64 * partitions, zone.most as f64 * partitions)
}

/// Each zone's number of replicas. Uses bisection to find the water-filling level at which the zones together hold all
/// replicas.
fn zone_totals(zones: &[ZoneRule], weights: &[f64], width: usize, partitions: f64) -> Vec<f64> {
    let totals = |level: f64| zones.iter().map(move |z| zone_total(z, weights, level, partitions));
    let wanted = width as f64 * partitions;
    let lightest = weights.iter().copied().fold(f64::INFINITY, f64::min);
    let mut low = 0.0;
    let mut high = partitions / lightest;
    loop {
        let middle = low + (high - low) / 2.0;
        if middle <= low || middle >= high {
            return totals(high).collect();
        }
        if totals(middle).sum::<f64>() < wanted {
            low = middle;
        } else {
            high = middle;
        }
    }
}

/// Divides a zone's total by weight. A node's excess over `cap` goes to the lighter nodes.
fn share_out(zone: &ZoneRule, weights: &[f64], total: f64, cap: f64, shares: &mut [f64]) {
    let mut heaviest_first: Vec<usize> = zone.nodes.iter().map(|&i| usize::from(i)).collect();
    heaviest_first.sort_by(|&a, &b| weights[b].total_cmp(&weights[a]));
    let mut weight_left: f64 = heaviest_first.iter().map(|&i| weights[i]).sum();
    let mut left = total;
    for (place, &node) in heaviest_first.iter().enumerate() {
        let level = left / weight_left;
        if level * weights[node] < cap {
            for &node in &heaviest_first[place..] {
                shares[node] = level * weights[node];
            }
            return;
        }
        shares[node] = cap;
        left = (left - cap).max(0.0);
        weight_left -= weights[node];
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::prop;
    use proptest::{prop_assert, proptest};

    use super::super::tests::member;
    use super::Ideal;

    const PARTITIONS: usize = 1_024;

    /// Whether every zone's total equals its nodes' targets at `level`, except where a bound clamps it.
    fn is_water_level(ideal: &Ideal, weights: &[f64], level: f64) -> bool {
        let near = |a: f64, b: f64| (a - b).abs() < 1e-3;
        ideal.zones.iter().all(|zone| {
            let total: f64 = zone.nodes.iter().map(|&i| ideal.shares[usize::from(i)]).sum();
            let wanted = |i: usize| (level * weights[i]).min(PARTITIONS as f64);
            let wanted: f64 = zone.nodes.iter().map(|&i| wanted(usize::from(i))).sum();
            let least = zone.least * PARTITIONS;
            let most = zone.most * PARTITIONS;
            near(total, wanted.clamp(least as f64, most as f64))
        })
    }

    proptest! {
        #[test]
        fn shares_fill_up_to_one_level_within_the_bounds(
            nodes in prop::collection::vec((0..4_usize, 1..2_000_u32), 1..12),
            n in 1..7_usize,
        ) {
            let weights: Vec<f64> = nodes.iter().map(|n| f64::from(n.1) / 1_000.0).collect();
            let members: Vec<_> = (0..nodes.len())
                .map(|id| member(10 + id, nodes[id].0, weights[id]))
                .collect();
            let ideal = Ideal::new(&members, n, PARTITIONS);
            let cap = PARTITIONS as f64;
            let total: f64 = ideal.shares.iter().sum();
            prop_assert!((total - (n.min(nodes.len()) * PARTITIONS) as f64).abs() < 1e-6);
            prop_assert!(ideal.shares.iter().all(|&share| share <= cap + 1e-6));
            // Within a zone, uncapped shares are proportional to weight, and capped ones would otherwise exceed the
            // cap.
            let mut levels = vec![cap / weights.iter().copied().fold(f64::INFINITY, f64::min)];
            for zone in &ideal.zones {
                let zone = || zone.nodes.iter().map(|&i| usize::from(i));
                let level = |i: usize| ideal.shares[i] / weights[i];
                let highest = zone().map(level).fold(0.0, f64::max);
                levels.push(highest);
                for node in zone().filter(|&i| ideal.shares[i] < cap - 1e-6) {
                    prop_assert!((level(node) - highest).abs() < 1e-6 * highest);
                }
            }
            prop_assert!(levels.iter().any(|&level| is_water_level(&ideal, &weights, level)));
        }
    }
}
