//! The scenario that a seed generates: a cluster, its clients' scripts, and its faults. It is plain data, so it can be
//! printed, repeated and shrunk.

mod amnesia;
mod batches;
mod clocks;
mod copies;
mod crowds;
mod damage;
mod faults;
mod followers;
mod identity;
mod levels;
mod lists;
mod lopsided;
mod operators;
mod releases;
pub(crate) mod sites;
mod succession;
mod turnover;
mod workload;
mod workloads;

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub use self::faults::{Fault, PlannedFault, Weather};
pub use self::followers::{Following, PLOT_COUNT, PLOTS_FROM, READERS_FROM};
pub use self::levels::{LEVELS_PLAYED_FOR, Levels, Situation};
pub use self::operators::{Action, PlannedAction};
pub use self::workload::{Call, ClientPlan, FREE_KEYS, KeyKind, KeyPlan, Step, With};
pub use self::workloads::{
    EDITED_KEYS, EDITORS_FROM, FINDERS_FROM, SESSIONS_FROM, UNDOS_FROM, Workload, has_touches,
};
use starling_protocol::causality::REMEMBERED_MS;
use starling_storage::Durability;

/// How long faults are injected, in virtual time.
pub const SAFETY_PHASE: Duration = Duration::from_secs(60);

/// The complete plan of a run.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The seed that generated this scenario. It also seeds random choices during the run.
    pub seed: u64,
    /// The number of nodes. They are called `node-1` and so on.
    pub nodes: usize,
    pub partitions: u32,
    pub replication_factor: u8,
    pub durability: Durability,
    /// How long deletions are kept.
    pub gc_grace: Duration,
    /// The network conditions while no fault overrides them.
    pub weather: Weather,
    /// Each node's wall clock offset in ms, and its drift in parts per million.
    pub clocks: Vec<(i64, i64)>,
    /// Each machine's upgrade time, in ms. A node that starts before this time runs the previous release; afterwards
    /// it runs the current one.
    pub upgraded_at_ms: Vec<u64>,
    /// The keys that clients use.
    pub keys: Vec<KeyPlan>,
    pub clients: Vec<ClientPlan>,
    /// Sorted by time.
    pub faults: Vec<PlannedFault>,
    /// Hints are off, and anti-entropy seldom runs.
    pub is_lazy: bool,
    /// How many further nodes wait to join.
    pub spares: usize,
    /// The operators' actions on the ring, sorted by time.
    pub operators: Vec<PlannedAction>,
    /// The number (from 0) of the only node whose disk may lose acknowledged writes.
    pub victim: usize,
    /// Context tokens omit superseded versions where possible, as they do for a key with hundreds of actors.
    pub has_least_tokens: bool,
    /// Whether clients follow changes.
    pub following: Following,
    pub workload: Workload,
    /// Makes lists read very few records at once, so that even a few keys exercise the code that skips deleted keys.
    /// Also makes exact buckets keep short logs, and copy their state in small pages.
    pub has_short_lists: bool,
    /// How long nodes gather requests into bundles.
    pub gathers_for: Duration,
    /// Whether peers are sure to detect a disk that was restored from a snapshot. They are if nothing else fails.
    pub are_snapshots_noticed: bool,
}

/// Half of the seeds gather requests for so long that they often share a bundle. Uses no random number.
const fn gathers_for(seed: u64) -> Duration {
    Duration::from_millis([0, 8, 0, 40][(seed / 2 % 4) as usize])
}

