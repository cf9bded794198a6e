//! A priority queue of candidates by deficit, with pseudorandom tie-breaking.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use super::plan::Scatter;

/// Candidates, largest deficit first. [`Ranking::take`] sets aside every candidate that it examines, until
/// [`Ranking::restore`] reinserts them.
pub(super) struct Ranking {
    ranked: BinaryHeap<Candidate>,
    aside: Vec<usize>,
}

struct Candidate {
    lack: f64,
    tie: u64,
    item: usize,
}

impl Ranking {
    /// Ranks `0..lacks.len()`.
    pub(super) fn new(lacks: &[f64], ties: &mut Scatter) -> Self {
        let mut ranking = Self { ranked: BinaryHeap::new(), aside: (0..lacks.len()).collect() };
        ranking.restore(|item| lacks[item], ties);
        ranking
    }

    /// Pops candidates until one is allowed, and returns that one.
    pub(super) fn take(&mut self, allowed: impl Fn(usize) -> bool) -> Option<usize> {
        loop {
            let item = self.ranked.pop()?.item;
            self.aside.push(item);
            if allowed(item) {
                return Some(item);
            }
        }
    }

    /// Reinserts the popped candidates with their current deficits.
    pub(super) fn restore(&mut self, lack: impl Fn(usize) -> f64, ties: &mut Scatter) {
        let back = self.aside.drain(..);
        self.ranked.extend(back.map(|item| Candidate { lack: lack(item), tie: ties.next(), item }));
    }
}

impl Ord for Candidate {
    fn cmp(&self, other: &Self) -> Ordering {
        self.lack
            .total_cmp(&other.lack)
            .then(self.tie.cmp(&other.tie))
            .then(self.item.cmp(&other.item))
    }
}

impl PartialOrd for Candidate {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Candidate {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Candidate {}
