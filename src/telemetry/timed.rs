//! Counts and times requests: each series is looked up once, by a quick hash.

use std::collections::HashMap;
use std::hash::Hash;

use parking_lot::RwLock;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

/// A family of histograms of seconds.
pub(super) type Latencies<L> = Family<L, Histogram, fn() -> Histogram>;

/// A counter and a histogram of seconds for each set of labels.
///
/// Caches the counter and the histogram together, so that recording takes one lookup. Asking both families would take
/// two locks and two slow hashes. Series are never removed from the families, so the cache can't become stale.
#[derive(Debug)]
pub(super) struct Timed<L> {
    counts: Family<L, Counter>,
    seconds: Latencies<L>,
    /// The labels of the histogram for those of a counter.
    timed_as: fn(&L) -> L,
    known: RwLock<HashMap<L, (Counter, Histogram), foldhash::fast::RandomState>>,
}

impl<L: Clone + Eq + Hash> Timed<L> {
    /// Wraps two registered families.
    pub(super) fn new(counts: Family<L, Counter>, seconds: Latencies<L>) -> Self {
        Self { counts, seconds, timed_as: L::clone, known: RwLock::default() }
    }

    /// Lets several counters share a histogram, which has twenty times as many series.
    pub(super) fn timed_as(self, timed_as: fn(&L) -> L) -> Self {
        Self { timed_as, ..self }
    }

    /// Records one event and its duration.
    pub(super) fn add(&self, labels: &L, seconds: f64) {
        let add = |(count, histogram): &(Counter, Histogram)| {
            count.inc();
            histogram.observe(seconds);
        };
        if let Some(series) = self.known.read().get(labels) {
            return add(series);
        }
        let series = (
            self.counts.get_or_create_owned(labels),
            self.seconds.get_or_create_owned(&(self.timed_as)(labels)),
        );
        add(&series);
        self.known.write().insert(labels.clone(), series);
    }
}
