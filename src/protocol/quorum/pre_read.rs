//! The decisions of the read before a write (correctness, section 2, "Writes meet").
//!
//! The write first takes its turn, so that the second of two simultaneous writes sees the first. It asks the replicas that
//! precede its minter, one after the other. That is safe, because the request writes nothing. If none is left, the minter
//! gives the turn itself. A turn from another replica comes with that replica's heads.
//!
//! The write then asks further replicas for their heads, until its level is met. The minter's record counts without a
//! request, because the mint reads it.

use smallvec::SmallVec;

use super::{Mergeable, Places, Quorum, ReplicaIndex};
use crate::causality::{Record, Summary};

/// The minter's present knowledge of a key's replicas.
pub trait KnownReplicas {
    fn is_healthy(&self, replica: ReplicaIndex) -> bool;

    /// The replicas that are up, best first.
    fn candidates(&self) -> SmallVec<ReplicaIndex, 5>;

    /// Whether a message to the replica is yet to be sent, so that one more request costs little.
    fn has_unsent_message(&self, replica: ReplicaIndex) -> bool;

    /// Whether fallbacks count in place of replicas that are down. Only a [`super::Get`] reads those.
    fn has_stand_ins(&self) -> bool;
}

/// Where a write takes its turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TurnSource {
    /// The write needs no turn.
    Nowhere,
    /// At the first healthy replica.
    FirstReplica,
    /// At the minter, which was chosen because it is the first live replica.
    Minter,
}

/// The inputs of a [`PreRead`].
#[derive(Clone, Debug)]
pub struct PreReadPlan {
    /// Each of these has to be met. Empty if the write depends on no stored version.
    pub quorums: SmallVec<Quorum, 2>,
    pub minter: ReplicaIndex,
    /// The minter's record counts towards the quorums.
    pub counts_own_record: bool,
    pub turn: TurnSource,
}

/// Heads that were read before a write.
#[derive(Clone, Debug, Default)]
pub struct ReadHeads {
    /// `None` until a replica has responded.
    pub merged: Option<Summary>,
    /// The replicas whose heads count towards the level.
    pub replicas: Places,
    /// The heads came with a forwarded write. They count only if the minter's record has everything that they show.
    pub is_probed: bool,
}

impl ReadHeads {
    /// Adds the heads of one replica.
    pub fn add(&mut self, replica: ReplicaIndex, heads: Summary) {
        self.replicas.insert(replica);
        self.merge(heads);
    }

    /// Adds heads that count for no further replica.
    pub fn merge(&mut self, heads: Summary) {
        match &mut self.merged {
            Some(merged) => merged.merge_in(&heads),
            None => self.merged = Some(heads),
        }
    }

    /// Forgets all heads, if some came with the write.
    pub fn forget_probe(&mut self) {
        if self.is_probed {
            *self = Self::default();
        }
    }

    /// Whether probed heads show something that the minter's record lacks. They may then be older than a purge.
    pub fn is_probe_ahead_of(&self, own: &Record) -> bool {
        let is_ahead = |merged| Summary::from(own).merge(merged).changed;
        self.is_probed && self.merged.as_ref().is_some_and(is_ahead)
    }
}

/// A replica's response. Heads are `None` if they can't be read.
#[derive(Clone, Debug)]
pub enum PreReadAnswer {
    Heads(Option<Summary>),
    TurnGiven(Option<Summary>),
    /// Another write has the turn.
    TurnTaken,
    /// Too many writes of the key wait for a turn of their own.
    TurnRefused,
    /// A full replica gives no turns.
    DiskFull,
    Failed,
}

/// An action for the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PreReadCommand {
    AskForTurn(ReplicaIndex),
    AskForHeads(ReplicaIndex),
    /// The write leaves the step, because another write has the turn.
    LeaveBusyKey,
    /// The write fails, because it would delay the key's rounds.
    Refuse,
}

/// The commands that follow one event.
pub type PreReadCommands = SmallVec<PreReadCommand, 4>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    /// The turn was requested from this replica.
    Asked(ReplicaIndex),
    /// The minter is to give the turn.
    Due,
    /// This replica has given the turn.
    Given(ReplicaIndex),
    /// The write has the minter's turn, or goes on without any.
    Settled,
}

