//! The families of seeds. Each has its own range of seeds, and its own clients and checks.

use std::ops::Range;

use super::run::{Options, RunOutcome, run};
use super::scenario::{
    EDITORS_FROM, FINDERS_FROM, Following, PLOT_COUNT, PLOTS_FROM, READERS_FROM, SESSIONS_FROM,
    Scenario, UNDOS_FROM,
};
use super::sick::{self, SICK_FROM};
use super::{exact, sites};

/// The system that a run simulates. One seed gives a different run in each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Simulated {
    Cluster,
    ExactBucket,
    Sites,
}

/// Seeds that play the same kind of run.
#[derive(Debug)]
pub struct Family {
    /// The value of `--family`.
    pub name: &'static str,
    pub simulated: Simulated,
    range: Range<u64>,
    /// The number of its seeds in `--family all --seeds 300`.
    share: u64,
}

const fn family(name: &'static str, simulated: Simulated, range: Range<u64>, share: u64) -> Family {
    Family { name, simulated, range, share }
}

/// All families. The step `seeds` of `scripts/test.sh` plays each of them.
pub static FAMILIES: &[Family] = &[
    family("sites", Simulated::Sites, 0..PLOTS_FROM, 10),
    family("site-plots", Simulated::Sites, PLOTS_FROM..EDITORS_FROM, sites::PLOT_COUNT),
    family("exact", Simulated::ExactBucket, 0..PLOTS_FROM, 60),
    family("exact-plots", Simulated::ExactBucket, PLOTS_FROM..EDITORS_FROM, exact::PLOT_COUNT),
    family("exact-shop", Simulated::ExactBucket, FINDERS_FROM..SESSIONS_FROM, 10),
    family("exact-sessions", Simulated::ExactBucket, SESSIONS_FROM..SICK_FROM, 20),
    family(
        "sick-nodes",
        Simulated::ExactBucket,
        SICK_FROM..SICK_FROM + PLOTS_FROM,
        2 * sick::KINDS,
    ),
    family("ordinary", Simulated::Cluster, 0..PLOTS_FROM, 300),
    family("follower-plots", Simulated::Cluster, PLOTS_FROM..READERS_FROM, PLOT_COUNT),
    family("followers", Simulated::Cluster, READERS_FROM..EDITORS_FROM, 20),
    family("editors", Simulated::Cluster, EDITORS_FROM..FINDERS_FROM, 30),
    family("queries", Simulated::Cluster, FINDERS_FROM..SESSIONS_FROM, 30),
    family("sessions", Simulated::Cluster, SESSIONS_FROM..UNDOS_FROM, 60),
    family("undos", Simulated::Cluster, UNDOS_FROM..UNDOS_FROM + PLOTS_FROM, 20),
];

impl Simulated {
    /// Plays one seed.
    pub fn run(self, seed: u64, options: &Options) -> RunOutcome {
        match self {
            Self::Cluster => run(Scenario::from_seed(seed), options),
            Self::ExactBucket => exact::run(seed, options),
            Self::Sites => sites::run(seed, options),
        }
    }
}

impl Family {
    /// Returns the family's seeds without end, beginning `offset` after its first one. They wrap around within its
    /// range.
    pub fn seeds(&self, offset: u64) -> impl Iterator<Item = u64> {
        let Range { start, end } = self.range;
        // A world with faults that a reader need not survive gets no readers.
        let lacks_readers = move |seed: u64| {
            start == READERS_FROM && Scenario::from_seed(seed).following != Following::AtRandom
        };
        let all = (start + offset % (end - start)..end).chain((start..end).cycle());
        all.filter(move |seed| !lacks_readers(*seed))
    }

    /// The number of its seeds that are played beside this many ordinary ones.
    pub const fn count_beside(&self, ordinary: u64) -> u64 {
        ordinary.saturating_mul(self.share).div_ceil(300)
    }
}
