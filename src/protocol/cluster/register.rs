//! Decides each epoch's state with one instance of single-decree Paxos (Lamport, *Paxos Made Simple*, 2001;
//! correctness, section 7, rule 6).
//!
//! ```text
//! proposer                        voters of the present epoch
//!   Prepare(ballot)       ─────▶  promise to reject lower ballots; report any accepted state
//!   Accept(ballot, state) ─────▶  accept, unless a higher ballot was promised
//!   a majority accepted: the state is decided, and sent to all nodes
//! ```
//!
//! An instance is identified by the current state's stamp, so its voters agree on the preceding state. A voter persists
//! its promise or acceptance before it responds, and keeps it until the decided state is on disk.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::state::{ClusterState, StateStamp};
use starling_types::NodeId;

/// Orders the attempts of all proposers: by round, then by name. Each attempt has its own ballot,
/// so only one state can be accepted under a ballot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// Higher than any that the proposer has seen.
    pub round: u64,
    pub proposer: NodeId,
    /// Random for each attempt, because a node may run several at once and forgets them on restart.
    pub attempt: u64,
}

/// A proposer's request to a voter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Promise to reject lower ballots.
    Prepare(Ballot),
    /// Accept this state.
    Accept(Ballot, Box<ClusterState>),
}

/// A voter's response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Vote {
    /// The voter promises, and reports any proposal that it accepted earlier.
    Promised(Option<(Ballot, Box<ClusterState>)>),
    /// The voter has accepted the state.
    Accepted,
    /// The voter has promised this higher ballot.
    Outbid(Ballot),
}

/// A voter's persistent state in one instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acceptor {
    /// The state whose successor is being decided.
    pub base: StateStamp,
    promised: Option<Ballot>,
    accepted: Option<(Ballot, Box<ClusterState>)>,
}

impl Acceptor {
    /// Creates an acceptor that has promised nothing.
    pub const fn new(base: StateStamp) -> Self {
        Self { base, promised: None, accepted: None }
    }

    /// Restores an acceptor from its stored promise and acceptance.
    pub const fn restored(
        base: StateStamp,
        promised: Option<Ballot>,
        accepted: Option<(Ballot, Box<ClusterState>)>,
    ) -> Self {
        Self { base, promised, accepted }
    }

    /// The accepted state, if any.
    pub fn accepted(&self) -> Option<&ClusterState> {
        self.accepted.as_ref().map(|(_, state)| &**state)
    }

    /// Creates an acceptor that has just accepted a state.
    pub fn accepting(base: StateStamp, ballot: Ballot, state: ClusterState) -> Self {
        Self::restored(base, Some(ballot.clone()), Some((ballot, Box::new(state))))
    }

    /// The round of the highest promised ballot, or 0.
    pub fn round(&self) -> u64 {
        self.promised.as_ref().map_or(0, |ballot| ballot.round)
    }

    /// Handles a proposer's request. Persist the acceptor before sending the vote.
    pub fn vote(&mut self, ask: Ask) -> Vote {
        let ballot = match &ask {
            Ask::Prepare(ballot) | Ask::Accept(ballot, _) => ballot,
        };
        if let Some(promised) = &self.promised
            && ballot < promised
        {
            return Vote::Outbid(promised.clone());
        }
        self.promised = Some(ballot.clone());
        match ask {
            Ask::Prepare(_) => Vote::Promised(self.accepted.clone()),
            Ask::Accept(ballot, state) => {
                self.accepted = Some((ballot, state));
                Vote::Accepted
            }
        }
    }
}

/// The status of a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proposed {
    /// More votes are needed.
    Waiting,
    /// Ask all voters to accept this.
    Accept(Box<ClusterState>),
    /// This is the next state.
    Decided(Box<ClusterState>),
    /// The attempt has failed. A retry needs a ballot whose `round` is above this number.
    Lost(u64),
}

/// One attempt of one proposer.
#[derive(Clone, Debug)]
pub struct Proposal {
    ballot: Ballot,
    voters: BTreeSet<NodeId>,
    value: Box<ClusterState>,
    /// The voters that promised. The next field, `bound_to`, is the highest ballot that any of them had accepted.
    promised: BTreeSet<NodeId>,
    bound_to: Option<Ballot>,
    is_accepting: bool,
    accepted: BTreeSet<NodeId>,
    failed: BTreeMap<NodeId, u64>,
}

impl Proposal {
    /// An attempt to make `value` the next state.
    pub fn new(ballot: Ballot, voters: BTreeSet<NodeId>, value: ClusterState) -> Self {
        Self {
            ballot,
            voters,
            value: Box::new(value),
            promised: BTreeSet::new(),
            bound_to: None,
            is_accepting: false,
            accepted: BTreeSet::new(),
            failed: BTreeMap::new(),
        }
    }

    /// The first request to send to all voters.
    pub fn prepare(&self) -> Ask {
        Ask::Prepare(self.ballot.clone())
    }

    /// The request to send to all voters after [`Proposed::Accept`].
    pub fn accept(&self) -> Ask {
        Ask::Accept(self.ballot.clone(), self.value.clone())
    }

    /// Records a voter's response in the current phase.
    pub fn take(&mut self, from: &NodeId, vote: Vote) -> Proposed {
        if !self.voters.contains(from) {
            return Proposed::Waiting;
        }
        match vote {
            Vote::Promised(accepted) if !self.is_accepting => {
                self.promised.insert(from.clone());
                if let Some((ballot, state)) = accepted
                    && self.bound_to.as_ref().is_none_or(|bound| *bound < ballot)
                {
                    // Propose the previously accepted state instead of our own, because it may have been decided
                    // already.
                    self.bound_to = Some(ballot);
                    self.value = state;
                }
            }
            Vote::Accepted if self.is_accepting => drop(self.accepted.insert(from.clone())),
            Vote::Promised(_) | Vote::Accepted => return Proposed::Waiting,
            Vote::Outbid(ballot) => drop(self.failed.insert(from.clone(), ballot.round)),
        }
        self.stand()
    }

    /// Records that a voter did not respond.
    pub fn failed(&mut self, from: &NodeId) -> Proposed {
        self.failed.entry(from.clone()).or_default();
        self.stand()
    }

    fn stand(&mut self) -> Proposed {
        let majority = self.voters.len() / 2 + 1;
        if self.accepted.len() >= majority {
            return Proposed::Decided(self.value.clone());
        }
        if !self.is_accepting && self.promised.len() >= majority {
            self.is_accepting = true;
            self.failed.clear();
            return Proposed::Accept(self.value.clone());
        }
        if self.voters.len() - self.failed.len() < majority {
            let highest = self.failed.values().copied().max().unwrap_or_default();
            return Proposed::Lost(highest.max(self.ballot.round));
        }
        Proposed::Waiting
    }
}

#[cfg(test)]
mod tests;