/// The read before one write, or before the writes of one round.
#[derive(Debug)]
pub struct PreRead {
    plan: PreReadPlan,
    heads: ReadHeads,
    turn: Turn,
    /// A request for the turn has failed or timed out.
    has_missed_turn: bool,
    /// The replicas that were asked for their heads, and those of them that have responded or failed.
    asked: Places,
    ended: Places,
    is_waiting: bool,
    has_left: bool,
}

impl PreRead {
    /// `heads` were read earlier.
    pub fn new(plan: PreReadPlan, heads: ReadHeads) -> Self {
        Self {
            plan,
            heads,
            turn: Turn::Settled,
            has_missed_turn: false,
            asked: Places::default(),
            ended: Places::default(),
            is_waiting: false,
            has_left: false,
        }
    }

    /// Begins with the turn. Call [`Self::proceed`] after this, and after any other event.
    pub fn begin(&mut self, replicas: &impl KnownReplicas) -> PreReadCommands {
        match self.plan.turn {
            TurnSource::Nowhere => {}
            TurnSource::Minter => self.turn = Turn::Due,
            TurnSource::FirstReplica => return self.ask_for_turn_from(0, replicas),
        }
        PreReadCommands::new()
    }

    /// Once the turn is settled, asks as many replicas for their heads as the level still needs.
    pub fn proceed(&mut self, replicas: &impl KnownReplicas) -> PreReadCommands {
        self.ask_for_heads(self.asked.without(self.ended), replicas)
    }

    /// Takes a replica's response.
    pub fn answered(
        &mut self,
        replica: ReplicaIndex,
        answer: PreReadAnswer,
        replicas: &impl KnownReplicas,
    ) -> PreReadCommands {
        let mut commands = PreReadCommands::new();
        let is_giver = self.turn == Turn::Asked(replica);
        match answer {
            PreReadAnswer::Heads(heads) => {
                self.ended.insert(replica);
                self.add(replica, heads);
            }
            _ if !is_giver => {
                if self.asked.has(replica) {
                    self.ended.insert(replica);
                }
            }
            PreReadAnswer::TurnGiven(heads) => {
                self.turn = Turn::Given(replica);
                self.add(replica, heads);
            }
            PreReadAnswer::TurnTaken => commands.push(PreReadCommand::LeaveBusyKey),
            PreReadAnswer::TurnRefused => commands.push(PreReadCommand::Refuse),
            PreReadAnswer::DiskFull => return self.ask_for_turn_from(replica.0 + 1, replicas),
            PreReadAnswer::Failed => {
                self.has_missed_turn = true;
                return self.ask_for_turn_from(replica.0 + 1, replicas);
            }
        }
        commands
    }

    /// Turns from silent replicas to others. The next replica is asked for the turn only once the silent one is no longer
    /// healthy. With `reads_more`, the open requests for heads are no longer counted on.
    pub fn heard_nothing(
        &mut self,
        reads_more: bool,
        replicas: &impl KnownReplicas,
    ) -> PreReadCommands {
        match self.turn {
            Turn::Asked(giver) if !replicas.is_healthy(giver) => {
                self.ask_for_turn_from(giver.0 + 1, replicas)
            }
            _ if reads_more => self.ask_for_heads(Places::default(), replicas),
            _ => PreReadCommands::new(),
        }
    }

    /// Ends the wait for the minter's turn. The write goes on even if it has not got the turn.
    pub fn settle_own_turn(&mut self, has_got_it: bool) {
        debug_assert_eq!(self.turn, Turn::Due, "only then does the minter give a turn");
        self.turn = Turn::Settled;
        self.has_missed_turn |= !has_got_it;
    }

    /// Stops the read of a write that leaves the step before it has a turn.
    pub const fn leave(&mut self) {
        self.turn = Turn::Settled;
        self.has_left = true;
    }

    /// See [`ReadHeads::forget_probe`].
    pub fn forget_probe(&mut self) {
        self.heads.forget_probe();
    }

    /// Whether further writes may share this read. A read that has begun could miss a write that was acknowledged before
    /// they arrived. And after a missed turn, they may have enough time left to get their own.
    pub fn takes_more_writes(&self) -> bool {
        self.asked == Places::default() && !self.has_missed_turn && !self.has_left
    }

