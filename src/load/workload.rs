//! Workloads: named mixes of operations.

use std::fmt;

use rand::RngExt;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};

use super::keys::Distribution;
use starling_types::Ttl;

/// A kind of client operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    /// Reads the value.
    Read,
    /// Writes a new value without reading first.
    Write,
    /// Writes a new key.
    Insert,
    /// Reads, and writes a new value with the context of what was read.
    ReadModifyWrite,
    /// Writes [`BATCH_KEYS`] new values in one request.
    Batch,
    /// Like `Batch`, with new keys.
    InsertBatch,
    /// Reads `BATCH_KEYS` values in one request.
    BatchRead,
    /// Lists [`PAGE_KEYS`] keys of a key group, without their values.
    List,
    /// Increments a counter in a document.
    Increment,
}

/// How many keys a batch reads or writes.
pub const BATCH_KEYS: u64 = 100;

/// How many keys a page of a list has.
pub const PAGE_KEYS: u64 = 1_000;

/// The lifetime of values in the workload `ttl`.
const TTL: &str = "ttl=1m";

impl Operation {
    pub const ALL: [Self; 9] = [
        Self::Read,
        Self::Write,
        Self::Insert,
        Self::ReadModifyWrite,
        Self::Batch,
        Self::InsertBatch,
        Self::BatchRead,
        Self::List,
        Self::Increment,
    ];

