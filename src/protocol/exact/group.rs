//! The group of an exact bucket, as the cluster state lists it, and the names of its members.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use starling_types::{DataIncarnation, GroupId};

/// Names a node's data directory in member ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DiskTag(u32);

impl From<DataIncarnation> for DiskTag {
    fn from(disk: DataIncarnation) -> Self {
        Self(xxh3_64(&disk.get().to_be_bytes()) as u32)
    }
}

/// One uninterrupted membership of a node in a group. A node that may have forgotten a vote or an entry draws a new id.
/// The upper half names the node's data directory, so an id also tells where to send messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MemberId(pub(super) u64);

impl MemberId {
    /// A new id for a data directory. `random` comes from the node's generator.
    pub fn new(disk: DiskTag, random: u64) -> Self {
        // Raft reads 0 as "nobody".
        Self(u64::from(disk.0) << 32 | u64::from(random as u32).max(1))
    }

    /// The data directory of the member.
    pub const fn disk(self) -> DiskTag {
        DiskTag((self.0 >> 32) as u32)
    }
}

/// A group's Raft configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMembers {
    /// Decisions need a majority of the voters.
    pub voters: BTreeSet<MemberId>,
    /// The old voters during a joint configuration. Decisions then also need a majority of these.
    pub outgoing: BTreeSet<MemberId>,
    /// Learners receive the log, but don't vote.
    pub learners: BTreeSet<MemberId>,
}

impl GroupMembers {
    /// All members, in the order of their ids.
    pub fn all(&self) -> BTreeSet<MemberId> {
        self.voters.iter().chain(&self.outgoing).chain(&self.learners).copied().collect()
    }

    /// Whether a member has a vote.
    pub fn votes(&self, id: MemberId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    /// The voter sets. A decision needs a majority in each.
    pub fn voter_sets(&self) -> impl Iterator<Item = &BTreeSet<MemberId>> {
        [&self.voters, &self.outgoing].into_iter().filter(|voters| !voters.is_empty())
    }

    /// Whether the voters that satisfy the predicate are a majority in every voter set.
    pub fn has_majority(&self, is: impl Fn(MemberId) -> bool) -> bool {
        self.voter_sets().all(|set| 2 * set.iter().filter(|id| is(**id)).count() > set.len())
    }

    /// How many voters a decision needs at least.
    pub fn majority(&self) -> u8 {
        self.voter_sets().map(|voters| (voters.len() / 2 + 1) as u8).max().unwrap_or(1)
    }

    /// Whether an id belongs to a voter or a learner.
    pub fn contains(&self, id: MemberId) -> bool {
        self.votes(id) || self.learners.contains(&id)
    }
}

/// An exact bucket's entry in the cluster state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExactGroup {
    /// Assigned when the bucket became exact.
    pub id: GroupId,
    /// How many times the group was founded again because it had lost its majority.
    pub generation: u32,
    /// The first voters of this generation. `None` until they are decided; no member runs meanwhile.
    pub founding: Option<GroupFounding>,
}

/// An operator's decisions about a group, as stored in the cluster state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupOrders {
    /// New writes get greater revisions than this.
    pub least_revision: u64,
    /// Set when an operator chooses the copy of the bucket from which the group restarts: the number of the new
    /// generation, and the disk that has the copy.
    pub chosen: Option<(u32, DiskTag)>,
}

/// The first voters of a generation, and the state that they begin with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupFounding {
    /// These voters start with an empty bucket.
    Empty(BTreeSet<MemberId>),
    /// This voter starts alone, with its data from an earlier generation.
    FromRemnant(MemberId),
}

impl ExactGroup {
    /// The first voters of this generation; none if they are not decided yet.
    pub fn founders(&self) -> BTreeSet<MemberId> {
        match &self.founding {
            None => BTreeSet::new(),
            Some(GroupFounding::Empty(founders)) => founders.clone(),
            Some(GroupFounding::FromRemnant(founder)) => [*founder].into(),
        }
    }

    /// The next generation, whose founders are not decided yet.
    #[must_use]
    pub fn ended(&self) -> Self {
        Self { id: self.id, generation: self.generation + 1, founding: None }
    }
}

impl std::fmt::Display for MemberId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
