//! One read: which replicas to ask for what, when enough have answered, which to repair.
//!
//! 1. Ask one replica for its record, and the others for digests. If a replica fails or is slow, ask one that was not
//!    asked yet (a *spare*).
//! 2. Fetch the records of replicas whose digests differ, and merge all records.
//! 3. With blocking repair, send the merged state to stale replicas until a majority holds it.
//! 4. Finish.
//!
//! Every event ends in [`Get::step`], which derives the next commands from what each replica has
//! answered so far.

use smallvec::SmallVec;

use super::{Places, Quorum, ReplicaIndex, majority};
use crate::causality::{Context, Summary};

/// The state of a key on a replica, as reads merge it: a record, or its heads.
pub trait Mergeable {
    /// Merges another replica's state into this one.
    fn merge_in(&mut self, other: &Self);
    /// Equal contents have equal digests.
    fn digest(&self) -> u64;
    /// Whether read repair sends this state to stale replicas. Husks are not sent, because they are being purged.
    fn is_pushed(&self) -> bool {
        true
    }
    /// Whether this state has the records themselves. Key listings use this state machine too, and a replica's page
    /// of a listing may have only digests.
    fn is_full(&self) -> bool {
        true
    }
    /// Whether this state includes all dots of the read's demand. True by default, because only single-key reads have a
    /// demand.
    fn covers(&self, _demand: &Context) -> bool {
        true
    }
}

impl Mergeable for Summary {
    fn merge_in(&mut self, other: &Self) {
        let _ = self.merge(other);
    }

    /// A constant, because heads are always merged instead of being compared by digest.
    fn digest(&self) -> u64 {
        0
    }

    fn is_pushed(&self) -> bool {
        false
    }

    fn covers(&self, demand: &Context) -> bool {
        self.context().covers(demand)
    }
}

/// The data to request from a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Want {
    /// The full state, for merging.
    Full,
    /// Only the digest.
    Digest,
}

/// A replica's response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaAnswer<D> {
    Full(D),
    Digest(u64),
}

/// When stale replicas are repaired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairMode {
    /// A read at majority level or above waits until a majority holds the merged state.
    Blocking,
    /// After responding to the client.
    Async,
    /// Not at all.
    Off,
}

/// The parameters of a read.
#[derive(Clone, Debug)]
pub struct GetPlan {
    /// The quorums to read, each with its R.
    pub groups: SmallVec<Quorum, 2>,
    /// If any replica needs repair, a majority in each of these sets must end up with the merged state.
    pub mended: SmallVec<Places, 2>,
    /// The number of distinct replicas across all replica sets.
    pub places: u8,
    /// The replicas that may be read or repaired, best first. Excludes replicas known to be down.
    pub candidates: SmallVec<ReplicaIndex, 5>,
    /// Whether to request the full state from one replica, and only digests from the others.
    pub digests: bool,
    /// When to repair stale replicas.
    pub repair: RepairMode,
}

