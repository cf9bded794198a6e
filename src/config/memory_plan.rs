//! Divides a node's memory among its caches and its requests.

use std::fmt;

use serde::Serialize;

use super::load::Loaded;
use super::memory_limit::{MemoryLimit, SetBy};
use super::settings::Settings;

const MIB: u64 = 1 << 20;

const BLOCK_CACHE: &str = "storage.block_cache_bytes";

/// The memory use of an idle node.
const IDLE_BYTES: u64 = 64 * MIB;

/// Headroom for values that no configured budget covers, as a multiple of `max_value_bytes`. It covers values from
/// peers, values that are read for comparison, and values that are being written to files.
const UNCOUNTED_VALUES: usize = 16;

/// A write has its whole record in memory many times: as it is read, encoded, sent, logged, flushed and compacted.
const RECORDS_IN_MEMORY: u64 = 16;

/// The memory of the node for each connection. A connection may keep a buffer of 64 KiB, even if it is refused.
const MEMORY_PER_CONNECTION: u64 = 256 << 10;

/// The share of the memory that is left to the system, for sockets and files.
const LEFT_TO_SYSTEM: f64 = 1.0 / 8.0;

/// The default block cache gets a part of the memory above this size.
const CACHE_GROWS_ABOVE: u64 = 2 << 30;

/// A thread keeps about 2 MiB for its stack and its allocator, and no budget covers that.
const MEMORY_PER_THREAD: u64 = 128 * MIB;

impl MemoryLimit {
    /// The bytes that the default block cache gets on top of its usual size. The system's own cache needs memory too.
    /// Without a control group, so may other programs, and other nodes.
    pub const fn extra_cache_bytes(self) -> u64 {
        let part = match self.set_by {
            SetBy::Cgroup => 4,
            SetBy::Machine => 8,
        };
        self.bytes.saturating_sub(CACHE_GROWS_ABOVE) / part
    }

    /// The most threads that each of a node's runtimes should have.
    pub fn most_threads(self) -> usize {
        usize::try_from(self.bytes / MEMORY_PER_THREAD).unwrap_or(usize::MAX).max(1)
    }
}

/// A setting that is a memory budget.
struct Part<'a> {
    key: &'static str,
    /// The setting's value, in bytes.
    size: &'a mut usize,
    /// The worst-case memory use per byte of the setting.
    factor: f64,
    /// The smallest useful size.
    least: usize,
}

impl<'a> Part<'a> {
    fn all_of(settings: &'a mut Settings) -> [Self; 3] {
        const LEAST_CACHE: usize = 8 << 20;
        let storage = &mut settings.storage;
        [
            Part {
                key: BLOCK_CACHE,
                size: &mut storage.block_cache_bytes,
                factor: 1.0,
                least: LEAST_CACHE,
            },
            Part {
                key: "storage.memtable_bytes",
                size: &mut storage.memtable_bytes,
                // Full memtables stay in memory until they are in files.
                factor: 2.0,
                least: LEAST_CACHE,
            },
            Part {
                key: "max_in_flight_bytes",
                size: &mut settings.max_in_flight_bytes,
                // The allocator returns freed memory to the system with a delay.
                factor: 1.5,
                least: 2 * settings.max_value_bytes,
            },
        ]
    }

    fn taken_bytes(&self) -> f64 {
        self.factor * *self.size as f64
    }

    /// Scales the size by `share`, and rounds down to whole MiB for readability.
    fn lower_to(&mut self, share: f64) {
        let lowered = (*self.size as f64 * share) as usize >> 20 << 20;
        *self.size = lowered.max(self.least).min(*self.size);
    }
}

/// A node's memory limit, and the cache and request budgets chosen for that limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MemoryPlan {
    /// The node's total memory limit.
    pub limit: MemoryLimit,
    /// `storage.block_cache_bytes`.
    pub block_cache_bytes: usize,
    /// `storage.memtable_bytes`.
    pub memtable_bytes: usize,
    /// `max_in_flight_bytes`.
    pub max_in_flight_bytes: usize,
    /// `max_connections`.
    pub max_connections: usize,
}

