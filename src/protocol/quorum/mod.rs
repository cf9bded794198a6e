//! The decisions of one read and of one write, without any I/O (Dynamo, SOSP 2007, section 4.5; the
//! shape is that of riak_kv's request cores).
//!
//! A coordinator reports events (a response, a failure, a slow replica) to a state machine, and acts on its result.
//! `Get` decides a read, `PreRead` the turn and the read before a write, and `Put` a write's acknowledgements.
//! Replicas are identified by their index in the replica set. Guarantees:
//!
//! - a successful read returns the merge of at least `required` replicas' records;
//! - with blocking repair, a read at majority level or above returns only once a majority holds its result;
//! - a failure is reported as soon as it is certain, not at the deadline.
//!
//! During a transition, a key has an old and a new replica set. The consistency level must be reached in each set, so
//! each has its own [`Quorum`]. A replica that belongs to both sets counts towards both quorums (correctness, section
//! 7, rules 10 and 12).

mod get;
mod pre_read;
mod put;

pub use get::{Finished, Get, GetCommand, GetPlan, Mergeable, RepairMode, ReplicaAnswer, Want};
pub use pre_read::{
    KnownReplicas, PreRead, PreReadAnswer, PreReadCommand, PreReadCommands, PreReadPlan, ReadHeads,
    TurnSource, enough_replicas,
};
pub use put::{Put, PutProgress};

/// A replica's index in its replica set. 0 is the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaIndex(pub u8);

impl ReplicaIndex {
    /// As an index into arrays of replicas.
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// The size of a majority of `n` replicas. Any two majorities overlap.
pub const fn majority(n: u8) -> u8 {
    n / 2 + 1
}

/// A bit set of replica indexes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Places(u32);

impl Places {
    /// The indexes `0..n`.
    pub const fn first(n: u8) -> Self {
        Self((1 << n) - 1)
    }

    pub const fn insert(&mut self, replica: ReplicaIndex) {
        self.0 |= 1 << replica.0;
    }

    pub const fn has(self, replica: ReplicaIndex) -> bool {
        self.0 & (1 << replica.0) != 0
    }

    pub const fn count(self) -> u8 {
        self.0.count_ones() as u8
    }

    /// The intersection.
    #[must_use]
    pub const fn among(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The difference.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

/// A set of replicas in which a consistency level must be met.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorum {
    pub members: Places,
    /// The number of members that must respond.
    pub required: u8,
}

impl Quorum {
    /// A quorum over the first `n` replicas.
    pub const fn of(required: u8, n: u8) -> Self {
        Self { members: Places::first(n), required }
    }
}