/// An action for the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GetCommand {
    /// Ask this replica.
    Ask(ReplicaIndex, Want),
    /// Send the merged state to this replica, then call [`Get::repaired`] or [`Get::repair_failed`].
    Repair(ReplicaIndex),
    /// Respond to the client with the result of [`Get::finish`].
    Finish,
    /// The level can no longer be reached.
    Fail,
}

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finished<D> {
    /// The merge of all responses that count towards the consistency level.
    pub merged: D,
    /// The number of responses that count towards the consistency level.
    pub got: u8,
    /// Replicas that may be stale and still need a repair.
    pub stale: SmallVec<ReplicaIndex, 5>,
    /// Stale replicas whose repair failed.
    pub unrepaired: SmallVec<ReplicaIndex, 5>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Heard {
    Nothing,
    Asked(Want),
    Digest(u64),
    /// The replica's state was merged. Holds that state's digest.
    Merged(u64),
    Repairing,
    Unrepaired,
    Failed,
}

/// The state machine of one read.
#[derive(Debug)]
pub struct Get<D> {
    plan: GetPlan,
    demand: Option<Box<Context>>,
    /// If set, no other replicas are read. All may be repaired.
    readable: Option<Places>,
    heard: SmallVec<Heard, 5>,
    merged: Option<D>,
    merged_digest: u64,
    /// The number of responses that count towards the consistency level. `None` until enough are merged. Once it is
    /// set, the read ignores further responses and only sends repairs.
    settled: Option<u8>,
    /// Whether any repair was sent.
    was_sent: bool,
    done: bool,
}

impl<D: Mergeable> Get<D> {
    /// A read that has not begun.
    pub fn new(plan: GetPlan) -> Self {
        let heard = SmallVec::new();
        let merged = None;
        let settled = None;
        Self {
            plan,
            demand: None,
            readable: None,
            heard,
            merged,
            merged_digest: 0,
            settled,
            was_sent: false,
            done: true,
        }
    }

    /// Makes the read ask further replicas until the merged state covers these dots. The read also finishes when no
    /// replica is left, so the caller must check [`Get::is_uncovered`].
    pub fn demand(&mut self, dots: Context) {
        self.demand = Some(Box::new(dots));
    }

    /// Makes the next attempt read only these replicas, which refuse repairs. It then misses only what they all lack, and
    /// that was never on a majority. False if they are too few for the level, or if an attempt was limited before.
    pub fn limit_to(&mut self, replicas: Places) -> bool {
        let suffices = |quorum: &Quorum| quorum.members.among(replicas).count() >= quorum.required;
        let is_limited = self.readable.is_none() && self.plan.groups.iter().all(suffices);
        if is_limited {
            self.readable = Some(replicas);
        }
        is_limited
    }

    /// Whether enough replicas have responded for the consistency level, but their merged state lacks a demanded dot.
    pub fn is_uncovered(&self) -> bool {
        let (Some(demand), Some(merged)) = (&self.demand, &self.merged) else { return false };
        (self.settled.is_some() || self.has_level()) && !merged.covers(demand)
    }

    /// Whether every replica of the sets that are read has responded.
    pub fn has_heard_all(&self) -> bool {
        self.got_of(self.members()) == self.members().count()
    }

    fn has_level(&self) -> bool {
        self.plan.groups.iter().all(|quorum| self.got_of(quorum.members) >= quorum.required)
    }

    /// The replicas of all sets that are read.
    fn members(&self) -> Places {
        self.plan.groups.iter().map(|quorum| quorum.members).fold(Places::default(), Places::union)
    }

    /// Starts or restarts the read. Returns the first requests, which go to just enough of the best candidates.
    pub fn begin(&mut self) -> Vec<GetCommand> {
        self.heard = std::iter::repeat_n(Heard::Nothing, self.plan.places as usize).collect();
        self.merged = None;
        self.settled = None;
        self.was_sent = false;
        self.done = false;
        self.step()
    }

    /// Ends the read, and drops the merged state.
    pub fn forget(&mut self) {
        self.merged = None;
        self.done = true;
    }

    /// Handles a replica's response.
    #[inline]
    pub fn answered(&mut self, from: ReplicaIndex, answer: ReplicaAnswer<D>) -> Vec<GetCommand> {
        if self.settled.is_some() || !matches!(self.heard[from.index()], Heard::Asked(_)) {
            return Vec::new();
        }
        self.heard[from.index()] = match answer {
            ReplicaAnswer::Digest(digest) => Heard::Digest(digest),
            ReplicaAnswer::Full(contents) => {
                let digest = contents.digest();
                self.merged_digest = match &mut self.merged {
                    Some(merged) => {
                        merged.merge_in(&contents);
                        merged.digest()
                    }
                    none => {
                        *none = Some(contents);
                        digest
                    }
                };
                Heard::Merged(digest)
            }
        };
        self.step()
    }

    /// Handles a failed request. The replica no longer counts.
    pub fn failed(&mut self, from: ReplicaIndex) -> Vec<GetCommand> {
        if !matches!(self.heard[from.index()], Heard::Asked(_)) {
            return Vec::new();
        }
        self.heard[from.index()] = Heard::Failed;
        self.step()
    }

    /// Handles a failed repair.
    pub fn repair_failed(&mut self, replica: ReplicaIndex) -> Vec<GetCommand> {
        if self.heard[replica.index()] != Heard::Repairing {
            return Vec::new();
        }
        self.heard[replica.index()] = Heard::Unrepaired;
        self.step()
    }

    /// Handles a successful repair.
    pub fn repaired(&mut self, replica: ReplicaIndex) -> Vec<GetCommand> {
        if self.heard[replica.index()] != Heard::Repairing {
            return Vec::new();
        }
        self.heard[replica.index()] = Heard::Merged(self.merged_digest);
        self.step()
    }

    /// Hedges against slow replicas. While reading, asks one more replica, if any is left. While repairing, sends the
    /// merged state to a replica that has not responded.
    pub fn hedge(&mut self) -> Vec<GetCommand> {
        if self.settled.is_some() {
            return self.spare_repair().into_iter().collect();
        }
        // If no full record has arrived yet, the slow replica may be the one that was asked for it. In that case, ask
        // the additional replica for its full record instead of a digest.
        self.ask_spare(self.members(), self.merged.as_ref().is_some_and(D::is_full))
            .into_iter()
            .collect()
    }

    /// The number of counted responses so far in the first quorum.
    pub fn got(&self) -> u8 {
        self.plan.groups.first().map_or(0, |quorum| self.got_of(quorum.members))
    }

    fn got_of(&self, set: Places) -> u8 {
        self.count(set, |heard| matches!(heard, Heard::Digest(_) | Heard::Merged(_)))
    }

    /// The read's result. Call after [`GetCommand::Finish`].
    #[inline]
    pub fn finish(&mut self) -> Finished<D> {
        let got = self.settled.expect("a read finishes once its answers are fixed");
        let mut stale = SmallVec::new();
        if self.plan.repair != RepairMode::Off && self.merged.as_ref().is_some_and(D::is_pushed) {
            stale = self.stale();
            // Repairs in flight may be cancelled along with this read. Repeating them is harmless.
            stale.extend(self.replicas(|heard| *heard == Heard::Repairing));
        }
        let unrepaired = self.replicas(|heard| *heard == Heard::Unrepaired);
        let merged = self.merged.take().expect("a read finishes on at least one merged answer");
        Finished { merged, got, stale, unrepaired }
    }

    /// The merged state, which a repair sends.
    pub fn merged(&self) -> Option<&D> {
        self.merged.as_ref()
    }

    fn step(&mut self) -> Vec<GetCommand> {
        if self.done {
            return Vec::new();
        }
        if self.settled.is_none() {
            let commands = self.collect();
            if self.settled.is_none() {
                return commands;
            }
        }
        self.required_repairs()
    }

    /// Gathers responses until each quorum has enough in the merged state.
    fn collect(&mut self) -> Vec<GetCommand> {
        let mut commands = Vec::new();
        for index in 0..self.plan.groups.len() {
            let quorum = self.plan.groups[index];
            while self.got_of(quorum.members) + self.outstanding(quorum.members) < quorum.required {
                let is_on_its_way = self.heard.contains(&Heard::Asked(Want::Full));
                let has_full = is_on_its_way || self.merged.as_ref().is_some_and(D::is_full);
                match self.ask_spare(quorum.members, has_full) {
                    Some(command) => commands.push(command),
                    None => return self.end(GetCommand::Fail),
                }
            }
        }
        if !self.has_level() {
            return commands;
        }
        let unmerged = self.unmerged();
        if unmerged.is_empty() {
            if self.is_uncovered() {
                if self.outstanding(self.members()) == 0 {
                    commands.extend(self.ask_spare(self.members(), false));
                }
                if self.outstanding(self.members()) > 0 {
                    return commands;
                }
            }
            self.settled = self.merged.is_some().then(|| self.got());
            return commands;
        }
        for replica in unmerged {
            self.heard[replica.index()] = Heard::Asked(Want::Full);
            commands.push(GetCommand::Ask(replica, Want::Full));
        }
        commands
    }

    /// The replicas whose full record must be fetched, because their digest matches no record received so far. If no
    /// record has arrived or is in flight, returns just one replica, whose record may match the other digests.
    fn unmerged(&self) -> SmallVec<ReplicaIndex, 5> {
        let merged = |digest: &u64| self.heard.contains(&Heard::Merged(*digest));
        let differing = self.replicas(|heard| match heard {
            Heard::Digest(digest) => !merged(digest),
            _ => false,
        });
        if self.merged.is_some() {
            return differing;
        }
        if self.heard.contains(&Heard::Asked(Want::Full)) {
            // A spare was asked in place of a failed replica. Wait for its record, which will probably match these
            // digests.
            return SmallVec::new();
        }
        differing.into_iter().take(1).collect()
    }

    /// Issues the repairs that the response has to wait for.
    fn required_repairs(&mut self) -> Vec<GetCommand> {
        let is_quorum = |quorum: &Quorum| quorum.required >= majority(quorum.members.count());
        let blocking = self.plan.repair == RepairMode::Blocking;
        let is_waited_for = blocking && self.plan.groups.iter().all(is_quorum);
        let is_pushed = self.merged.as_ref().is_some_and(D::is_pushed);
        if !is_waited_for || !is_pushed || self.stands() {
            return self.end(GetCommand::Finish);
        }
        let mut targets = self.stale();
        for set in self.plan.mended.clone() {
            let enough = majority(set.count());
            let mut expected = self.standing(set)
                + self.count(set, |heard| *heard == Heard::Repairing)
                + targets.iter().filter(|target| set.has(**target)).count() as u8;
            for candidate in self.plan.candidates.clone() {
                let unasked =
                    matches!(self.heard[candidate.index()], Heard::Nothing | Heard::Asked(_));
                let is_open = set.has(candidate) && unasked && !targets.contains(&candidate);
                if expected < enough && is_open {
                    targets.push(candidate);
                    expected += 1;
                }
            }
            if expected < enough {
                return self.end(GetCommand::Fail);
            }
        }
        self.was_sent |= !targets.is_empty();
        for replica in &targets {
            self.heard[replica.index()] = Heard::Repairing;
        }
        targets.into_iter().map(GetCommand::Repair).collect()
    }

    /// Whether enough replicas hold the merged state. That takes a majority of each replica set in `plan.mended`. If no
    /// repair was sent, a majority of each set that was read is also enough.
    fn stands(&self) -> bool {
        let is_on = |set: Places| self.standing(set) >= majority(set.count());
        (!self.was_sent && self.plan.groups.iter().all(|quorum| is_on(quorum.members)))
            || self.plan.mended.iter().all(|set| is_on(*set))
    }

    fn ask_spare(&mut self, of: Places, has_full: bool) -> Option<GetCommand> {
        let of = self.readable.map_or(of, |readable| of.among(readable));
        let unasked = |r: &&ReplicaIndex| of.has(**r) && self.heard[r.index()] == Heard::Nothing;
        let spare = *self.plan.candidates.iter().find(unasked)?;
        let want = if self.plan.digests && has_full { Want::Digest } else { Want::Full };
        self.heard[spare.index()] = Heard::Asked(want);
        Some(GetCommand::Ask(spare, want))
    }

    fn spare_repair(&mut self) -> Option<GetCommand> {
        if self.done || !self.heard.contains(&Heard::Repairing) {
            return None;
        }
        let is_short = |set: &Places| self.standing(*set) < majority(set.count());
        let is_spare = |r: &&ReplicaIndex| {
            matches!(self.heard[r.index()], Heard::Nothing | Heard::Asked(_))
                && self.plan.mended.iter().any(|set| set.has(**r) && is_short(set))
        };
        let spare = *self.plan.candidates.iter().find(is_spare)?;
        self.heard[spare.index()] = Heard::Repairing;
        Some(GetCommand::Repair(spare))
    }

    fn end(&mut self, command: GetCommand) -> Vec<GetCommand> {
        self.done = true;
        vec![command]
    }

    /// The number of replicas in `set` known to hold the merged state.
    fn standing(&self, set: Places) -> u8 {
        let digest = self.merged_digest;
        let holds =
            |heard: &Heard| matches!(heard, Heard::Merged(d) | Heard::Digest(d) if *d == digest);
        self.count(set, holds)
    }

    fn stale(&self) -> SmallVec<ReplicaIndex, 5> {
        let digest = self.merged_digest;
        self.replicas(|heard| matches!(heard, Heard::Merged(d) | Heard::Digest(d) if *d != digest))
    }

    fn outstanding(&self, set: Places) -> u8 {
        self.count(set, |heard| matches!(heard, Heard::Asked(_)))
    }

    fn count(&self, of: Places, is: impl Fn(&Heard) -> bool) -> u8 {
        let heard = self.heard.iter().enumerate();
        heard.filter(|(i, heard)| of.has(ReplicaIndex(*i as u8)) && is(heard)).count() as u8
    }

    fn replicas(&self, is: impl Fn(&Heard) -> bool) -> SmallVec<ReplicaIndex, 5> {
        let indexed = self.heard.iter().enumerate();
        indexed.filter(|(_, heard)| is(heard)).map(|(i, _)| ReplicaIndex(i as u8)).collect()
    }
}

#[cfg(test)]
mod tests;