    /// Notes that further writes share this read. The heads that came with the turn are still replaced, but they are too
    /// old to count towards the level.
    pub fn took_more_writes(&mut self) {
        self.heads.replicas = Places::default();
    }

    pub fn is_own_turn_due(&self) -> bool {
        self.turn == Turn::Due
    }

    pub const fn awaits_giver(&self) -> bool {
        matches!(self.turn, Turn::Asked(_))
    }

    /// The other replica that has given the turn.
    pub const fn giver(&self) -> Option<ReplicaIndex> {
        match self.turn {
            Turn::Given(giver) => Some(giver),
            _ => None,
        }
    }

    /// Whether the write waited for its turn or for heads at the last [`Self::proceed`].
    pub const fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    pub fn awaits_heads(&self) -> bool {
        self.is_waiting && self.asked != self.ended
    }

    /// The replicas that count towards the level.
    pub const fn heard(&self) -> Places {
        let mut heard = self.heads.replicas;
        if self.plan.counts_own_record {
            heard.insert(self.plan.minter);
        }
        heard
    }

    pub fn has_met_level(&self) -> bool {
        are_met(&self.plan.quorums, self.heard())
    }

    pub const fn counts_own_record(&self) -> bool {
        self.plan.counts_own_record
    }

    pub const fn heads(&self) -> &ReadHeads {
        &self.heads
    }

    pub fn into_heads(self) -> ReadHeads {
        self.heads
    }

    fn add(&mut self, replica: ReplicaIndex, heads: Option<Summary>) {
        if let Some(heads) = heads {
            self.heads.add(replica, heads);
        }
    }

    /// Asks the first healthy replica from this index on that precedes the minter.
    fn ask_for_turn_from(&mut self, first: u8, replicas: &impl KnownReplicas) -> PreReadCommands {
        let mut earlier = (first..self.plan.minter.0).map(ReplicaIndex);
        let giver = earlier.find(|replica| replicas.is_healthy(*replica));
        self.turn = giver.map_or(Turn::Due, Turn::Asked);
        giver.into_iter().map(PreReadCommand::AskForTurn).collect()
    }

    /// `expected` are the replicas that are counted on although they have not responded.
    fn ask_for_heads(
        &mut self,
        expected: Places,
        replicas: &impl KnownReplicas,
    ) -> PreReadCommands {
        let mut commands = PreReadCommands::new();
        self.is_waiting = matches!(self.turn, Turn::Asked(_) | Turn::Due);
        if self.is_waiting || self.has_left || self.has_met_level() || replicas.has_stand_ins() {
            return commands;
        }
        let tried = self.asked.union(self.heard());
        let mut untried = replicas.candidates();
        untried.retain(|replica| !tried.has(*replica) && counts(&self.plan.quorums, *replica));
        if let [first, second, ..] = untried[..]
            && !replicas.has_unsent_message(first)
            && replicas.has_unsent_message(second)
            && replicas.is_healthy(second)
        {
            untried.swap(0, 1);
        }
        for replica in enough_replicas(&self.plan.quorums, self.heard().union(expected), untried) {
            self.asked.insert(replica);
            commands.push(PreReadCommand::AskForHeads(replica));
        }
        self.is_waiting = self.asked != self.ended;
        commands
    }
}

/// Takes from `candidates` as many replicas as the quorums need beside the `expected` ones.
pub fn enough_replicas(
    quorums: &[Quorum],
    mut expected: Places,
    candidates: impl IntoIterator<Item = ReplicaIndex>,
) -> impl Iterator<Item = ReplicaIndex> {
    let useful = candidates.into_iter().filter(|replica| counts(quorums, *replica));
    useful.take_while(move |replica| {
        let is_needed = !are_met(quorums, expected);
        expected.insert(*replica);
        is_needed
    })
}

fn are_met(quorums: &[Quorum], heard: Places) -> bool {
    quorums.iter().all(|quorum| quorum.members.among(heard).count() >= quorum.required)
}

fn counts(quorums: &[Quorum], replica: ReplicaIndex) -> bool {
    quorums.iter().any(|quorum| quorum.members.has(replica))
}

#[cfg(test)]
mod tests;
