//! Finds the most used names in bounded memory, however many names there are.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::ops::AddAssign;

/// How many names are counted at once.
pub(super) const MAX_NAMES: usize = 512;

/// Eviction spares the names with the most bytes, even if they have few requests. This is how many it spares.
const KEPT_FOR_BYTES: usize = 100;

/// How much a bucket, a key or a token was used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Reads, and pages of lists.
    pub reads: u64,
    /// Writes and deletions.
    pub writes: u64,
    /// Bytes of values that were read.
    pub read_bytes: u64,
    /// Bytes of values that were written.
    pub written_bytes: u64,
}

impl Traffic {
    fn requests(&self) -> u64 {
        self.reads + self.writes
    }

    fn bytes(&self) -> u64 {
        self.read_bytes + self.written_bytes
    }
}

impl AddAssign for Traffic {
    fn add_assign(&mut self, more: Self) {
        self.reads += more.reads;
        self.writes += more.writes;
        self.read_bytes += more.read_bytes;
        self.written_bytes += more.written_bytes;
    }
}

/// The traffic of each name, keyed by the name's hash. When the table is full, the half with the fewest requests is
/// evicted, except the names with the most bytes. So a rarely used name may be undercounted, but a frequently used name
/// is counted exactly.
#[derive(Debug)]
pub(super) struct Busiest<Name>(HashMap<u64, (Name, Traffic), foldhash::fast::RandomState>);

impl<Name> Default for Busiest<Name> {
    fn default() -> Self {
        Self(HashMap::default())
    }
}

impl<Name: Clone + Ord> Busiest<Name> {
    pub(super) fn add(&mut self, hash: u64, name: impl FnOnce() -> Name, traffic: Traffic) {
        if self.0.len() >= MAX_NAMES && !self.0.contains_key(&hash) {
            self.shrink();
        }
        self.0.entry(hash).or_insert_with(|| (name(), Traffic::default())).1 += traffic;
    }

    #[cold]
    fn shrink(&mut self) {
        let (mut requests, mut bytes): (Vec<u64>, Vec<u64>) =
            self.0.values().map(|(_, it)| (it.requests(), it.bytes())).unzip();
        let median = *requests.select_nth_unstable(MAX_NAMES / 2).1;
        let few_bytes = *bytes.select_nth_unstable(MAX_NAMES - KEPT_FOR_BYTES - 1).1;
        self.0.retain(|_, (_, it)| it.requests() > median || it.bytes() > few_bytes);
    }

    /// Merges several tables, and returns the busiest names, sorted by request count. `most` is how many names are
    /// picked by request count, and also how many are picked by bytes.
    pub(super) fn top<'a>(
        tables: impl Iterator<Item = &'a Self>,
        most: usize,
    ) -> Vec<(Name, Traffic)>
    where
        Name: 'a,
    {
        let mut sums: HashMap<u64, (&Name, Traffic)> = HashMap::new();
        for (hash, (name, traffic)) in tables.flat_map(|table| &table.0) {
            sums.entry(*hash).or_insert((name, Traffic::default())).1 += *traffic;
        }
        let mut sums: Vec<(&Name, Traffic)> = sums.into_values().collect();
        sums.sort_unstable_by_key(|(name, traffic)| (Reverse(traffic.requests()), *name));
        let mut places: Vec<usize> = (0..sums.len()).collect();
        places.sort_by_key(|at| Reverse(sums[*at].1.bytes()));
        let listed: BTreeSet<usize> =
            (0..sums.len()).take(most).chain(places.into_iter().take(most)).collect();
        listed.into_iter().map(|at| (Name::clone(sums[at].0), sums[at].1)).collect()
    }
}