impl Loaded {
    /// Shrinks the default memory budgets until the node fits into `limit`, or grows the block cache if there is plenty.
    /// Budgets that the operator has set stay unchanged. Adds a warning if the node still does not fit.
    pub fn fit_into(&mut self, limit: MemoryLimit) -> MemoryPlan {
        let taken = |parts: &[Part<'_>]| parts.iter().map(Part::taken_bytes).sum::<f64>();
        self.lower_limits(limit);
        let uncounted = UNCOUNTED_VALUES * self.settings.max_value_bytes;
        let rest = IDLE_BYTES as f64 + uncounted as f64;
        let usable = limit.bytes as f64 * (1.0 - LEFT_TO_SYSTEM);
        let mut parts = Part::all_of(&mut self.settings);
        let is_set = |part: &Part<'_>| self.given.contains(part.key);
        parts.sort_by_key(is_set);
        let first_set = parts.partition_point(|part| !is_set(part));
        let (unset, set) = parts.split_at_mut(first_set);
        let share = ((usable - rest - taken(set)) / taken(unset)).clamp(0.0, 1.0);
        unset.iter_mut().for_each(|part| part.lower_to(share));
        let needed = ((rest + taken(&parts)) / (1.0 - LEFT_TO_SYSTEM)) as u64;
        if !self.given.contains(BLOCK_CACHE) {
            let spare = (usable - rest - taken(&parts)) as u64;
            let extra = limit.extra_cache_bytes().min(spare) / MIB * MIB;
            self.settings.storage.block_cache_bytes += extra as usize;
        }
        let settings = &self.settings;
        let plan = MemoryPlan {
            limit,
            block_cache_bytes: settings.storage.block_cache_bytes,
            memtable_bytes: settings.storage.memtable_bytes,
            max_in_flight_bytes: settings.max_in_flight_bytes,
            max_connections: settings.max_connections,
        };
        if needed > limit.bytes {
            self.warnings.push(format!(
                "the node may need {} MiB of memory, but {} has only {} MiB, and the kernel ends processes that \
                 need more; raise that limit, or lower max_value_bytes, max_in_flight_bytes, storage.block_cache_bytes or \
                 storage.memtable_bytes",
                needed / MIB,
                limit.set_by,
                limit.bytes / MIB
            ));
        }
        plan
    }

    /// Lowers the limits whose memory no budget covers.
    fn lower_limits(&mut self, limit: MemoryLimit) {
        let part = |divisor: u64| usize::try_from(limit.bytes / divisor).unwrap_or(usize::MAX);
        let settings = &mut self.settings;
        settings.affordable_record_bytes = part(RECORDS_IN_MEMORY);
        let connections = part(MEMORY_PER_CONNECTION);
        // An operator who has set either number expects the connections for it.
        if connections < settings.max_connections
            && !["max_connections", "max_watchers"].iter().any(|key| self.given.contains(*key))
        {
            settings.max_connections = connections;
            settings.max_watchers = connections / 2;
        }
    }
}

impl fmt::Display for MemoryPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: usize| bytes as u64 / MIB;
        write!(
            f,
            "{} has {} MiB of memory: storage.block_cache_bytes is {} MiB, storage.memtable_bytes {} MiB, \
             max_in_flight_bytes {} MiB, max_connections {}",
            self.limit.set_by,
            self.limit.bytes / MIB,
            mib(self.block_cache_bytes),
            mib(self.memtable_bytes),
            mib(self.max_in_flight_bytes),
            self.max_connections
        )
    }
}

#[cfg(test)]
mod tests {
    use std::iter::empty;

    use super::super::load::Overrides;
    use super::*;

    /// The plan for a limit in MiB, and the warnings.
    fn plan(limit: u64, variables: &[(&str, &str)]) -> (MemoryPlan, Vec<String>) {
        let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
        let loaded = Settings::load(None, variables, Overrides::default());
        let mut loaded = loaded.expect("valid");
        let limit = MemoryLimit { bytes: limit * MIB, set_by: SetBy::Cgroup };
        (loaded.fit_into(limit), loaded.warnings)
    }

    fn sizes(plan: &MemoryPlan) -> [usize; 3] {
        [plan.block_cache_bytes, plan.memtable_bytes, plan.max_in_flight_bytes].map(|it| it >> 20)
    }

    #[test]
    fn with_enough_memory_the_defaults_stay() {
        let mut loaded = Settings::load(None, empty(), Overrides::default()).expect("valid");
        let limit = MemoryLimit { bytes: 2 << 30, set_by: SetBy::Machine };
        let plan = loaded.fit_into(limit);
        assert_eq!(sizes(&plan), [256, 64, 512]);
        assert!(loaded.warnings.is_empty(), "{:?}", loaded.warnings);
    }

