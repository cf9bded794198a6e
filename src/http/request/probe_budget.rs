//! Limits how often empty queries cause probes. Polls and lookups of unused values are empty all the time.

use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Probes that find no mistake are repeated this often, after the first `BURST`.
const EVERY: Duration = Duration::from_secs(10);
const BURST: u32 = 8;

/// Probes that find a mistake are repeated this often, so that a wrong query gets its hint reliably.
const EVERY_WITH_HINT: Duration = Duration::from_millis(100);

/// Kinds of queries share this many budgets, which bounds the memory and the probes of a node.
const SLOTS: usize = 4_096;

/// Holds for each kind of query the time until which its past probes are paid off.
pub(crate) struct ProbeBudget(Mutex<Vec<Instant>>);

/// The permission to probe for one request.
pub(crate) struct ProbeTurn<'a> {
    budget: &'a ProbeBudget,
    slot: usize,
}

impl ProbeBudget {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(vec![Instant::now(); SLOTS]))
    }

    /// Charges the probes of one request. `None` if this kind of query has used up its budget.
    pub(crate) fn take(&self, kind: impl Hash) -> Option<ProbeTurn<'_>> {
        let mut hasher = DefaultHasher::new();
        kind.hash(&mut hasher);
        let slot = hasher.finish() as usize % SLOTS;
        let now = Instant::now();
        let mut slots = self.0.lock();
        let paid_off = slots[slot].max(now) + EVERY;
        (paid_off <= now + EVERY * BURST).then(|| {
            slots[slot] = paid_off;
            ProbeTurn { budget: self, slot }
        })
    }
}

impl ProbeTurn<'_> {
    /// Returns most of the charge, because the probes have found a mistake.
    pub(crate) fn refund(self) {
        let mut slots = self.budget.0.lock();
        slots[self.slot] -= EVERY - EVERY_WITH_HINT;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_poll_is_rarely_probed_and_takes_no_budget_from_other_queries() {
        let budget = ProbeBudget::new();
        let polls = || (0..1_000).filter_map(|_| budget.take("poll")).count();
        assert_eq!(polls(), BURST as usize);
        tokio::time::advance(EVERY).await;
        assert_eq!(polls(), 1);
        let hints = (0..1_000).filter_map(|_| budget.take("mistake")).map(ProbeTurn::refund);
        assert_eq!(hints.count(), 701);
    }
}