    /// The name used in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Insert => "insert",
            Self::ReadModifyWrite => "read-modify-write",
            Self::Batch => "batch",
            Self::InsertBatch => "insert-batch",
            Self::BatchRead => "batch-read",
            Self::List => "list",
            Self::Increment => "increment",
        }
    }

    /// Whether the operation creates new keys.
    pub(super) fn is_insert(self) -> bool {
        matches!(self, Self::Insert | Self::InsertBatch)
    }

    /// The number of consecutive existing keys that the operation needs.
    pub(super) fn keys_in_a_row(self) -> u64 {
        match self {
            Self::BatchRead => BATCH_KEYS,
            Self::List => PAGE_KEYS,
            _ => 1,
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A mix of operations, with their shares in percent and a default key distribution.
#[derive(Clone, Debug, PartialEq)]
pub struct Workload {
    pub name: String,
    shares: Vec<(Operation, u8)>,
    pub distribution: Distribution,
    pub value_bytes: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnknownWorkload {
    /// YCSB E reads ranges.
    #[error(
        "ycsb-e reads short ranges from random keys, which is not supported; run list, which reads pages of a group"
    )]
    NeedsRanges,
    #[error("there is no workload '{0}'; there are {list}", list = NAMES.join(", "))]
    Unknown(String),
}

/// The names of all workloads.
pub const NAMES: [&str; 14] = [
    "read",
    "write",
    "mixed",
    "rmw",
    "batch",
    "batch-read",
    "list",
    "ttl",
    "counter",
    "ycsb-a",
    "ycsb-b",
    "ycsb-c",
    "ycsb-d",
    "ycsb-f",
];

/// The value size used to measure Starling's limits and to compare it with other stores.
const VALUE_BYTES: u32 = 1_024;
/// YCSB's record: ten fields of 100 bytes.
const YCSB_VALUE_BYTES: u32 = 1_000;

impl Workload {
    /// Looks up a workload. `percent_reads` applies only to `mixed`. The YCSB workloads follow Cooper et al. (2010),
    /// table 2.
    ///
    /// # Errors
    /// The name is unknown, or is the unsupported `ycsb-e`.
    pub fn named(name: &str, percent_reads: u8) -> Result<Self, UnknownWorkload> {
        use Operation::{Batch, BatchRead, Increment, Insert, List, Read, ReadModifyWrite, Write};
        let zipfian = Distribution::Scrambled;
        let percent_reads = percent_reads.min(100);
        let (shares, distribution) = match name {
            "read" => (vec![(Read, 100)], Distribution::Uniform),
            "write" => (vec![(Write, 100)], Distribution::Uniform),
            "mixed" => {
                (vec![(Read, percent_reads), (Write, 100 - percent_reads)], Distribution::Uniform)
            }
            "rmw" => (vec![(ReadModifyWrite, 100)], Distribution::Uniform),
            "batch" => (vec![(Batch, 100)], Distribution::Uniform),
            "batch-read" => (vec![(BatchRead, 100)], Distribution::Uniform),
            "list" => (vec![(List, 100)], Distribution::Uniform),
            "ttl" => (vec![(Write, 100)], Distribution::Uniform),
            "counter" => (vec![(Increment, 100)], Distribution::Uniform),
            "ycsb-a" => (vec![(Read, 50), (Write, 50)], zipfian),
            "ycsb-b" => (vec![(Read, 95), (Write, 5)], zipfian),
            "ycsb-c" => (vec![(Read, 100)], zipfian),
            "ycsb-d" => (vec![(Read, 95), (Insert, 5)], Distribution::Latest),
            "ycsb-e" => return Err(UnknownWorkload::NeedsRanges),
            "ycsb-f" => (vec![(Read, 50), (ReadModifyWrite, 50)], zipfian),
            _ => return Err(UnknownWorkload::Unknown(name.into())),
        };
        let is_ycsb = name.starts_with("ycsb");
        let value_bytes = if is_ycsb { YCSB_VALUE_BYTES } else { VALUE_BYTES };
        Ok(Self { name: name.into(), shares, distribution, value_bytes })
    }

    /// An insert-only variant, which fills the store before a measurement.
    pub(super) fn of_inserts(&self, operation: Operation) -> Self {
        Self { name: "load".into(), shares: vec![(operation, 100)], ..self.clone() }
    }

    /// Whether the workload reads keys, which must then be loaded first.
    pub fn needs_keys(&self) -> bool {
        let reads = |(operation, share): &(Operation, u8)| {
            use Operation::{BatchRead, List, Read, ReadModifyWrite};
            *share > 0 && matches!(operation, Read | ReadModifyWrite | BatchRead | List)
        };
        self.shares.iter().any(reads)
    }

    /// Whether the keys must form a key group, in a bucket with `group_by`.
    pub fn needs_a_group(&self) -> bool {
        self.shares.iter().any(|(operation, _)| *operation == Operation::List)
    }

    /// Whether the bucket must accept edits.
    pub fn needs_edits(&self) -> bool {
        self.shares.iter().any(|(operation, _)| *operation == Operation::Increment)
    }

    /// Extra query parameters for writes.
    pub fn write_query(&self) -> &'static str {
        if self.name == "ttl" { TTL } else { "" }
    }

    /// The lifetime that its writes give to values.
    pub fn ttl(&self) -> Option<Ttl> {
        self.write_query().strip_prefix("ttl=")?.parse().ok()
    }

    pub(super) fn only_inserts(&self) -> bool {
        self.shares.iter().all(|(operation, share)| operation.is_insert() || *share == 0)
    }

    pub(super) fn choose(&self, rng: &mut StdRng) -> Operation {
        let mut number = rng.random_range(0..100);
        for (operation, share) in &self.shares {
            if number < *share {
                return *operation;
            }
            number -= share;
        }
        unreachable!("shares add up to 100")
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::{NAMES, Operation, UnknownWorkload, Workload};

    #[test]
    fn operations_have_the_shares_of_their_workload() {
        let mut rng = StdRng::seed_from_u64(3);
        for name in NAMES {
            let workload = Workload::named(name, 30).expect(name);
            let total: u32 = workload.shares.iter().map(|(_, share)| u32::from(*share)).sum();
            assert_eq!(total, 100, "{name}");
            for (operation, share) in &workload.shares {
                let chosen = (0..10_000).filter(|_| workload.choose(&mut rng) == *operation);
                let percent = chosen.count() as f64 / 100.0;
                assert!((percent - f64::from(*share)).abs() < 2.0, "{name} {operation} {percent}");
            }
        }
        let mixed = Workload::named("mixed", 30).expect("mixed");
        assert_eq!(mixed.shares, [(Operation::Read, 30), (Operation::Write, 70)]);
    }

    #[test]
    fn ycsb_e_says_that_it_needs_ranges() {
        assert_eq!(Workload::named("ycsb-e", 0), Err(UnknownWorkload::NeedsRanges));
        let unknown = Workload::named("ycsb-g", 0).expect_err("no such workload");
        assert!(unknown.to_string().contains("ycsb-f"), "{unknown}");
    }
}
