//! One write: how many replicas have it, and whether the level can still be reached.

use smallvec::SmallVec;

use super::{Places, Quorum, ReplicaIndex};

/// The status of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutProgress {
    /// The level may still be reached.
    Waiting,
    /// The level was reached.
    Reached,
    /// The level can no longer be reached.
    OutOfReach,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Sent,
    Acknowledged,
    Failed,
}

/// The state of one write that was sent to replicas.
#[derive(Debug)]
pub struct Put {
    quorums: SmallVec<Quorum, 2>,
    fates: SmallVec<Fate, 5>,
}

impl Put {
    /// Starts tracking a write. `places` is the number of replicas. Replicas for which `is_down` is true are treated as
    /// failed. The write succeeds once every quorum has its required acknowledgements.
    pub fn start(
        quorums: SmallVec<Quorum, 2>,
        places: u8,
        is_down: impl Fn(ReplicaIndex) -> bool,
    ) -> Self {
        let fate = |i| if is_down(ReplicaIndex(i)) { Fate::Failed } else { Fate::Sent };
        Self { quorums, fates: (0..places).map(fate).collect() }
    }

    /// Records that a replica has stored the write, as durably as `durability` requires.
    pub fn acknowledged(&mut self, replica: ReplicaIndex) -> PutProgress {
        self.fates[replica.index()] = Fate::Acknowledged;
        self.progress()
    }

    /// Records that a replica failed or did not respond.
    pub fn failed(&mut self, replica: ReplicaIndex) -> PutProgress {
        self.fates[replica.index()] = Fate::Failed;
        self.progress()
    }

    /// The number of acknowledgements in the first quorum.
    pub fn got(&self) -> u8 {
        self.quorums.first().map_or(0, |quorum| self.count(quorum.members, Fate::Acknowledged))
    }

    /// Whether a replica has acknowledged the write.
    pub fn has(&self, replica: ReplicaIndex) -> bool {
        self.fates[replica.index()] == Fate::Acknowledged
    }

    pub fn progress(&self) -> PutProgress {
        let got = |quorum: &Quorum| self.count(quorum.members, Fate::Acknowledged);
        let open = |quorum: &Quorum| self.count(quorum.members, Fate::Sent);
        if self.quorums.iter().all(|quorum| got(quorum) >= quorum.required) {
            PutProgress::Reached
        } else if self.quorums.iter().any(|quorum| got(quorum) + open(quorum) < quorum.required) {
            PutProgress::OutOfReach
        } else {
            PutProgress::Waiting
        }
    }

    fn count(&self, of: Places, fate: Fate) -> u8 {
        let fates = self.fates.iter().enumerate();
        fates.filter(|(i, f)| **f == fate && of.has(ReplicaIndex(*i as u8))).count() as u8
    }
}

#[cfg(test)]
mod tests {
    use smallvec::SmallVec;

    use super::*;

    const NONE_DOWN: fn(ReplicaIndex) -> bool = |_| false;

    #[test]
    fn a_write_is_done_when_w_replicas_have_it() {
        let mut put = Put::start(SmallVec::from([Quorum::of(2, 3)]), 3, NONE_DOWN);
        assert_eq!(put.acknowledged(ReplicaIndex(2)), PutProgress::Waiting);
        assert_eq!(put.failed(ReplicaIndex(1)), PutProgress::Waiting);
        assert_eq!(put.acknowledged(ReplicaIndex(0)), PutProgress::Reached);
        assert_eq!(put.got(), 2);
    }

    #[test]
    fn a_write_fails_as_soon_as_too_few_are_left() {
        let mut put = Put::start(SmallVec::from([Quorum::of(2, 3)]), 3, |r| r == ReplicaIndex(1));
        assert_eq!(put.progress(), PutProgress::Waiting);
        assert_eq!(put.failed(ReplicaIndex(2)), PutProgress::OutOfReach);
    }

    #[test]
    fn while_the_ring_changes_both_sets_must_have_it() {
        let new = [1, 2, 3].map(ReplicaIndex).into_iter().fold(Places::default(), |mut set, r| {
            set.insert(r);
            set
        });
        let quorums = SmallVec::from([Quorum::of(2, 3), Quorum { members: new, required: 2 }]);
        let mut put = Put::start(quorums, 4, NONE_DOWN);
        assert_eq!(put.acknowledged(ReplicaIndex(0)), PutProgress::Waiting);
        assert_eq!(put.acknowledged(ReplicaIndex(1)), PutProgress::Waiting, "one of the new set");
        assert_eq!(put.failed(ReplicaIndex(2)), PutProgress::Waiting);
        assert_eq!(put.failed(ReplicaIndex(3)), PutProgress::OutOfReach);
    }
}