    #[test]
    fn the_default_cache_grows_with_the_memory() {
        for (gib, set_by, cache) in [
            (4, SetBy::Cgroup, 768),
            (16, SetBy::Cgroup, 3_840),
            (4, SetBy::Machine, 512),
            (16, SetBy::Machine, 2_048),
        ] {
            let mut loaded = Settings::load(None, empty(), Overrides::default()).expect("valid");
            let plan = loaded.fit_into(MemoryLimit { bytes: gib << 30, set_by });
            assert_eq!(sizes(&plan), [cache, 64, 512]);
            assert_eq!(loaded.settings.storage.block_cache_bytes, cache << 20);
            assert!(loaded.warnings.is_empty(), "{:?}", loaded.warnings);
        }
    }

    #[test]
    fn the_cache_does_not_grow_if_it_is_set_or_other_budgets_need_the_memory() {
        let (set, _) = plan(16_384, &[("STARLING_STORAGE_BLOCK_CACHE_BYTES", "256MiB")]);
        assert_eq!(set.block_cache_bytes, 256 << 20);
        let (crowded, warnings) = plan(16_384, &[("STARLING_MAX_IN_FLIGHT_BYTES", "8GiB")]);
        assert!((256 << 20..2 << 30).contains(&crowded.block_cache_bytes), "{crowded}");
        assert!(warnings.is_empty(), "{warnings:?}");
    }

    #[test]
    fn a_small_node_has_few_threads() {
        let threads =
            |mib: u64| MemoryLimit { bytes: mib * MIB, set_by: SetBy::Cgroup }.most_threads();
        assert_eq!([64, 512, 8_192].map(threads), [1, 4, 64]);
    }

    #[test]
    fn a_small_node_takes_fewer_bytes_of_siblings() {
        for (limit, siblings) in [(128, 16), (512, 32), (1_024, 64), (8_192, 64)] {
            let mut loaded = Settings::load(None, empty(), Overrides::default()).expect("valid");
            loaded.fit_into(MemoryLimit { bytes: limit * MIB, set_by: SetBy::Cgroup });
            assert_eq!(loaded.settings.max_siblings_bytes(), siblings << 20);
        }
    }

    #[test]
    fn a_small_node_takes_fewer_connections_unless_they_are_set() {
        let connections = |limit, variables| plan(limit, variables).0.max_connections;
        assert_eq!([512, 1_024].map(|limit| connections(limit, &[])), [2_048, 4_096]);
        assert_eq!(connections(512, &[("STARLING_MAX_CONNECTIONS", "5000")]), 5_000);
    }

    #[test]
    fn with_less_memory_all_sizes_are_lower() {
        for limit in [384, 512, 1_024] {
            let (plan, warnings) = plan(limit, &[]);
            let [cache, memtables, in_flight] = sizes(&plan);
            assert!(cache < 256 && memtables < 64 && in_flight < 512, "{plan}");
            assert!(cache + 2 * memtables + in_flight < limit as usize, "{plan}");
            assert!(warnings.is_empty(), "{warnings:?}");
        }
    }

    #[test]
    fn explicit_sizes_stay_and_the_others_share_the_rest() {
        let (by_itself, _) = plan(512, &[]);
        let (plan, warnings) = plan(512, &[("STARLING_STORAGE_BLOCK_CACHE_BYTES", "100MiB")]);
        assert_eq!(plan.block_cache_bytes, 100 << 20);
        assert!(plan.max_in_flight_bytes < by_itself.max_in_flight_bytes, "{plan}");
        assert!(warnings.is_empty(), "{warnings:?}");
    }

    #[test]
    fn a_limit_that_is_too_small_is_reported_with_figures() {
        let (plan, warnings) = plan(512, &[("STARLING_MAX_IN_FLIGHT_BYTES", "1GiB")]);
        assert_eq!(plan.max_in_flight_bytes, 1 << 30);
        let [warning] = &warnings[..] else { panic!("{warnings:?}") };
        assert!(warning.contains("has only 512 MiB"), "{warning}");
        assert!(warning.contains("max_in_flight_bytes"), "{warning}");
    }
}