impl Scenario {
    /// The scenario of a seed.
    pub fn from_seed(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let nodes = random.random_range(3..=7);
        let replication_factor = match random.random_range(0..10) {
            0 => 2,
            1 | 2 if nodes >= 5 => 5,
            _ => 3,
        };
        let durability = match random.random_range(0..10) {
            0 => Durability::Os,
            1 => Durability::Interval,
            _ => Durability::Sync,
        };
        let victim = random.random_range(0..nodes);
        let gc_grace = Duration::from_secs(random.random_range(2..=12));
        let clocks: Vec<(i64, i64)> = (0..nodes).map(|_| faults::clock(&mut random)).collect();
        let (keys, mut clients) = workload::plan(&mut random, nodes, replication_factor);
        if !seed.is_multiple_of(2) {
            workload::hurry_chains(&keys, &mut clients);
        }
        let partitions = 16 << random.random_range(0..=2);
        let weather = Weather::draw(&mut random);
        let mut faults = faults::plan(&mut random, nodes, victim);
        let (spares, operators) = operators::plan(&mut random, nodes);
        let mut clocks = clocks;
        clocks.extend((0..spares).map(|_| faults::clock(&mut random)));
        faults.extend(faults::of_spares(&mut random, nodes, spares));
        faults.sort_by_key(|planned| planned.at_ms);
        let is_lazy = !operators.is_empty() && random.random_bool(0.4);
        let mut scenario = Self {
            seed,
            nodes,
            partitions,
            replication_factor,
            durability,
            gc_grace,
            weather,
            upgraded_at_ms: Vec::new(),
            clocks,
            keys,
            clients,
            faults,
            is_lazy,
            spares,
            operators,
            victim,
            // Uses no random number, so that the rest of each seed's scenario stays the same.
            has_least_tokens: seed % 2 == 1,
            following: Following::Nobody,
            workload: Workload::Listed,
            has_short_lists: false,
            gathers_for: gathers_for(seed),
            are_snapshots_noticed: false,
        };
        // Drawn last, so that the rest of each seed's scenario stays the same.
        match random.random_range(0..40) {
            0 | 1 => turnover::turn(&mut scenario, &mut random),
            2 => amnesia::turn(&mut scenario, &mut random),
            3 => damage::turn(&mut scenario, &mut random),
            // Drawn separately, so that all other seeds keep their scenarios.
            _ if copies::turn_some(&mut scenario) => {}
            _ => succession::turn_some(&mut scenario),
        }
        clocks::turn_some(&mut scenario);
        releases::turn_some(&mut scenario);
        lists::turn_some(&mut scenario);
        batches::turn_some(&mut scenario);
        crowds::turn_some(&mut scenario);
        identity::turn_some(&mut scenario);
        followers::turn_some(&mut scenario);
        workloads::turn_some(&mut scenario);
        scenario
    }

    /// Counts the steps of all clients' scripts.
    pub fn operations(&self) -> usize {
        self.clients.iter().map(|client| client.steps.len()).sum()
    }

    /// Whether clock errors may exceed the time for which an `Idempotency-Key` is remembered.
    pub fn loses_days(&self) -> bool {
        let is_long = |ms: i64| ms.unsigned_abs() > REMEMBERED_MS / 2;
        let jumps = |planned: &PlannedFault| matches!(planned.fault, Fault::ClockJump { by_ms, .. } if is_long(by_ms));
        self.clocks.iter().any(|(ahead_ms, _)| is_long(*ahead_ms)) || self.faults.iter().any(jumps)
    }

    /// How many machines there are.
    pub fn machines(&self) -> usize {
        self.nodes + self.spares
    }

    /// Whether the number of replicas of a bucket's keys may change.
    pub fn may_resize(&self, bucket: &str) -> bool {
        let is_resized = self.sizes_of(bucket).next().is_some();
        is_resized || (self.replication_factor > 3 && !self.operators.is_empty())
    }

    /// Whether a bucket may shrink to one replica, in a run that may lose a disk.
    pub fn may_lose_all_of(&self, bucket: &str) -> bool {
        self.loses_data() && self.sizes_of(bucket).any(|n| n == 1)
    }

    /// All values of n that operators request for a bucket.
    fn sizes_of(&self, bucket: &str) -> impl Iterator<Item = u8> {
        self.operators.iter().filter_map(move |planned| match planned.action {
            Action::Resize { bucket: resized, n } if resized == bucket => Some(n),
            _ => None,
        })
    }

    /// Whether a planned fault can make the victim lose acknowledged writes.
    pub fn loses_data(&self) -> bool {
        self.faults.iter().any(|planned| planned.fault.loses_data())
    }

    /// Whether a node may lose data without noticing at once, because its disk lies about syncing or is rolled back.
    pub fn deceives(&self) -> bool {
        !self.are_snapshots_noticed && self.faults.iter().any(|planned| planned.fault.deceives())
    }

    /// Whether acknowledged writes are synced, and no fault restores all disks from snapshots.
    pub fn is_durable(&self) -> bool {
        let restores = |planned: &PlannedFault| matches!(planned.fault, Fault::RestoreAll { .. });
        self.durability == Durability::Sync && !self.faults.iter().any(restores)
    }
}
